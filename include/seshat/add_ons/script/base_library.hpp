// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/script/base_library.hpp - Lua's basic functions and coroutines, sandboxed.
//
// Most functions come from Lua itself. This header replaces the unsafe ones. The originals could
// keep a stopped script running, reveal an address, load bytecode, or escape the work limit:
//
//   pcall xpcall coroutine.resume .wrap     rethrow the error that stops a script
//   tostring                                shows the position in the arena, not an address
//   load loadstring                         accept only source text
//   next pairs unpack tonumber              charge their work to the work limit
//   collectgarbage gcinfo                   do nothing
//
// print, dofile, loadfile and newproxy do not exist, as in Redis. getfenv and setfenv are removed
// too.
//
// Threads: only the thread that runs the interpreter.
#ifndef SESHAT_ADD_ONS_SCRIPT_BASE_LIBRARY_HPP
#define SESHAT_ADD_ONS_SCRIPT_BASE_LIBRARY_HPP

#include <algorithm>
#include <bit>
#include <charconv>
#include <cstddef>
#include <cstdint>
#include <initializer_list>
#include <limits>
#include <lua.hpp>
#include <optional>
#include <string>
#include <string_view>
#include <system_error>

#include "seshat/add_ons/script/operator_calls.hpp"
#include "seshat/add_ons/script/runtime.hpp"
#include "seshat/add_ons/script/vm.hpp"
#include "seshat/base/bytes.hpp"

namespace seshat::script {

// The names by which error messages refer to a script and to a function library (FUNCTION LOAD).
inline constexpr const char* kScriptChunkName = "@user_script";
inline constexpr const char* kLibraryChunkName = "@user_function";

// Pushes what tostring() returns for the value at `index`.
inline void push_tostring_result(lua_State* lua, int index) {
  if (luaL_callmeta(lua, index, "__tostring") != 0) return;
  switch (lua_type(lua, index)) {
    case LUA_TNUMBER:
      return push_string(lua, format_lua_number(lua, lua_tonumber(lua, index)));
    case LUA_TSTRING:
      return lua_pushvalue(lua, index);
    case LUA_TBOOLEAN:
      return push_string(lua, lua_toboolean(lua, index) != 0 ? "true" : "false");
    case LUA_TNIL:
      return push_string(lua, "nil");
    default:
      break;
  }
  const auto address = reinterpret_cast<std::uintptr_t>(lua_topointer(lua, index));
  const auto arena_offset = static_cast<std::uint32_t>(address);
  if (arena_offset == 0) {
    lua_pushfstring(lua, "%s: (nil)", luaL_typename(lua, index));
    return;
  }
  std::string offset_hex;
  append_hex(offset_hex, arena_offset, 8);
  lua_pushfstring(lua, "%s: 0x%s", luaL_typename(lua, index), offset_hex.c_str());
}

namespace base_library {

inline int tostring(lua_State* lua) {
  luaL_checkany(lua, 1);
  push_tostring_result(lua, 1);
  return 1;
}

// ---- Errors -------------------------------------------------------------------------------------

// Replaces a Redis error table at the top of the stack with its `err` text, so that pcall() returns
// a string.
inline void unwrap_error_table(lua_State* lua) {
  if (!lua_istable(lua, -1)) return;
  lua_pushliteral(lua, "err");
  lua_rawget(lua, -2);
  if (lua_isstring(lua, -1) != 0) {
    lua_replace(lua, -2);
  } else {
    lua_pop(lua, 1);
  }
}

// Implements pcall().
inline int protected_call(lua_State* lua) {
  luaL_checkany(lua, 1);
  const int status = lua_pcall(lua, lua_gettop(lua) - 1, LUA_MULTRET, 0);
  enforce_limits_after_pcall(lua, status != 0);
  if (status != 0) unwrap_error_table(lua);
  lua_pushboolean(lua, status == 0 ? 1 : 0);
  lua_insert(lua, 1);
  return lua_gettop(lua);
}

// Implements Lua's xpcall().
inline int protected_call_with_handler(lua_State* lua) {
  luaL_checkany(lua, 2);
  lua_settop(lua, 2);
  lua_insert(lua, 1);  // move the error handler below the function to call
  const int status = lua_pcall(lua, 0, LUA_MULTRET, 1);
  enforce_limits_after_pcall(lua, status != 0);
  lua_pushboolean(lua, status == 0 ? 1 : 0);
  lua_replace(lua, 1);
  return lua_gettop(lua);
}

// ---- Loading ------------------------------------------------------------------------------------

// The cost of compiling one byte of source, in steps (the unit of a script's work limit).
inline constexpr std::size_t kStepsPerSourceByte = 8;

// A lua_Reader that passes the next piece of the source to Lua's compiler. Each piece is charged to
// the script's work limit. The charge grows with the longest chain in the compiler's hash tables.
// Otherwise, an attacker could use colliding names to make 1 MB of source compile for a minute.
// Finding the longest chain takes longer as the tables grow, so the pieces grow with the tables.
inline const char* read_source_piece(lua_State* lua, void* user_data,
                                     std::size_t* piece_bytes_out) {
  constexpr std::size_t kMinPieceBytes = 1024;
  constexpr std::size_t kMinBytesPerIdentifier = 2;  // one letter plus a separator
  constexpr std::size_t kBucketsPerStep = 1;
  std::string_view& unread_source = *static_cast<std::string_view*>(user_data);
  *piece_bytes_out = 0;
  if (unread_source.empty()) return nullptr;
  const vm::HashChainStats chain_stats = vm::measure_compiler_hash_chains(lua);
  if (chain_stats.longest_chain_length == vm::HashChainStats::kMaxCountedChainLength)
    stop_script(lua, StopReason::kStepLimit);
  const std::size_t piece_bytes =
      std::min(unread_source.size(), std::max(kMinPieceBytes, chain_stats.total_bucket_count / 4));
  charge_steps(lua, chain_stats.total_bucket_count / kBucketsPerStep +
                        kStepsPerSourceByte * piece_bytes +
                        piece_bytes / kMinBytesPerIdentifier *
                            hash_collision_steps(chain_stats.longest_chain_length));
  const char* const piece = unread_source.data();
  unread_source.remove_prefix(piece_bytes);
  *piece_bytes_out = piece_bytes;
  return piece;
}

// Replaces ^, % and / in `text` with function calls (see script/operators.hpp). Returns the new
// text, or nullopt if nothing was replaced.
[[nodiscard]] inline std::optional<std::string> charge_and_rewrite_operators(
    lua_State* lua, std::string_view text) {
  constexpr std::size_t kRewriteStepsPerByte = 4;
  // The cost of rewriting one operator as a call. Charging it limits the number of operators, and
  // thus the memory that rewriting needs.
  constexpr std::size_t kStepsPerOperator = 100;
  const auto is_replaced_operator = [](char c) {
    return kReplacedOperators.find(c) != std::string::npos;
  };
  const auto operator_count =
      static_cast<std::size_t>(std::ranges::count_if(text, is_replaced_operator));
  if (operator_count == 0) return std::nullopt;
  charge_steps(lua, kRewriteStepsPerByte * text.size() + kStepsPerOperator * operator_count);
  return rewrite_operators_as_calls(text);
}

// Compiles `text` and pushes the function, or the error message. Returns a Lua status code. Call
// rethrow_if_stopped() afterwards.
//
// The operators ^, % and / are replaced before Lua sees the source, even for a syntax check.
// Otherwise, Lua would evaluate constant expressions itself, with results that can differ between
// platforms.
//
// The garbage collector is paused during compilation. Otherwise, Lua 5.1.5 may free the name of
// the chunk too early.
[[nodiscard]] inline int compile_chunk(lua_State* lua, std::string_view text,
                                       const char* chunk_name) {
  if (text.starts_with(LUA_SIGNATURE[0])) {
    push_string(lua, "attempt to load a binary chunk");
    return LUA_ERRSYNTAX;
  }
  const std::optional<std::string> rewritten = charge_and_rewrite_operators(lua, text);
  if (rewritten) text = *rewritten;
  lua_gc(lua, LUA_GCSTOP, 0);
  const int status = lua_load(lua, &read_source_piece, &text, chunk_name);
  lua_gc(lua, LUA_GCRESTART, 0);
  return status;
}

// Leaves the result of a compilation on the Lua stack: the function, or nil and the error message.
// Returns the number of these values.
inline int push_load_result(lua_State* lua, int status) {
  enforce_limits_after_pcall(lua, status != 0);
  if (status == 0) return 1;
  lua_pushnil(lua);
  lua_insert(lua, -2);
  return 2;
}

inline int load_string(lua_State* lua) {
  const std::string_view text = string_argument(lua, 1);
  charge_scan(lua, text.size());
  return push_load_result(lua, compile_chunk(lua, text, luaL_optstring(lua, 2, text.data())));
}

// Implements load(): collects the source from a reader function until the reader returns nil or "".
inline int load_from_function(lua_State* lua) {
  luaL_checktype(lua, 1, LUA_TFUNCTION);
  const char* const chunk_name = luaL_optstring(lua, 2, "=(load)");
  StringBuilder source(lua);
  for (;;) {
    lua_pushvalue(lua, 1);
    lua_call(lua, 0, 1);
    if (lua_isnil(lua, -1)) break;
    if (lua_isstring(lua, -1) == 0) raise_error(lua, "reader function must return a string");
    const std::string_view piece = string_at(lua, -1);
    if (piece.empty()) break;
    source.append(piece);
    lua_pop(lua, 1);
  }
  charge_scan(lua, source.bytes().size());
  return push_load_result(lua, compile_chunk(lua, source.bytes(), chunk_name));
}

// ---- Tables and lists ---------------------------------------------------------------------------

// Returns a number that identifies the table key at `index` within one run of a script.
inline std::uint64_t table_key_id(lua_State* lua, int index) {
  switch (lua_type(lua, index)) {
    case LUA_TNUMBER:
      return std::bit_cast<std::uint64_t>(lua_tonumber(lua, index));
    case LUA_TSTRING:
      return reinterpret_cast<std::uintptr_t>(lua_tostring(lua, index));
    case LUA_TBOOLEAN:
      return lua_toboolean(lua, index) != 0 ? 1 : 0;
    default:
      return reinterpret_cast<std::uintptr_t>(lua_topointer(lua, index));
  }
}

// Implements next(). Skipping the empty slots of a large table takes time. So when a traversal
// begins, all slots are charged to the script's work limit. A call that continues from the key that
// next() last returned is not charged for them again.
inline int next(lua_State* lua) {
  constexpr std::size_t kMaxSmallTableSlots = 256;
  luaL_checktype(lua, 1, LUA_TTABLE);
  lua_settop(lua, 2);
  const void* const table = lua_topointer(lua, 1);
  const bool is_small_table =
      vm::table_slot_count(*static_cast<const vm::Table*>(table)) <= kMaxSmallTableSlots;
  TraversalCursors& traversal_cursors = Runtime::from_lua_state(lua).traversal_cursors;
  if (!is_small_table &&
      (lua_isnil(lua, 2) || !traversal_cursors.is_last_returned_key(table, table_key_id(lua, 2)))) {
    begin_table_traversal(lua, 1);
    lua_pop(lua, 1);
  }
  if (next_table_entry(lua, 1)) {
    if (!is_small_table) traversal_cursors.set_last_returned_key(table, table_key_id(lua, -2));
    return 2;
  }
  lua_pushnil(lua);
  return 1;
}

inline int raw_get(lua_State* lua) {
  luaL_checktype(lua, 1, LUA_TTABLE);
  luaL_checkany(lua, 2);
  lua_settop(lua, 2);
  charge_table_lookup(lua, 1, 2);
  lua_rawget(lua, 1);
  return 1;
}

inline int raw_set(lua_State* lua) {
  luaL_checktype(lua, 1, LUA_TTABLE);
  luaL_checkany(lua, 2);
  luaL_checkany(lua, 3);
  lua_settop(lua, 3);
  metered_raw_set(lua, 1);
  return 1;
}

inline int pairs(lua_State* lua) {
  luaL_checktype(lua, 1, LUA_TTABLE);
  lua_pushvalue(lua, lua_upvalueindex(1));  // the iterator function, next()
  lua_pushvalue(lua, 1);
  lua_pushnil(lua);
  return 3;
}

// Implements the iterator function that ipairs() returns.
inline int ipairs_next(lua_State* lua) {
  const int element_index = static_cast<int>(integer_argument(lua, 2) + 1);
  luaL_checktype(lua, 1, LUA_TTABLE);
  charge_integer_key_lookups(lua, 1, element_index, element_index);
  lua_pushinteger(lua, element_index);
  lua_rawgeti(lua, 1, element_index);
  return lua_isnil(lua, -1) ? 0 : 2;
}

inline int ipairs(lua_State* lua) {
  luaL_checktype(lua, 1, LUA_TTABLE);
  lua_pushvalue(lua, lua_upvalueindex(1));  // the iterator function, ipairs_next()
  lua_pushvalue(lua, 1);
  lua_pushinteger(lua, 0);
  return 3;
}

inline int unpack(lua_State* lua) {
  luaL_checktype(lua, 1, LUA_TTABLE);
  const std::int64_t first_index = integer_argument(lua, 2, 1);
  const std::int64_t last_index = integer_argument(lua, 3, table_length(lua, 1));
  if (first_index > last_index) return 0;
  constexpr std::int64_t kMaxIndex = std::numeric_limits<int>::max();
  const bool is_range_valid =
      first_index >= -kMaxIndex && last_index <= kMaxIndex && last_index - first_index < kMaxIndex;
  const auto result_count = static_cast<int>(is_range_valid ? last_index - first_index + 1 : 0);
  if (!is_range_valid || lua_checkstack(lua, result_count) == 0)
    raise_error(lua, "too many results to unpack");
  charge_steps(lua, static_cast<std::uint64_t>(result_count));
  charge_integer_key_lookups(lua, 1, first_index, last_index);
  for (std::int64_t i = first_index; i <= last_index; ++i) lua_rawgeti(lua, 1, static_cast<int>(i));
  return result_count;
}

// ---- Numbers ------------------------------------------------------------------------------------

inline constexpr std::string_view kWhitespace = " \f\n\r\t\v";

// Parses `text` as an integer in `base`, as strtoul() does, and pushes the result. Returns false if
// `text` is not an integer.
inline bool parse_and_push_integer(lua_State* lua, std::string_view text, int base) {
  const std::size_t first_non_space = text.find_first_not_of(kWhitespace);
  if (first_non_space == text.npos) return false;
  text = text.substr(first_non_space, text.find_last_not_of(kWhitespace) + 1 - first_non_space);
  const bool is_negative = text.starts_with('-');
  if (is_negative || text.starts_with('+')) text.remove_prefix(1);
  if (base == 16 && (text.starts_with("0x") || text.starts_with("0X"))) text.remove_prefix(2);
  std::uint64_t number = 0;
  const char* const end = text.data() + text.size();
  const auto [parsed_end, error] = std::from_chars(text.data(), end, number, base);
  if (error == std::errc::invalid_argument || parsed_end != end) return false;
  if (error == std::errc::result_out_of_range) {
    number = std::numeric_limits<std::uint64_t>::max();
  } else if (is_negative) {
    number = 0 - number;
  }
  lua_pushnumber(lua, static_cast<double>(number));
  return true;
}

// Implements tonumber().
inline int to_number(lua_State* lua) {
  const std::int64_t base = integer_argument(lua, 2, 10);
  luaL_checkany(lua, 1);
  if (lua_type(lua, 1) == LUA_TSTRING) charge_steps(lua, lua_objlen(lua, 1) / kCharsScannedPerStep);
  if (base == 10) {
    if (lua_isnumber(lua, 1) != 0) {
      lua_pushnumber(lua, lua_tonumber(lua, 1));
      return 1;
    }
  } else {
    const std::string_view text = string_argument(lua, 1);
    luaL_argcheck(lua, 2 <= base && base <= 36, 2, "base out of range");
    if (parse_and_push_integer(lua, text, static_cast<int>(base))) return 1;
  }
  lua_pushnil(lua);
  return 1;
}

inline int collect_garbage_stub(lua_State* lua) {
  lua_pushinteger(lua, 0);
  return 1;
}

// ---- Coroutines ---------------------------------------------------------------------------------

inline constexpr int kResumeFailed = -1;

// Returns the status of the coroutine `coroutine`, as coroutine.status() reports it.
[[nodiscard]] inline const char* coroutine_status_name(lua_State* lua, lua_State* coroutine) {
  if (lua == coroutine) return "running";
  if (lua_status(coroutine) == LUA_YIELD) return "suspended";
  if (lua_status(coroutine) != 0) return "dead";
  lua_Debug frame;
  if (lua_getstack(coroutine, 0, &frame) > 0) return "normal";
  return lua_gettop(coroutine) == 0 ? "dead" : "suspended";
}

// Resumes `coroutine` with the arguments at the top of the stack. Returns how many results were
// pushed. On failure, pushes the error and returns kResumeFailed.
inline int resume_with_arguments(lua_State* lua, lua_State* coroutine, int argument_count) {
  if (std::string_view(coroutine_status_name(lua, coroutine)) != "suspended") {
    lua_pushfstring(lua, "cannot resume %s coroutine", coroutine_status_name(lua, coroutine));
    return kResumeFailed;
  }
  if (lua_checkstack(coroutine, argument_count) == 0)
    raise_error(lua, "too many arguments to resume");
  Runtime& runtime = Runtime::from_lua_state(lua);
  charge_steps(lua, 32 + static_cast<std::uint64_t>(argument_count));
  lua_xmove(lua, coroutine, argument_count);
  lua_setlevel(lua, coroutine);
  runtime.set_current_thread(coroutine);
  const int status = lua_resume(coroutine, argument_count);
  runtime.set_current_thread(lua);
  enforce_limits_after_pcall(lua, status != 0 && status != LUA_YIELD);
  if (status != 0 && status != LUA_YIELD) {
    lua_xmove(coroutine, lua, 1);
    return kResumeFailed;
  }
  const int result_count = lua_gettop(coroutine);
  charge_steps(lua, static_cast<std::uint64_t>(result_count));
  if (lua_checkstack(lua, result_count + 1) == 0) raise_error(lua, "too many results to resume");
  lua_xmove(coroutine, lua, result_count);
  return result_count;
}

// Implements coroutine.create(). Charges some instructions to the work limit in advance. Otherwise
// a short coroutine would be free, because it may end before the periodic hook counts its
// instructions.
inline int create_coroutine(lua_State* lua) {
  charge_steps(lua, Runtime::kMaxInstructionsBetweenHooks);
  luaL_argcheck(lua, lua_isfunction(lua, 1) && lua_iscfunction(lua, 1) == 0, 1,
                "Lua function expected");
  lua_State* const coroutine = lua_newthread(lua);
  // Give the coroutine its own random interval for the hook that samples instruction costs. With an
  // inherited interval, the hook would sample the same instruction in every coroutine.
  Runtime::from_lua_state(lua).schedule_instruction_hook(coroutine);
  lua_pushvalue(lua, 1);
  lua_xmove(lua, coroutine, 1);
  return 1;
}

// Implements coroutine.resume().
inline int resume_coroutine(lua_State* lua) {
  lua_State* const coroutine = lua_tothread(lua, 1);
  luaL_argcheck(lua, coroutine != nullptr, 1, "coroutine expected");
  const int result_count = resume_with_arguments(lua, coroutine, lua_gettop(lua) - 1);
  lua_pushboolean(lua, result_count == kResumeFailed ? 0 : 1);
  lua_insert(lua, result_count == kResumeFailed ? -2 : -(result_count + 1));
  return result_count == kResumeFailed ? 2 : result_count + 1;
}

// Implements the function that coroutine.wrap() returns: resumes the coroutine and rethrows its
// errors.
inline int resume_wrapped_coroutine(lua_State* lua) {
  lua_State* const coroutine = lua_tothread(lua, lua_upvalueindex(1));
  const int result_count = resume_with_arguments(lua, coroutine, lua_gettop(lua));
  if (result_count != kResumeFailed) return result_count;
  if (lua_isstring(lua, -1) != 0) {
    luaL_where(lua, 1);
    lua_insert(lua, -2);
    lua_concat(lua, 2);
  }
  return lua_error(lua);
}

inline int wrap_coroutine(lua_State* lua) {
  create_coroutine(lua);
  lua_pushcclosure(lua, &resume_wrapped_coroutine, 1);
  return 1;
}

// Implements coroutine.status().
inline int coroutine_status(lua_State* lua) {
  lua_State* const coroutine = lua_tothread(lua, 1);
  luaL_argcheck(lua, coroutine != nullptr, 1, "coroutine expected");
  lua_pushstring(lua, coroutine_status_name(lua, coroutine));
  return 1;
}

}  // namespace base_library

inline void open_base_library(lua_State* lua) {
  namespace lib = base_library;
  lua_pushcfunction(lua, &luaopen_base);
  lua_call(lua, 0, 0);
  lua_pushvalue(lua, LUA_GLOBALSINDEX);
  add_functions_to_table(lua, {{"tostring", &lib::tostring},
                               {"tonumber", &lib::to_number},
                               {"pcall", &lib::protected_call},
                               {"xpcall", &lib::protected_call_with_handler},
                               {"loadstring", &lib::load_string},
                               {"load", &lib::load_from_function},
                               {"next", &lib::next},
                               {"rawget", &lib::raw_get},
                               {"rawset", &lib::raw_set},
                               {"unpack", &lib::unpack},
                               {"collectgarbage", &lib::collect_garbage_stub},
                               {"gcinfo", &lib::collect_garbage_stub}});
  lua_getfield(lua, -1, "next");
  lua_pushcclosure(lua, &lib::pairs, 1);
  lua_setfield(lua, -2, "pairs");
  lua_pushcfunction(lua, &lib::ipairs_next);
  lua_pushcclosure(lua, &lib::ipairs, 1);
  lua_setfield(lua, -2, "ipairs");
  for (const char* name : {"print", "dofile", "loadfile", "newproxy", "getfenv", "setfenv"}) {
    lua_pushnil(lua);
    lua_setfield(lua, -2, name);
  }
  lua_getfield(lua, -1, "coroutine");
  add_functions_to_table(lua, {{"create", &lib::create_coroutine},
                               {"resume", &lib::resume_coroutine},
                               {"wrap", &lib::wrap_coroutine},
                               {"status", &lib::coroutine_status}});
  lua_pop(lua, 2);
}

}  // namespace seshat::script

#endif  // SESHAT_ADD_ONS_SCRIPT_BASE_LIBRARY_HPP

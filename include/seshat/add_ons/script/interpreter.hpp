// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/script/interpreter.hpp - a sandboxed Lua 5.1 that runs scripts as Redis does.
//
//   run(script, commands, reply) ─┬─> StopReason::kNone: the reply was appended
//                                 └─> any other reason:  the script was stopped; discard its writes
//   load_library(library, reply) ───> the functions that the library registers; run() calls them
//
// The result depends on nothing but the script, its keys and arguments, the seed, and the replies
// of its commands:
//
//   memory     each run begins with the same bytes (arena.hpp), so earlier runs leave no trace
//   time       counted in steps (runtime.hpp), not by a clock
//   addresses  table iteration order and tostring() depend only on offsets within the arena
//   numbers    operators whose results depend on the processor are replaced (operators.hpp)
//   the rest   no clock, files, bytecode or weak tables; collectgarbage() does nothing
//
// A script is compiled once, and then a copy (an image) of Lua's memory is saved. Each run begins
// by restoring that image, which takes a few microseconds. For a function library (FUNCTION LOAD),
// the image is saved after the library has registered its functions. Each FCALL restores that
// image, which undoes the changes of earlier calls.
//
// Threads: one owner. Different interpreters may run at the same time.
// Needs:   liblua5.1-c++.a, if SESHAT_WITH_LUA is defined; see add_ons/script/lua.hpp.
#ifndef SESHAT_ADD_ONS_SCRIPT_INTERPRETER_HPP
#define SESHAT_ADD_ONS_SCRIPT_INTERPRETER_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <lua.hpp>
#include <map>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/add_ons/script/arena.hpp"
#include "seshat/add_ons/script/base_library.hpp"
#include "seshat/add_ons/script/json_library.hpp"
#include "seshat/add_ons/script/math_library.hpp"
#include "seshat/add_ons/script/msgpack_library.hpp"
#include "seshat/add_ons/script/operators.hpp"
#include "seshat/add_ons/script/read_only.hpp"
#include "seshat/add_ons/script/redis_library.hpp"
#include "seshat/add_ons/script/reply.hpp"
#include "seshat/add_ons/script/runtime.hpp"
#include "seshat/add_ons/script/string_library.hpp"
#include "seshat/add_ons/script/string_table.hpp"
#include "seshat/add_ons/script/struct_library.hpp"
#include "seshat/add_ons/script/table_library.hpp"
#include "seshat/add_ons/script/vm_costs.hpp"
#include "seshat/kv/library_function.hpp"
#include "seshat/resp.hpp"

namespace seshat::script {

// One call of a Lua script or function: its code, keys and arguments.
struct ScriptCall {
  std::string_view sha1;  // SHA-1 of `body`; identifies the script in the cache
  std::string_view body;
  std::span<const std::string_view> keys = {};
  std::span<const std::string_view> args = {};
  // The registered name of the function to call, if `body` is a library. nullopt for a script.
  std::optional<std::string_view> function_name = {};
};

struct Limits {
  // The limit on execution time, in steps (simple Lua instructions). The default is about 0.25 s.
  std::int64_t max_steps = 50'000'000;
  std::size_t max_reply_bytes = kMaxLuaStringBytes;
  std::uint32_t random_seed = 0;  // seed of math.random()
  // Set this if the calling thread must not be blocked for long. The interpreter then gives up on a
  // script that is slow to compile.
  bool must_finish_quickly = false;
  std::size_t max_memory_bytes = Arena::kMaxBytes;
};

// A sandboxed Lua 5.1 interpreter that runs scripts and functions as Redis does.
class Interpreter {
 public:
  Interpreter();
  Interpreter(const Interpreter&) = delete;
  Interpreter& operator=(const Interpreter&) = delete;

  // Returns why the interpreter can't run scripts, or "" if it can. After an error, no other
  // function may be called.
  [[nodiscard]] std::string_view init_error() const { return init_error_; }

  // Runs a script and appends its reply, which may be an error. If the script is stopped, returns
  // the reason and appends nothing.
  [[nodiscard]] StopReason run(const ScriptCall& script, const Limits& limits, ScriptHost& host,
                               resp::Writer& reply);
  // Returns the cost of the last run() in steps (simple Lua instructions). Compiling is not
  // counted.
  [[nodiscard]] std::uint64_t last_run_steps() const { return last_run_steps_; }
  // Returns how often all scripts so far have called math.random().
  [[nodiscard]] std::uint64_t random_draw_count() const {
    return runtime_.math_random.draw_count();
  }
  // Compiles a script without running it. On failure, appends an error and returns false.
  [[nodiscard]] bool compile(const ScriptCall& script, resp::Writer& reply) {
    const bool is_compiled = compile_or_restore(script, false, reply) != nullptr;
    runtime_.arena.release_excess_pages();
    return is_compiled;
  }
  // The cost and result of compiling a script or library. All fields except `was_cache_miss` are
  // the same on every node.
  struct CompileResult {
    std::uint64_t steps = 0;  // cost of compiling, plus loading if it is a library
    bool succeeded = false;
    bool is_cached = false;       // the compiled code is in the cache now
    bool was_cache_miss = false;  // the compiled code was not in the cache before
  };
  [[nodiscard]] const CompileResult& last_compile_result() const { return last_compile_result_; }

  // Describes a compiled script or function library (FUNCTION LOAD). A script has no `functions`.
  struct CompiledCodeInfo {
    std::vector<LibraryFunction> functions;
    std::uint64_t steps = 0;  // cost of compiling, plus loading if it is a library
    // Whether to measure the cost of every Lua instruction, instead of a sample. Set if compiling
    // or loading the library has created a very large value.
    bool needs_exact_metering = false;
  };
  // Runs a library and returns the functions that it registered. `body` must not include the
  // "#!lua" header line. The result is valid until the next call to this interpreter. On failure,
  // appends an error and returns null.
  [[nodiscard]] const CompiledCodeInfo* load_library(std::string_view sha1, std::string_view body,
                                                     resp::Writer& reply);

  // Returns whether the compiled script is cached. If so, run() does not need the script's body.
  [[nodiscard]] bool is_script_cached(std::string_view sha1) const {
    return script_cache_.contains(cache_key({sha1, {}}));
  }

 private:
  // A cache entry: an image of the interpreter's memory taken right after a script was compiled.
  struct CachedScript {
    Arena::Image image;
    // The value of `lru_clock_` when this entry was last used.
    std::uint64_t last_use_tick = 0;
    CompiledCodeInfo code_info = {};
  };

  // Returns the key of `script` in the cache of compiled scripts. A script and a library get
  // different keys, even if they have the same body.
  [[nodiscard]] static std::string cache_key(const ScriptCall& script) {
    return std::string(1, script.function_name ? 'l' : 's').append(script.sha1);
  }
  // Returns how many steps of the initial `step_budget` have been used.
  [[nodiscard]] std::uint64_t steps_used(std::int64_t step_budget) const {
    return static_cast<std::uint64_t>(step_budget -
                                      std::max<std::int64_t>(runtime_.steps_left(), 0));
  }
  // Creates a Lua state for the selected cluster version, and returns an image of its memory.
  [[nodiscard]] Arena::Image create_initial_image();
  void collect_garbage();
  // Puts the compiled code of a script or library into Lua's registry. Compiles only if the code is
  // not cached. The returned pointer is valid until compile_or_restore() is called again. On
  // failure, appends an error to `reply` and returns null.
  [[nodiscard]] const CompiledCodeInfo* compile_or_restore(const ScriptCall& script,
                                                           bool must_finish_quickly,
                                                           resp::Writer& reply);
  [[nodiscard]] bool compile_body(const ScriptCall& script, std::int64_t max_steps,
                                  resp::Writer& reply);
  // Runs the compiled library, so that it registers its functions. Returns false after an error.
  [[nodiscard]] bool run_library_body(resp::Writer& reply);
  // Caches an image of Lua's memory under `key`. Returns false if the image is too large.
  bool try_cache_image(const std::string& key);

  static constexpr std::size_t kMaxCachedScripts = 64;
  // The size limit for one cached image of Lua's memory. A script with a larger image is compiled
  // again for each run; a library with a larger image is refused.
  static constexpr std::size_t kMaxImageBytes = 2 << 20;
  static constexpr std::size_t kMaxScriptCacheBytes = 16 << 20;  // total size of all cached images
  // The memory limit while compiling. It is not configurable, because nodes compile the same script
  // at different times. If the limit changed in between, the script could fail on only some nodes.
  static constexpr std::size_t kMaxCompileMemoryBytes = 16 << 20;
  static constexpr std::int64_t kMaxCompileSteps = 10'000'000;
  // A stricter work limit for compiling, used if the calling thread must not be blocked for long.
  static constexpr std::int64_t kMaxQuickCompileSteps = 1'000'000;
  // The step limit for running a library's body. The limit is low, because loading may block the
  // event loop.
  static constexpr std::int64_t kMaxLibraryLoadSteps = 2'000'000;
  // The fixed costs of restoring Lua's memory from an image before a run, and of saving an image
  // after compiling.
  static constexpr std::uint64_t kStepsToRestoreImage = 1500;
  static constexpr std::uint64_t kStepsToSaveImage = 20'000;

  Runtime runtime_;
  lua_State* lua_ = nullptr;
  // Why the interpreter can't run scripts; empty if it can.
  std::string_view init_error_;
  // An image of Lua's memory before any script is compiled. The Lua state has the same address,
  // lua_, in every image.
  Arena::Image initial_image_;
  std::map<std::string, CachedScript, std::less<>> script_cache_;
  std::size_t script_cache_bytes_ = 0;
  // The size limit of the script cache. run() derives it from Limits::max_memory_bytes.
  std::size_t max_script_cache_bytes_ = 2 * kMaxImageBytes;
  // The number of hits and insertions in the script cache; serves as the clock for LRU eviction.
  std::uint64_t lru_clock_ = 0;
  std::uint64_t last_run_steps_ = 0;
  CompileResult last_compile_result_;
  CompiledCodeInfo last_code_info_;
};

// =================================================================================================
// Bodies
// =================================================================================================

namespace interpreter_detail {

// The index of the compiled script in Lua's registry.
inline constexpr int kScriptRegistryIndex = 1;

inline int raise_unknown_global_error(lua_State* lua) {
  const char* const name = lua_isstring(lua, 2) != 0 ? lua_tostring(lua, 2) : luaL_typename(lua, 2);
  return luaL_error(lua, "Script attempted to access nonexistent global variable '%s'", name);
}

// Disables weak tables by making Lua ignore "__mode" in metatables. Lua recognizes that field by
// the address of its own interned string "__mode". This function changes the first character of
// that string. When a script later uses "__mode", Lua finds no such interned string, and creates a
// new one at a different address.
inline void disable_weak_tables(lua_State* lua) {
  lua_pushliteral(lua, "__mode");
  const_cast<char*>(lua_tostring(lua, -1))[0] ^= 1;  // NOLINT: the arena is writable
  lua_pop(lua, 1);
}

// Adds the script's SHA-1 and the line number to an error message, as Redis does.
inline int add_error_location(lua_State* lua) {
  std::string error_message;
  lua_settop(lua, 1);
  if (lua_istable(lua, 1)) {
    lua_pushliteral(lua, "err");
    lua_rawget(lua, 1);
    error_message =
        lua_type(lua, -1) == LUA_TSTRING ? std::string(string_at(lua, -1)) : "ERR unknown error";
  } else {
    push_tostring_result(lua, 1);
    error_message = "ERR " + std::string(string_at(lua, -1));
  }
  lua_Debug frame{};
  bool has_found_script_frame = false;
  for (int stack_level = 1; !has_found_script_frame && lua_getstack(lua, stack_level, &frame) != 0;
       ++stack_level) {
    lua_getinfo(lua, "Sl", &frame);
    has_found_script_frame = std::string_view(frame.what) != "C";
  }
  if (has_found_script_frame) {
    error_message += " script: " + Runtime::from_lua_state(lua).script_id_for_errors + ", on " +
                     frame.source + ":" + std::to_string(frame.currentline) + ".";
  }
  push_string(lua, error_message);
  return 1;
}

inline void push_string_array(lua_State* lua, std::span<const std::string_view> texts) {
  lua_createtable(lua, static_cast<int>(texts.size()), 0);
  int index = 0;
  for (const std::string_view text : texts) {
    push_string(lua, text);
    lua_rawseti(lua, -2, ++index);
  }
}

// Sets the Lua global `name`, such as KEYS, to an array of `texts`.
inline void set_global_string_array(lua_State* lua, const char* name,
                                    std::span<const std::string_view> texts) {
  push_backing_table(lua, LUA_GLOBALSINDEX);
  lua_pushstring(lua, name);
  push_string_array(lua, texts);
  lua_rawset(lua, -3);
}

// Pushes the function that was registered under `name` with redis.register_function().
inline void push_registered_function(lua_State* lua, std::string_view name) {
  lua_rawgeti(lua, LUA_REGISTRYINDEX, kFunctionTableRegistryIndex);
  push_string(lua, name);
  lua_rawget(lua, -2);
  lua_remove(lua, -2);
}

// Creates the table `os`. As in Redis, its only function is clock(). The time is computed from the
// script's step count, so that all nodes get the same result.
inline void open_os_library(lua_State* lua) {
  const auto os_clock = [](lua_State* thread) {
    constexpr double kStepsPerSecond = 250e6;
    lua_pushnumber(thread, static_cast<double>(Runtime::from_lua_state(thread).spent_steps()) /
                               kStepsPerSecond);
    return 1;
  };
  lua_newtable(lua);
  add_functions_to_table(lua, {{"clock", os_clock}});
  lua_setglobal(lua, "os");
}

inline int open_libraries(lua_State* lua) {
  open_base_library(lua);
  open_string_library(lua);
  open_table_library(lua);
  open_math_library(lua);
  open_bit_library(lua);
  open_struct_library(lua);
  open_json_library(lua);
  open_msgpack_library(lua);
  open_redis_library(lua);
  open_os_library(lua);
  disable_weak_tables(lua);
  lua_pushvalue(lua, LUA_GLOBALSINDEX);
  lua_newtable(lua);
  add_functions_to_table(lua, {{"__index", &raise_unknown_global_error}});
  lua_setmetatable(lua, -2);
  make_globals_read_only(lua);
  install_operator_functions(lua);
  return 0;
}

// Runs a library's body inside lua_cpcall(). The argument points to a std::string, which receives
// the message if the library raises an error.
inline int load_library_in_pcall(lua_State* lua) {
  std::string& error_message = *static_cast<std::string*>(lua_touserdata(lua, 1));
  lua_settop(lua, 0);
  lua_newtable(lua);
  lua_rawseti(lua, LUA_REGISTRYINDEX, kFunctionTableRegistryIndex);
  lua_getglobal(lua, "redis");
  push_backing_table(lua, 1);
  lua_replace(lua, 1);
  set_register_function_visible(lua, 1, true);
  lua_rawgeti(lua, LUA_REGISTRYINDEX, kScriptRegistryIndex);
  const int status = lua_pcall(lua, 0, 0, 0);
  rethrow_if_stopped(lua);
  if (status == 0) {
    set_register_function_visible(lua, 1, false);
    return 0;
  }
  const bool is_redis_error = lua_istable(lua, -1);  // errors from redis.* functions are tables
  base_library::unwrap_error_table(lua);
  const bool is_string = lua_isstring(lua, -1) != 0;
  error_message =
      is_string ? (is_redis_error ? "" : "ERR ") + std::string(string_at(lua, -1)) : "ERR error";
  return 0;
}

// The arguments of run_script_in_pcall().
struct RunArguments {
  const ScriptCall& script;
  const Limits& limits;
  resp::Writer& reply;
};

// Runs a script or function inside a protected Lua call. The first Lua argument points to a
// RunArguments.
inline int run_script_in_pcall(lua_State* lua) {
  const RunArguments& run_arguments = *static_cast<const RunArguments*>(lua_touserdata(lua, 1));
  const ScriptCall& script = run_arguments.script;
  if (!script.function_name) {
    set_global_string_array(lua, "KEYS", script.keys);
    set_global_string_array(lua, "ARGV", script.args);
  }
  lua_settop(lua, 0);
  lua_pushcfunction(lua, &add_error_location);
  if (script.function_name) {
    push_registered_function(lua, *script.function_name);
    push_string_array(lua, script.keys);
    push_string_array(lua, script.args);
  } else {
    lua_rawgeti(lua, LUA_REGISTRYINDEX, kScriptRegistryIndex);
  }
  const int status = lua_pcall(lua, script.function_name ? 2 : 0, 1, 1);
  rethrow_if_stopped(lua);
  if (status == 0) {
    append_lua_value_to_reply(
        lua, run_arguments.reply,
        std::min(run_arguments.limits.max_reply_bytes, run_arguments.limits.max_memory_bytes));
  } else {
    run_arguments.reply.error(lua_isstring(lua, -1) != 0 ? string_at(lua, -1)
                                                         : "ERR unknown error");
  }
  return 0;
}

}  // namespace interpreter_detail

inline Interpreter::Interpreter() {
  if (!runtime_.arena.is_mapped()) {
    init_error_ = "the system refuses 256 MB of address space (see `ulimit -v`)";
    return;
  }
  runtime_.instruction_hook = &instruction_count_hook;
  initial_image_ = create_initial_image();
  if (init_error_.empty() && !string_table::is_lua_string_table_replaced(lua_))
    init_error_ = "this program must link the static library of Lua, after Seshat";
}

inline Arena::Image Interpreter::create_initial_image() {
  runtime_.arena.clear();
  lua_ = lua_newstate(&Runtime::allocate, &runtime_);
  const bool are_libraries_open =
      lua_ != nullptr && lua_cpcall(lua_, &interpreter_detail::open_libraries, nullptr) == 0;
  if (!are_libraries_open || !is_lua_layout_supported(lua_)) {
    init_error_ = "this program was built with an unknown version of Lua; it needs 5.1.5";
    return {};
  }
  collect_garbage();
  if (!runtime_.arena.try_begin_script_region())
    init_error_ = "the interpreter needs too much memory";
  return runtime_.arena.save();
}

// Runs a full garbage collection. The next collection begins only when memory use has grown
// tenfold. Few scripts allocate that much.
inline void Interpreter::collect_garbage() {
  constexpr int kFirstGcPausePercent = 1000;
  constexpr int kDefaultGcPausePercent = 200;  // Lua's default
  lua_gc(lua_, LUA_GCSETPAUSE, kFirstGcPausePercent);
  lua_gc(lua_, LUA_GCCOLLECT, 0);
  lua_gc(lua_, LUA_GCSETPAUSE, kDefaultGcPausePercent);
}

// ---- Compiling ----------------------------------------------------------------------------------

inline const Interpreter::CompiledCodeInfo* Interpreter::compile_or_restore(
    const ScriptCall& script, bool must_finish_quickly, resp::Writer& reply) {
  const std::string key = cache_key(script);
  const auto cached = script_cache_.find(key);
  if (cached != script_cache_.end()) {
    cached->second.last_use_tick = ++lru_clock_;
    runtime_.arena.restore(cached->second.image);
    last_compile_result_ = {cached->second.code_info.steps, true, true, false};
    return &cached->second.code_info;
  }
  last_code_info_ = {};
  runtime_.arena.restore(initial_image_);
  runtime_.arena.set_limit_bytes(kMaxCompileMemoryBytes);
  bool succeeded =
      compile_body(script, must_finish_quickly ? kMaxQuickCompileSteps : kMaxCompileSteps, reply);
  last_code_info_.needs_exact_metering = runtime_.has_allocated_large_string();
  if (succeeded && script.function_name) {
    succeeded = run_library_body(reply);
    last_code_info_.needs_exact_metering =
        last_code_info_.needs_exact_metering || runtime_.is_metering_exact();
  }
  last_compile_result_ = {last_code_info_.steps, false, false, true};
  if (!succeeded) return nullptr;
  collect_garbage();
  if (script.function_name && runtime_.arena.used_bytes() > kMaxImageBytes) {
    reply.error("ERR Error registering functions: ERR the library needs too much memory");
    return nullptr;
  }
  last_compile_result_.succeeded = true;
  last_compile_result_.is_cached = try_cache_image(key);
  return &last_code_info_;
}

// Compiles the script's body into a function in Lua's registry. On failure, appends an error to
// `reply` and returns false.
inline bool Interpreter::compile_body(const ScriptCall& script, std::int64_t max_steps,
                                      resp::Writer& reply) {
  runtime_.begin_script(lua_, max_steps, 0);
  struct CompileJob {
    std::string_view body;
    const char* chunk_name;
    int compile_status = 0;
  } compile_job{script.body, script.function_name ? kLibraryChunkName : kScriptChunkName};
  const auto compile_source = [](lua_State* lua) {
    CompileJob& job = *static_cast<CompileJob*>(lua_touserdata(lua, 1));
    const std::size_t min_compile_steps = job.body.size() * base_library::kStepsPerSourceByte;
    if (std::cmp_greater(min_compile_steps, Runtime::from_lua_state(lua).steps_left()))
      stop_script(lua, StopReason::kStepLimit);
    job.compile_status = base_library::compile_chunk(lua, job.body, job.chunk_name);
    rethrow_if_stopped(lua);
    lua_rawseti(lua, LUA_REGISTRYINDEX, interpreter_detail::kScriptRegistryIndex);
    return 0;
  };
  const bool was_stopped = lua_cpcall(lua_, compile_source, &compile_job) != 0;
  lua_settop(lua_, 0);
  runtime_.end_script();
  last_code_info_.steps = kStepsToSaveImage + steps_used(max_steps);
  if (!was_stopped && compile_job.compile_status == 0) return true;
  lua_rawgeti(lua_, LUA_REGISTRYINDEX, interpreter_detail::kScriptRegistryIndex);
  const std::string_view failure_reason = was_stopped ? "it is too large" : string_at(lua_, -1);
  reply.error((script.function_name ? "ERR Error compiling function: "
                                    : "ERR Error compiling script (new function): ") +
              std::string(failure_reason));
  return false;
}

inline bool Interpreter::try_cache_image(const std::string& key) {
  CachedScript cache_entry{runtime_.arena.save(), ++lru_clock_, last_code_info_};
  const std::size_t size_bytes = cache_entry.image.size_bytes();
  if (size_bytes > kMaxImageBytes) return false;
  script_cache_bytes_ += size_bytes;
  while (!script_cache_.empty() && (script_cache_.size() >= kMaxCachedScripts ||
                                    script_cache_bytes_ > max_script_cache_bytes_)) {
    const auto least_recently_used = std::ranges::min_element(
        script_cache_, {}, [](const auto& entry) { return entry.second.last_use_tick; });
    script_cache_bytes_ -= least_recently_used->second.image.size_bytes();
    script_cache_.erase(least_recently_used);
  }
  script_cache_.emplace(key, std::move(cache_entry));
  return true;
}

// ---- Libraries ----------------------------------------------------------------------------------

inline const Interpreter::CompiledCodeInfo* Interpreter::load_library(std::string_view sha1,
                                                                      std::string_view body,
                                                                      resp::Writer& reply) {
  const ScriptCall script{.sha1 = sha1, .body = body, .keys = {}, .args = {}, .function_name = ""};
  return compile_or_restore(script, false, reply);
}

// Runs the body of the compiled library. The body puts the library's functions into Lua's registry.
// On failure, appends an error to `reply` and returns false.
inline bool Interpreter::run_library_body(resp::Writer& reply) {
  std::string error_message;
  runtime_.host = nullptr;
  runtime_.registered_functions = &last_code_info_.functions;
  runtime_.begin_script(lua_, kMaxLibraryLoadSteps, 0);
  const bool was_stopped =
      lua_cpcall(lua_, &interpreter_detail::load_library_in_pcall, &error_message) != 0;
  lua_settop(lua_, 0);
  runtime_.end_script();
  runtime_.registered_functions = nullptr;
  last_code_info_.steps += steps_used(kMaxLibraryLoadSteps);
  if (was_stopped) {
    const bool hit_step_limit = runtime_.stop_reason() == StopReason::kStepLimit;
    error_message =
        hit_step_limit ? "ERR FUNCTION LOAD timeout" : "ERR the library needs too much memory";
  }
  if (error_message.empty()) return true;
  reply.error("ERR Error registering functions: " + error_message);
  return false;
}

// ---- Running ------------------------------------------------------------------------------------

inline StopReason Interpreter::run(const ScriptCall& script, const Limits& limits, ScriptHost& host,
                                   resp::Writer& reply) {
  const std::size_t reply_start_offset = reply.size();
  last_run_steps_ = 0;
  max_script_cache_bytes_ = std::min(kMaxScriptCacheBytes, limits.max_memory_bytes / 2);
  const CompiledCodeInfo* const compiled =
      compile_or_restore(script, limits.must_finish_quickly, reply);
  if (compiled == nullptr) {
    if (!limits.must_finish_quickly || runtime_.stop_reason() == StopReason::kNone)
      return StopReason::kNone;
    reply.cut_back(reply_start_offset);
    return runtime_.stop_reason();
  }
  runtime_.arena.set_limit_bytes(limits.max_memory_bytes);
  runtime_.host = &host;
  runtime_.script_id_for_errors = script.function_name.value_or(script.sha1);
  runtime_.begin_script(lua_, limits.max_steps, limits.random_seed);
  if (compiled->needs_exact_metering) runtime_.enable_exact_metering();
  const std::size_t restored_bytes = runtime_.arena.used_bytes() - Arena::kScriptRegionOffset;
  (void)runtime_.try_spend_steps(kStepsToRestoreImage + restored_bytes / kBytesCopiedPerStep);
  interpreter_detail::RunArguments run_arguments{script, limits, reply};
  const int status = lua_cpcall(lua_, &interpreter_detail::run_script_in_pcall, &run_arguments);
  runtime_.end_script();
  if (!runtime_.sync_step_budget()) runtime_.set_stop_reason(StopReason::kStepLimit);
  last_run_steps_ = steps_used(limits.max_steps);
  if (runtime_.stop_reason() != StopReason::kNone) {
    reply.cut_back(reply_start_offset);
  } else if (status != 0) {
    reply.cut_back(reply_start_offset);
    reply.error("ERR " +
                (lua_isstring(lua_, -1) != 0 ? std::string(string_at(lua_, -1)) : "error"));
  }
  runtime_.arena.release_excess_pages();
  return runtime_.stop_reason();
}

}  // namespace seshat::script

#endif  // SESHAT_ADD_ONS_SCRIPT_INTERPRETER_HPP

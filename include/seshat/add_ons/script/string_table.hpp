// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/script/string_table.hpp - replaces Lua's table of interned strings.
//
// Lua 5.1 hashes at most 32 bytes of a string. Long strings, such as the jobs in a queue, often
// differ only in the bytes that Lua skips. Such strings would collide, and each new one would be
// compared with all earlier ones. So the replacement hashes all bytes, as Redis does.
//
// Lua's hash function is not configurable. Instead, three functions below define the same symbols
// as Lua's lstring.c, so the linker omits that module. This technique works only with Lua's static
// library. Lua's original hash is still used for Lua states that do not belong to Seshat.
//
// Threads: only the thread that runs the interpreter.
#ifndef SESHAT_ADD_ONS_SCRIPT_STRING_TABLE_HPP
#define SESHAT_ADD_ONS_SCRIPT_STRING_TABLE_HPP

#include <algorithm>
#include <cstdint>
#include <limits>
#include <span>
#include <string_view>
#include <utility>

#include "seshat/add_ons/script/runtime.hpp"
#include "seshat/add_ons/script/vm.hpp"
#include "seshat/base/keyed_hash.hpp"

namespace seshat::script::string_table {

// The asm labels are the mangled names of luaM_realloc_, luaS_resize, luaS_newlstr and
// luaS_newudata.
void* reallocate(lua_State* lua, void* block, std::size_t old_size,
                 std::size_t size) asm("_Z13luaM_realloc_P9lua_StatePvmm");
inline void resize_buckets(lua_State* lua, int bucket_count) asm("_Z11luaS_resizeP9lua_Statei");
// Returns the interned Lua string with these bytes, and creates it if necessary.
inline vm::String* intern(lua_State* lua, const char* bytes,
                          std::size_t size) asm("_Z12luaS_newlstrP9lua_StatePKcm");
inline vm::UserData* new_user_data(
    lua_State* lua, std::size_t size,
    const vm::Table* environment) asm("_Z13luaS_newudataP9lua_StatemP5Table");

// The two bits with which Lua's garbage collector marks an object as "white" (not reached yet). The
// collector alternates between them from one cycle to the next.
inline constexpr std::uint8_t kGcWhiteBits = 3;

// Returns Lua's internal global_State, which contains the string table.
[[nodiscard]] inline vm::GlobalState& global_state_of(lua_State* lua) {
  return *reinterpret_cast<vm::Thread*>(lua)->global_state;
}

// Returns the hash of a string. Changing the algorithm requires a new cluster version. Otherwise,
// old and new nodes would iterate over a Lua table in different orders.
[[nodiscard]] inline std::uint32_t hash_of(std::string_view text, bool is_seshat_interpreter) {
  const std::size_t stride = text.size() / 32 + 1;  // distance between the bytes that Lua hashes
  if (stride > 1 && is_seshat_interpreter) return static_cast<std::uint32_t>(sip_hash(text, {}));
  auto hash = static_cast<std::uint32_t>(text.size());
  for (; text.size() >= stride; text.remove_suffix(stride))
    hash ^= (hash << 5) + (hash >> 2) + static_cast<std::uint8_t>(text.back());
  return hash;
}

// Returns the head of the bucket for `hash` in Lua's table of interned strings.
[[nodiscard]] inline vm::String*& bucket_head(vm::GlobalState& global_state, std::uint32_t hash) {
  return global_state
      .string_buckets[hash & static_cast<std::uint32_t>(global_state.string_bucket_count - 1)];
}

// Allocates an object with room for a payload and a terminator. Raises a Lua error if memory
// runs out.
template <class Object>
[[nodiscard]] Object& allocate_gc_object(lua_State* lua, std::uint8_t type,
                                         std::size_t payload_bytes, std::size_t terminator_bytes) {
  constexpr std::size_t kMaxAllocationBytes = std::numeric_limits<std::size_t>::max() / 2;
  auto& object = *new (reallocate(
      lua, nullptr, 0,
      sizeof(Object) + std::min(payload_bytes, kMaxAllocationBytes) + terminator_bytes)) Object{};
  object.type = type;
  object.gc_mark_bits = global_state_of(lua).current_white_mark & kGcWhiteBits;
  object.size = payload_bytes;
  return object;
}

[[gnu::used]] inline void resize_buckets(lua_State* lua, int bucket_count) {
  constexpr std::uint8_t kSweepStringsPhase = 2;
  vm::GlobalState& global_state = global_state_of(lua);
  if (global_state.gc_phase == kSweepStringsPhase) return;
  const std::span old_buckets(global_state.string_buckets,
                              static_cast<std::size_t>(global_state.string_bucket_count));
  global_state.string_buckets = static_cast<vm::String**>(
      reallocate(lua, nullptr, 0, static_cast<std::size_t>(bucket_count) * sizeof(void*)));
  global_state.string_bucket_count = bucket_count;
  std::fill_n(global_state.string_buckets, bucket_count, nullptr);
  for (vm::String* next_in_chain : old_buckets) {
    while (next_in_chain != nullptr) {
      vm::String* const interned = std::exchange(next_in_chain, next_in_chain->next);
      interned->next = std::exchange(bucket_head(global_state, interned->hash), interned);
    }
  }
  (void)reallocate(lua, old_buckets.data(), old_buckets.size_bytes(), 0);
}

[[gnu::used]] inline vm::String* intern(lua_State* lua, const char* bytes, std::size_t size) {
  vm::GlobalState& global_state = global_state_of(lua);
  const std::string_view wanted_text(bytes, size);
  const bool is_seshat_interpreter = global_state.allocate == &Runtime::allocate;
  Runtime* const runtime =
      is_seshat_interpreter ? static_cast<Runtime*>(global_state.allocator_user_data) : nullptr;
  const std::uint32_t hash = hash_of(wanted_text, is_seshat_interpreter);
  for (vm::String* interned = bucket_head(global_state, hash); interned != nullptr;
       interned = interned->next) {
    if (interned->hash != hash ||
        wanted_text != std::string_view(reinterpret_cast<char*>(interned + 1), interned->size))
      continue;
    const bool is_awaiting_sweep =
        (interned->gc_mark_bits & ~global_state.current_white_mark & kGcWhiteBits) != 0;
    if (is_awaiting_sweep) interned->gc_mark_bits ^= kGcWhiteBits;
    // The string already exists. Charge the lookup to the script's work limit. If the limit is
    // exceeded, the instruction hook stops the script later.
    if (is_seshat_interpreter) (void)runtime->try_spend_steps(2 * (size / kBytesCopiedPerStep));
    return interned;
  }
  auto& interned = allocate_gc_object<vm::String>(lua, LUA_TSTRING, size, 1);
  *std::copy_n(bytes, size, reinterpret_cast<char*>(&interned + 1)) = '\0';
  interned.hash = hash;
  interned.next = std::exchange(bucket_head(global_state, hash), &interned);
  const int bucket_count = global_state.string_bucket_count;
  if (std::cmp_greater(++global_state.string_count, bucket_count) && bucket_count < 1 << 30)
    resize_buckets(lua, 2 * bucket_count);
  return &interned;
}

[[gnu::used]] inline vm::UserData* new_user_data(lua_State* lua, std::size_t size,
                                                 const vm::Table* environment) {
  auto& user_data = allocate_gc_object<vm::UserData>(lua, LUA_TUSERDATA, size, 0);
  user_data.environment = environment;
  user_data.next = std::exchange(global_state_of(lua).main_thread->next,
                                 reinterpret_cast<vm::GcHeader*>(&user_data));
  return &user_data;
}

// Returns whether this file's string table functions have replaced those of the Lua library. `lua`
// must be one of Seshat's interpreters.
[[nodiscard]] inline bool is_lua_string_table_replaced(lua_State* lua) {
  constexpr std::string_view kProbeText = "a text of which Lua would hash only a part";
  lua_pushlstring(lua, kProbeText.data(), kProbeText.size());
  const std::uint32_t hash =
      reinterpret_cast<const vm::String*>(vm::stack_value_at(lua, -1).object)->hash;
  lua_pop(lua, 1);
  return hash == hash_of(kProbeText, true);
}

}  // namespace seshat::script::string_table

#endif  // SESHAT_ADD_ONS_SCRIPT_STRING_TABLE_HPP

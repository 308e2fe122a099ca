// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/script/runtime.hpp - measures a running script's resource use and enforces limits.
//
//   instructions ── hook ──┬──> Runtime::try_spend_steps() <── charge_steps() ── library functions
//   allocations  ──────────┘      │
//                                 └── no steps left ──> stop_script(), which no script can catch
//
// A script's work limit is measured in steps. One step is the time of a simple Lua instruction,
// about 4 ns. Work that takes longer costs more steps. Library functions are charged by the work
// they do, and allocations by their size. vm_costs.hpp computes the cost of the few instructions
// that can be slow. Every node counts the same steps, and so stops a script at the same
// instruction.
//
// stop_script() works by making an allocation fail, because "not enough memory" is the only Lua
// error that bypasses the script's error handler. That handler must not run: Lua would call it from
// inside the instruction hook, where instructions are not counted. pcall() and similar functions
// rethrow the error (base_library.hpp).
//
// Lua is compiled as C++: its errors are exceptions, and destructors run.
//
// Threads: one owner.
#ifndef SESHAT_ADD_ONS_SCRIPT_RUNTIME_HPP
#define SESHAT_ADD_ONS_SCRIPT_RUNTIME_HPP

#include <algorithm>
#include <array>
#include <bit>
#include <charconv>
#include <cmath>
#include <cstddef>
#include <cstdint>
#include <cstdlib>
#include <initializer_list>
#include <limits>
#include <lua.hpp>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/add_ons/script/arena.hpp"
#include "seshat/add_ons/script/vm.hpp"
#include "seshat/add_ons/script/vm_tables.hpp"
#include "seshat/kv/library_function.hpp"
#include "seshat/resp.hpp"

namespace seshat::script {

// The size limit for strings in a script. Larger ones could not be stored anyway.
inline constexpr std::size_t kMaxLuaStringBytes = 64 << 20;
// Copying or comparing this many bytes costs one step (the time of a simple Lua instruction).
inline constexpr std::size_t kBytesCopiedPerStep = 32;
// Scanning this many characters one by one costs one step.
inline constexpr std::size_t kCharsScannedPerStep = 2;
inline constexpr std::uint64_t kStepsToFormatNumber = 150;

// Why a script was stopped.
enum class StopReason : std::uint8_t {
  kNone,
  kStepLimit,      // the script ran too long
  kMemoryLimit,    // the script needed too much memory
  kReplyTooLarge,  // the script's reply was too large
  kAbortedByHost,  // ScriptHost::run_command() returned false
};

// The interface through which a script runs Redis commands (redis.call) and logs (redis.log).
class ScriptHost {
 public:
  virtual ~ScriptHost() = default;
  // Runs the command in `args` (name first), and appends its reply in `protocol`. Returns false if
  // the script must stop at once; the script's result is then discarded.
  [[nodiscard]] virtual bool run_command(std::span<const std::string_view> args,
                                         resp::Protocol protocol, std::string& reply) = 0;
  // Returns the extra cost of the command in `args`, in steps. The caller adds a fixed cost per
  // command.
  [[nodiscard]] virtual std::uint64_t extra_steps_for_command(
      std::span<const std::string_view> /*args*/) const {
    return 0;
  }
  // Returns whether the user may run this command, for redis.acl_check_cmd(). Returns nullopt if
  // there is no such command.
  [[nodiscard]] virtual std::optional<bool> is_command_allowed(
      std::span<const std::string_view> /*args*/) const {
    return true;
  }
  // Lets the host charge Redis commands to the script's work limit. Takes the number of steps that
  // the script has left, and returns the new number. Called before and after each command.
  [[nodiscard]] virtual std::int64_t sync_step_budget(std::int64_t steps_left) {
    return steps_left;
  }
  // Writes a message of redis.log(). Levels range from 0 (debug) to 3 (warning).
  virtual void log(int /*level*/, std::string_view /*text*/) {}
};

// The random number generator of math.random(). It uses the algorithm of drand48(), as Redis does.
class Random {
 public:
  void seed(std::uint32_t seed) { state_ = (std::uint64_t{seed} << 16) + 0x330E; }
  // Returns a number from 0 to 2^31 - 1.
  [[nodiscard]] std::uint32_t next() {
    ++draw_count_;
    state_ = (state_ * 0x5DEECE66D + 0xB) & ((std::uint64_t{1} << 48) - 1);
    return static_cast<std::uint32_t>(state_ >> 17);
  }
  [[nodiscard]] std::uint64_t draw_count() const { return draw_count_; }

 private:
  std::uint64_t state_ = 0x1234ABCD330E;
  std::uint64_t draw_count_ = 0;
};

// The settings of cjson. "Invalid numbers" are numbers that JSON does not allow, such as NaN,
// infinity and hexadecimal numbers.
struct JsonSettings {
  enum class InvalidNumberEncoding : std::uint8_t { kRefused, kAllowed, kNull };
  int max_encode_depth = 1000;
  int max_decode_depth = 1000;
  // The number of significant digits with which numbers are encoded.
  int significant_digits = 14;
  bool encodes_sparse_array_as_object = false;
  // An array is too sparse if its greatest index exceeds `sparse_array_ratio` times its element
  // count. Indexes up to `sparse_array_safe_length` are always accepted.
  int sparse_array_ratio = 2;
  int sparse_array_safe_length = 10;
  bool keeps_encode_buffer = true;  // set by cjson.encode_keep_buffer(); has no effect
  InvalidNumberEncoding invalid_number_encoding = InvalidNumberEncoding::kRefused;
  bool decodes_invalid_numbers = true;
};

// Remembers the last key that Lua's next() returned for each of a few large tables. A call that
// passes this key continues a traversal, so the script is not charged for a new one.
class TraversalCursors {
 public:
  [[nodiscard]] bool is_last_returned_key(const void* table, std::uint64_t key_id) const {
    return std::ranges::any_of(cursors_, [&](const Cursor& cursor) {
      return cursor.table == table && cursor.key_id == key_id;
    });
  }
  void set_last_returned_key(const void* table, std::uint64_t key_id) {
    const auto existing_cursor =
        std::ranges::find_if(cursors_, [&](const Cursor& cursor) { return cursor.table == table; });
    Cursor& cursor = existing_cursor != cursors_.end()
                         ? *existing_cursor
                         : cursors_[next_cursor_to_replace_++ % cursors_.size()];
    cursor = {table, key_id};
  }

 private:
  // A Lua table, and the last key that next() returned for it.
  struct Cursor {
    const void* table = nullptr;
    std::uint64_t key_id = 0;
  };
  std::array<Cursor, 8> cursors_{};
  std::size_t next_cursor_to_replace_ = 0;
};

// The state of a running script. It counts the script's resource use, and enforces its limits.
class Runtime {
 public:
  // The instruction hook runs at random intervals of up to about this many instructions; see
  // vm_costs.hpp.
  static constexpr int kMaxInstructionsBetweenHooks = 1024;
  // Some costs are too slow to measure on every call. Only one call in this many is measured, and
  // its cost is multiplied by this number.
  static constexpr std::uint64_t kCallsPerCostSample = 8;

  // Returns the Runtime that belongs to `lua`. The Runtime is stored as the allocator's user data.
  [[nodiscard]] static Runtime& from_lua_state(lua_State* lua) {
    void* user_data = nullptr;
    (void)lua_getallocf(lua, &user_data);
    return *static_cast<Runtime*>(user_data);
  }

  // Resets the state for a new script. Resource usage is counted from now until end_script().
  void begin_script(lua_State* lua, std::int64_t max_steps, std::uint32_t seed) {
    constexpr std::uint32_t kSeedMixer = 0x9e3779b9;
    command_reply_protocol = resp::Protocol::kResp2;
    json_settings = {};
    traversal_cursors = {};
    math_random.seed(seed);
    cost_sampling_rng_.seed(seed * kSeedMixer + kSeedMixer);
    steps_left_ = max_steps;
    spent_steps_ = 0;
    stop_reason_ = StopReason::kNone;
    is_metering_exact_ = false;
    has_allocated_large_string_ = false;
    peak_arena_bytes_ = arena.used_bytes();
    is_running_ = true;
    current_thread_ = lua;
    schedule_instruction_hook(lua);
  }
  // Marks the script as finished, so that resource usage is no longer counted.
  void end_script() { is_running_ = false; }
  // Returns whether a string longer than kLargeAllocationBytes was allocated since begin_script().
  [[nodiscard]] bool has_allocated_large_string() const { return has_allocated_large_string_; }
  // Returns whether every Lua instruction is metered, instead of only a sample.
  [[nodiscard]] bool is_metering_exact() const { return is_metering_exact_; }
  // Deducts `steps` from the script's execution budget. Returns false if the budget is exceeded.
  [[nodiscard]] bool try_spend_steps(std::uint64_t steps) {
    if (!is_running_) return true;
    spent_steps_ += steps;
    steps_left_ -= static_cast<std::int64_t>(std::min<std::uint64_t>(steps, 1ULL << 40));
    return steps_left_ >= 0;
  }
  [[nodiscard]] std::int64_t steps_left() const { return steps_left_; }
  // Returns the script's cost since begin_script(), in steps (simple Lua instructions). The work
  // inside the Redis commands that the script called is not included.
  [[nodiscard]] std::uint64_t spent_steps() const { return spent_steps_; }
  // Lets the host charge the cost of Redis commands to the script's work limit. Returns false if
  // the limit is exceeded.
  [[nodiscard]] bool sync_step_budget() {
    steps_left_ = host->sync_step_budget(steps_left_);
    return steps_left_ >= 0;
  }
  // Returns the extra cost of accessing a Lua object when the heap is too large for the CPU cache.
  // Returns 0 for a small heap.
  [[nodiscard]] std::uint64_t cache_miss_steps() const {
    constexpr std::size_t kCpuCacheBytes = 4 << 20;
    constexpr std::uint64_t kStepsPerCacheMiss = 30;
    return peak_arena_bytes_ > kCpuCacheBytes ? kStepsPerCacheMiss : 0;
  }
  [[nodiscard]] StopReason stop_reason() const { return stop_reason_; }
  // Records why the script must stop, unless a reason was recorded before.
  void set_stop_reason(StopReason reason) {
    if (stop_reason_ == StopReason::kNone) stop_reason_ = reason;
  }
  // Records which Lua thread (coroutine) runs now. Each thread keeps its own instruction count
  // while it is suspended.
  void set_current_thread(lua_State* thread) {
    current_thread_ = thread;
    const bool hooks_every_instruction = lua_gethookcount(thread) == 1;
    if (lua_gethook(thread) != instruction_hook || hooks_every_instruction != is_metering_exact_)
      schedule_instruction_hook(thread);
  }
  // Chooses how many instructions `thread` runs before Lua next calls the instruction hook.
  void schedule_instruction_hook(lua_State* thread) {
    const auto random_interval =
        static_cast<int>(cost_sampling_rng_.next() % kMaxInstructionsBetweenHooks);
    lua_sethook(thread, instruction_hook, LUA_MASKCOUNT,
                is_metering_exact_ ? 1 : 2 + random_interval);
  }
  // Returns whether the caller should measure the cost of its operation this time. The result is
  // true once in kCallsPerCostSample calls on average. The choice depends on the script's seed, so
  // all nodes agree.
  [[nodiscard]] bool should_sample_cost() {
    return cost_sampling_rng_.next() % kCallsPerCostSample == 0;
  }
  // Meters every instruction from now on instead of a sample. Sampling could miss one slow
  // instruction on a very large string or array. May be called at any time, even during an
  // allocation.
  void enable_exact_metering() {
    if (is_metering_exact_) return;
    is_metering_exact_ = true;
    if (current_thread_ != nullptr) schedule_instruction_hook(current_thread_);
  }
  static constexpr std::size_t kLargeAllocationBytes = 16 << 10;

  // Implements lua_Alloc, and charges the script for the memory. `user_data` is a Runtime.
  static void* allocate(void* user_data, void* block, std::size_t old_size, std::size_t new_size) {
    Runtime& runtime = *static_cast<Runtime*>(user_data);
    if (new_size > old_size && runtime.is_running_) {
      if (runtime.stop_reason_ != StopReason::kNone) return nullptr;
      if (!runtime.try_spend_steps(runtime.steps_to_allocate(new_size))) {
        runtime.set_stop_reason(StopReason::kStepLimit);
        return nullptr;
      }
      if (is_hash_part_allocation(old_size, new_size) &&
          !runtime.try_spend_steps(runtime.steps_to_rehash(new_size / sizeof(vm::HashNode)))) {
        runtime.set_stop_reason(StopReason::kStepLimit);
        return nullptr;
      }
      if (is_large_allocation(old_size, new_size)) {
        // Only a new block can be a string, because Lua never resizes strings.
        runtime.has_allocated_large_string_ = runtime.has_allocated_large_string_ || old_size == 0;
        runtime.enable_exact_metering();
      }
    }
    void* const resized = runtime.arena.reallocate(block, old_size, new_size);
    if (resized == nullptr && new_size != 0) runtime.set_stop_reason(StopReason::kMemoryLimit);
    return resized;
  }

  Arena arena;
  ScriptHost* host = nullptr;  // runs redis.call(); null while a library is being loaded
  // The functions registered by redis.register_function(). Null unless a library is being loaded.
  std::vector<LibraryFunction>* registered_functions = nullptr;
  std::string script_id_for_errors;
  // RESP version of redis.call() replies.
  resp::Protocol command_reply_protocol = resp::Protocol::kResp2;
  Random math_random;
  JsonSettings json_settings;
  TraversalCursors traversal_cursors;
  // The instruction hook, which Lua calls to count the script's work.
  lua_Hook instruction_hook = nullptr;

 private:
  // Returns the cost of an allocation. The cost includes garbage collection and page faults.
  [[nodiscard]] std::uint64_t steps_to_allocate(std::size_t size) {
    constexpr std::uint64_t kStepsPerAllocation = 16;
    constexpr std::size_t kHeapGrowthBytesPerStep = 4;
    const std::size_t previous_peak_bytes = peak_arena_bytes_;
    peak_arena_bytes_ = std::max(previous_peak_bytes, arena.used_bytes());
    return kStepsPerAllocation + 2 * cache_miss_steps() + size / kBytesCopiedPerStep +
           (peak_arena_bytes_ - previous_peak_bytes) / kHeapGrowthBytesPerStep;
  }
  // Returns whether an allocation looks like the hash part of a Lua table: a new block of 2^n hash
  // nodes.
  [[nodiscard]] static bool is_hash_part_allocation(std::size_t old_size, std::size_t new_size) {
    constexpr std::size_t kHashNodeBytes = sizeof(vm::HashNode);
    return old_size == 0 && new_size % kHashNodeBytes == 0 &&
           std::has_single_bit(new_size / kHashNodeBytes);
  }
  [[nodiscard]] static bool is_large_allocation(std::size_t old_size, std::size_t new_size) {
    return new_size > kLargeAllocationBytes && !is_hash_part_allocation(old_size, new_size);
  }
  // Returns the cost of rehashing the table that is now growing. `node_count` is the table's new
  // number of hash slots. Small tables cost nothing.
  [[nodiscard]] std::uint64_t steps_to_rehash(std::size_t node_count) const {
    const vm::Table* const table = node_count > vm::kMaxUnchargedChainLength
                                       ? vm::table_being_rehashed(current_thread_)
                                       : nullptr;
    return table != nullptr ? vm::steps_to_rehash(*table, node_count) : 0;
  }

  bool is_running_ = false;
  std::int64_t steps_left_ = 0;
  // The script's own work so far, in steps (simple Lua instructions).
  std::uint64_t spent_steps_ = 0;
  StopReason stop_reason_ = StopReason::kNone;
  // The Lua thread (main thread or coroutine) that is running.
  lua_State* current_thread_ = nullptr;
  // Whether Lua's count hook runs for every instruction, instead of at random intervals.
  bool is_metering_exact_ = false;
  // Costs are measured only for a random sample of operations. This generator picks the sample.
  Random cost_sampling_rng_;
  bool has_allocated_large_string_ = false;
  std::size_t peak_arena_bytes_ = 0;  // peak usage of the arena since begin_script()
};

// Aborts the running script for `reason`, by raising an error that the script can't catch.
[[noreturn]] inline void stop_script(lua_State* lua, StopReason reason) {
  Runtime::from_lua_state(lua).set_stop_reason(reason);
  (void)lua_newuserdata(lua, 1);  // allocations now fail, so this raises a Lua error
  std::abort();
}

// Aborts the script again if stop_script() has been called. Every function that catches Lua errors
// must call this function, so that a script can't escape its limits.
inline void rethrow_if_stopped(lua_State* lua) {
  const StopReason reason = Runtime::from_lua_state(lua).stop_reason();
  if (reason != StopReason::kNone) stop_script(lua, reason);
}

// Deducts `steps` from the script's budget, and stops the script if the budget is exceeded.
inline void charge_steps(lua_State* lua, std::uint64_t steps) {
  if (!Runtime::from_lua_state(lua).try_spend_steps(steps))
    stop_script(lua, StopReason::kStepLimit);
}

// Charges for a scan over `char_count` characters.
inline void charge_scan(lua_State* lua, std::size_t char_count) {
  charge_steps(lua, char_count / kCharsScannedPerStep);
}

// Keeps a script from evading its limits with pcall(). If the script was stopped, raises the error
// again. Otherwise, a caught error (`has_caught_error`) counts towards the work limit, because Lua
// errors are slow C++ exceptions.
inline void enforce_limits_after_pcall(lua_State* lua, bool has_caught_error) {
  constexpr std::uint64_t kStepsPerError = 1000;
  rethrow_if_stopped(lua);
  if (has_caught_error) charge_steps(lua, kStepsPerError);
}

// Returns the cost of searching a hash chain of `chain_length` keys. Short chains are free.
[[nodiscard]] inline std::uint64_t hash_collision_steps(std::size_t chain_length) {
  return chain_length <= vm::kMaxUnchargedChainLength ? 0 : chain_length;
}

// Returns the cost of comparing a new string with the interned strings in its hash bucket.
[[nodiscard]] inline std::uint64_t interning_collision_steps(lua_State* lua,
                                                             const vm::Value& lua_string) {
  constexpr std::size_t kMaxUnchargedCollisions = 4;
  const std::size_t chain_length = vm::interned_string_chain_length(lua, lua_string);
  const std::uint64_t steps_per_comparison = 2 + Runtime::from_lua_state(lua).cache_miss_steps() +
                                             vm::string_length(lua_string) / kBytesCopiedPerStep;
  return chain_length <= kMaxUnchargedCollisions ? 0 : chain_length * steps_per_comparison;
}

// Returns the cost of `a < b` for strings. Each zero byte costs extra, because Lua splits the
// strings at zero bytes and compares the segments one by one.
[[nodiscard]] inline std::uint64_t steps_to_compare_strings(std::string_view a,
                                                            std::string_view b) {
  constexpr std::uint64_t kStepsPerStringSegment = 10;
  const std::string_view shorter = a.size() < b.size() ? a : b;
  const auto zero_byte_count = static_cast<std::uint64_t>(std::ranges::count(shorter, '\0'));
  return kStepsPerStringSegment * (1 + zero_byte_count) + shorter.size() / kCharsScannedPerStep / 4;
}

inline constexpr std::uint64_t kStepsPerExponentiation = 400;

// ---- Arguments and results of library functions -------------------------------------------------

// Raises a Lua error with a formatted message.
template <class... Arguments>
[[noreturn]] void raise_error(lua_State* lua, const char* format, Arguments... arguments) {
  (void)luaL_error(lua, format, arguments...);
  std::abort();
}

// Gives a NaN a negative sign, as on x86. The sign would otherwise vary by processor. Returns all
// other numbers unchanged.
[[nodiscard]] inline double with_canonical_nan(double number) {
  return std::isnan(number) ? std::copysign(std::numeric_limits<double>::quiet_NaN(), -1) : number;
}

// Truncates `number` to an integer. If `number` is out of range, returns INT64_MIN on every
// machine.
[[nodiscard]] inline std::int64_t truncate_to_int64(double number) {
  constexpr double kTwoToThe63 = 9223372036854775808.0;  // 2^63
  const bool is_in_range = number >= -kTwoToThe63 && number < kTwoToThe63;
  return is_in_range ? static_cast<std::int64_t>(number) : std::numeric_limits<std::int64_t>::min();
}

// Truncates `number` to an unsigned integer, identically on every machine. Negative numbers wrap.
[[nodiscard]] inline std::uint64_t truncate_to_uint64(double number) {
  constexpr double kTwoToThe63 = 9223372036854775808.0;  // 2^63
  if (number < kTwoToThe63) return static_cast<std::uint64_t>(truncate_to_int64(number));
  return static_cast<std::uint64_t>(truncate_to_int64(number - kTwoToThe63)) +
         (std::uint64_t{1} << 63);
}

[[nodiscard]] inline std::int64_t integer_argument(lua_State* lua, int index) {
  return truncate_to_int64(luaL_checknumber(lua, index));
}
[[nodiscard]] inline std::int64_t integer_argument(lua_State* lua, int index,
                                                   std::int64_t default_value) {
  return lua_isnoneornil(lua, index) ? default_value : integer_argument(lua, index);
}

// If the value at `index` is a number, charges the script for converting it to a string, and
// normalizes the sign of a NaN. Call this function before Lua converts the value.
inline void prepare_number_for_tostring(lua_State* lua, int index) {
  if (lua_type(lua, index) != LUA_TNUMBER) return;
  charge_steps(lua, kStepsToFormatNumber);
  const double number = lua_tonumber(lua, index);
  if (!std::isnan(number)) return;
  const int absolute_index =
      index < 0 && index > LUA_REGISTRYINDEX ? lua_gettop(lua) + 1 + index : index;
  luaL_checkstack(lua, 1, "too many values");
  lua_pushnumber(lua, with_canonical_nan(number));
  lua_replace(lua, absolute_index);
}

// Returns the argument at `index` as a string. A number is converted to a string. The view is valid
// while the value is on the stack.
[[nodiscard]] inline std::string_view string_argument(lua_State* lua, int index) {
  prepare_number_for_tostring(lua, index);
  std::size_t size = 0;
  const char* const text = luaL_checklstring(lua, index, &size);
  return {text, size};
}
// Returns the string at `index` of the Lua stack. A number is converted to a string.
[[nodiscard]] inline std::string_view string_at(lua_State* lua, int index) {
  prepare_number_for_tostring(lua, index);
  std::size_t size = 0;
  const char* const text = lua_tolstring(lua, index, &size);
  return {text, size};
}

// Formats `number` like "%g" with the precision `significant_digits`. NaN is always "-nan", because
// its real sign differs between machines.
[[nodiscard]] inline std::string format_lua_number(lua_State* lua, double number,
                                                   int significant_digits = 14) {
  // The cost of formatting one number, which counts towards the script's work limit.
  constexpr std::uint64_t kFormattingSteps = 40;
  charge_steps(lua, kFormattingSteps);
  if (std::isnan(number)) return "-nan";
  std::array<char, 40> buffer{};
  const auto format_result = std::to_chars(buffer.begin(), buffer.end(), number,
                                           std::chars_format::general, significant_digits);
  return {buffer.data(), format_result.ptr};
}

inline void push_string(lua_State* lua, std::string_view text) {
  if (text.size() > Runtime::kLargeAllocationBytes)
    Runtime::from_lua_state(lua).enable_exact_metering();
  lua_pushlstring(lua, text.data(), text.size());
  if (Runtime::from_lua_state(lua).should_sample_cost()) {
    constexpr std::uint64_t kStepsPerLookup = 6;
    const std::uint64_t steps = kStepsPerLookup + Runtime::from_lua_state(lua).cache_miss_steps() +
                                text.size() / kBytesCopiedPerStep +
                                interning_collision_steps(lua, vm::stack_value_at(lua, -1));
    charge_steps(lua, Runtime::kCallsPerCostSample * steps);
  }
}

// A string builder for library functions. Appending counts against the script's time and memory
// limits.
class StringBuilder {
 public:
  explicit StringBuilder(lua_State* lua) : lua_(lua) {}
  ~StringBuilder() { runtime_.arena.release_external_bytes(charged_bytes_); }
  StringBuilder(const StringBuilder&) = delete;
  StringBuilder& operator=(const StringBuilder&) = delete;
  void append(std::string_view text) {
    charge_for_append(text.size());
    bytes_.append(text);
  }
  void append(std::size_t count, char c) {
    charge_for_append(count);
    bytes_.append(count, c);
  }
  void append(char c) { append(std::string_view(&c, 1)); }
  [[nodiscard]] std::string& bytes() { return bytes_; }
  // Pushes the built string onto the Lua stack. Returns 1, the number of values pushed.
  int push_result() {
    push_string(lua_, bytes_);
    return 1;
  }

 private:
  // Charges `size` more bytes to the script's memory and work limits. Stops the script if that
  // exceeds either limit.
  void charge_for_append(std::size_t size) {
    // Appending this many bytes costs one step, including the time for page faults.
    constexpr std::size_t kBytesAppendedPerStep = 8;
    if (size > kMaxLuaStringBytes - bytes_.size() ||
        !runtime_.arena.try_charge_external_bytes(size))
      stop_script(lua_, StopReason::kMemoryLimit);
    charged_bytes_ += size;
    if (!runtime_.try_spend_steps(4 + size / kBytesAppendedPerStep))
      stop_script(lua_, StopReason::kStepLimit);
  }

  lua_State* lua_;
  Runtime& runtime_ = Runtime::from_lua_state(lua_);
  // The string built so far.
  std::string bytes_;
  // The bytes that this builder has charged to the script's memory limit.
  std::size_t charged_bytes_ = 0;
};

// ---- Tables -------------------------------------------------------------------------------------

// The functions below charge the script for the time that Lua spends on empty slots and hash
// collisions. `table_index` is the position of the table on the Lua stack.

// Charges for scanning all slots of the table,
// and pushes nil as the initial key for next_table_entry().
inline void begin_table_traversal(lua_State* lua, int table_index) {
  constexpr std::size_t kTableSlotsPerStep = 8;
  const auto& table = *static_cast<const vm::Table*>(lua_topointer(lua, table_index));
  charge_steps(lua, vm::table_slot_count(table) / kTableSlotsPerStep);
  lua_pushnil(lua);
}

// Charges for looking up the key at `key_index` in the table. Must be called before the lookup.
inline void charge_table_lookup(lua_State* lua, int table_index, int key_index) {
  if (!Runtime::from_lua_state(lua).should_sample_cost() || lua_isnil(lua, key_index)) return;
  const auto& table = *static_cast<const vm::Table*>(lua_topointer(lua, table_index));
  lua_pushvalue(lua, key_index);
  const std::size_t chain_length = vm::key_chain_length(table, vm::stack_value_at(lua, -1));
  lua_pop(lua, 1);
  constexpr std::uint64_t kStepsPerLookup = 8;
  charge_steps(lua, Runtime::kCallsPerCostSample *
                        (kStepsPerLookup + Runtime::from_lua_state(lua).cache_miss_steps() +
                         hash_collision_steps(chain_length)));
}

// Calls lua_next(), and charges for the lookup.
[[nodiscard]] inline bool next_table_entry(lua_State* lua, int table_index) {
  charge_table_lookup(lua, table_index, -1);
  return lua_next(lua, table_index) != 0;
}

// Calls lua_rawset(), and charges for the lookup.
inline void metered_raw_set(lua_State* lua, int table_index) {
  charge_table_lookup(lua, table_index, -2);
  lua_rawset(lua, table_index);
}

// Charges the script for accessing table[first_key] to table[last_key]. Each element is accessed
// `accesses_per_key` times. Call this function before the accesses.
inline void charge_integer_key_lookups(lua_State* lua, int table_index, std::int64_t first_key,
                                       std::int64_t last_key, std::uint64_t accesses_per_key = 1) {
  const auto& table = *static_cast<const vm::Table*>(lua_topointer(lua, table_index));
  if (std::size_t{1} << table.header.log2_hash_node_count <= vm::kMaxUnchargedChainLength) return;
  for (std::int64_t i = first_key; i <= last_key; ++i) {
    vm::LookupCostCounter lookup_cost(lua);
    (void)lookup_cost.probe_integer_key(table, i);
    charge_steps(lua, 1 + accesses_per_key * lookup_cost.steps());
  }
}

// Returns the length (`#`) of the table at `table_index`,
// and charges the script for the computation.
[[nodiscard]] inline int table_length(lua_State* lua, int table_index) {
  vm::LookupCostCounter lookup_cost(lua);
  lookup_cost.add_length_operator_cost(
      *static_cast<const vm::Table*>(lua_topointer(lua, table_index)));
  charge_steps(lua, lookup_cost.steps());
  return static_cast<int>(lua_objlen(lua, table_index));
}

// A C function, and the name by which Lua scripts call it.
struct NamedFunction {
  const char* name;
  lua_CFunction function;
};
// Adds functions to the table at the top of the stack.
inline void add_functions_to_table(lua_State* lua, std::initializer_list<NamedFunction> functions) {
  for (const auto& [name, function] : functions) {
    lua_pushcfunction(lua, function);
    lua_setfield(lua, -2, name);
  }
}
// Opens one of Lua's standard libraries, and pushes the library's table.
inline void open_standard_library(lua_State* lua, lua_CFunction open_function, const char* name) {
  lua_pushcfunction(lua, open_function);
  lua_call(lua, 0, 0);
  lua_getglobal(lua, name);
}

}  // namespace seshat::script

#endif  // SESHAT_ADD_ONS_SCRIPT_RUNTIME_HPP

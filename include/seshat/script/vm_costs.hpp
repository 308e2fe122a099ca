// SPDX-License-Identifier: Apache-2.0
// seshat/script/vm_costs.hpp - what the instructions of Lua's virtual machine cost.
//
// A simple instruction takes a few nanoseconds, and counts as one step. Others cost more: calls,
// conversions between numbers and texts, copies and comparisons of texts and lists, and
// accesses to tables whose keys collide.
//
// The hook looks at one instruction in about 500. If that one is slow, all 500 are charged as if
// they were. Which one it is follows from the seed of the script. So this stops mistakes, but a
// script that computes the samples in advance could run longer than its limit should allow.
//
// That is too inexact if a single instruction can take long: `a .. b` with 10 MB takes 2 ms. So once
// a script has a large value, the hook looks at every instruction
// (Runtime::count_each_instruction).
//
// Threads: those of the interpreter.
#ifndef SESHAT_SCRIPT_VM_COSTS_HPP
#define SESHAT_SCRIPT_VM_COSTS_HPP

#include <cstddef>
#include <cstdint>
#include <cstring>
#include <lua.hpp>
#include <string>

#include "seshat/script/runtime.hpp"
#include "seshat/script/vm.hpp"
#include "seshat/script/vm_tables.hpp"

namespace seshat::script {

// Returns the cost of converting `value` from a string to a number, or 0 if it is not a string.
[[nodiscard]] inline std::uint64_t steps_to_parse_number(const vm::Value& value) {
  constexpr std::uint64_t kBaseParseSteps = 20;
  if (value.type != LUA_TSTRING) return 0;
  const char* const text = vm::text_of(value).data();  // Lua strings end with '\0'
  const bool is_hexadecimal = text[0] != '\0' && (text[1] == 'x' || text[1] == 'X');
  const std::size_t digits =
      std::strspn(text, is_hexadecimal ? "0123456789abcdefABCDEFxX.+- \t\n\v\f\r"
                                       : "0123456789eE.+- \t\n\v\f\r");
  return digits == 0 ? 0 : kBaseParseSteps + digits;
}

// Returns the cost of a call instruction. Assumes that string arguments are converted to numbers,
// as any library function may do.
[[nodiscard]] inline std::uint64_t steps_of_call(const vm::Frame& frame, vm::Instruction call) {
  constexpr std::uint64_t kStepsOfCall = 10;
  const std::uint64_t values = call.b() == 0 ? frame.values_up_to_top(call.a()) : call.b();
  std::uint64_t steps = kStepsOfCall + values;
  for (unsigned i = 1; i < values; ++i)
    steps += steps_to_parse_number(frame.in_register(call.a() + i));
  return steps;
}

// Returns how much more the current instruction costs than a simple one, given its operands. Only
// the instruction hook may call this function.
[[nodiscard]] inline std::uint64_t extra_steps(lua_State* lua) {
  constexpr std::uint64_t kStepsPerIteratorCall = 20;
  constexpr std::uint64_t kStepsOfConcat = 12;
  const vm::Frame frame(lua);
  const vm::Instruction current = frame.current();
  const unsigned opcode = current.opcode();
  if (opcode >= vm::kAdd && opcode <= vm::kPower) {
    return 1 + steps_to_parse_number(frame.operand(current.b())) +
           steps_to_parse_number(frame.operand(current.c()));
  }
  std::uint64_t steps = 0;
  switch (opcode) {
    case vm::kMinus:
      return steps_to_parse_number(frame.operand(current.b()));
    case vm::kForPrepare:
      for (unsigned i = 0; i < 3; ++i)
        steps += steps_to_parse_number(frame.in_register(current.a() + i));
      return steps;
    case vm::kForIn:
      return kStepsPerIteratorCall;
    case vm::kConcat:
      for (unsigned i = current.b(); i <= current.c(); ++i) {
        const vm::Value& part = frame.in_register(i);
        steps += part.type == LUA_TNUMBER ? kStepsToFormatNumber
                                          : 2 + vm::text_size(part) / kBytesPerStep;
      }
      return kStepsOfConcat + steps;
    case vm::kLess:
    case vm::kLessOrEqual:
      if (frame.operand(current.b()).type != LUA_TSTRING) return 0;
      return steps_to_compare(vm::text_of(frame.operand(current.b())),
                              vm::text_of(frame.operand(current.c())));
    case vm::kCall:
    case vm::kTailCall:
      return steps_of_call(frame, current);
    case vm::kReturn:
    case vm::kSetList:
      return current.b() == 0 ? frame.values_up_to_top(current.a()) : current.b();
    case vm::kVarArg:
      return current.b() == 0 ? frame.arguments() : current.b();
    default:
      return 0;
  }
}

// Returns the cost of the current instruction's hash lookups, including collisions of keys and of
// interned strings. Only the instruction hook may call this function.
[[nodiscard]] inline std::uint64_t lookup_steps(lua_State* lua) {
  const vm::Frame frame(lua);
  const vm::Instruction current = frame.current();
  const vm::Instruction previous = frame.previous();
  std::size_t count = 0;
  std::uint64_t steps = 0;
  if (previous.opcode() == vm::kConcat) {
    const vm::Value& concatenated = frame.in_register(previous.a());
    if (concatenated.type == LUA_TSTRING) steps = steps_of_string_collisions(lua, concatenated);
  }
  const auto look_up = [&](const vm::Value& table, const vm::Value& key) {
    if (table.type != LUA_TTABLE) return;
    steps += 2 + Runtime::of(lua).cache_miss_steps();
    count += vm::key_chain_length(*reinterpret_cast<const vm::Table*>(table.object), key);
  };
  switch (current.opcode()) {
    case vm::kGetGlobal:
    case vm::kSetGlobal:
      count += vm::key_chain_length(frame.globals(), frame.constant(current.bx()));
      break;
    case vm::kGetTable:
    case vm::kSelf:
      look_up(frame.in_register(current.b()), frame.operand(current.c()));
      break;
    case vm::kSetTable:
      look_up(frame.in_register(current.a()), frame.operand(current.b()));
      break;
    default:
      break;
  }
  return steps + steps_of_collisions(count) + vm::metatable_and_length_steps(lua);
}

// Implements Lua's count hook: charges the script for the instructions since the hook last ran.
inline void count_instructions(lua_State* lua, lua_Debug* /*where*/) {
  Runtime& runtime = Runtime::of(lua);
  const auto instructions = static_cast<std::uint64_t>(lua_gethookcount(lua));
  if (instructions == 1) {
    const std::uint64_t collisions =
        runtime.should_sample_cost() ? Runtime::kCallsPerCostSample * lookup_steps(lua) : 0;
    constexpr std::uint64_t kStepsWithHook = 8;
    return charge(lua, kStepsWithHook + extra_steps(lua) + collisions);
  }
  charge(lua,
         instructions + Runtime::kMaxHookInterval / 2 * (extra_steps(lua) + lookup_steps(lua)));
  runtime.set_hook_interval(lua);
}

// Returns whether the structures in vm.hpp match the linked Lua library. As a test, meters a string
// comparison whose cost is known in advance. No script may be running in `lua`.
[[nodiscard]] inline bool is_supported_lua(lua_State* lua) {
  const std::string text(10'000, 'a');
  const auto steps = static_cast<std::int64_t>(steps_to_compare(text, text));
  if (luaL_loadstring(lua, "local a, b = ... return a < b") != 0) return false;
  push_text(lua, text);
  push_text(lua, text + 'b');
  Runtime& runtime = Runtime::of(lua);
  runtime.begin(lua, 100 * steps, 0);
  runtime.count_each_instruction();
  const std::int64_t before = runtime.steps_left();
  const bool is_less = lua_pcall(lua, 2, 1, 0) == 0 && lua_toboolean(lua, -1) != 0;
  const std::int64_t spent = before - runtime.steps_left();
  runtime.end();
  lua_settop(lua, 0);
  return is_less && spent >= steps && spent < steps + 200;
}

}  // namespace seshat::script

#endif  // SESHAT_SCRIPT_VM_COSTS_HPP

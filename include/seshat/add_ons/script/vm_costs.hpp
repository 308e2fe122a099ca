// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/script/vm_costs.hpp - what the instructions of Lua's virtual machine cost.
//
// A simple instruction takes a few nanoseconds, and counts as one step. Others cost more: calls,
// conversions between numbers and strings, copies of strings and value lists, string comparisons,
// and accesses to tables whose keys collide.
//
// The instruction hook measures the cost of one instruction in about 500, and charges the script
// 500 times that cost. The script's seed determines which instructions are sampled. Sampling is
// enough to stop runaway scripts. However, a malicious script could exceed its limit by predicting
// the samples.
//
// Once a script has a large value, the hook measures every instruction. With such a value, a single
// instruction can be slow, and sampling could miss it. For example, `a .. b` with 10 MB takes 2 ms.
//
// Threads: only the thread that runs the interpreter.
#ifndef SESHAT_ADD_ONS_SCRIPT_VM_COSTS_HPP
#define SESHAT_ADD_ONS_SCRIPT_VM_COSTS_HPP

#include <strings.h>

#include <cstddef>
#include <cstdint>
#include <cstring>
#include <lua.hpp>
#include <string>

#include "seshat/add_ons/script/runtime.hpp"
#include "seshat/add_ons/script/vm.hpp"
#include "seshat/add_ons/script/vm_tables.hpp"

namespace seshat::script {

// Returns how many characters Lua may read to parse `text` as a number that is written with
// letters, such as " -0xff", "inf" or "nan(abc)". Returns 0 if `text` does not begin like that.
[[nodiscard]] inline std::size_t hex_inf_or_nan_length(const char* text) {
  const char* const after_sign = text + std::strspn(text, "+- \t\n\v\f\r");
  const auto begins_with = [&](const char* prefix) {
    return strncasecmp(after_sign, prefix, std::strlen(prefix)) == 0;
  };
  if (begins_with("nan(")) return std::strlen(text);
  if (!begins_with("0x") && !begins_with("inf") && !begins_with("nan")) return 0;
  return std::strspn(text, "0123456789abcdefinptxyABCDEFINPTXY.+- \t\n\v\f\r");
}

// Returns the cost of converting `value` from a string to a number, or 0 if `value` is not a
// string.
[[nodiscard]] inline std::uint64_t steps_to_parse_number(const vm::Value& value) {
  constexpr std::uint64_t kBaseParseSteps = 20;
  if (value.type != LUA_TSTRING) return 0;
  const char* const text = vm::string_view_of(value).data();  // Lua strings end with '\0'
  if (const std::size_t parsed_length = hex_inf_or_nan_length(text); parsed_length != 0)
    return kBaseParseSteps + parsed_length;
  const bool is_hexadecimal = text[0] != '\0' && (text[1] == 'x' || text[1] == 'X');
  const std::size_t numeric_prefix_length =
      std::strspn(text, is_hexadecimal ? "0123456789abcdefABCDEFxX.+- \t\n\v\f\r"
                                       : "0123456789eE.+- \t\n\v\f\r");
  return numeric_prefix_length == 0 ? 0 : kBaseParseSteps + numeric_prefix_length;
}

// Returns the cost of a call instruction. The cost includes parsing each string argument as a
// number, because any library function may do that.
[[nodiscard]] inline std::uint64_t call_instruction_steps(const vm::Frame& frame,
                                                          vm::Instruction call_instruction) {
  constexpr std::uint64_t kStepsPerCall = 10;
  const std::uint64_t function_and_argument_count =
      call_instruction.operand_b() == 0
          ? frame.value_count_to_stack_top(call_instruction.operand_a())
          : call_instruction.operand_b();
  std::uint64_t steps = kStepsPerCall + function_and_argument_count;
  for (unsigned i = 1; i < function_and_argument_count; ++i)
    steps += steps_to_parse_number(frame.register_value(call_instruction.operand_a() + i));
  return steps;
}

// Returns the extra cost of the current Lua instruction, which depends on its operands. This cost
// is added to the one step that every instruction costs. Only the instruction hook may call this
// function.
[[nodiscard]] inline std::uint64_t extra_instruction_steps(lua_State* lua) {
  constexpr std::uint64_t kStepsPerIteratorCall = 20;
  constexpr std::uint64_t kStepsPerConcat = 12;
  const vm::Frame frame(lua);
  const vm::Instruction instruction = frame.current_instruction();
  const unsigned opcode = instruction.opcode();
  if (opcode >= vm::kAdd && opcode <= vm::kPower) {
    return 1 + steps_to_parse_number(frame.register_or_constant(instruction.operand_b())) +
           steps_to_parse_number(frame.register_or_constant(instruction.operand_c()));
  }
  std::uint64_t steps = 0;
  switch (opcode) {
    case vm::kUnaryMinus:
      return steps_to_parse_number(frame.register_or_constant(instruction.operand_b()));
    case vm::kForPrepare:
      for (unsigned i = 0; i < 3; ++i)
        steps += steps_to_parse_number(frame.register_value(instruction.operand_a() + i));
      return steps;
    case vm::kGenericForLoop:
      // The iterator may be a library function that parses its two arguments as numbers.
      return kStepsPerIteratorCall +
             steps_to_parse_number(frame.register_value(instruction.operand_a() + 1)) +
             steps_to_parse_number(frame.register_value(instruction.operand_a() + 2));
    case vm::kConcat:
      for (unsigned i = instruction.operand_b(); i <= instruction.operand_c(); ++i) {
        const vm::Value& concat_operand = frame.register_value(i);
        steps += concat_operand.type == LUA_TNUMBER
                     ? kStepsToFormatNumber
                     : 2 + vm::string_length(concat_operand) / kBytesCopiedPerStep;
      }
      return kStepsPerConcat + steps;
    case vm::kLess:
    case vm::kLessOrEqual:
      if (frame.register_or_constant(instruction.operand_b()).type != LUA_TSTRING) return 0;
      return steps_to_compare_strings(
          vm::string_view_of(frame.register_or_constant(instruction.operand_b())),
          vm::string_view_of(frame.register_or_constant(instruction.operand_c())));
    case vm::kCall:
    case vm::kTailCall:
      return call_instruction_steps(frame, instruction);
    case vm::kReturn:
    case vm::kSetList:
      return instruction.operand_b() == 0 ? frame.value_count_to_stack_top(instruction.operand_a())
                                          : instruction.operand_b();
    case vm::kVarArg:
      return instruction.operand_b() == 0 ? frame.vararg_slot_count() : instruction.operand_b();
    default:
      return 0;
  }
}

// Returns the cost of the current instruction's hash lookups. This covers Lua tables and the table
// of interned strings. Only the instruction hook may call this function.
[[nodiscard]] inline std::uint64_t instruction_lookup_steps(lua_State* lua) {
  const vm::Frame frame(lua);
  const vm::Instruction instruction = frame.current_instruction();
  const vm::Instruction previous_instruction = frame.previous_instruction();
  std::size_t total_chain_length = 0;
  std::uint64_t steps = 0;
  if (previous_instruction.opcode() == vm::kConcat) {
    const vm::Value& concatenated = frame.register_value(previous_instruction.operand_a());
    if (concatenated.type == LUA_TSTRING) steps = interning_collision_steps(lua, concatenated);
  }
  const auto add_table_lookup_cost = [&](const vm::Value& table, const vm::Value& key) {
    if (table.type != LUA_TTABLE) return;
    steps += 2 + Runtime::from_lua_state(lua).cache_miss_steps();
    total_chain_length +=
        vm::key_chain_length(*reinterpret_cast<const vm::Table*>(table.object), key);
  };
  switch (instruction.opcode()) {
    case vm::kGetGlobal:
    case vm::kSetGlobal:
      total_chain_length +=
          vm::key_chain_length(frame.globals(), frame.constant(instruction.operand_bx()));
      break;
    case vm::kGetTable:
    case vm::kLoadMethod:
      add_table_lookup_cost(frame.register_value(instruction.operand_b()),
                            frame.register_or_constant(instruction.operand_c()));
      break;
    case vm::kSetTable:
      add_table_lookup_cost(frame.register_value(instruction.operand_a()),
                            frame.register_or_constant(instruction.operand_b()));
      break;
    default:
      break;
  }
  return steps + hash_collision_steps(total_chain_length) + vm::metatable_and_length_steps(lua);
}

// Implements Lua's count hook: charges the script for the instructions since the hook last ran.
inline void instruction_count_hook(lua_State* lua, lua_Debug* /*where*/) {
  Runtime& runtime = Runtime::from_lua_state(lua);
  const auto instruction_count = static_cast<std::uint64_t>(lua_gethookcount(lua));
  if (instruction_count == 1) {
    const std::uint64_t lookup_steps =
        runtime.should_sample_cost() ? Runtime::kCallsPerCostSample * instruction_lookup_steps(lua)
                                     : 0;
    constexpr std::uint64_t kStepsPerHookCall = 8;
    return charge_steps(lua, kStepsPerHookCall + extra_instruction_steps(lua) + lookup_steps);
  }
  charge_steps(
      lua, instruction_count + Runtime::kMaxInstructionsBetweenHooks / 2 *
                                   (extra_instruction_steps(lua) + instruction_lookup_steps(lua)));
  runtime.schedule_instruction_hook(lua);
}

// Returns whether the structures in vm.hpp match the linked Lua library. As a test, runs a string
// comparison and checks that the expected number of steps is charged. No script may be running in
// `lua`.
[[nodiscard]] inline bool is_lua_layout_supported(lua_State* lua) {
  const std::string text(10'000, 'a');
  const auto expected_steps = static_cast<std::int64_t>(steps_to_compare_strings(text, text));
  if (luaL_loadstring(lua, "local a, b = ... return a < b") != 0) return false;
  push_string(lua, text);
  push_string(lua, text + 'b');
  Runtime& runtime = Runtime::from_lua_state(lua);
  runtime.begin_script(lua, 100 * expected_steps, 0);
  runtime.enable_exact_metering();
  const std::int64_t steps_left_before = runtime.steps_left();
  const bool is_less = lua_pcall(lua, 2, 1, 0) == 0 && lua_toboolean(lua, -1) != 0;
  const std::int64_t spent_steps = steps_left_before - runtime.steps_left();
  runtime.end_script();
  lua_settop(lua, 0);
  return is_less && spent_steps >= expected_steps && spent_steps < expected_steps + 200;
}

}  // namespace seshat::script

#endif  // SESHAT_ADD_ONS_SCRIPT_VM_COSTS_HPP

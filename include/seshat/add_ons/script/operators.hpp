// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/script/operators.hpp - the operators ^, % and /, with the same results on every processor.
//
// Lua's own results depend on the machine, even for constants that its compiler folds:
//
//   a ^ b   calls pow() of the C library, whose last digit varies
//   a % b   is a - floor(a / b) * b, which compilers for ARM64 fuse into one step with one rounding
//   0 / 0   is "-nan" on x86, and "nan" on ARM64
//
// To avoid these differences, scripts are rewritten to call the functions in this file (see
// script/operator_calls.hpp). Like the operators, the functions convert strings to numbers and use
// metamethods. They differ from Redis on x86 in two ways. Some powers have a different last digit,
// and error messages do not name the offending variable.
//
// Threads: only the thread that runs the interpreter.
#ifndef SESHAT_ADD_ONS_SCRIPT_OPERATORS_HPP
#define SESHAT_ADD_ONS_SCRIPT_OPERATORS_HPP

#include <cmath>
#include <cstdint>
#include <lua.hpp>

#include "seshat/add_ons/script/read_only.hpp"
#include "seshat/add_ons/script/runtime.hpp"
#include "seshat/add_ons/types/elementary.hpp"

namespace seshat::script {

namespace operators {

inline int call_metamethod(lua_State* lua, const char* metamethod_name) {
  if (luaL_getmetafield(lua, 1, metamethod_name) == 0 &&
      luaL_getmetafield(lua, 2, metamethod_name) == 0) {
    const int bad_operand_index = lua_isnumber(lua, 1) != 0 ? 2 : 1;
    raise_error(lua, "attempt to perform arithmetic on a %s value",
                luaL_typename(lua, bad_operand_index));
  }
  constexpr std::uint64_t kStepsPerMetamethodCall = 30;
  charge_steps(lua, kStepsPerMetamethodCall);
  lua_insert(lua, 1);
  lua_call(lua, 2, 1);
  return 1;
}

// Applies the arithmetic operator `operation` to the two Lua arguments. If either is not a number,
// calls the metamethod `metamethod_name` instead.
template <class Operation>
int apply_operator(lua_State* lua, const char* metamethod_name, Operation operation) {
  // Keep exactly two operands. The right-hand operand may be a call, which can return any number of
  // values.
  lua_settop(lua, 2);
  if (lua_isnumber(lua, 1) == 0 || lua_isnumber(lua, 2) == 0)
    return call_metamethod(lua, metamethod_name);
  lua_pushnumber(lua, with_canonical_nan(operation(lua_tonumber(lua, 1), lua_tonumber(lua, 2))));
  return 1;
}

inline int power(lua_State* lua) {
  charge_steps(lua, kStepsPerExponentiation);
  return apply_operator(lua, "__pow", &elementary::pow);
}

inline int modulo(lua_State* lua) {
  return apply_operator(lua, "__mod", [](double a, double b) { return a - std::floor(a / b) * b; });
}

inline int divide(lua_State* lua) {
  return apply_operator(lua, "__div", [](double a, double b) { return a / b; });
}

}  // namespace operators

// Installs the operator functions as string methods. pairs(string) does not list them. Call this
// function after make_globals_read_only().
inline void install_operator_functions(lua_State* lua) {
  lua_getglobal(lua, "string");
  push_backing_table(lua, lua_gettop(lua));
  lua_newtable(lua);
  lua_newtable(lua);
  add_functions_to_table(
      lua, {{"^", &operators::power}, {"%", &operators::modulo}, {"/", &operators::divide}});
  lua_setfield(lua, -2, "__index");
  lua_setmetatable(lua, -2);
  lua_pop(lua, 2);
}

}  // namespace seshat::script

#endif  // SESHAT_ADD_ONS_SCRIPT_OPERATORS_HPP

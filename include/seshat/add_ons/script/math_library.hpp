// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/script/math_library.hpp - the tables `math` and `bit`, with the same results everywhere.
//
// If IEEE 754 defines a function's result, the standard implementation is used. The other functions
// come from elementary.hpp. For the same seed, math.random() returns the same numbers as in Redis.
// Each script starts with a seed taken from its Raft log entry.
//
// The operator `^` is in script/operators.hpp.
//
// `bit` computes with 32-bit integers, as in Redis (Lua BitOp).
//
// Threads: only the thread that runs the interpreter.
#ifndef SESHAT_ADD_ONS_SCRIPT_MATH_LIBRARY_HPP
#define SESHAT_ADD_ONS_SCRIPT_MATH_LIBRARY_HPP

#include <algorithm>
#include <bit>
#include <cmath>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <lua.hpp>
#include <string>

#include "seshat/add_ons/script/runtime.hpp"
#include "seshat/add_ons/types/elementary.hpp"

namespace seshat::script {

namespace math_library {

// Wraps the math function kFunction as a Lua function. Each call charges kStepsPerCall to the
// script's work limit.
template <double (*kFunction)(double), std::uint64_t kStepsPerCall = 200>
int call_unary_function(lua_State* lua) {
  charge_steps(lua, kStepsPerCall);
  lua_pushnumber(lua, with_canonical_nan(kFunction(luaL_checknumber(lua, 1))));
  return 1;
}

template <double (*kFunction)(double, double), std::uint64_t kStepsPerCall>
int call_binary_function(lua_State* lua) {
  charge_steps(lua, kStepsPerCall);
  const double first_argument = luaL_checknumber(lua, 1);
  lua_pushnumber(lua, with_canonical_nan(kFunction(first_argument, luaL_checknumber(lua, 2))));
  return 1;
}

// The next two functions use the C library directly. IEEE 754 defines their results, so all nodes
// agree. Only the sign of a NaN may differ, and the wrappers above normalize it.
inline double square_root(double number) { return std::sqrt(number); }
inline double truncated_remainder(double number, double divisor) {
  return std::fmod(number, divisor);
}

inline int random(lua_State* lua) {
  constexpr std::uint32_t kMaxRandom = 0x7fffffff;
  const std::uint32_t random_number = Runtime::from_lua_state(lua).math_random.next();
  const double fraction = static_cast<double>(random_number % kMaxRandom) / kMaxRandom;
  if (lua_gettop(lua) == 0) {
    lua_pushnumber(lua, fraction);
    return 1;
  }
  if (lua_gettop(lua) > 2) raise_error(lua, "wrong number of arguments");
  const bool has_lower_bound = lua_gettop(lua) == 2;
  const auto lower_bound = static_cast<double>(has_lower_bound ? integer_argument(lua, 1) : 1);
  const auto upper_bound = static_cast<double>(integer_argument(lua, has_lower_bound ? 2 : 1));
  luaL_argcheck(lua, lower_bound <= upper_bound, has_lower_bound ? 2 : 1, "interval is empty");
  lua_pushnumber(lua, std::floor(fraction * (upper_bound - lower_bound + 1)) + lower_bound);
  return 1;
}

inline int randomseed(lua_State* lua) {
  Runtime::from_lua_state(lua).math_random.seed(
      static_cast<std::uint32_t>(integer_argument(lua, 1)));
  return 0;
}

}  // namespace math_library

inline void open_math_library(lua_State* lua) {
  namespace lib = math_library;
  open_standard_library(lua, &luaopen_math, "math");
  add_functions_to_table(
      lua, {{"exp", &lib::call_unary_function<&elementary::exp>},
            {"log", &lib::call_unary_function<&elementary::log>},
            {"log10", &lib::call_unary_function<&elementary::log10>},
            {"sin", &lib::call_unary_function<&elementary::sin>},
            {"cos", &lib::call_unary_function<&elementary::cos>},
            {"tan", &lib::call_unary_function<&elementary::tan>},
            {"asin", &lib::call_unary_function<&elementary::asin>},
            {"acos", &lib::call_unary_function<&elementary::acos>},
            {"atan", &lib::call_unary_function<&elementary::atan>},
            {"atan2", &lib::call_binary_function<&elementary::atan2, 200>},
            {"pow", &lib::call_binary_function<&elementary::pow, kStepsPerExponentiation>},
            {"sinh", &lib::call_unary_function<&elementary::sinh>},
            {"cosh", &lib::call_unary_function<&elementary::cosh>},
            {"tanh", &lib::call_unary_function<&elementary::tanh>},
            {"sqrt", &lib::call_unary_function<&lib::square_root, 2>},
            {"fmod", &lib::call_binary_function<&lib::truncated_remainder, 20>},
            {"mod", &lib::call_binary_function<&lib::truncated_remainder, 20>},
            {"random", &lib::random},
            {"randomseed", &lib::randomseed}});
  lua_pop(lua, 1);
}

// ---- bit ----------------------------------------------------------------------------------------

namespace bit_library {

// Returns the Lua argument at `index` as an integer modulo 2^32. The conversion uses a
// floating-point trick: after adding 1.5 * 2^52, the lowest bits of the double hold the rounded
// integer.
inline std::uint32_t uint32_argument(lua_State* lua, int index) {
  constexpr double kRoundingBias = 6755399441055744.0;
  return static_cast<std::uint32_t>(
      std::bit_cast<std::uint64_t>(luaL_checknumber(lua, index) + kRoundingBias));
}

// Pushes `number` onto the Lua stack as a signed 32-bit value. Returns 1, the number of results.
inline int push_int32(lua_State* lua, std::uint32_t number) {
  lua_pushnumber(lua, static_cast<std::int32_t>(number));
  return 1;
}

inline int tobit(lua_State* lua) { return push_int32(lua, uint32_argument(lua, 1)); }
// Implements bit.bnot().
inline int bitwise_not(lua_State* lua) { return push_int32(lua, ~uint32_argument(lua, 1)); }

// Combines all arguments with BitwiseOperator, and pushes the result.
template <class BitwiseOperator>
int combine_arguments(lua_State* lua) {
  std::uint32_t result = uint32_argument(lua, 1);
  for (int i = lua_gettop(lua); i > 1; --i)
    result = BitwiseOperator()(result, uint32_argument(lua, i));
  return push_int32(lua, result);
}

// Returns the second Lua argument as a shift distance from 0 to 31.
inline int shift_count_argument(lua_State* lua) {
  return static_cast<int>(uint32_argument(lua, 2) & 31);
}
inline int shift_left(lua_State* lua) {
  return push_int32(lua, uint32_argument(lua, 1) << shift_count_argument(lua));
}
inline int shift_right(lua_State* lua) {
  return push_int32(lua, uint32_argument(lua, 1) >> shift_count_argument(lua));
}
inline int shift_right_arithmetic(lua_State* lua) {
  const auto number = static_cast<std::int32_t>(uint32_argument(lua, 1));
  return push_int32(lua, static_cast<std::uint32_t>(number >> shift_count_argument(lua)));
}
inline int rotate_left(lua_State* lua) {
  return push_int32(lua, std::rotl(uint32_argument(lua, 1), shift_count_argument(lua)));
}
inline int rotate_right(lua_State* lua) {
  return push_int32(lua, std::rotr(uint32_argument(lua, 1), shift_count_argument(lua)));
}
inline int swap_bytes(lua_State* lua) {
  return push_int32(lua, __builtin_bswap32(uint32_argument(lua, 1)));
}

// Implements bit.tohex(). A negative digit count selects upper case.
inline int to_hex(lua_State* lua) {
  std::uint32_t number = uint32_argument(lua, 1);
  const std::int64_t signed_digit_count =
      lua_isnone(lua, 2) ? 8 : static_cast<std::int32_t>(uint32_argument(lua, 2));
  const char* const hex_alphabet = signed_digit_count < 0 ? "0123456789ABCDEF" : "0123456789abcdef";
  std::string text(static_cast<std::size_t>(std::min<std::int64_t>(
                       signed_digit_count < 0 ? -signed_digit_count : signed_digit_count, 8)),
                   '0');
  for (auto digit = text.rbegin(); digit != text.rend(); ++digit, number >>= 4) {
    *digit = hex_alphabet[number & 15];
  }
  push_string(lua, text);
  return 1;
}

}  // namespace bit_library

inline void open_bit_library(lua_State* lua) {
  namespace lib = bit_library;
  lua_newtable(lua);
  add_functions_to_table(lua, {{"arshift", &lib::shift_right_arithmetic},
                               {"band", &lib::combine_arguments<std::bit_and<>>},
                               {"bnot", &lib::bitwise_not},
                               {"bor", &lib::combine_arguments<std::bit_or<>>},
                               {"bswap", &lib::swap_bytes},
                               {"bxor", &lib::combine_arguments<std::bit_xor<>>},
                               {"lshift", &lib::shift_left},
                               {"rol", &lib::rotate_left},
                               {"ror", &lib::rotate_right},
                               {"rshift", &lib::shift_right},
                               {"tobit", &lib::tobit},
                               {"tohex", &lib::to_hex}});
  lua_setglobal(lua, "bit");
}

}  // namespace seshat::script

#endif  // SESHAT_ADD_ONS_SCRIPT_MATH_LIBRARY_HPP

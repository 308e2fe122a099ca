// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/script/table_library.hpp - Lua 5.1's `table` library, charged to the work limit.
//
// table.sort() is Lua's own, so that equal elements end up in the same order as in Redis.
//
// Threads: only the thread that runs the interpreter.
#ifndef SESHAT_ADD_ONS_SCRIPT_TABLE_LIBRARY_HPP
#define SESHAT_ADD_ONS_SCRIPT_TABLE_LIBRARY_HPP

#include <algorithm>
#include <bit>
#include <cstdint>
#include <limits>
#include <lua.hpp>

#include "seshat/add_ons/script/runtime.hpp"

namespace seshat::script {

namespace table_library {

inline constexpr std::uint64_t kStepsPerMovedElement = 4;

// Returns the length of the table in the first argument.
inline int table_argument_length(lua_State* lua) {
  luaL_checktype(lua, 1, LUA_TTABLE);
  return table_length(lua, 1);
}

// Returns an optional integer argument, clamped to half the range of int.
inline int clamped_index_argument(lua_State* lua, int argument_index, int default_index) {
  const std::int64_t number = integer_argument(lua, argument_index, default_index);
  constexpr std::int64_t kMaxIndex = std::numeric_limits<int>::max() / 2;
  return static_cast<int>(std::clamp(number, -kMaxIndex, kMaxIndex));
}

// Implements table.concat().
inline int concat(lua_State* lua) {
  const std::string_view separator =
      lua_isnoneornil(lua, 2) ? std::string_view() : string_argument(lua, 2);
  const int element_count = table_argument_length(lua);
  const int first_index = clamped_index_argument(lua, 3, 1);
  const int last_index = clamped_index_argument(lua, 4, element_count);
  charge_integer_key_lookups(lua, 1, first_index, last_index);
  StringBuilder text(lua);
  for (int i = first_index; i <= last_index; ++i) {
    charge_steps(lua, 6);
    lua_rawgeti(lua, 1, i);
    if (lua_isstring(lua, -1) == 0) {
      raise_error(lua, "invalid value (%s) at index %d in table for 'concat'",
                  luaL_typename(lua, -1), i);
    }
    text.append(string_at(lua, -1));
    if (i < last_index) text.append(separator);
    lua_pop(lua, 1);
  }
  return text.push_result();
}

// Moves the elements [first_index, last_index) up by one place.
// The element at `last_index` is overwritten.
inline void shift_elements_up(lua_State* lua, int first_index, int last_index) {
  if (last_index > first_index)
    charge_steps(lua, kStepsPerMovedElement * static_cast<std::uint64_t>(last_index - first_index));
  for (int i = last_index; i > first_index; --i) {
    lua_rawgeti(lua, 1, i - 1);
    lua_rawseti(lua, 1, i);
  }
}

inline int insert(lua_State* lua) {
  const int append_index = table_argument_length(lua) + 1;
  int element_index = append_index;
  if (lua_gettop(lua) == 3) {
    (void)luaL_checknumber(lua, 2);
    element_index = clamped_index_argument(lua, 2, append_index);
    charge_integer_key_lookups(lua, 1, element_index, append_index, 2);
    shift_elements_up(lua, element_index, std::max(element_index, append_index));
  } else if (lua_gettop(lua) != 2) {
    raise_error(lua, "wrong number of arguments to 'insert'");
  }
  charge_integer_key_lookups(lua, 1, element_index, element_index);
  lua_rawseti(lua, 1, element_index);
  return 0;
}

inline int remove(lua_State* lua) {
  const int last_index = table_argument_length(lua);
  const int element_index = clamped_index_argument(lua, 2, last_index);
  if (element_index >= 1) charge_integer_key_lookups(lua, 1, element_index, last_index, 2);
  if (element_index < 1 || element_index > last_index) return 0;
  charge_steps(lua, kStepsPerMovedElement * static_cast<std::uint64_t>(last_index - element_index));
  lua_rawgeti(lua, 1, element_index);
  for (int i = element_index; i < last_index; ++i) {
    lua_rawgeti(lua, 1, i + 1);
    lua_rawseti(lua, 1, i);
  }
  lua_pushnil(lua);
  lua_rawseti(lua, 1, last_index);
  return 1;
}

// Implements table.maxn(): finds the largest positive numeric key of a table.
inline int largest_numeric_key(lua_State* lua) {
  luaL_checktype(lua, 1, LUA_TTABLE);
  double largest_key = 0;
  begin_table_traversal(lua, 1);
  while (next_table_entry(lua, 1)) {
    charge_steps(lua, 1);
    lua_pop(lua, 1);
    if (lua_type(lua, -1) == LUA_TNUMBER)
      largest_key = std::max(largest_key, lua_tonumber(lua, -1));
  }
  lua_pushnumber(lua, largest_key);
  return 1;
}

// Implements table.foreach(). Stops when the callback returns a value other than nil.
inline int for_each(lua_State* lua) {
  luaL_checktype(lua, 1, LUA_TTABLE);
  luaL_checktype(lua, 2, LUA_TFUNCTION);
  begin_table_traversal(lua, 1);
  while (next_table_entry(lua, 1)) {
    lua_pushvalue(lua, 2);
    lua_pushvalue(lua, -3);
    lua_pushvalue(lua, -3);
    lua_call(lua, 2, 1);
    if (!lua_isnil(lua, -1)) return 1;
    lua_pop(lua, 2);
  }
  return 0;
}

inline int getn(lua_State* lua) {
  lua_pushinteger(lua, table_argument_length(lua));
  return 1;
}

// Implements table.foreachi(). Stops when the callback returns a value other than nil.
inline int for_each_array_element(lua_State* lua) {
  const int element_count = table_argument_length(lua);
  luaL_checktype(lua, 2, LUA_TFUNCTION);
  for (int i = 1; i <= element_count; ++i) {
    constexpr std::uint64_t kStepsPerCallback = 10;
    charge_steps(lua, kStepsPerCallback);
    charge_integer_key_lookups(lua, 1, i, i);
    lua_pushvalue(lua, 2);
    lua_pushinteger(lua, i);
    lua_rawgeti(lua, 1, i);
    lua_call(lua, 2, 1);
    if (!lua_isnil(lua, -1)) return 1;
    lua_pop(lua, 1);
  }
  return 0;
}

// Compares two values with `<`, for table.sort().
inline int default_comparator(lua_State* lua) {
  const bool are_strings = lua_type(lua, 1) == LUA_TSTRING && lua_type(lua, 2) == LUA_TSTRING;
  if (are_strings)
    charge_steps(lua, steps_to_compare_strings(string_at(lua, 1), string_at(lua, 2)));
  lua_pushboolean(lua, lua_lessthan(lua, 1, 2));
  return 1;
}

// Calls the sort comparator that is stored in the upvalue. Charges each call to the work limit.
// Otherwise, a comparator written in C would cost nothing, because only Lua instructions are
// counted.
inline int metered_comparator(lua_State* lua) {
  constexpr std::uint64_t kStepsPerComparatorCall = 30;
  charge_steps(lua, kStepsPerComparatorCall + Runtime::from_lua_state(lua).cache_miss_steps());
  lua_pushvalue(lua, lua_upvalueindex(1));
  lua_insert(lua, 1);
  lua_call(lua, 2, 1);
  return 1;
}

// Implements table.sort(): calls Lua's own sort and charges the script for the work. Lua's sort is
// stored in the upvalue.
inline int sort(lua_State* lua) {
  const int element_count = table_argument_length(lua);
  charge_integer_key_lookups(lua, 1, 1, element_count,
                             2 * std::bit_width(static_cast<unsigned>(element_count)));
  if (!lua_isnoneornil(lua, 2)) luaL_checktype(lua, 2, LUA_TFUNCTION);
  lua_settop(lua, 2);
  if (lua_isnil(lua, 2)) {
    lua_pushcfunction(lua, &default_comparator);
    lua_replace(lua, 2);
  }
  lua_pushcclosure(lua, &metered_comparator, 1);
  lua_pushvalue(lua, lua_upvalueindex(1));
  lua_insert(lua, 1);
  lua_call(lua, 2, 0);
  return 0;
}

}  // namespace table_library

inline void open_table_library(lua_State* lua) {
  namespace lib = table_library;
  open_standard_library(lua, &luaopen_table, "table");
  add_functions_to_table(lua, {{"concat", &lib::concat},
                               {"foreach", &lib::for_each},
                               {"foreachi", &lib::for_each_array_element},
                               {"getn", &lib::getn},
                               {"insert", &lib::insert},
                               {"maxn", &lib::largest_numeric_key},
                               {"remove", &lib::remove}});
  lua_getfield(lua, -1, "sort");
  lua_pushcclosure(lua, &lib::sort, 1);
  lua_setfield(lua, -2, "sort");
  lua_pop(lua, 1);
}

}  // namespace seshat::script

#endif  // SESHAT_ADD_ONS_SCRIPT_TABLE_LIBRARY_HPP

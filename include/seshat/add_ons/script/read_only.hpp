// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/script/read_only.hpp - makes the globals and the library tables read-only.
//
//   math (empty) ── metatable ──> __index ──> the backing table, which holds the real contents
//                                 __newindex: "Attempt to modify a readonly table"
//
// Redis patches Lua to get read-only tables. Seshat instead moves a table's contents to a backing
// table. The read-only table stays empty, so that every assignment calls __newindex. Scripts can't
// reach the backing table. Functions that ignore metatables are wrapped. For example, rawset()
// raises the error, and rawget() reads the backing table.
//
// The purpose is to give script authors the same errors as in Redis. Scripts are isolated from each
// other anyway, because each run begins with the same memory (interpreter.hpp).
//
// Threads: only the thread that runs the interpreter.
#ifndef SESHAT_ADD_ONS_SCRIPT_READ_ONLY_HPP
#define SESHAT_ADD_ONS_SCRIPT_READ_ONLY_HPP

#include <initializer_list>
#include <lua.hpp>

#include "seshat/add_ons/script/runtime.hpp"

namespace seshat::script {

namespace read_only {

// A table is read-only if its metatable holds the function raise_read_only_error() under this key.
// Scripts have no access to that function, so they can't make another table look read-only. The
// next two constants are also keys of that metatable.
inline constexpr int kReadOnlyMarkerKey = 1;
inline constexpr int kBackingTableKey = 2;      // key of the table that holds the real contents
inline constexpr int kVisibleMetatableKey = 3;  // key of the value that getmetatable() returns

inline constexpr const char* kReadOnlyError = "Attempt to modify a readonly table";

inline int raise_read_only_error(lua_State* lua) { return luaL_error(lua, kReadOnlyError); }

// Pushes metatable[key] of the read-only table at `index`. Returns false and pushes nothing if the
// value at `index` is not a read-only table.
[[nodiscard]] inline bool try_push_read_only_metafield(lua_State* lua, int index, int key) {
  if (lua_getmetatable(lua, index) == 0) return false;
  lua_rawgeti(lua, -1, kReadOnlyMarkerKey);
  const bool is_read_only = lua_tocfunction(lua, -1) == &raise_read_only_error;
  lua_pop(lua, 1);
  if (is_read_only) lua_rawgeti(lua, -1, key);
  lua_remove(lua, is_read_only ? -2 : -1);
  return is_read_only;
}

// ---- Wrappers of functions that ignore metatables -----------------------------------------------

// Calls the original C function, which is stored in the wrapper's first upvalue. The original
// function must have no upvalues of its own.
inline int call_wrapped_function(lua_State* lua) {
  return lua_tocfunction(lua, lua_upvalueindex(1))(lua);
}

// Calls the wrapped table-modifying function, or raises an error if the table is read-only.
inline int table_write_wrapper(lua_State* lua) {
  if (!try_push_read_only_metafield(lua, 1, kBackingTableKey)) return call_wrapped_function(lua);
  lua_pushstring(lua, kReadOnlyError);
  return lua_error(lua);
}

// Calls a wrapped Lua function that reads a table, such as rawget(). If the first argument is a
// read-only table, passes its backing table instead.
inline int table_read_wrapper(lua_State* lua) {
  if (try_push_read_only_metafield(lua, 1, kBackingTableKey)) lua_replace(lua, 1);
  return call_wrapped_function(lua);
}

// Replaces Lua's getmetatable(). For a read-only table, hides the real metatable and returns the
// value under kVisibleMetatableKey. For other values, calls the original function.
inline int getmetatable_wrapper(lua_State* lua) {
  return try_push_read_only_metafield(lua, 1, kVisibleMetatableKey) ? 1
                                                                    : call_wrapped_function(lua);
}

// Wraps the named functions in the table at the top of the stack. The original
// function becomes the wrapper's upvalue.
inline void install_wrappers(lua_State* lua, std::initializer_list<NamedFunction> wrappers) {
  for (const auto& [name, wrapper] : wrappers) {
    lua_getfield(lua, -1, name);
    lua_pushcclosure(lua, wrapper, 1);
    lua_setfield(lua, -2, name);
  }
}

// ---- Protecting ---------------------------------------------------------------------------------

// Moves the contents of the table at `index` into a new table, and pushes the new table.
inline void move_entries_to_new_table(lua_State* lua, int index) {
  lua_newtable(lua);
  const int new_table_index = lua_gettop(lua);
  for (lua_pushnil(lua); lua_next(lua, index) != 0;) {
    lua_pushvalue(lua, -2);
    lua_insert(lua, -2);
    lua_rawset(lua, new_table_index);
    lua_pushvalue(lua, -1);
    lua_pushnil(lua);
    lua_rawset(lua, index);
  }
}

// Replaces the metatable at the top of the stack with a read-only copy. The copy is only for
// getmetatable() to return. It would not work as a real metatable: a read-only table is an empty
// proxy, so Lua would find no metamethods in it.
void replace_by_read_only_copy(lua_State* lua);

// Makes the table at the top of the stack read-only.
inline void make_table_read_only(lua_State* lua) {
  const int table_index = lua_gettop(lua);
  move_entries_to_new_table(lua, table_index);
  const int backing_table_index = lua_gettop(lua);
  lua_newtable(lua);
  const int metatable_index = lua_gettop(lua);
  if (lua_getmetatable(lua, table_index) != 0) {
    lua_pushvalue(lua, -1);
    lua_setmetatable(lua, backing_table_index);
    replace_by_read_only_copy(lua);
    lua_rawseti(lua, metatable_index, kVisibleMetatableKey);
  }
  const auto set_metafield = [&](int key, const char* metamethod_name) {
    lua_pushvalue(lua, -1);
    lua_rawseti(lua, metatable_index, key);
    lua_setfield(lua, metatable_index, metamethod_name);
  };
  lua_pushcfunction(lua, &raise_read_only_error);
  set_metafield(kReadOnlyMarkerKey, "__newindex");
  lua_pushvalue(lua, backing_table_index);
  set_metafield(kBackingTableKey, "__index");
  lua_setmetatable(lua, table_index);
  lua_settop(lua, table_index);
}

inline void replace_by_read_only_copy(lua_State* lua) {
  lua_newtable(lua);
  lua_getfield(lua, -2, "__index");  // __index is the only metamethod to copy
  lua_setfield(lua, -2, "__index");
  lua_remove(lua, -2);
  make_table_read_only(lua);
}

// Wraps functions such as rawset() and next(), so that they respect read-only tables. The originals
// bypass or expose metatables.
inline void wrap_raw_access_functions(lua_State* lua) {
  lua_getglobal(lua, "table");
  install_wrappers(lua, {{"insert", &table_write_wrapper}, {"foreach", &table_read_wrapper}});
  lua_pushvalue(lua, LUA_GLOBALSINDEX);
  install_wrappers(lua, {{"rawset", &table_write_wrapper},
                         {"setmetatable", &table_write_wrapper},
                         {"rawget", &table_read_wrapper},
                         {"next", &table_read_wrapper},
                         {"getmetatable", &getmetatable_wrapper}});
  lua_getfield(lua, -1, "pairs");
  lua_getfield(lua, -2, "next");
  lua_setupvalue(lua, -2, 1);
  lua_pop(lua, 3);
}

}  // namespace read_only

// Makes the globals and the library tables read-only. Must be called after all libraries have been
// opened.
inline void make_globals_read_only(lua_State* lua) {
  read_only::wrap_raw_access_functions(lua);
  lua_pushliteral(lua, "");
  lua_getmetatable(lua, -1);
  lua_pushvalue(lua, -1);
  read_only::replace_by_read_only_copy(lua);
  lua_setfield(lua, -2, "__metatable");
  lua_pushvalue(lua, LUA_GLOBALSINDEX);
  const int globals_index = lua_gettop(lua);
  for (lua_pushnil(lua); lua_next(lua, globals_index) != 0; lua_pop(lua, 1)) {
    if (!lua_istable(lua, -1) || lua_rawequal(lua, -1, globals_index) != 0) continue;
    // Skip a table that is already read-only. That happens if two globals refer to the same table.
    read_only::try_push_read_only_metafield(lua, lua_gettop(lua), read_only::kBackingTableKey)
        ? lua_pop(lua, 1)
        : read_only::make_table_read_only(lua);
  }
  read_only::make_table_read_only(lua);
  lua_pop(lua, 3);
}

// Pushes the writable table that holds the contents of the read-only table at `index`.
inline void push_backing_table(lua_State* lua, int index) {
  if (!read_only::try_push_read_only_metafield(lua, index, read_only::kBackingTableKey))
    raise_error(lua, "it is not read-only");
}

}  // namespace seshat::script

#endif  // SESHAT_ADD_ONS_SCRIPT_READ_ONLY_HPP

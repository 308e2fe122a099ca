// SPDX-License-Identifier: Apache-2.0
// seshat/script/read_only.hpp - makes the globals and the tables of libraries read-only.
//
//   math (empty) ── metatable ──> __index ──> its contents, which scripts can't reach
//                                 __newindex: "Attempt to modify a readonly table"
//
// Redis has changed Lua for this. Here, a read-only table is empty, so that every assignment calls
// its metatable. Functions that ignore metatables are wrapped: those that write refuse the table,
// and those that read get its contents.
//
// This is for the authors of scripts, who expect the errors of Redis. Scripts are kept apart by
// other means: each run begins with the same memory (interpreter.hpp).
//
// Threads: those of the interpreter.
#ifndef SESHAT_SCRIPT_READ_ONLY_HPP
#define SESHAT_SCRIPT_READ_ONLY_HPP

#include <initializer_list>
#include <lua.hpp>

#include "seshat/script/runtime.hpp"

namespace seshat::script {

namespace read_only {

// The metatable of a read-only table has the following three integer keys. The first marks the
// table as read-only: its value is refuse_assignment(), which no script can obtain.
inline constexpr int kReadOnlyMarkerKey = 1;
inline constexpr int kContentsKey = 2;          // key of the table that holds the real contents
inline constexpr int kVisibleMetatableKey = 3;  // key of the value that getmetatable() returns

inline constexpr const char* kReadOnlyError = "Attempt to modify a readonly table";

// Raises the Lua error for an assignment to a read-only table.
inline int refuse_assignment(lua_State* lua) { return luaL_error(lua, kReadOnlyError); }

// Pushes metatable[part] of the read-only table at `index`. Returns false and pushes nothing if the
// value at `index` is not a read-only table.
[[nodiscard]] inline bool push_hidden_field(lua_State* lua, int index, int part) {
  if (lua_getmetatable(lua, index) == 0) return false;
  lua_rawgeti(lua, -1, kReadOnlyMarkerKey);
  const bool is_read_only = lua_tocfunction(lua, -1) == &refuse_assignment;
  lua_pop(lua, 1);
  if (is_read_only) lua_rawgeti(lua, -1, part);
  lua_remove(lua, is_read_only ? -2 : -1);
  return is_read_only;
}

// ---- Wrappers of functions that ignore metatables -----------------------------------------------

// Calls the original C function, which is stored in the wrapper's first upvalue. The original
// function must have no upvalues of its own.
inline int call_wrapped(lua_State* lua) { return lua_tocfunction(lua, lua_upvalueindex(1))(lua); }

// Calls the wrapped table-modifying function, or raises an error if the table is read-only.
inline int write_wrapper(lua_State* lua) {
  if (!push_hidden_field(lua, 1, kContentsKey)) return call_wrapped(lua);
  lua_pushstring(lua, kReadOnlyError);
  return lua_error(lua);
}

// Calls a wrapped Lua function that reads a table, such as rawget(). If the first argument is a
// read-only table, passes its hidden contents instead.
inline int read_wrapper(lua_State* lua) {
  if (push_hidden_field(lua, 1, kContentsKey)) lua_replace(lua, 1);
  return call_wrapped(lua);
}

// Replaces Lua's getmetatable(): returns the value's substitute metatable (kVisibleMetatableKey) if
// it has one, and otherwise calls the original function.
inline int getmetatable_wrapper(lua_State* lua) {
  return push_hidden_field(lua, 1, kVisibleMetatableKey) ? 1 : call_wrapped(lua);
}

// Replaces each named function of the table at the top of the stack by its wrapper. The original
// function becomes the wrapper's upvalue.
inline void wrap(lua_State* lua, std::initializer_list<Function> wrappers) {
  for (const auto& [name, wrapper] : wrappers) {
    lua_getfield(lua, -1, name);
    lua_pushcclosure(lua, wrapper, 1);
    lua_setfield(lua, -2, name);
  }
}

// ---- Protecting ---------------------------------------------------------------------------------

// Pushes a new table, and moves the contents of the table at `index` to it.
inline void move_contents(lua_State* lua, int index) {
  lua_newtable(lua);
  const int contents = lua_gettop(lua);
  for (lua_pushnil(lua); lua_next(lua, index) != 0;) {
    lua_pushvalue(lua, -2);
    lua_insert(lua, -2);
    lua_rawset(lua, contents);
    lua_pushvalue(lua, -1);
    lua_pushnil(lua);
    lua_rawset(lua, index);
  }
}

// Replaces the metatable at the top of the stack by a read-only copy to show to scripts. Lua itself
// needs the original, because it reads metatables with raw access.
void replace_by_read_only_copy(lua_State* lua);

// Makes the table at the top of the stack read-only.
inline void protect(lua_State* lua) {
  const int table = lua_gettop(lua);
  move_contents(lua, table);
  const int contents = lua_gettop(lua);
  lua_newtable(lua);
  const int metatable = lua_gettop(lua);
  if (lua_getmetatable(lua, table) != 0) {
    lua_pushvalue(lua, -1);
    lua_setmetatable(lua, contents);
    replace_by_read_only_copy(lua);
    lua_rawseti(lua, metatable, kVisibleMetatableKey);
  }
  const auto set = [&](int part, const char* event) {
    lua_pushvalue(lua, -1);
    lua_rawseti(lua, metatable, part);
    lua_setfield(lua, metatable, event);
  };
  lua_pushcfunction(lua, &refuse_assignment);
  set(kReadOnlyMarkerKey, "__newindex");
  lua_pushvalue(lua, contents);
  set(kContentsKey, "__index");
  lua_setmetatable(lua, table);
  lua_settop(lua, table);
}

inline void replace_by_read_only_copy(lua_State* lua) {
  lua_newtable(lua);
  lua_getfield(lua, -2, "__index");  // __index is the only metamethod to copy
  lua_setfield(lua, -2, "__index");
  lua_remove(lua, -2);
  protect(lua);
}

// Wraps the Lua functions that bypass or expose metatables, such as rawset() and next(), so that
// they respect read-only tables.
inline void wrap_functions(lua_State* lua) {
  lua_getglobal(lua, "table");
  wrap(lua, {{"insert", &write_wrapper}, {"foreach", &read_wrapper}});
  lua_pushvalue(lua, LUA_GLOBALSINDEX);
  wrap(lua, {{"rawset", &write_wrapper},
             {"setmetatable", &write_wrapper},
             {"rawget", &read_wrapper},
             {"next", &read_wrapper},
             {"getmetatable", &getmetatable_wrapper}});
  lua_getfield(lua, -1, "pairs");
  lua_getfield(lua, -2, "next");
  lua_setupvalue(lua, -2, 1);
  lua_pop(lua, 3);
}

}  // namespace read_only

// Makes the globals and the library tables read-only. Call it when all libraries are open.
inline void protect_globals(lua_State* lua) {
  read_only::wrap_functions(lua);
  lua_pushliteral(lua, "");
  lua_getmetatable(lua, -1);
  lua_pushvalue(lua, -1);
  read_only::replace_by_read_only_copy(lua);
  lua_setfield(lua, -2, "__metatable");
  lua_pushvalue(lua, LUA_GLOBALSINDEX);
  const int globals = lua_gettop(lua);
  for (lua_pushnil(lua); lua_next(lua, globals) != 0; lua_pop(lua, 1)) {
    if (!lua_istable(lua, -1) || lua_rawequal(lua, -1, globals) != 0) continue;
    // A table with two global names is visited twice, but must be protected only once.
    read_only::push_hidden_field(lua, lua_gettop(lua), read_only::kContentsKey)
        ? lua_pop(lua, 1)
        : read_only::protect(lua);
  }
  read_only::protect(lua);
  lua_pop(lua, 3);
}

// Pushes the contents of the read-only table at `index`, so that the interpreter can change them.
inline void push_read_only_contents(lua_State* lua, int index) {
  if (!read_only::push_hidden_field(lua, index, read_only::kContentsKey))
    raise(lua, "it is not read-only");
}

}  // namespace seshat::script

#endif  // SESHAT_SCRIPT_READ_ONLY_HPP

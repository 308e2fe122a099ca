// seshat/script.hpp - runs scripts as Redis does: Lua 5.1, with the same result on every node.
//
//   script::Interpreter lua;
//   if (lua.problem().empty()) stopped = lua.run({sha1, body, keys, args}, {}, commands, reply);
//
// kv/commands/script.hpp uses it for EVAL, kv/commands/function.hpp for FCALL.
// script/interpreter.hpp explains how scripts are kept from seeing anything that differs between
// nodes.
//
// Threads: an Interpreter has one owner; reserve_threads(): any.
// Needs:   liblua5.1-c++ 5.1.5 (Debian: liblua5.1-0-dev), if SESHAT_WITH_LUA is defined. Otherwise
//          there is no Interpreter, and commands that run scripts are refused.
#ifndef SESHAT_SCRIPT_HPP
#define SESHAT_SCRIPT_HPP

#include <cstddef>
#include <string_view>

#include "seshat/script/library_function.hpp"

#ifdef SESHAT_WITH_LUA
#include "seshat/script/interpreter.hpp"
#endif

namespace seshat::script {

#ifdef SESHAT_WITH_LUA
inline constexpr bool kIsAvailable = true;
#else
inline constexpr bool kIsAvailable = false;
#endif

inline constexpr std::string_view kNotAvailable =
    "ERR this program was built without Lua, so it can't run scripts; `make help` says how to "
    "build it with Lua";

// Keeps address space for this many threads that run scripts. A node that could not run a script
// would have to stop, so it finds out at its start. Returns false if the system refuses.
[[nodiscard]] inline bool reserve_threads([[maybe_unused]] std::size_t count) {
#ifdef SESHAT_WITH_LUA
  return Arena::reserve(count);
#else
  return true;
#endif
}

}  // namespace seshat::script

#endif  // SESHAT_SCRIPT_HPP

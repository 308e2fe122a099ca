// SPDX-License-Identifier: Apache-2.0
// seshat/script.hpp - runs scripts as Redis does: Lua 5.1, with the same result on every node.
//
//   script::Interpreter lua;
//   if (lua.init_error().empty()) stop_reason = lua.run({sha1, body, keys, args}, {}, host, reply);
//
// kv/commands/script.hpp uses the interpreter for EVAL, and kv/commands/function.hpp for FCALL.
// script/interpreter.hpp explains how scripts are made deterministic.
//
// Threads: an Interpreter has one owner.
// Needs:   liblua5.1-c++ 5.1.5 (Debian: liblua5.1-0-dev), if SESHAT_WITH_LUA is defined. Otherwise
//          there is no Interpreter, and commands that run scripts are refused.
#ifndef SESHAT_SCRIPT_HPP
#define SESHAT_SCRIPT_HPP

#include "seshat/script/availability.hpp"
#include "seshat/script/library_function.hpp"

#ifdef SESHAT_WITH_LUA
#include "seshat/script/interpreter.hpp"
#endif

#endif  // SESHAT_SCRIPT_HPP

// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/script/lua.hpp - runs scripts as Redis does: Lua 5.1, with the same result on every node.
//
//   script::Interpreter lua;
//   if (lua.init_error().empty()) stop_reason = lua.run({sha1, body, keys, args}, {}, host, reply);
//
// add_ons/script/script_commands.hpp uses the interpreter for EVAL, and add_ons/script/function_commands.hpp for FCALL.
// script/interpreter.hpp explains how scripts are made deterministic.
//
// Threads: an Interpreter has one owner.
// Needs:   liblua5.1-c++ 5.1.5 (Debian: liblua5.1-0-dev), if SESHAT_WITH_LUA is defined. Otherwise
//          there is no Interpreter, and commands that run scripts are refused.
#ifndef SESHAT_ADD_ONS_SCRIPT_LUA_HPP
#define SESHAT_ADD_ONS_SCRIPT_LUA_HPP

#include "seshat/add_ons/script/availability.hpp"

#ifdef SESHAT_WITH_LUA
#include "seshat/add_ons/script/interpreter.hpp"
#endif

#endif  // SESHAT_ADD_ONS_SCRIPT_LUA_HPP

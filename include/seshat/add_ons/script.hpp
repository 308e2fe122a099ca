// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/script.hpp - EVAL and FCALL: scripts in Lua, with the same result on every node.
//
// Threads: any.
#ifndef SESHAT_ADD_ONS_SCRIPT_HPP
#define SESHAT_ADD_ONS_SCRIPT_HPP

#include "seshat/add_on.hpp"
#include "seshat/add_ons/script/function_commands.hpp"
#include "seshat/add_ons/script/script_commands.hpp"

namespace seshat::add_ons {

[[nodiscard]] inline AddOn script() {
  return {.name = "script",
          .key_commands = {function_commands::kCommands, script_commands::kCommands},
          .reserve_for_threads = &seshat::script::reserve_arenas};
}

}  // namespace seshat::add_ons

#endif  // SESHAT_ADD_ONS_SCRIPT_HPP

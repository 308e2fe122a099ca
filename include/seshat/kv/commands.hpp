// SPDX-License-Identifier: Apache-2.0
// seshat/kv/commands.hpp - looks up the commands that access keys, by name.
//
//   kv/commands/string.hpp, key.hpp, scan.hpp ─┬──> command_index() ──> find({"get", "k"})
//   AddOn::key_commands                       ─┘
//
// Commands about the node, the cluster and the connection are in server/commands.hpp.
//
// Build:   with SESHAT_SEPARATE_UNITS, only src/units/commands.cpp includes the commands.
// Threads: any.
#ifndef SESHAT_KV_COMMANDS_HPP
#define SESHAT_KV_COMMANDS_HPP

#include <string_view>
#include <vector>

#include "seshat/kv/command.hpp"

namespace seshat::kv {

// Returns the commands of the core.
[[nodiscard]] std::vector<CommandTable> core_command_tables();

// Returns the commands of the core, and of the installed add-ons in `list` (format/add_on_list.hpp).
[[nodiscard]] inline std::vector<CommandTable> command_tables(std::string_view list) {
  std::vector<CommandTable> tables = core_command_tables();
  for (const AddOn& add_on : installed_add_ons()) {
    if (add_on_list::parse(list).contains(add_on.name))
      tables.insert(tables.end(), add_on.key_commands.begin(), add_on.key_commands.end());
  }
  return tables;
}

[[nodiscard]] inline const CommandIndex& command_index() {
  static const CommandIndex kIndex(command_tables(add_on_list::own()));
  return kIndex;
}
inline CommandTable commands() { return command_index().all_commands(); }
// Returns the command that `args` names, or null if there is none.
inline const Command* find(Args args) { return command_index().find(args); }

}  // namespace seshat::kv

#if !defined(SESHAT_SEPARATE_UNITS) || defined(SESHAT_COMMANDS_UNIT)
#include "seshat/kv/commands/key.hpp"
#include "seshat/kv/commands/scan.hpp"
#include "seshat/kv/commands/string.hpp"

inline std::vector<seshat::CommandTable> seshat::kv::core_command_tables() {
  return {string_commands::kCommands, key_commands::kCommands, key_commands::kScanCommands};
}
#endif

#endif  // SESHAT_KV_COMMANDS_HPP

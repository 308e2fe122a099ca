// SPDX-License-Identifier: Apache-2.0
// seshat/kv/commands.hpp - looks up the commands that access keys, by name.
//
//   kv/commands/string.hpp: functions, and their table ─┐
//   add_ons/types/hash.hpp                               ─┼──> command_index() ──> find({"get", "k"})
//   ...                                                ─┘
//
// To add a command, write one function and add one entry to the table in the same header
// (docs/adding-a-command.md). Commands about the node, the cluster and the connection are in
// server/commands.hpp.
//
// Build:   with SESHAT_SEPARATE_UNITS, only src/units/commands.cpp includes the commands.
// Threads: any.
#ifndef SESHAT_KV_COMMANDS_HPP
#define SESHAT_KV_COMMANDS_HPP

#include "seshat/kv/command.hpp"

namespace seshat::kv {

// Returns the lookup table of all commands that access keys. It is a template to save build time:
// only src/units/commands.cpp has to instantiate it.
template <class = void>
[[nodiscard]] const CommandIndex& command_index();

inline CommandTable commands() { return command_index().all_commands(); }
// Returns the command that `args` names, or null if there is none.
inline const Command* find(Args args) { return command_index().find(args); }

}  // namespace seshat::kv

#if !defined(SESHAT_SEPARATE_UNITS) || defined(SESHAT_COMMANDS_UNIT)
#include "seshat/add_ons/backup/dumps.hpp"
#include "seshat/add_ons/backup/import_commands.hpp"
#include "seshat/add_ons/script/function_commands.hpp"
#include "seshat/add_ons/script/script_commands.hpp"
#include "seshat/add_ons/types/bit.hpp"
#include "seshat/add_ons/types/blocking.hpp"
#include "seshat/add_ons/types/geo.hpp"
#include "seshat/add_ons/types/hash.hpp"
#include "seshat/add_ons/types/hash_expiry.hpp"
#include "seshat/add_ons/types/hyperloglog.hpp"
#include "seshat/add_ons/types/list.hpp"
#include "seshat/add_ons/types/set.hpp"
#include "seshat/add_ons/types/sort.hpp"
#include "seshat/add_ons/types/sorted_set.hpp"
#include "seshat/add_ons/types/sorted_set_algebra.hpp"
#include "seshat/add_ons/types/stream.hpp"
#include "seshat/add_ons/types/stream_deletion.hpp"
#include "seshat/add_ons/types/stream_group.hpp"
#include "seshat/add_ons/types/stream_info.hpp"
#include "seshat/kv/commands/key.hpp"
#include "seshat/kv/commands/scan.hpp"
#include "seshat/kv/commands/string.hpp"

template <class>
const seshat::CommandIndex& seshat::kv::command_index() {
  static const CommandIndex kCommandIndex({bit_commands::kCommands,
                                           hyperloglog_commands::kCommands,
                                           string_commands::kCommands,
                                           blocking_commands::kCommands,
                                           geo_commands::kCommands,
                                           hash_commands::kCommands,
                                           hash_commands::kHashExpiryCommands,
                                           import_commands::kCommands,
                                           stream_group_commands::kEntryDeletionCommands,
                                           key_commands::kCommands,
                                           key_commands::kDumpRestoreCommands,
                                           key_commands::kScanCommands,
                                           list_commands::kCommands,
                                           set_commands::kCommands,
                                           sort_commands::kCommands,
                                           sorted_set_commands::kSetOperationCommands,
                                           sorted_set_commands::kCommands,
                                           stream_commands::kCommands,
                                           stream_group_commands::kCommands,
                                           stream_group_commands::kStreamInfoCommands,
                                           function_commands::kCommands,
                                           script_commands::kCommands});
  return kCommandIndex;
}
#endif

#endif  // SESHAT_KV_COMMANDS_HPP

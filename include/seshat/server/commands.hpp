// SPDX-License-Identifier: Apache-2.0
// seshat/server/commands.hpp - finds all commands by their names, and checks every request.
//
//   kv::commands()                      GET, SET, ...     ─┐
//   kCommands of server/commands/*.hpp  PING, INFO, ...   ─┼─> command_index() ──> lookup_command()
//   AddOn::local_commands               BGSAVE, ...       ─┘
//
// Commands about the node, the cluster or the connection live in server/commands/. To add one,
// write a function and list the function in its header's kCommands (docs/adding-a-command.md).
//
// Threads: any.
#ifndef SESHAT_SERVER_COMMANDS_HPP
#define SESHAT_SERVER_COMMANDS_HPP

#include <string>
#include <string_view>

#include "seshat/kv.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/resp.hpp"
#include "seshat/server/access.hpp"
#include "seshat/server/commands/acl.hpp"
#include "seshat/server/commands/admin.hpp"
#include "seshat/server/commands/client.hpp"
#include "seshat/server/commands/cluster.hpp"
#include "seshat/server/commands/connection.hpp"
#include "seshat/server/commands/docs.hpp"
#include "seshat/server/commands/info.hpp"
#include "seshat/server/commands/operator.hpp"
#include "seshat/server/commands/pubsub.hpp"
#include "seshat/server/commands/replication.hpp"
#include "seshat/server/commands/sentinel.hpp"
#include "seshat/server/control.hpp"

namespace seshat {

namespace server_detail {

template <class = void>
[[nodiscard]] const CommandIndex& command_index() {
  static const CommandIndex kIndex([] {
    std::vector<CommandTable> tables(
        {kv::commands(), acl_commands::kCommands, admin_commands::kCommands,
         client_commands::kCommands, cluster_commands::kCommands, command_docs::kCommands,
         connection_commands::kCommands, info_commands::kCommands, operator_commands::kCommands,
         pubsub_commands::kCommands, replication::kCommands, sentinel_commands::kCommands});
    for (const AddOn& add_on : installed_add_ons())
      tables.insert(tables.end(), add_on.local_commands.begin(), add_on.local_commands.end());
    return tables;
  }());
  return kIndex;
}

#ifdef SESHAT_SEPARATE_UNITS  // src/units/server.cpp compiles the commands
extern template const CommandIndex& command_index<>();
#endif

}  // namespace server_detail

inline CommandTable all_commands() { return server_detail::command_index().all_commands(); }

// Returns the command or subcommand that a request names, or null if the name is unknown. Does not
// check arguments or permissions.
[[nodiscard]] inline const Command* lookup_command(Args args) {
  return server_detail::command_index().find(args);
}

// Validates a request, and returns its command or subcommand. Checks the command name, the number
// and size of the arguments, and authentication. If a check fails, writes an error to `reply` and
// returns null. For a HELP subcommand, writes the help text and also returns null.
[[nodiscard]] inline const Command* lookup_and_validate_command(Args args, const kv::Limits& limits,
                                                                const Session& session,
                                                                resp::Writer& reply) {
  const auto reply_with_error = [&](std::string_view text) -> const Command* {
    reply.error(text);
    return nullptr;
  };
  const Command* command = server_detail::command_index().find(args[0]);
  if (command == nullptr) return reply_with_error(command_docs::unknown_command_error(args));
  if (session.mode == ServerMode::kSentinel && !sentinel_commands::is_served_by_sentinel(*command))
    return reply_with_error(sentinel_commands::unknown_command_error(*command));
  const Command& top_level_command = *command;
  const bool asks_for_help = !top_level_command.subcommands.empty() && args.size() == 2 &&
                             equals_ignoring_case(args[1], "help");
  if (!top_level_command.subcommands.empty() && args.size() > 1 && !asks_for_help) {
    command = find_command(top_level_command.subcommands, args[1]);
    if (command == nullptr || (session.mode == ServerMode::kSentinel &&
                               sentinel_commands::affects_clients_of_keys(*command)))
      return reply_with_error(command_docs::unknown_subcommand_error(args));
  }
  if (!has_valid_arity(*command, args.size()))
    return reply_with_error(wrong_arity_error(command->name));
  if (!session.authenticated && !command->has_flag(kNoAuth)) return reply_with_error(kNoAuthError);
  // Inside MULTI, only this command fails, when EXEC runs it. A log entry could not refuse a read.
  const bool is_left_to_exec = command->local != nullptr && session.should_queue(*command);
  if (!top_level_command.subcommands.empty() && session.lacks_cluster_command(*command) &&
      !is_left_to_exec)
    return reply_with_error(kClusterDisabledError);
  if (asks_for_help) {
    command_docs::write_help(top_level_command, reply);
    return nullptr;
  }
  if (session.is_resp2_subscriber() &&
      (command->flags & (kAllowedWhileSubscribed | kRepliesWithPush)) == 0) {
    return reply_with_error(
        "ERR Can't execute '" + std::string(command->name) +
        "': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in "
        "this context");
  }
  const kv::OversizedArgument oversized_argument = kv::oversized_argument(*command, args, limits);
  return oversized_argument == kv::OversizedArgument::kNothing
             ? command
             : reply_with_error(kv::too_large_error_text(oversized_argument, limits));
}

}  // namespace seshat

#endif  // SESHAT_SERVER_COMMANDS_HPP

// SPDX-License-Identifier: Apache-2.0
// seshat/kv/script_calls.hpp - lists the commands that scripts may call, and runs the keyless ones.
//
//   kv::commands()     GET, SET, ...                          ─┬─> commands_for_scripts()
//   kKeylessCommands   PING, ECHO, COMMAND, TIME, SELECT, ... ─┘
//
// Every replica runs the script, so each command must give the same reply on all replicas. The
// server's command table also describes the keyless commands; a test checks that both tables agree.
//
// Threads: any.
#ifndef SESHAT_KV_SCRIPT_CALLS_HPP
#define SESHAT_KV_SCRIPT_CALLS_HPP

#include <array>
#include <cstdint>
#include <map>
#include <mutex>
#include <optional>
#include <string>
#include <string_view>

#include "seshat/kv/command.hpp"
#include "seshat/kv/command_info.hpp"
#include "seshat/kv/commands.hpp"
#include "seshat/kv/permissions.hpp"
#include "seshat/resp.hpp"
#include "seshat/slots.hpp"

namespace seshat::script_commands {

// The flags that COMMAND, ECHO and SELECT have in common.
inline constexpr std::uint32_t kConnectionCommandFlags = kLoading | kStale | kConnectionCategory;
inline constexpr std::uint32_t kPublishFlags = kPubSub | kLoading | kStale | kFast;

// clang-format off
inline constexpr auto kClusterSubcommands = with_default_docs_group("cluster", std::to_array<Command>({
    {.name = "cluster|keyslot", .arity = 3, .flags = kStale},
}));
inline constexpr auto kCommandSubcommands = with_default_docs_group("server", std::to_array<Command>({
    {.name = "command|count", .arity = 2, .flags = kConnectionCommandFlags},
    {.name = "command|getkeys", .arity = -3, .flags = kConnectionCommandFlags},
    {.name = "command|getkeysandflags", .arity = -3, .flags = kConnectionCommandFlags},
    {.name = "command|info", .arity = -2, .flags = kConnectionCommandFlags},
    {.name = "command|list", .arity = -2, .flags = kConnectionCommandFlags},
}));
inline constexpr auto kKeylessCommands = std::to_array<Command>({
    {.name = "cluster", .arity = -2, .group = "cluster", .subcommands = kClusterSubcommands},
    {.name = "command", .arity = -1, .flags = kConnectionCommandFlags, .group = "server",
     .kind = CommandKind::kLocal, .subcommands = kCommandSubcommands},
    {.name = "echo", .arity = 2, .flags = kConnectionCommandFlags | kFast, .group = "connection"},
    {.name = "ping", .arity = -1, .flags = kConnectionCategory | kFast, .group = "connection"},
    {.name = "publish", .arity = 3, .flags = kPublishFlags, .group = "pubsub"},
    {.name = "select", .arity = 2, .flags = kConnectionCommandFlags | kFast, .group = "connection"},
    {.name = "spublish", .arity = 3, .flags = kPublishFlags, .keys = {1, 1, 1, "not_key"},
     .group = "pubsub"},
    {.name = "time", .arity = 1, .flags = kLoading | kStale | kFast, .group = "server"},
    {.name = "wait", .arity = 3, .flags = kConnectionCategory, .group = "generic"},
    {.name = "waitaof", .arity = 4, .flags = kConnectionCategory, .group = "generic"},
});
// clang-format on

// Returns the commands that scripts see in a cluster with this version and these add-ons.
[[nodiscard]] inline const CommandIndex& commands_for_scripts(
    ClusterVersion version, std::optional<std::string_view> add_ons = {}) {
  static std::mutex mutex;
  static std::map<std::pair<ClusterVersion, std::string>, CommandIndex> indexes;
  const std::pair key(version, std::string(add_ons.value_or(add_on_list::own())));
  const std::lock_guard lock(mutex);
  if (const auto found = indexes.find(key); found != indexes.end()) return found->second;
  std::vector<CommandTable> tables = kv::command_tables(key.second);
  tables.emplace_back(kKeylessCommands);
  return indexes.try_emplace(key, tables, version).first->second;
}

// Returns the error text for a command that is unknown or not available to scripts.
[[nodiscard]] inline std::string_view unknown_command_error(Args args) {
  if (equals_ignoring_case(args[0], "info") || equals_ignoring_case(args[0], "cluster")) {
    return "ERR This Redis command is not allowed from script: every node runs the script, and "
           "would get another reply";
  }
  if (equals_ignoring_case(args[0], "command") && equals_ignoring_case(args[1], "docs")) {
    return "ERR This Redis command is not allowed from script: every node runs the script, and "
           "releases have different texts";
  }
  return "ERR Unknown Redis command called from script";
}

// Returns whether `user_permissions` allow the command, for redis.acl_check_cmd(). Returns nullopt
// if the command is unknown. If `user_permissions` is null, everything is allowed.
[[nodiscard]] inline std::optional<bool> is_permitted_by_acl(
    const CommandIndex& known_commands, Args args, const ScriptPermissions* user_permissions,
    DatabaseSelection selection) {
  const Command* const command = known_commands.find(args);
  if (command == nullptr) return std::nullopt;
  return user_permissions == nullptr ||
         user_permissions->find_permission_error(*command, args, selection).empty();
}

// Returns the extra steps (Lua instructions) to charge when a script calls COMMAND. The charge
// grows with the number of table entries inspected. Returns 0 for all other calls.
[[nodiscard]] inline std::uint64_t extra_steps_for_introspection(const CommandIndex& known_commands,
                                                                 Args args) {
  constexpr std::uint64_t kStepsPerInspectedCommand = 400;
  constexpr std::uint64_t kStepsPerByteOfPattern = 4;
  if (!equals_ignoring_case(args[0], "command")) return 0;
  const std::uint64_t command_count = known_commands.all_commands().size();
  if (args.size() > 1 && equals_ignoring_case(args[1], "list")) {
    return command_count *
           (kStepsPerInspectedCommand + kStepsPerByteOfPattern * args.back().size());
  }
  return (args.size() > 2 ? args.size() - 2 : command_count) * kStepsPerInspectedCommand;
}

// Answers a script's call of a command that uses no keys, such as PING. TIME replies `now_ms`. The
// caller must handle SELECT, PUBLISH and SPUBLISH itself.
inline void run_keyless_command(const CommandIndex& known_commands, const Command& command,
                                Args args, std::uint64_t now_ms, resp::Writer& reply) {
  const CommandTable table = known_commands.all_commands();
  const std::string_view name = command.short_name;
  if (name == "time") {
    reply.array(2);
    reply.bulk(std::to_string(now_ms / 1000));
    return reply.bulk(std::to_string(now_ms % 1000 * 1000));
  }
  if (name == "ping" && args.size() == 1) return reply.simple_string("PONG");
  if (name == "ping" || name == "echo") {
    return args.size() == 2 ? reply.bulk(args[1]) : reply.error(wrong_arity_error(name));
  }
  // WAIT and WAITAOF report 0 replicas at once. A script can't block, and no replica has its writes
  // until the script ends.
  if (name == "wait") return reply.integer(0);
  if (name == "waitaof") return reply.raw("*2\r\n:0\r\n:0\r\n");
  if (name == "keyslot") return reply.integer(slot_of(args[2]));
  if (name == "count") return command_info::count(table, args, reply);
  if (name == "getkeys") return command_info::get_keys(table, args, reply);
  if (name == "getkeysandflags") return command_info::get_keys_and_flags(table, args, reply);
  if (name == "info") return command_info::info(table, args, reply);
  if (name == "list") return command_info::list(table, args, reply);
  command_info::write_all_command_info(table, args, reply);
}

}  // namespace seshat::script_commands

#endif  // SESHAT_KV_SCRIPT_CALLS_HPP

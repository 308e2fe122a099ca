// SPDX-License-Identifier: Apache-2.0
// seshat/server/commands/acl.hpp - ACL: users, and what they may do.
//
//   ACL SETUSER, DELUSER ──> build_user_change_args() ──> RequestExecutor ──> Raft log entry
//   other subcommands    ──> answered from this node's copy of the users
//
// Replies and errors are those of Redis 7.4, or of Valkey 9.1 for a user with rules about databases.
// Users belong to the whole cluster (kv/users.hpp). ACL LOG covers only the clients of this node.
//
// Threads: the event loop.
#ifndef SESHAT_SERVER_COMMANDS_ACL_HPP
#define SESHAT_SERVER_COMMANDS_ACL_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/base/random.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/permissions.hpp"
#include "seshat/kv/users.hpp"
#include "seshat/resp.hpp"
#include "seshat/server/access.hpp"
#include "seshat/server/commands/connection.hpp"
#include "seshat/server/control.hpp"

namespace seshat::acl_commands {

// ---- SETUSER, DELUSER ---------------------------------------------------------------------------

// Replies with an error. This handler is only a placeholder in the command table. ACL SETUSER and
// DELUSER need a Raft log entry, so RequestExecutor runs them instead.
inline void reject_user_change(const LocalCall& call) {
  call.reply().error("ERR users can't be changed here");
}

// Translates ACL SETUSER or DELUSER into `log_entry_args`. Replaces passwords with their hashes.
// Returns an error message, or "" on success.
//
// The ACL rules are first tried on this node's copy of the user. An invalid rule thus gets the
// same error as in Redis. The rules are checked again when the entry is applied, because other
// changes to the user may be applied first.
inline std::string build_user_change_args(Args args, const Users& users,
                                          const acl::CommandNameValidator& validate_command_name,
                                          std::vector<std::string>& log_entry_args) {
  const Args user_args = args.subspan(2);
  const bool is_setuser = equals_ignoring_case(args[1], "setuser");
  if (is_setuser && acl::has_whitespace_or_nul(user_args[0])) {
    return "ERR Usernames can't contain spaces or null characters";
  }
  if (!is_setuser && std::ranges::find(user_args, acl::kDefaultUserName) != user_args.end()) {
    return "ERR The 'default' user cannot be removed";
  }
  for (const std::string_view name : is_setuser ? user_args.first(1) : user_args) {
    if (!users.is_from_acl_file(name)) continue;
    return "ERR the user '" + std::string(name) +
           "' is defined in client.acl_file of this node: change the file, and send ACL LOAD";
  }
  log_entry_args = {is_setuser ? "set" : "delete"};
  if (!is_setuser) {
    log_entry_args.insert(log_entry_args.end(), user_args.begin(), user_args.end());
    return {};
  }
  std::size_t unmatched_parenthesis_index = 0;
  const std::optional<std::vector<std::string>> rules =
      acl::merge_selector_arguments(user_args.subspan(1), unmatched_parenthesis_index);
  if (!rules) {
    return "ERR Unmatched parenthesis in acl selector starting at " +
           quote_for_error(user_args[1 + unmatched_parenthesis_index]) + ".";
  }
  const Account* account = users.find(user_args[0]);
  acl::User user = account == nullptr ? acl::User() : account->user;
  const std::vector<std::string_view> rule_views(rules->begin(), rules->end());
  if (const auto error = acl::apply_user_rules(user, rule_views, validate_command_name)) {
    return "ERR Error in ACL SETUSER modifier '" + error->rule + "': " + std::string(error->reason);
  }
  log_entry_args.emplace_back(user_args[0]);
  for (const std::string& rule : *rules) log_entry_args.push_back(acl::with_hashed_password(rule));
  return {};
}

// Returns whether a result of build_user_change_args() has rules about databases. Release 1.2
// refuses these rules, so replicas of different releases would end up with different users.
inline bool has_database_rules(std::span<const std::string> log_entry_args) {
  return log_entry_args[0] == "set" &&
         std::ranges::any_of(log_entry_args.subspan(2), [](std::string_view rule) {
           return acl::mentions_databases(rule) || equals_ignoring_case(rule, "allow-oom") ||
                  equals_ignoring_case(rule, "deny-oom");
         });
}

inline constexpr std::string_view kDatabaseRulesTooNewError =
    "ERR rules about databases and quotas need the cluster version 2.0: upgrade all nodes, and "
    "check that "
    "none has cluster.auto_upgrade = false";
inline constexpr std::string_view kScriptRulesTooNewError =
    "ERR scripts of a user with rules about databases need the cluster version 2.0: upgrade all "
    "nodes, and check that none has cluster.auto_upgrade = false";

// ---- Users --------------------------------------------------------------------------------------

namespace detail {

inline void write_bulk_strings(std::span<const std::string> texts, resp::Writer& reply) {
  for (const std::string& text : texts) reply.bulk(text);
}

// Writes the fields "commands", "keys" and "channels" of an ACL selector, for ACL GETUSER. Also
// writes "databases" if `shows_databases` is set.
inline void write_selector_fields(const acl::Selector& selector, bool shows_databases,
                                  resp::Writer& reply) {
  std::vector<std::string> key_rules;
  std::vector<std::string> channel_rules;
  std::vector<std::string> command_rules;
  for (const std::string& rule : acl::rules_of(selector)) {
    if (rule == "resetchannels" || acl::mentions_databases(rule)) continue;
    const char rule_prefix = rule[0];
    (rule_prefix == '&'                         ? channel_rules
     : rule_prefix == '+' || rule_prefix == '-' ? command_rules
                                                : key_rules)
        .push_back(rule);
  }
  reply.field("commands", join_strings(command_rules, " "));
  reply.field("keys", join_strings(key_rules, " "));
  reply.field("channels", join_strings(channel_rules, " "));
  if (!shows_databases) return;
  const std::string database_rule = acl::database_rule_of(selector);
  reply.field("databases", database_rule == "resetdbs" ? std::string() : database_rule);
}

}  // namespace detail

inline void get_user(const LocalCall& call) {
  const Account* account = call.server.access.users.find(call.args[2]);
  resp::Writer reply = call.reply();
  if (account == nullptr) return reply.null();
  const acl::User& user = account->user;
  const std::vector<std::string> flags = acl::flags_of(user);
  const bool shows_databases = acl::has_database_limits(user.selectors);
  reply.map(shows_databases ? 7 : 6);
  reply.bulk("flags");
  reply.set(flags.size());
  detail::write_bulk_strings(flags, reply);
  reply.bulk("passwords");
  reply.array(user.password_hashes.size());
  detail::write_bulk_strings(user.password_hashes, reply);
  detail::write_selector_fields(user.selectors[0], shows_databases, reply);
  reply.bulk("selectors");
  reply.array(user.selectors.size() - 1);
  for (std::size_t i = 1; i < user.selectors.size(); ++i) {
    reply.map(shows_databases ? 4 : 3);
    detail::write_selector_fields(user.selectors[i], shows_databases, reply);
  }
}

// Handles ACL LIST.
inline void list_users_with_rules(const LocalCall& call) {
  const Users& users = call.server.access.users;
  std::vector<std::string> lines;
  for (const std::string& name : users.names()) {
    lines.push_back("user " + name + " " + acl::format_user_rules(users.find(name)->user));
  }
  resp::Writer reply = call.reply();
  reply.array(lines.size());
  detail::write_bulk_strings(lines, reply);
}

// Implements ACL USERS.
inline void list_user_names(const LocalCall& call) {
  const std::vector<std::string> names = call.server.access.users.names();
  resp::Writer reply = call.reply();
  reply.array(names.size());
  detail::write_bulk_strings(names, reply);
}

inline void who_am_i(const LocalCall& call) { call.reply().bulk(call.session.user); }

// ---- LOAD, SAVE ---------------------------------------------------------------------------------

// Handles ACL LOAD.
inline void load(const LocalCall& call) {
  if (const std::optional<std::string> problem = call.server.reload_acl_file()) {
    return call.reply().error(*problem);
  }
  call.reply().simple_string("OK");
}

// Answers ACL SAVE, which has nothing to do: every change of a user is already durable.
inline void save(const LocalCall& call) { call.reply().simple_string("OK"); }

// ---- GENPASS ------------------------------------------------------------------------------------

// Implements ACL GENPASS [bits].
inline void gen_pass(const LocalCall& call) {
  constexpr std::int64_t kMaxPasswordBits = 4096;
  if (call.args.size() > 3) return call.reply_subcommand_arity_error();
  const std::optional<std::int64_t> bit_count =
      call.args.size() == 3 ? resp::parse_integer(call.args[2]) : 256;
  if (!bit_count) return call.reply().error("ERR value is not an integer or out of range");
  if (*bit_count <= 0 || *bit_count > kMaxPasswordBits) {
    return call.reply().error(
        "ERR ACL GENPASS argument must be the number of bits for the output password, a positive "
        "number up to " +
        std::to_string(kMaxPasswordBits));
  }
  call.reply().bulk(random_hex(static_cast<std::size_t>((*bit_count + 3) / 4)));
}

// ---- LOG ----------------------------------------------------------------------------------------

// Implements ACL LOG [count | RESET].
inline void show_or_reset_log(const LocalCall& call) {
  AclLog& acl_log = call.server.access.acl_log;
  resp::Writer reply = call.reply();
  if (call.args.size() > 3) return call.reply_subcommand_arity_error();
  std::int64_t max_entry_count = 10;
  if (call.args.size() == 3) {
    if (equals_ignoring_case(call.args[2], "reset")) {
      acl_log.clear();
      return reply.simple_string("OK");
    }
    const std::optional<std::int64_t> requested_count = resp::parse_integer(call.args[2]);
    if (!requested_count) return reply.error("ERR value is not an integer or out of range");
    max_entry_count = std::max<std::int64_t>(*requested_count, 0);
  }
  const std::size_t shown_count =
      std::min<std::size_t>(static_cast<std::size_t>(max_entry_count), acl_log.entries().size());
  const std::uint64_t now_ms = call.server.now_ms();
  reply.array(shown_count);
  for (std::size_t i = 0; i < shown_count; ++i) {
    const AclLog::Entry& entry = acl_log.entries()[i];
    reply.map(10);
    reply.field("count", entry.count);
    reply.field("reason", entry.reason);
    reply.field("context", entry.context);
    reply.field("object", entry.denied_object);
    reply.field("username", entry.user);
    reply.bulk("age-seconds");
    reply.double_number(static_cast<double>(now_ms - std::min(entry.last_denied_at_ms, now_ms)) /
                        1000);
    reply.field("client-info", entry.client_info);
    const std::uint64_t unix_time_ms = call.server.unix_time_us() / 1000;
    reply.field("entry-id", entry.id);
    reply.field("timestamp-created", unix_time_ms - (now_ms - entry.first_denied_at_ms));
    reply.field("timestamp-last-updated", unix_time_ms - (now_ms - entry.last_denied_at_ms));
  }
}

// ---- CAT, DRYRUN --------------------------------------------------------------------------------

// Implements ACL CAT [category].
inline void list_categories_or_commands(const LocalCall& call) {
  const Args args = call.args;
  resp::Writer reply = call.reply();
  std::vector<std::string_view> names;
  if (args.size() > 3) return call.reply_subcommand_arity_error();
  if (args.size() == 2) {
    for (const std::string_view category : kAclCategories) names.push_back(category.substr(1));
  } else {
    const std::string category = "@" + to_lower(args[2]);
    if (std::ranges::find(kAclCategories, category) == kAclCategories.end()) {
      return reply.error("ERR Unknown category " + quote_for_error(args[2]));
    }
    permissions_detail::for_each_command(all_commands(), [&](const Command& command) {
      if (is_in_acl_category(command, category)) names.push_back(command.name);
    });
  }
  reply.array(names.size());
  for (const std::string_view name : names) reply.bulk(name);
}

// Implements ACL DRYRUN user command [arg ...]. The command is checked in the caller's database.
inline void dry_run(const LocalCall& call) {
  const Args args = call.args;
  resp::Writer reply = call.reply();
  const Args command_args = args.subspan(3);
  const Account* account = call.server.access.users.find(args[2]);
  if (account == nullptr) {
    return reply.error("ERR User " + quote_for_error(args[2]) + " not found");
  }
  const Command* command =
      resolve_subcommand(find_command(all_commands(), command_args[0]), command_args);
  if (command == nullptr) {
    return reply.error("ERR Command " + quote_for_error(command_args[0]) + " not found");
  }
  if (!has_valid_arity(*command, command_args.size()))
    return reply.error(wrong_arity_error(command->name));
  const DatabaseSelection selection{call.session.database, call.session.database_count};
  const AclCheckResult check_result =
      account->permissions ? account->permissions->check(*command, command_args, selection)
                           : AclCheckResult{};
  const std::string message_prefix = "User " + std::string(args[2]) + " has no permissions to ";
  switch (check_result.denial_reason) {
    case DenialReason::kNone:
      return reply.simple_string("OK");
    case DenialReason::kDatabase:
      return reply.bulk(message_prefix + "access database " +
                        std::string(command_args[check_result.argument_index]));
    case DenialReason::kCommand:
      return reply.bulk(message_prefix + "run the '" + std::string(command->name) + "' command");
    case DenialReason::kKey:
      return reply.bulk(message_prefix + "access the '" +
                        std::string(command_args[check_result.argument_index]) + "' key");
    case DenialReason::kChannel:
      return reply.bulk(message_prefix + "access the '" +
                        std::string(command_args[check_result.argument_index]) + "' channel");
  }
}

// ---- Denied requests ----------------------------------------------------------------------------

// Returns the reason that ACL LOG shows for a denial.
inline std::string_view denial_reason_name(DenialReason denial_reason) {
  if (denial_reason == DenialReason::kDatabase) return "database";
  if (denial_reason == DenialReason::kCommand) return "command";
  return denial_reason == DenialReason::kKey ? "key" : "channel";
}

// Adds a denied request to ACL LOG. `context` says where the command ran, such as "lua". If
// `context` is empty, "multi" or "toplevel" is used, depending on the session's state.
inline void add_denial_to_acl_log(ServerControl& server, const Session& session,
                                  const AclCheckResult& check_result, const Command& command,
                                  Args args, std::string_view context = {}) {
  const std::string_view denied_object =
      check_result.argument_index == 0 ? command.name : args[check_result.argument_index];
  connection_commands::add_denial_to_acl_log(server, session,
                                             denial_reason_name(check_result.denial_reason),
                                             denied_object, session.user, context);
}

// Adds an entry to ACL LOG if a script failed for lack of permission. The entry names the command
// that started the script, such as EVAL. It can't name the denied command, because only the node
// that ran the script knows that command.
inline void log_if_script_was_denied(ServerControl& server, const Session& session,
                                     const Command& command, std::string_view error) {
  const DenialReason denial_reason = script_commands::denial_reason_from_error(error);
  if (denial_reason == DenialReason::kNone) return;
  connection_commands::add_denial_to_acl_log(server, session, denial_reason_name(denial_reason),
                                             command.name, session.user, "lua");
}

// Returns the NOPERM error message for a denied request to run `command_name`.
inline std::string format_noperm_error(const Session& session, const AclCheckResult& check_result,
                                       std::string_view command_name) {
  if (check_result.denial_reason == DenialReason::kCommand)
    return "NOPERM User " + session.user + " has no permissions to run the '" +
           std::string(command_name) + "' command";
  if (check_result.denial_reason == DenialReason::kDatabase)
    return "NOPERM No permissions to access database";
  return std::string("NOPERM No permissions to access a ") +
         (check_result.denial_reason == DenialReason::kKey ? "key" : "channel");
}

// ---- Tables -------------------------------------------------------------------------------------

// clang-format off
inline constexpr auto kAclSubcommands = std::to_array<Command>({
    {.name = "acl|cat", .local = &list_categories_or_commands, .arity = -2,
     .flags = kNoScriptLoadingStaleFlags, .group = "server", .since = "6.0.0",
     .complexity = "O(N) where N is the number of commands",
     .summary = "Lists the categories of commands, or the commands of one",
     .syntax = "[categoryname]"},
    {.name = "acl|deluser", .local = &reject_user_change, .arity = -3,
     .flags = kNoScript | kAdminCommandFlags | kNoMulti, .group = "server", .since = "6.0.0",
     .complexity = "O(N) where N is the number of users",
     .summary = "Removes users from the cluster, and closes their connections",
     .syntax = "username ...", .kind = CommandKind::kChangeUsers},
    {.name = "acl|dryrun", .local = &dry_run, .arity = -4, .flags = kNoScript | kAdminCommandFlags,
     .group = "server", .since = "7.0.0", .complexity = "O(1)",
     .summary = "Tells whether a user may run a command, without running it",
     .syntax = "username command [arg ...]"},
    {.name = "acl|genpass", .local = &gen_pass, .arity = -2, .flags = kNoScriptLoadingStaleFlags,
     .group = "server", .since = "6.0.0", .complexity = "O(1)",
     .summary = "Makes a random password", .syntax = "[bits=integer]"},
    {.name = "acl|getuser", .local = &get_user, .arity = 3, .flags = kNoScript | kAdminCommandFlags,
     .group = "server", .since = "6.0.0",
     .complexity = "O(N) where N is the number of rules of the user", .summary = "Describes a user",
     .syntax = "username"},
    {.name = "acl|list", .local = &list_users_with_rules, .arity = 2,
     .flags = kNoScript | kAdminCommandFlags, .group = "server", .since = "6.0.0",
     .complexity = "O(N) where N is the number of users",
     .summary = "Lists the users with their rules, as in client.acl_file"},
    {.name = "acl|load", .local = &load, .arity = 2, .flags = kNoScript | kAdminCommandFlags,
     .group = "server", .since = "6.0.0",
     .complexity = "O(N) where N is the number of users in the file",
     .summary = "Reads client.acl_file of this node again"},
    {.name = "acl|log", .local = &show_or_reset_log, .arity = -2,
     .flags = kNoScript | kAdminCommandFlags, .group = "server", .since = "6.0.0",
     .complexity = "O(N) where N is the number of entries",
     .summary = "Lists what clients of this node were refused",
     .syntax = "[operation: count | RESET]"},
    {.name = "acl|save", .local = &save, .arity = 2, .flags = kNoScript | kAdminCommandFlags,
     .group = "server", .since = "6.0.0", .complexity = "O(1)",
     .summary = "Has no effect, because every change of a user is stored at once"},
    {.name = "acl|setuser", .local = &reject_user_change, .arity = -3,
     .flags = kNoScript | kAdminCommandFlags | kNoMulti, .group = "server", .since = "6.0.0",
     .complexity = "O(N) where N is the number of rules",
     .summary = "Creates or changes a user of the cluster", .syntax = "username [rule ...]",
     .kind = CommandKind::kChangeUsers},
    {.name = "acl|users", .local = &list_user_names, .arity = 2,
     .flags = kNoScript | kAdminCommandFlags, .group = "server", .since = "6.0.0",
     .complexity = "O(N) where N is the number of users",
     .summary = "Lists the names of the users"},
    {.name = "acl|whoami", .local = &who_am_i, .arity = 2, .flags = kNoScriptLoadingStaleFlags,
     .group = "server", .since = "6.0.0", .complexity = "O(1)",
     .summary = "Returns the user of this connection"},
});
inline constexpr auto kCommands = std::to_array<Command>({
    {.name = "acl", .arity = -2, .group = "server", .since = "6.0.0",
     .complexity = "Depends on subcommand.", .summary = "A container for commands about users",
     .subcommands = kAclSubcommands},
});
// clang-format on

}  // namespace seshat::acl_commands

#endif  // SESHAT_SERVER_COMMANDS_ACL_HPP

// SPDX-License-Identifier: Apache-2.0
// seshat/server/commands/connection.hpp - PING, AUTH, HELLO, MULTI: commands about one connection.
//
// These commands are answered from the Session, without Raft. Replies and errors are those of Redis
// 7.4.
//
// Threads: the event loop.
#ifndef SESHAT_SERVER_COMMANDS_CONNECTION_HPP
#define SESHAT_SERVER_COMMANDS_CONNECTION_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <utility>

#include "seshat/kv/arguments.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/server/commands/replication.hpp"
#include "seshat/server/control.hpp"

namespace seshat::connection_commands {

// The Redis version that Seshat reports. Clients use it to decide which commands they can send.
inline constexpr std::string_view kRedisVersion = "7.4.7";
// The error for a failed login on a node that has not loaded the cluster's ACL users yet.
inline constexpr std::string_view kUsersNotLoadedError =
    "LOADING this node does not have the data and the users of its cluster yet, because it is new "
    "or its disk is low; try again, or ask another node";

// ---- CLIENT LIST, ACL LOG -----------------------------------------------------------------------

namespace detail {

inline std::string format_client_flags(const Session& session) {
  const ClientTracking& tracking = session.tracking;
  const std::string flags = std::string(session.is_monitor ? "O" : "") +
                            (session.subscriber.has_subscriptions() ? "P" : "") +
                            (session.transaction.is_in_multi() ? "x" : "") +
                            (tracking.is_on() ? "t" : "") +
                            (tracking.is_redirect_broken ? "R" : "") +
                            (tracking.mode == ClientTracking::Mode::kBroadcast ? "B" : "") +
                            (session.is_blocked ? "b" : "") + (session.read_only ? "r" : "") +
                            (session.close_after_reply ? "c" : "") + (session.no_evict ? "e" : "") +
                            (session.no_touch ? "T" : "");
  return flags.empty() ? "N" : flags;
}

}  // namespace detail

// Returns the session's line in CLIENT LIST. Redis fields that have no meaning here are 0.
// qbuf includes the free part of the input buffer.
inline std::string format_client_list_line(const Session& session, std::uint64_t now_ms) {
  const auto format_secs_since = [&](std::uint64_t start_ms) {
    return std::to_string((now_ms - std::min(start_ms, now_ms)) / 1000);
  };
  const auto format_subscription_count = [&](SubscriptionKind kind) {
    return std::to_string(session.subscriber.subscription_count(kind));
  };
  const TransactionQueue& transaction = session.transaction;
  return "id=" + std::to_string(session.id) + " addr=" + session.address +
         " laddr=" + session.local_address + " name=" + session.name +
         " age=" + format_secs_since(session.connected_at_ms) +
         " idle=" + format_secs_since(session.last_active_at_ms) +
         " flags=" + detail::format_client_flags(session) +
         " db=" + std::to_string(session.database) +
         " sub=" + format_subscription_count(SubscriptionKind::kChannel) +
         " psub=" + format_subscription_count(SubscriptionKind::kPattern) +
         " ssub=" + format_subscription_count(SubscriptionKind::kShardChannel) + " multi=" +
         (transaction.is_in_multi() ? std::to_string(transaction.commands().size()) : "-1") +
         " watch=" + std::to_string(transaction.watched_keys().size()) +
         " qbuf=" + std::to_string(session.buffer_sizes.input_bytes) +
         " qbuf-free=0 argv-mem=0 multi-mem=" +
         std::to_string(transaction.queued_commands_bytes()) +
         " rbs=0 rbp=0 obl=0 oll=0 omem=" + std::to_string(session.buffer_sizes.unsent_bytes) +
         " tot-mem=" + std::to_string(session.buffer_sizes.total_bytes) +
         " events=r cmd=" + std::string(session.last_command_name) + " user=" + session.user +
         " redir=" + std::to_string(redirect_id_for_reply(session.tracking)) +
         " resp=" + (session.protocol == resp::Protocol::kResp3 ? "3" : "2") +
         " lib-name=" + session.lib_name + " lib-ver=" + session.lib_version + "\n";
}

// Adds an entry to ACL LOG. See AclLog::Entry for `reason` and `context`. An empty `context`
// defaults to "multi" inside a transaction and to "toplevel" outside.
inline void add_denial_to_acl_log(ServerControl& server, const Session& session,
                                  std::string_view reason, std::string_view denied_object,
                                  std::string_view user, std::string_view context = {}) {
  const std::uint64_t now_ms = server.now_ms();
  if (context.empty()) context = session.transaction.is_in_multi() ? "multi" : "toplevel";
  std::string client_info = format_client_list_line(session, now_ms);
  client_info.pop_back();  // remove the newline
  server.access.acl_log.add({reason, context, std::string(denied_object), std::string(user),
                             std::move(client_info), now_ms});
}

// ---- Users --------------------------------------------------------------------------------------

inline void take_permissions_of(const Account& account, Session& session) {
  session.permissions = account.permissions;
  session.may_use_quota_reserve = account.user.may_use_quota_reserve;
}

// Switches the session to the default user. Every client has this user until it logs in.
inline void reset_to_default_user(Session& session, const AccessControl& access) {
  session.authenticated = !access.requires_authentication();
  session.user = kDefaultUserName;
  session.user_id = 0;
  take_permissions_of(access.users.default_account(), session);
}

// Gives the client the current permissions of its user. Returns false if the user was deleted.
inline bool try_refresh_permissions(Session& session, const AccessControl& access) {
  const Account* account = access.users.find(session.user);
  if (account == nullptr || account->id != session.user_id) return false;
  take_permissions_of(*account, session);
  return true;
}

// Rechecks a client's login after the node has loaded the cluster's ACL users. A client whose user
// is defined in client.acl_file is unaffected. Any other client becomes the default user. If that
// user needs a password, the client must log in again, unless it has already sent the password in
// client.requirepass.
inline void recheck_login_after_acl_load(Session& session, const AccessControl& access) {
  if (access.users.is_from_acl_file(session.user)) return;
  const bool has_sent_default_user_password = session.has_sent_correct_password &&
                                              !access.default_user_password.empty() &&
                                              access.users.default_account().user.is_enabled;
  reset_to_default_user(session, access);
  session.authenticated = session.authenticated || has_sent_default_user_password;
  session.has_sent_correct_password = has_sent_default_user_password;
}

// ---- AUTH, HELLO --------------------------------------------------------------------------------

namespace detail {

// Logs the client in as `user`. The caller has already checked the password, if one is needed.
inline void log_in_as(Session& session, const AccessControl& access, std::string_view user,
                      const Account& account) {
  const bool needs_password = user == kDefaultUserName ? access.requires_authentication()
                                                       : !account.user.accepts_any_password;
  const bool is_same_user = session.authenticated && session.user == user;
  session.authenticated = true;
  session.has_sent_correct_password =
      needs_password || (is_same_user && session.has_sent_correct_password);
  session.user = user;
  session.user_id = account.id;
  take_permissions_of(account, session);
}

// Returns the error for a failed login. If the node has loaded its users, also records the failure
// in ACL LOG.
inline std::string_view record_failed_login(const LocalCall& call, std::string_view user) {
  if (call.server.access.users.is_awaiting_cluster_users()) return kUsersNotLoadedError;
  add_denial_to_acl_log(call.server, call.session, "auth", call.args[0], user);
  return kWrongPasswordError;
}

}  // namespace detail

// Handles AUTH [user] password. As in Redis, a wrong password does not log the client out.
inline void auth(const LocalCall& call) {
  const AccessControl& access = call.server.access;
  if (call.args.size() > 3) return call.reply().error("ERR syntax error");
  if (call.args.size() == 2 && !access.requires_authentication()) {
    return call.reply().error(
        "ERR AUTH <password> called without any password configured for the default user. Are you "
        "sure your configuration is correct?");
  }
  const std::string_view user = call.args.size() == 3 ? call.args[1] : kDefaultUserName;
  const Account* account = access.authenticate(user, call.args.back());
  if (account == nullptr) return call.reply().error(detail::record_failed_login(call, user));
  detail::log_in_as(call.session, access, user, *account);
  call.reply().simple_string("OK");
}

// The size limit for client and library names. These names stay in memory until the connection
// closes. Redis has no such limit.
inline constexpr std::size_t kMaxClientNameBytes = 1024;

// Validates a client or library name. Returns an error text, or "" if the name is valid.
// `error_subject` is a label for the error text, such as "lib-name". As in Redis, names must be
// printable and have no spaces.
inline std::string check_client_name(std::string_view error_subject, std::string_view name) {
  const auto is_printable_non_space = [](char c) { return c >= '!' && c <= '~'; };
  if (!std::all_of(name.begin(), name.end(), is_printable_non_space)) {
    return "ERR " + std::string(error_subject) +
           " cannot contain spaces, newlines or special characters.";
  }
  if (name.size() <= kMaxClientNameBytes) return {};
  return "ERR " + std::string(error_subject) + " cannot be longer than " +
         std::to_string(kMaxClientNameBytes) + " bytes";
}

namespace detail {

struct HelloOptions {
  resp::Protocol protocol = resp::Protocol::kResp2;
  std::optional<std::string_view> name;
  std::string_view user;
  const Account* account = nullptr;  // set if AUTH gave the right password for `user`
};

// Parses the arguments of HELLO into `options`. Returns an error text, or "" on success.
inline std::string parse_hello(const LocalCall& call, HelloOptions& options) {
  const Args args = call.args;
  if (args.size() < 2) return {};
  const auto protocol_version = resp::parse_integer(args[1]);
  if (!protocol_version) return "ERR Protocol version is not an integer or out of range";
  if (*protocol_version != 2 && *protocol_version != 3)
    return "NOPROTO unsupported protocol version";
  options.protocol = *protocol_version == 3 ? resp::Protocol::kResp3 : resp::Protocol::kResp2;
  for (std::size_t i = 2; i < args.size(); ++i) {
    if (equals_ignoring_case(args[i], "setname") && i + 1 < args.size()) {
      options.name = args[++i];
      if (auto error = check_client_name("Client names", *options.name); !error.empty())
        return error;
    } else if (equals_ignoring_case(args[i], "auth") && i + 2 < args.size()) {
      options.user = args[i + 1];
      options.account = call.server.access.authenticate(options.user, args[i + 2]);
      if (options.account == nullptr) return std::string(record_failed_login(call, options.user));
      i += 2;
    } else {
      return "ERR Syntax error in HELLO option '" + std::string(args[i].substr(0, 128)) + "'";
    }
  }
  return {};
}

}  // namespace detail

inline void hello(const LocalCall& call) {
  detail::HelloOptions options;
  options.protocol = call.session.protocol;
  if (const auto error = detail::parse_hello(call, options); !error.empty()) {
    return call.reply().error(error);
  }
  if (!call.session.authenticated && options.account == nullptr) {
    return call.reply().error(
        "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO "
        "<proto> AUTH <user> <pass> option can be used to authenticate the client and select the "
        "RESP protocol version at the same time");
  }
  if (options.account != nullptr) {
    detail::log_in_as(call.session, call.server.access, options.user, *options.account);
  }
  call.session.protocol = options.protocol;
  if (options.name) call.session.name = *options.name;
  const bool has_role = call.session.mode != ServerMode::kSentinel;
  resp::Writer reply = call.reply();
  reply.map(has_role ? 7 : 6);
  reply.field("server", "redis");
  reply.field("version", kRedisVersion);
  reply.field("proto", options.protocol == resp::Protocol::kResp3 ? 3 : 2);
  reply.field("id", call.session.id);
  reply.field("mode", redis_mode_name(call.session.mode));
  if (has_role) reply.field("role", replication::describe(call).is_master ? "master" : "replica");
  reply.bulk("modules");
  reply.array(0);
}

// ---- SELECT, PING, RESET and others -------------------------------------------------------------

// Parses the argument of SELECT. Returns nullopt if it is not a valid database number.
inline std::optional<std::uint32_t> parse_select_argument(const Session& session,
                                                          std::string_view text) {
  const auto database = arguments::parse_database_index(text);
  if (!database || *database < 0 || *database >= session.database_count) return std::nullopt;
  return static_cast<std::uint32_t>(*database);
}

inline void select(const LocalCall& call) {
  if (!arguments::parse_database_index(call.args[1])) {
    return call.reply().error(arguments::format_database_index_error(call.args[1]));
  }
  const auto database = parse_select_argument(call.session, call.args[1]);
  if (!database) return call.reply().error("ERR DB index is out of range");
  call.session.database = *database;
  call.reply().simple_string("OK");
}

inline void ping(const LocalCall& call) {
  if (call.args.size() > 2) return call.reply().error(wrong_arity_error(call.command.name));
  if (call.session.is_resp2_subscriber()) {  // the reply must look like a Pub/Sub message
    resp::Writer reply = call.reply();
    reply.array(2);
    reply.bulk("pong");
    return reply.bulk(call.args.size() == 2 ? call.args[1] : std::string_view());
  }
  if (call.args.size() == 2) return call.reply().bulk(call.args[1]);
  call.reply().simple_string("PONG");
}

inline void echo(const LocalCall& call) { call.reply().bulk(call.args[1]); }

inline void quit(const LocalCall& call) {
  call.server.subscriptions_for(call.session).remove_all(call.session.id, call.session.subscriber);
  call.server.tracked_keys.disable_tracking(call.session.id, call.session.tracking);
  call.session.close_after_reply = true;
  call.reply().simple_string("OK");
}

// Handles RESET: returns the connection to its initial state.
inline void reset(const LocalCall& call) {
  call.session.protocol = resp::Protocol::kResp2;
  call.session.name.clear();
  reset_to_default_user(call.session, call.server.access);
  call.session.has_sent_correct_password = call.session.no_evict = call.session.are_replies_off =
      false;
  call.session.is_monitor = call.session.no_touch = false;
  call.session.read_only = false;
  call.session.wants_forwarding = call.session.is_standalone();
  call.session.database = 0;
  call.session.transaction.end_transaction();
  call.server.subscriptions_for(call.session).remove_all(call.session.id, call.session.subscriber);
  call.server.tracked_keys.disable_tracking(call.session.id, call.session.tracking);
  call.reply().simple_string("RESET");
}

inline void read_only(const LocalCall& call) {
  call.session.read_only = true;
  call.reply().simple_string("OK");
}

// Handles READWRITE, which reverts READONLY.
inline void read_write(const LocalCall& call) {
  call.session.read_only = false;
  call.reply().simple_string("OK");
}

// Accepts and ignores ASKING, because Seshat never sends an ASK redirection.
inline void asking(const LocalCall& call) { call.reply().simple_string("OK"); }

// ---- MULTI --------------------------------------------------------------------------------------

inline void multi(const LocalCall& call) {
  if (call.session.transaction.is_in_multi()) {
    return call.reply().error("ERR MULTI calls can not be nested");
  }
  call.session.transaction.begin_multi();
  call.reply().simple_string("OK");
}

// Handles an EXEC that has nothing to run: MULTI was not sent, no command was queued, or the
// transaction was aborted. server/requests/transaction.hpp runs transactions with keys.
inline void exec_empty_or_aborted(const LocalCall& call) {
  const TransactionQueue& transaction = call.session.transaction;
  if (!transaction.is_in_multi()) return call.reply().error("ERR EXEC without MULTI");
  const bool is_aborted = transaction.must_abort();
  call.session.transaction.end_transaction();
  if (is_aborted) {
    return call.reply().error("EXECABORT Transaction discarded because of previous errors.");
  }
  call.reply().array(0);
}

inline void discard(const LocalCall& call) {
  if (!call.session.transaction.is_in_multi())
    return call.reply().error("ERR DISCARD without MULTI");
  call.session.transaction.end_transaction();
  call.reply().simple_string("OK");
}

inline void unwatch(const LocalCall& call) {
  call.session.transaction.unwatch_all();
  call.reply().simple_string("OK");
}

// ---- Table --------------------------------------------------------------------------------------

inline constexpr std::uint32_t kNoAuthCommandFlags =
    kNoScript | kConnectionCommandFlags | kFast | kNoAuth | kAllowBusy;

// clang-format off
inline constexpr auto kCommands = std::to_array<Command>({
    {.name = "asking", .local = &asking, .arity = 1, .flags = kFast | kConnectionCategory,
     .group = "cluster", .since = "3.0.0", .complexity = "O(1)",
     .summary = "Announces that the next command follows an ASK"},
    {.name = "auth", .local = &auth, .arity = -2, .flags = kNoAuthCommandFlags,
     .group = "connection", .since = "1.0.0", .complexity = "O(1)",
     .summary = "Authenticates the connection", .syntax = "[username@6.0.0] password"},
    {.name = "discard", .local = &discard, .arity = 1,
     .flags = kNoScriptLoadingStaleFlags | kFast | kAllowBusy | kNotQueuedInMulti | kClearsWatches,
     .group = "transactions", .since = "2.0.0", .complexity = "O(1)",
     .summary = "Discards the queued commands"},
    {.name = "echo", .local = &echo, .arity = 2, .flags = kConnectionCommandFlags | kFast,
     .group = "connection", .since = "1.0.0", .complexity = "O(1)",
     .summary = "Returns its argument", .syntax = "message"},
    {.name = "exec", .local = &exec_empty_or_aborted, .arity = 1,
     .flags = kNoScriptLoadingStaleFlags | kSkipSlowlog | kNotQueuedInMulti,
     .group = "transactions", .since = "1.2.0", .complexity = "O(1)",
     .summary = "Executes the queued commands, all of them or none", .kind = CommandKind::kExec},
    {.name = "hello", .local = &hello, .arity = -1, .flags = kNoAuthCommandFlags,
     .group = "connection", .since = "6.0.0", .complexity = "O(1)",
     .summary = "Chooses the protocol version, and authenticates",
     .syntax = "[arguments: protover [AUTH username_password: username password] [SETNAME "
         "clientname]]"},
    {.name = "multi", .local = &multi, .arity = 1,
     .flags = kNoScriptLoadingStaleFlags | kFast | kAllowBusy | kNotQueuedInMulti,
     .group = "transactions", .since = "1.2.0", .complexity = "O(1)",
     .summary = "Begins a transaction: EXEC runs the commands that follow"},
    {.name = "ping", .local = &ping, .arity = -1,
     .flags = kFast | kConnectionCategory | kAllowedWhileSubscribed, .group = "connection",
     .since = "1.0.0", .complexity = "O(1)", .summary = "Returns PONG, or its argument",
     .syntax = "[message]"},
    {.name = "quit", .local = &quit, .arity = -1,
     .flags = kNoAuthCommandFlags | kNotQueuedInMulti | kAllowedWhileSubscribed,
     .group = "connection", .since = "1.0.0", .complexity = "O(1)",
     .summary = "Closes the connection"},
    {.name = "readonly", .local = &read_only, .arity = 1, .flags = kConnectionCommandFlags | kFast,
     .group = "cluster", .since = "3.0.0", .complexity = "O(1)",
     .summary = "Allows reads on a follower (client.follower_reads)"},
    {.name = "readwrite", .local = &read_write, .arity = 1,
     .flags = kConnectionCommandFlags | kFast, .group = "cluster", .since = "3.0.0",
     .complexity = "O(1)", .summary = "Ends READONLY"},
    {.name = "reset", .local = &reset, .arity = 1,
     .flags = kNoAuthCommandFlags | kNotQueuedInMulti | kClearsWatches | kAllowedWhileSubscribed,
     .group = "connection", .since = "6.2.0", .complexity = "O(1)",
     .summary = "Resets the state of the connection"},
    {.name = "select", .local = &select, .arity = 2,
     .flags = kConnectionCommandFlags | kFast | kSelectsDatabase, .group = "connection",
     .since = "1.0.0", .complexity = "O(1)",
     .summary = "Chooses the database for the commands that follow", .syntax = "index"},
    {.name = "unwatch", .local = &unwatch, .arity = 1,
     .flags = kNoScriptLoadingStaleFlags | kFast | kAllowBusy | kClearsWatches,
     .group = "transactions", .since = "2.2.0", .complexity = "O(1)",
     .summary = "Stops watching all keys"},
});
// clang-format on

}  // namespace seshat::connection_commands

#endif  // SESHAT_SERVER_COMMANDS_CONNECTION_HPP

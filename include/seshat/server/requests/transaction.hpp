// SPDX-License-Identifier: Apache-2.0
// seshat/server/requests/transaction.hpp - MULTI and EXEC, and scripts.
//
//   MULTI, commands ──> queue_command() ──> EXEC ──> one log entry ──> on_done() ──> all replies
//
// The log entry holds the watched keys and the commands that access keys. Local commands, such as
// PING, run after the entry has been applied. In the log, a script is a transaction of one command,
// so the limits of transactions apply to scripts, too.
//
// Threads: the event loop.
#ifndef SESHAT_SERVER_REQUESTS_TRANSACTION_HPP
#define SESHAT_SERVER_REQUESTS_TRANSACTION_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/crypto.hpp"
#include "seshat/config/profile.hpp"
#include "seshat/format/records.hpp"
#include "seshat/kv.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/commands/script_source.hpp"
#include "seshat/kv/script_calls.hpp"
#include "seshat/kv/script_store.hpp"
#include "seshat/kv/transaction.hpp"
#include "seshat/resp.hpp"
#include "seshat/server/commands/acl.hpp"
#include "seshat/server/commands/connection.hpp"
#include "seshat/server/control.hpp"
#include "seshat/server/requests.hpp"
#include "seshat/server/requests/read.hpp"
#include "seshat/server/requests/write.hpp"

namespace seshat {

// An EXEC request with its queued commands.
class TransactionRequest final : public ReplicatedRequest {
 public:
  using Commands = std::vector<TransactionQueue::QueuedCommand>;

  TransactionRequest(InFlightRequests& connection_requests, const Command* exec_command,
                     Commands commands)
      : ReplicatedRequest(connection_requests, exec_command), commands_(std::move(commands)) {
    publishes_on_reply = has_command_with(kPublishes);
    if (may_change_session()) requests.delay_later_requests(*this);
  }
  // Runs a transaction that uses no keys. It waits for earlier requests only if it could affect them.
  void run_without_keys() {
    if (publishes_on_reply || may_change_session()) access = Access::kMessage;
    if (try_start()) finish_with_outcome({Outcome::Kind::kReply, 0, {}});
  }
  [[nodiscard]] bool has_only_plain_reads() const {
    return !publishes_on_reply && !may_change_session() &&
           std::ranges::all_of(commands_, [](const auto& queued) {
             return !queued.command->accesses_keys() || is_plain_key_read(*queued.command);
           });
  }

  [[nodiscard]] const Commands& commands() const { return commands_; }
  // Records the shard of each watched key. A key that moves to another shard counts as changed,
  // because versions from different shards can't be compared.
  void record_watched_key_shards(const std::vector<WatchedKey>& watched_keys) {
    for (const auto& [key, token, group] : watched_keys)
      watched_key_shards_.emplace_back(slot_or_database_of(token.database, slot_of(key)), group);
  }
  [[nodiscard]] bool has_watched_key_moved() const {
    return std::ranges::any_of(watched_key_shards_, [this](const auto& key_unit_and_shard) {
      return requests.routing.shard_of(key_unit_and_shard.first) != key_unit_and_shard.second;
    });
  }
  // Retries the transaction, or aborts it if a watched key has moved to another shard.
  void restart() override {
    if (access == Access::kMessage && requests.is_disconnected)
      return on_done({Outcome::Kind::kReply});
    if (access == Access::kMessage) return run_without_keys();
    if (has_watched_key_moved()) return finish_with_outcome({Outcome::Kind::kAborted});
    ReplicatedRequest::restart();
  }

  void on_finish() override {
    Commands().swap(commands_);
    ReplicatedRequest::on_finish();
  }
  void finish_with_outcome(const Outcome& outcome) override {
    if (outcome.kind == Outcome::Kind::kReply) {
      build_exec_reply(outcome.reply);
    } else {
      resp::Writer reply_writer = writer();
      kv::reply_outcome(outcome, command, reply_writer, requests.host.limits());
    }
    requests.finish(*this);
  }

 private:
  [[nodiscard]] bool has_command_with(std::uint64_t flags) const {
    return std::ranges::any_of(
        commands_, [&](const auto& queued) { return (queued.command->flags & flags) != 0; });
  }
  // Returns whether the transaction may change the database, user, protocol or subscriptions of the
  // session. The flag kNoAuth identifies AUTH and HELLO.
  [[nodiscard]] bool may_change_session() const {
    return has_command_with(kSelectsDatabase | kNoAuth | kRepliesWithPush);
  }
  [[nodiscard]] bool is_valid_outcome(const Outcome& outcome) const override {
    const auto key_command_count = std::ranges::count_if(
        commands_, [](const auto& queued) { return queued.command->accesses_keys(); });
    return kv::is_valid_outcome(outcome, true, static_cast<std::size_t>(key_command_count));
  }
  // Runs the PUBLISH commands of a transaction that was executed, but whose replies are discarded.
  // They normally run in build_exec_reply(), which is skipped in that case.
  void on_replies_discarded() override {
    for (const auto& [queued_command, queued_args] : commands_) {
      if (!queued_command->has_flag(kPublishes)) continue;
      const std::vector<std::string_view> arguments(queued_args.begin(), queued_args.end());
      std::string unused_reply;
      queued_command->local(
          {*queued_command, arguments, requests.session, requests.host.control(), unused_reply});
    }
  }
  // Builds the reply of EXEC. `key_command_replies` holds the replies of the commands that access
  // keys. Local
  // commands, such as PING, run now.
  void build_exec_reply(std::string_view key_command_replies) {
    // The size limit for the replies of commands that run outside the Raft log, such as COMMAND.
    // The transaction's own size limit does not count these replies.
    constexpr std::size_t kMaxLocalCommandCostBytes = 8 << 20;
    // Each slow command counts as this many extra bytes, so that the size limit also limits time.
    // CONFIG GET, for example, can take a millisecond although its reply is short.
    constexpr std::size_t kSlowCommandCostBytes = 32 << 10;
    constexpr std::size_t kArrayHeaderBytes = 32;
    reply.reserve(key_command_replies.size() + kArrayHeaderBytes);
    writer().array(commands_.size());
    std::size_t local_command_cost_bytes = 0;
    for (const auto& [queued_command, queued_args] : commands_) {
      const std::size_t reply_start_offset = reply.size();
      resp::Writer reply_writer = writer();
      if (queued_command->accesses_keys()) {
        kv::reply_in_client_protocol(take_first_reply(key_command_replies), *queued_command,
                                     queued_args.size(), reply_writer);
      } else if (local_command_cost_bytes > kMaxLocalCommandCostBytes) {
        reply_writer.error("ERR transaction too large: this command was not run");
      } else {
        run_local_command(*queued_command, queued_args);
        local_command_cost_bytes += reply.size() - reply_start_offset;
        if (!queued_command->has_flag(kFast) && !queued_command->has_flag(kRepliesWithPush))
          local_command_cost_bytes += kSlowCommandCostBytes;
      }
      const std::string_view command_reply = std::string_view(reply).substr(reply_start_offset);
      requests.host.control().stats.record_nested_calls(queued_command->name, 1,
                                                        command_reply.starts_with('-') ? 1 : 0);
      if (command_reply.starts_with('-'))
        requests.host.control().stats.record_error(command_reply.substr(1));
    }
  }
  // Executes a queued command that this node answers without Raft, such as HELLO.
  void run_local_command(const Command& queued_command,
                         const TransactionQueue::Words& queued_args) {
    Session& session = requests.session;
    const std::vector<std::string_view> arguments(queued_args.begin(), queued_args.end());
    if (session.lacks_cluster_command(queued_command)) return writer().error(kClusterDisabledError);
    // Check the permission again, in case it was revoked while EXEC was in flight. Otherwise the
    // client would keep a forbidden subscription.
    if (queued_command.has_flag(kSubscribes) && session.permissions) {
      const AclCheckResult acl_result =
          requests.check_acl(queued_command, arguments, session.database);
      if (!acl_result.is_allowed()) {
        return writer().error(
            acl_commands::format_noperm_error(session, acl_result, queued_command.name));
      }
    }
    if (queued_command.has_flag(kRepliesWithPush)) requests.replies.hold_messages_behind(*this);
    queued_command.local({queued_command, arguments, session, requests.host.control(), reply});
    // HELLO also sets the protocol of the transaction's remaining replies.
    if (queued_command.name == "hello") protocol = session.protocol;
  }

  Commands commands_;
  std::vector<std::pair<SlotOrDatabase, GroupId>> watched_key_shards_;
};

// Executes the transactions and scripts of one connection.
class TransactionExecutor {
 public:
  TransactionExecutor(InFlightRequests& requests, ReadExecutor& read_executor)
      : requests_(requests), read_executor_(read_executor) {}

  // Queues a command that follows MULTI, or refuses it and marks the transaction as failed.
  void queue_command(const Command& command, Args args) {
    TransactionQueue& transaction = requests_.session.transaction;
    const std::size_t max_request_bytes = requests_.host.limits().max_request_size_bytes;
    std::string error_text;
    // CLIENT REPLY is refused, because it would leave gaps in EXEC's reply.
    const bool is_client_reply_command = command.name == "client|reply";
    if (command.kind == CommandKind::kAdmin || command.kind == CommandKind::kRequest ||
        command.has_flag(kNoMulti) || is_client_reply_command) {
      error_text = "ERR Command not allowed inside a transaction";
    } else if (command.has_flag(kDenyOom) && requests_.host.store().is_disk_full(
                                                 RouteBuilder(requests_.routing, requests_.session)
                                                     .add(command, args)
                                                     .route()
                                                     .group)) {
      error_text = kDiskFullError;
    } else if (transaction.queued_commands_bytes() + TransactionQueue::command_size_bytes(args) >
               max_request_bytes) {
      error_text =
          "ERR request too large: " +
          config::describe_exceeded_limit("limits.max_request_size_bytes", max_request_bytes);
    }
    if (!error_text.empty()) {
      if (!transaction.must_abort())
        requests_.host.control().record_if_limit_error(requests_.session, command.name, error_text);
      transaction.mark_for_abort();
      return requests_.reply_error(error_text);
    }
    transaction.queue_command(command, args);
    if (command.has_flag(kSelectsDatabase)) {
      const auto database = connection_commands::parse_select_argument(requests_.session, args[1]);
      if (database) transaction.record_select(*database);
    }
    requests_.add_complete_reply([&](std::string& out) { out += "+QUEUED\r\n"; });
  }
  // Executes EXEC. Requires that TransactionQueue::has_work_for_exec() is true.
  void run_exec(const Command& exec_command) {
    Session& session = requests_.session;
    TransactionQueue transaction = std::exchange(session.transaction, {});
    const std::optional<Route> route = requests_.route_or_reply_error(transaction);
    if (!route) return;
    const std::string permission_error = find_permission_error(transaction);
    if (!permission_error.empty()) return requests_.reply_error(permission_error);
    const auto accesses_keys = [](const auto& queued) { return queued.command->accesses_keys(); };
    const bool needs_log_entry = !transaction.watched_keys().empty() ||
                                 std::ranges::any_of(transaction.commands(), accesses_keys);
    std::vector<std::string> number_arg_storage;
    Operation operation = build_log_operation(transaction, *route, number_arg_storage);
    if (needs_log_entry && !requests_.check_lua_or_reply_error(operation.type)) return;
    const std::size_t queued_bytes = transaction.queued_commands_bytes();
    const std::size_t memory_bytes = transaction.memory_bytes();
    // Must precede take_commands().
    const std::size_t reply_value_count = max_values_in_replies(transaction);
    auto& request = requests_.add<TransactionRequest>(
        &exec_command, queued_bytes, reply_value_count, transaction.take_commands());
    requests_.replies.set_memory_usage(request, memory_bytes);
    request.route = *route;
    if (!needs_log_entry) return request.run_without_keys();
    request.record_watched_key_shards(transaction.watched_keys());
    if (request.has_watched_key_moved())
      return request.finish_with_outcome({Outcome::Kind::kAborted});
    for (const auto& [queued_command, queued_args] : request.commands()) {
      const std::vector<std::string_view> args(queued_args.begin(), queued_args.end());
      if (queued_command->accesses_keys()) requests_.track_read_keys(*queued_command, args);
      if (!request.script_tracking_epoch)
        request.script_tracking_epoch = requests_.script_tracking_epoch(*queued_command);
    }
    const auto is_in_selected_database = [&](const WatchedKey& watched) {
      return watched.token.database == session.database;
    };
    if (std::ranges::all_of(transaction.watched_keys(), is_in_selected_database) &&
        request.has_only_plain_reads())
      request.expect_only_reads(read_executor_);
    requests_.hold_invalidations_behind(request);
    request.propose(std::move(operation));
  }
  // Executes a script. A script that only reads is answered without a log entry.
  void run_script(const Command& command, Args args, const Route& route) {
    ScriptHistory& history = requests_.host.control().script_history;
    const std::size_t script_id = command.read != nullptr ? ScriptHistory::id_of(args[1]) : 0;
    const ScriptHistory::Prediction prediction = history.predict(script_id);
    const auto is_write = [](const Request& earlier) {
      return earlier.access == Request::Access::kWrite;
    };
    const bool follows_write = prediction != ScriptHistory::Prediction::kWrites &&
                               requests_.order.find(is_write) != nullptr;
    if (follows_write && script_id != 0 && try_run_as_read_only(command, args, route)) return;
    // A new script behind a write shares that write's sync, and does not wait to be tried as a read.
    bool may_only_read = script_id != 0 && prediction != ScriptHistory::Prediction::kWrites &&
                         (prediction == ScriptHistory::Prediction::kReads || !follows_write);
    if (may_only_read && requests_.replies.empty() &&
        requests_.host.store().can_read_now(route.group, requests_.last_write_ticket(route.group),
                                            requests_.session.read_only)) {
      const Lookup lookup = read_executor_.try_reply_from_memory(command, route, args);
      if (lookup == Lookup::kFound) return history.record(script_id, false);
      may_only_read = lookup != Lookup::kAbsent;
    }
    TransactionQueue script_transaction;
    script_transaction.queue_command(command, args);
    std::vector<std::string> number_arg_storage;
    Operation operation = build_log_operation(script_transaction, route, number_arg_storage);
    if (!requests_.check_lua_or_reply_error(operation.type)) return;
    auto& request =
        requests_.add<WriteRequest>(&command, script_transaction.queued_commands_bytes(), 1);
    request.route = route;
    request.script_tracking_epoch = requests_.script_tracking_epoch(command);
    request.set_script_id(script_id);
    // Later calls of a script must see that it is no longer stored.
    if (command.name == "script|flush") requests_.delay_later_requests(request);
    if (may_only_read) request.expect_only_reads(read_executor_);
    requests_.hold_invalidations_behind(request);
    request.propose(std::move(operation));
  }

 private:
  // Runs EVAL or EVALSHA as its read-only variant, which can be deferred (deferred_reads.hpp).
  // Returns false unless the script is stored and can't write. A function can't be judged so,
  // because another client may have replaced it.
  [[nodiscard]] bool try_run_as_read_only(const Command& command, Args args, const Route& route) {
    const OrderedMap& rows = *requests_.host.store().live_shard(route.group).rows;
    if (!is_read_only_script(rows, command, args[1])) return false;
    const std::string read_only_name = std::string(command.name) + "_ro";
    std::vector<std::string_view> read_only_args(args.begin(), args.end());
    read_only_args[0] = read_only_name;
    read_executor_.run(*kv::find(read_only_args), read_only_args, route, /*replaces_write=*/true);
    return true;
  }
  [[nodiscard]] static bool is_read_only_script(const OrderedMap& rows, const Command& command,
                                                std::string_view script) {
    constexpr std::size_t kMaxCheckedBytes = 8 << 10;  // each call checks the source again
    const bool is_named_by_sha1 = command.name == "evalsha";
    if ((!is_named_by_sha1 && command.name != "eval") || script.size() > kMaxCheckedBytes)
      return false;
    const std::optional<std::string> sha1 =
        sha1_from_hex(is_named_by_sha1 ? to_lower(script) : sha1_hex(script));
    std::string source;
    return sha1 && read_script(rows, *sha1, source) == Lookup::kFound &&
           source.size() <= kMaxCheckedBytes &&
           script_commands::is_proven_read_only(
               source, script_commands::commands_for_scripts(ClusterVersion::kNewest));
  }
  // Returns an error if the user lacks permission for a queued command. Otherwise returns an empty
  // string. The permissions may have changed since the commands were queued.
  [[nodiscard]] std::string find_permission_error(const TransactionQueue& transaction) const {
    const Session& session = requests_.session;
    if (!session.permissions) return {};
    std::uint32_t database = session.database;
    for (const auto& [command, queued_args] : transaction.commands()) {
      const std::vector<std::string_view> args(queued_args.begin(), queued_args.end());
      if (requests_.are_acl_rules_too_new_for(*command))
        return "EXECABORT Transaction discarded because of: " +
               std::string(acl_commands::kScriptRulesTooNewError);
      const AclCheckResult acl_result = requests_.check_acl(*command, args, database);
      if (command->has_flag(kSelectsDatabase))
        database = connection_commands::parse_select_argument(session, args[1]).value_or(database);
      if (acl_result.is_allowed()) continue;
      acl_commands::add_denial_to_acl_log(requests_.host.control(), session, acl_result, *command,
                                          args, "multi");
      return "EXECABORT Transaction discarded because of: " +
             acl_commands::format_noperm_error(session, acl_result, command->name);
    }
    return {};
  }
  // Builds the Raft log operation for a transaction. `number_arg_storage` receives the text of
  // numeric arguments. The result points into `transaction` and `number_arg_storage`, so both must
  // outlive it.
  [[nodiscard]] Operation build_log_operation(const TransactionQueue& transaction,
                                              const Route& route,
                                              std::vector<std::string>& number_arg_storage) {
    const kv::Limits& limits = requests_.host.limits();
    std::vector<CommandInDatabase> commands;
    std::uint32_t database = requests_.session.database;
    bool has_scripts = false;
    for (const auto& [command, queued_args] : transaction.commands()) {
      if (command->has_flag(kSelectsDatabase)) {
        database = connection_commands::parse_select_argument(requests_.session, queued_args[1])
                       .value_or(database);
      }
      if (!command->accesses_keys()) continue;
      commands.push_back({database, &queued_args});
      has_scripts = has_scripts || command->has_flag(kScripting);
    }
    Operation operation;
    operation.type = has_scripts ? OperationType::kScripts : OperationType::kTransaction;
    operation.max_value_size_bytes = limits.max_value_size_bytes;
    operation.extra_database_count = limits.extra_database_count();
    operation.max_transaction_size_bytes = std::min<std::uint64_t>(
        limits.max_transaction_size_bytes, requests_.host.max_reply_bytes());
    if (has_scripts) {
      operation.max_key_size_bytes = limits.max_key_size_bytes;
      operation.permissions = requests_.acl_rules_text();
      operation.scope = route.scope;
      operation.is_monitored = requests_.host.control().monitor_feed.has_clients();
      operation.tracks_read_keys = requests_.session.tracking.should_track_read_keys();
      if (requests_.host.store().cluster_version() >= ClusterVersion::k2_0)
        operation.random_seed = read_executor_.take_random_seed();
    }
    operation.arguments =
        encode_transaction(transaction.watched_keys(), commands, number_arg_storage);
    return operation;
  }
  // Returns how many stored values the replies may contain. Stops counting when these values would
  // fill the reply queue.
  [[nodiscard]] std::size_t max_values_in_replies(const TransactionQueue& transaction) const {
    const std::size_t max_value_count =
        InFlightRequests::Replies::kMaxReservedBytes / requests_.estimated_value_bytes() + 1;
    std::size_t value_count = 0;
    for (const auto& [command, queued_args] : transaction.commands()) {
      if (value_count >= max_value_count) break;
      const std::vector<std::string_view> args(queued_args.begin(), queued_args.end());
      value_count += max_values_in_reply(*command, args);
    }
    return value_count;
  }

  InFlightRequests& requests_;
  ReadExecutor& read_executor_;
};

}  // namespace seshat

#endif  // SESHAT_SERVER_REQUESTS_TRANSACTION_HPP

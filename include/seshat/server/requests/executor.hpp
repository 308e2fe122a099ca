// SPDX-License-Identifier: Apache-2.0
// seshat/server/requests/executor.hpp - executes the validated requests of one connection.
//
//   execute() ──> read          read.hpp ─────────────────> ReplyQueue
//             ──> write         write.hpp ────────────────>     ^
//             ──> EXEC, script  transaction.hpp ────────────────┤
//             ──> many shards   multi_shard.hpp ────────────────┤
//             ──> an add-on's   Command::request ───────────────┤
//             ──> a change of users, a request to the cluster ──┤
//             ──> all others: the server answers at once ───────┘
//
// Threads: the event loop.
#ifndef SESHAT_SERVER_REQUESTS_EXECUTOR_HPP
#define SESHAT_SERVER_REQUESTS_EXECUTOR_HPP

#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/cluster/replica_io.hpp"
#include "seshat/config/live_settings.hpp"
#include "seshat/format/records.hpp"
#include "seshat/kv.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/transaction.hpp"
#include "seshat/resp.hpp"
#include "seshat/server/audit.hpp"
#include "seshat/server/commands.hpp"
#include "seshat/server/commands/acl.hpp"
#include "seshat/server/commands/admin.hpp"
#include "seshat/server/commands/pubsub.hpp"
#include "seshat/server/control.hpp"
#include "seshat/server/requests.hpp"
#include "seshat/server/requests/multi_shard.hpp"
#include "seshat/server/requests/read.hpp"
#include "seshat/server/requests/replica_wait.hpp"
#include "seshat/server/requests/script_kill.hpp"
#include "seshat/server/requests/shared_changes.hpp"
#include "seshat/server/requests/transaction.hpp"
#include "seshat/server/requests/write.hpp"

namespace seshat {

// An ACL SETUSER or ACL DELUSER request. Later requests of the connection wait for it, because they
// may log in as the changed user.
class AclChangeRequest final : public ReplicatedRequest {
 public:
  using ReplicatedRequest::ReplicatedRequest;

  // Finishes the request, now that this node has applied the ACL change.
  void on_read_allowed() override { reload_users_and_finish(); }
  void on_failed(Refusal refusal) override {
    is_applied_on_leader_ ? reload_users_and_finish() : ReplicatedRequest::on_failed(refusal);
  }

 private:
  // Writes the reply. If the change was forwarded to the leader, the reply waits until this node
  // has applied the change too. So once the client has the reply, the change is in effect on this
  // node.
  void finish_with_outcome(const Outcome& outcome) override {
    resp::Writer reply_writer = writer();
    kv::reply_outcome(outcome, command, reply_writer);
    if (write_ticket.forwarded_request_id == 0) return reload_users_and_finish();
    is_applied_on_leader_ = true;
    requests.host.store().notify_when_readable(route.group, requests.last_write_ticket(route.group),
                                               true, *this);
  }
  void reload_users_and_finish() {
    requests.host.on_acl_users_changed();
    requests.finish(*this);
  }

  bool is_applied_on_leader_ = false;
};

// A PUBLISH that waits for the requests before it, so that its subscribers can read their writes.
class PublishRequest final : public Request {
 public:
  using Request::Request;

  void restart() override {
    if (!try_start()) return;
    if (!requests.replies.holds_messages()) requests.replies.hold_messages_behind(*this);
    const std::vector<std::string_view> arg_views(args.begin(), args.end());
    command->local({*command, arg_views, requests.session, requests.host.control(), reply});
    requests.finish(*this);
  }
};

// Executes the validated requests of one client connection.
class RequestExecutor {
 public:
  explicit RequestExecutor(InFlightRequests& requests) : requests_(requests) {
    requests.rerun_as_multi_shard = [this](Request& replaced_request, Args args) {
      run_multi_shard(*replaced_request.command, args, &replaced_request);
    };
  }
  RequestExecutor(const RequestExecutor&) = delete;
  RequestExecutor& operator=(const RequestExecutor&) = delete;

  // Executes a request that AdmissionControl has accepted. After MULTI, queues the request instead.
  void execute(const Command& command, Args args) {
    Session& session = requests_.session;
    session.last_command_name = command.name;
    if (command.min_cluster_version > ClusterVersion::kPrevious &&
        command.min_cluster_version > requests_.host.store().cluster_version())
      return send_refusal_reply(args, "-" + version_error(command_too_new_error(command)) + "\r\n");
    if (const auto add_ons = requests_.host.store().disabled_add_ons(); !add_ons.empty()) {
      const std::string error_text = disabled_command_error(command, add_ons);
      if (!error_text.empty()) return send_refusal_reply(args, "-" + error_text + "\r\n");
    }
    if (session.should_queue(command)) return transaction_executor_.queue_command(command, args);
    if (requests_.host.control().monitor_feed.has_clients()) feed_monitors(command, args);
    if (is_audit_candidate(command))
      log_if_audited(requests_.host.control(), session, session.database, command, args);
    switch (command.kind) {
      case CommandKind::kRead:
      case CommandKind::kScan:
      case CommandKind::kWatch:
        return run_read(command, args);
      case CommandKind::kWrite:
        return run_write(command, args);
      case CommandKind::kAdmin:
        return run_cluster_admin_command(command, args);
      case CommandKind::kRequest:
        return command.request(requests_, command, args);
      case CommandKind::kChangeUsers:
        return run_acl_change(command, args);
      case CommandKind::kExec:
        if (!session.transaction.has_work_for_exec()) break;
        audit_transaction();
        return transaction_executor_.run_exec(command);
      case CommandKind::kCountSubscribers:
        if (pubsub_commands::is_subscriber_count_query(args) && requests_.should_forward()) {
          return run_pubsub_query(command, args);
        }
        break;
      case CommandKind::kWaitForReplicas:
        if (requests_.host.blocked_clients() == nullptr) break;
        return requests_.add<ReplicaWaitRequest>(&command, 0).begin(args);
      case CommandKind::kChangeSettings:
        if (!sets_key_events(args.subspan(2))) break;
        return run_key_event_setting_change(requests_, command, args);
      case CommandKind::kLocal:
        if (command.has_flag(kPublishes) && !requests_.replies.empty())
          return run_publish_in_order(command, args);
        if (command.has_flag(kSubscribes) && command.keys.first != 0 &&
            must_redirect_shard_channel(requests_.host.store(), session, args[1])) {
          const Slot slot = slot_of(args[1]);
          return requests_.reply_error(requests_.refusal_text(
              {requests_.routing.shard_of(0, slot), slot}, Refusal::kNotLeader));
        }
        // Scripts and forwarding clients count the subscribers of all nodes.
        if (command.has_flag(kRepliesWithPush))
          return run_subscription_change(requests_, command, args);
        break;
      case CommandKind::kContainer:
        break;
    }
    run_local_command(command, args);
  }
  // Sends the error (or help text) for a request that was refused before execution.
  // After MULTI, an error makes EXEC refuse the whole transaction.
  void send_refusal_reply(Args args, std::string_view reply) {
    TransactionQueue& transaction = requests_.session.transaction;
    if (reply.starts_with('-')) {  // `reply` is an error rather than HELP text
      transaction.mark_for_abort();
      if (reply.substr(1).starts_with(kClusterDisabledError))
        requests_.host.control().log_refused_cluster_command(requests_.session);
      ServerStats& stats = requests_.host.control().stats;
      stats.record_error(reply.substr(1));
      const Command* refused_command = lookup_command(args);
      stats.record_refused_request(refused_command == nullptr ? std::string_view()
                                                              : refused_command->name);
      if (refused_command != nullptr)
        requests_.host.control().record_if_limit_error(requests_.session, refused_command->name,
                                                       reply);
    }
    if (reply.empty() || !equals_ignoring_case(args[0], "exec")) {
      return requests_.add_complete_reply([&](std::string& out) { out += reply; });
    }
    transaction.end_transaction();
    reply.remove_prefix(reply.starts_with("-ERR ") ? 5 : 1);
    reply.remove_suffix(2);
    requests_.reply_error("EXECABORT Transaction discarded because of: " + std::string(reply));
  }
  // Handles the client's disconnect. Requests in flight finish without replies.
  void on_disconnect() {
    for (const auto& state : requests_.add_on_states) state->on_disconnect();
    requests_.on_disconnect();
  }

 private:
  // Returns `too_new_error`, unless this node has yet to learn the cluster's version.
  [[nodiscard]] std::string version_error(std::string_view too_new_error) const {
    return std::string(
        requests_.host.store().knows_cluster_version()
            ? too_new_error
            : "TRYAGAIN this node is starting, and does not know the cluster's version yet");
  }
  // Shows the request to MONITOR clients. As in Redis, queued commands are shown at EXEC, and admin
  // commands are never shown.
  void feed_monitors(const Command& command, Args args) {
    ServerControl& server = requests_.host.control();
    const Session& session = requests_.session;
    std::uint32_t database = session.database;
    const auto send_to_monitors = [&](const Command& monitored_command, Args monitored_args) {
      if (!monitored_command.has_flag(kAdmin))
        server.monitor_feed.record_request(server.unix_time_us(), session.address, monitored_args,
                                           database);
    };
    if (command.kind == CommandKind::kExec && session.transaction.has_work_for_exec()) {
      for (const auto& [queued_command, queued_args] : session.transaction.commands()) {
        if (queued_command->has_flag(kSelectsDatabase))
          database = connection_commands::parse_select_argument(session, queued_args[1])
                         .value_or(database);
        send_to_monitors(*queued_command,
                         std::vector<std::string_view>(queued_args.begin(), queued_args.end()));
      }
    }
    send_to_monitors(command, args);
  }

  // Passes the commands queued after MULTI to the audit log, if they are subject to auditing.
  void audit_transaction() const {
    const Session& session = requests_.session;
    std::uint32_t database = session.database;
    for (const auto& [queued_command, queued_args] : session.transaction.commands()) {
      if (queued_command->has_flag(kSelectsDatabase))
        database =
            connection_commands::parse_select_argument(session, queued_args[1]).value_or(database);
      if (!is_audit_candidate(*queued_command) || queued_command->keys.numkeys_position != 0)
        continue;
      log_if_audited(requests_.host.control(), session, database, *queued_command,
                     std::vector<std::string_view>(queued_args.begin(), queued_args.end()));
    }
  }

  // Runs a command that needs no Raft access, and writes its reply immediately.
  void run_local_command(const Command& command, Args args) {
    const auto write_reply = [&](std::string& out) {
      command.local(LocalCall{command, args, requests_.session, requests_.host.control(), out});
    };
    requests_.add_complete_reply(write_reply, command.has_flag(kRepliesWithPush));
  }
  void run_publish_in_order(const Command& command, Args args) {
    const std::size_t size_bytes = TransactionQueue::command_size_bytes(args);
    Request& request = requests_.add<PublishRequest>(&command, size_bytes);
    request.args.assign(args.begin(), args.end());
    request.access = Request::Access::kMessage;
    requests_.replies.set_memory_usage(request, size_bytes);
    request.restart();
  }

  void run_read(const Command& command, Args args) {
    if (command.has_flag(kDropsSlowWrites))
      return requests_.add<ScriptKillRequest>(&command, 0).begin();
    if (RouteBuilder::must_broadcast_to_shards(requests_.routing, command,
                                               requests_.session.database))
      return run_multi_shard(command, args);
    if (command.kind == CommandKind::kWatch &&
        !read_executor_.check_watch_or_reply_error(args.size() - 1))
      return;
    const std::optional<Route> route = requests_.route_or_reply_error(command, args);
    if (route)
      route->multi_shard_mask != 0 ? run_multi_shard(command, args)
                                   : read_executor_.run(command, args, *route);
  }
  void run_write(const Command& command, Args args) {
    if (const Command* read_variant = kv::read_only_variant(command, args))
      return run_read(*read_variant, args);
    if (!command.has_flag(kWrite) && command.has_flag(kAdmin) &&
        requests_.session.permissions != nullptr) {
      return requests_.reply_error(
          "NOPERM this command runs others, so its user needs all permissions: ~* &* +@all");
    }
    if (command.find_refusal != nullptr) {
      const std::string_view error_text = command.find_refusal(requests_.host.store(), args);
      if (!error_text.empty()) return requests_.reply_error(error_text);
    }
    const bool is_broadcast = RouteBuilder::must_broadcast_to_shards(requests_.routing, command,
                                                                     requests_.session.database);
    const std::optional<Route> route =
        is_broadcast ? RouteBuilder::atomic_broadcast_route(requests_.host.store(), command)
                     : requests_.route_or_reply_error(command, args);
    if (!route && !is_broadcast) return;
    const auto is_disk_full = [this](GroupId group) {
      return requests_.host.store().is_disk_full(group);
    };
    if (command.has_flag(kDenyOom) &&
        (route ? route->any_group_matches(is_disk_full)
               : std::ranges::any_of(requests_.routing.data_groups(), is_disk_full))) {
      return requests_.reply_error(kDiskFullError);
    }
    const std::string error_reply =
        kv::check_write(command, args, requests_.host.limits(), requests_.session.database, true);
    if (!error_reply.empty()) {
      return requests_.add_complete_reply([&](std::string& out) { out += error_reply; });
    }
    if (!route) return run_multi_shard(command, args);
    run_write_or_script(command, args, *route);
  }
  // Runs a write command or a script.
  void run_write_or_script(const Command& command, Args args, const Route& route) {
    command.has_flag(kScripting) ? transaction_executor_.run_script(command, args, route)
                                 : write_executor_.run(command, args, route);
  }
  // Runs a command that spans several shards. `replaced_request` is null, or an earlier request
  // whose keys were split by resharding. That request then receives the reply.
  void run_multi_shard(const Command& command, Args args, Request* replaced_request = nullptr) {
    const auto run_sub_request = [this](const Command& sub_command, Args sub_args,
                                        const Route& route) {
      sub_command.is_read() ? read_executor_.run(sub_command, sub_args, route)
                            : run_write_or_script(sub_command, sub_args, route);
    };
    requests_
        .add<MultiShardRequest>(&command, TransactionQueue::command_size_bytes(args), 0,
                                run_sub_request)
        .begin(args, replaced_request);
  }
  // Answers a PUBSUB query with the totals of all nodes. Used for clients that see the cluster as
  // one server.
  void run_pubsub_query(const Command& command, Args args) {
    Request& request = requests_.add(&command, TransactionQueue::command_size_bytes(args));
    request.args.assign(args.begin(), args.end());
    std::string encoded_request;
    resp::append_command(encoded_request, args);
    requests_.host.control().query_peer_subscriber_counts(
        encoded_request, [&request](const auto& peer_responses) {
          const std::vector<std::string_view> arg_views(request.args.begin(), request.args.end());
          const Subscriptions& subscriptions = request.requests.host.control().subscriptions;
          pubsub_commands::reply_subscriber_counts(
              arg_views, pubsub_commands::count_local_subscribers(subscriptions, arg_views),
              peer_responses, request.writer());
          request.requests.finish(request);
        });
  }
  // Executes a cluster administration command. The reply callback may run synchronously, or long
  // after the client has disconnected.
  void run_cluster_admin_command(const Command& command, Args args) {
    if (const auto access_error = admin_commands::check_admin_access(command, requests_.session)) {
      return requests_.reply_error(*access_error);
    }
    AdminRequest admin_request;
    if (const auto error_text = command.admin(args, admin_request))
      return requests_.reply_error(*error_text);
    if (admin_request.keys && !admin_request.keys->databases.empty() &&
        admin_request.keys->databases[0] >= requests_.session.database_count)
      return requests_.reply_error("ERR there is no such database; see client.databases");
    if (would_split_event_stream(admin_request))
      return requests_.reply_error(
          "ERR database 0 has an event stream, so its slots can't move; see SESHAT.EVENTS DEL");
    Request& request = requests_.add(&command, TransactionQueue::command_size_bytes(args));
    requests_.host.store().send_admin_request(admin_request, [&request](const CallReply& reply) {
      resp::Writer writer = request.writer();
      admin_commands::write_admin_reply(reply, writer);
      request.requests.finish(request);
    });
  }
  [[nodiscard]] bool would_split_event_stream(const AdminRequest& request) const {
    const bool would_reshard_move_slots = request.shard_count == 1
                                              ? requests_.routing.shard_of(0, 0) != kFirstDataGroup
                                              : !request.keeps_database_0_unsharded;
    const bool moves_slots =
        request.action == AdminAction::kReshard
            ? would_reshard_move_slots
            : request.action == AdminAction::kMove && request.keys && !request.keys->slots.empty();
    if (!moves_slots) return false;
    const DatabaseRules rules = requests_.host.store().live_shard(kFirstDataGroup).latest_rules();
    return find_by_database(rules.event_streams, 0) != nullptr;
  }
  void run_acl_change(const Command& command, Args args) {
    const AccessControl& access = requests_.host.control().access;
    std::vector<std::string> user_change_args;
    const std::string error_text = acl_commands::build_user_change_args(
        args, access.users,
        access.accepts_unknown_commands ? nullptr : make_command_name_validator(all_commands()),
        user_change_args);
    if (!error_text.empty()) return requests_.reply_error(error_text);
    if (requests_.host.store().cluster_version() < ClusterVersion::k2_0 &&
        acl_commands::has_database_rules(user_change_args))
      return requests_.reply_error(version_error(acl_commands::kDatabaseRulesTooNewError));
    Operation operation;
    operation.type = OperationType::kChangeAclUsers;
    operation.arguments.assign(user_change_args.begin(), user_change_args.end());
    auto& request =
        requests_.add<AclChangeRequest>(&command, TransactionQueue::command_size_bytes(args));
    request.route = {.group = kFirstDataGroup,
                     .must_forward = !requests_.routing.is_unsharded_cluster() ||
                                     requests_.session.wants_forwarding,
                     .routing_epoch = requests_.routing.routing_epoch()};
    request.propose(std::move(operation));
  }

  InFlightRequests& requests_;
  ReadExecutor read_executor_{requests_};
  WriteExecutor write_executor_{requests_, read_executor_};
  TransactionExecutor transaction_executor_{requests_, read_executor_};
};

}  // namespace seshat

#endif  // SESHAT_SERVER_REQUESTS_EXECUTOR_HPP

// SPDX-License-Identifier: Apache-2.0
// seshat/server/requests/admission.hpp - decides whether and when a request may run.
//
//   args ──> decide_admission() ──┬─> kRun      the command is valid, and the user may run it
//                                 ├─> kRefuse   refusal_reply() is an error or a HELP text
//                                 └─> kWait     the request waits until must_wait() is false
//
// Such a request stays in the connection's input. Some commands wait for all earlier replies, and
// writes that may be slow wait for each other. Requests also wait during CLIENT PAUSE, during an
// election, and while the Raft log is full. The first SUBSCRIBE on a node waits until the other
// nodes have started to forward their Pub/Sub messages. order.hpp keeps admitted requests in order.
//
// Threads: the event loop.
#ifndef SESHAT_SERVER_REQUESTS_ADMISSION_HPP
#define SESHAT_SERVER_REQUESTS_ADMISSION_HPP

#include <algorithm>
#include <cstdint>
#include <string>

#include "seshat/kv/command.hpp"
#include "seshat/kv/replicated_store.hpp"
#include "seshat/resp.hpp"
#include "seshat/server/access.hpp"
#include "seshat/server/commands.hpp"
#include "seshat/server/commands/acl.hpp"
#include "seshat/server/commands/connection.hpp"
#include "seshat/server/control.hpp"
#include "seshat/server/requests.hpp"
#include "seshat/server/requests/multi_shard.hpp"
#include "seshat/server/requests/routing.hpp"

namespace seshat {

// Decides whether a client's request runs now, waits, or is refused.
class AdmissionControl {
 public:
  explicit AdmissionControl(InFlightRequests& requests)
      : requests_(requests),
        session_(requests.session),
        server_(requests.host.control()),
        access_control_(server_.access),
        store_(requests.host.store()) {}

  // The decision about a request: execute it, reply with an error, or try it again later.
  enum class Decision : std::uint8_t { kRun, kRefuse, kWait };
  // Decides whether the request `args` runs now, is refused, or has to wait.
  [[nodiscard]] Decision decide_admission(Args args) {
    // Even the checks must wait, because a pending ACL SETUSER may permit this request.
    if (!requests_.order.accepts_requests()) {
      delay_reason_ = DelayReason::kEarlierReplies;
      return Decision::kWait;
    }
    refusal_reply_.clear();
    resp::Writer reply(refusal_reply_, session_.protocol);
    admitted_command_ = lookup_and_validate_command(args, requests_.host.limits(), session_, reply);
    delay_reason_ = DelayReason::kNone;
    if (admitted_command_ != nullptr && session_.permissions != nullptr) {
      if (must_wait_for_acl_users(*admitted_command_, args)) {
        delay_reason_ = DelayReason::kPause;
      } else if (!authorize_or_write_error(*admitted_command_, args)) {
        admitted_command_ = nullptr;
      }
    }
    if (admitted_command_ != nullptr && delay_reason_ == DelayReason::kNone)
      delay_reason_ = find_delay_reason(*admitted_command_, args);
    if (is_paused() && server_.is_shutting_down) return refuse_while_stopping();
    if (delay_reason_ != DelayReason::kNone) return Decision::kWait;
    return admitted_command_ != nullptr ? Decision::kRun : Decision::kRefuse;
  }
  // Returns the command that decide_admission() accepted, or null if the request was refused.
  [[nodiscard]] const Command* admitted_command() const { return admitted_command_; }
  // Returns the reply to a request that decide_admission() has refused: an error, or a HELP text.
  [[nodiscard]] const std::string& refusal_reply() const { return refusal_reply_; }

  // Returns whether the request must still wait. Call it after decide_admission() returned kWait.
  [[nodiscard]] bool must_wait() const {
    switch (delay_reason_) {
      case DelayReason::kNone:
        return false;
      case DelayReason::kEarlierReplies:
        return !requests_.replies.empty();
      case DelayReason::kSlowWrites:
        return !requests_.slow_write_limiter.can_start(*admitted_command_);
      case DelayReason::kPause:
        return true;
    }
    return false;
  }
  [[nodiscard]] bool is_paused() const { return delay_reason_ == DelayReason::kPause; }
  void end_pause() {
    if (is_paused()) delay_reason_ = DelayReason::kNone;
  }

 private:
  // The reason why the connection's next request is held back.
  enum class DelayReason : std::uint8_t { kNone, kEarlierReplies, kSlowWrites, kPause };

  // Refuses a paused request during shutdown. The node might exit before the pause ends, and the
  // client would then get no reply.
  [[nodiscard]] Decision refuse_while_stopping() {
    delay_reason_ = DelayReason::kNone;
    admitted_command_ = nullptr;
    requests_.refuse_while_stopping(resp::Writer(refusal_reply_, session_.protocol));
    return Decision::kRefuse;
  }
  // Returns what the request must wait for before it may run, or kNone.
  [[nodiscard]] DelayReason find_delay_reason(const Command& command, Args args) const {
    const bool may_write = command.is_write() || command.kind == CommandKind::kExec;
    if (!requests_.replies.empty() && must_follow_earlier_replies(command))
      return DelayReason::kEarlierReplies;
    if (may_write && !requests_.slow_write_limiter.can_start(command) &&
        !session_.should_queue(command)) {
      return DelayReason::kSlowWrites;
    }
    const bool must_pause =
        (access_control_.is_command_paused(may_write) && session_.mode != ServerMode::kSentinel &&
         access_control_.is_command_paused(is_subject_to_write_pause(command))) ||
        ((may_write || access_control_.should_wait_for_leader) &&
         must_wait_for_raft_group(command, args, may_write)) ||
        (command.has_flag(kPublishes) && !server_.can_publish_now()) ||
        (adds_subscription(command) && !server_.try_subscribe_to_peers()) ||
        (command.has_flag(kNeedsChangeReports) && !try_start_key_tracking());
    return must_pause ? DelayReason::kPause : DelayReason::kNone;
  }
  // Returns whether CLIENT PAUSE WRITE treats the command as a write.
  [[nodiscard]] bool is_subject_to_write_pause(const Command& command) const {
    if (command.kind != CommandKind::kExec) return command.is_write();
    return std::ranges::any_of(session_.transaction.commands(), [](const auto& queued) {
      return queued.command->is_write() || queued.command->has_flag(kPublishes);
    });
  }

  [[nodiscard]] bool adds_subscription(const Command& command) const {
    if (command.kind != CommandKind::kExec) return command.has_flag(kSubscribes);
    return std::ranges::any_of(session_.transaction.commands(), [](const auto& queued) {
      return queued.command->has_flag(kSubscribes);
    });
  }
  // A command without keys runs at once. So it waits here if it could affect an earlier request
  // that has not run yet, as SUBSCRIBE and CONFIG SET can.
  [[nodiscard]] bool must_follow_earlier_replies(const Command& command) const {
    if (command.has_flag(kWaitsForEarlierReplies)) return true;
    if (command.accesses_keys() || command.kind == CommandKind::kExec ||
        session_.should_queue(command))
      return false;
    return !command.has_flag(kFast) && requests_.order.has_waiting_requests();
  }
  // Returns the database that a write adds to. It differs from the client's for MOVE and COPY.
  [[nodiscard]] std::uint32_t target_database(const Command& command, Args args) const {
    if (command.access_scope != AccessScope::kTwoDatabases &&
        command.access_scope != AccessScope::kOptionalSecondDatabase)
      return session_.database;
    const auto is_db_option = [](std::string_view word) {
      return equals_ignoring_case(word, "db");
    };
    std::string_view number = args.size() == 3 && command.name == "move" ? args[2] : "";
    for (std::size_t i = 3; i + 1 < args.size(); ++i) {
      if (is_db_option(args[i])) number = args[i + 1];
    }
    return parse_number<std::uint32_t>(number).value_or(session_.database);
  }
  // Returns whether the request must wait because one of its Raft groups has a full log or is
  // electing a leader.
  [[nodiscard]] bool must_wait_for_raft_group(const Command& command, Args args,
                                              bool may_write) const {
    const auto must_wait_for_group = [&](const Route& route) {
      return (may_write &&
              (store_.pause_if_backlog_full(route.group) ||
               store_.pause_for_eviction(route.group, target_database(command, args), args))) ||
             (access_control_.should_wait_for_leader &&
              store_.should_wait_for_election(route.group) && must_wait_for_leader(command, route));
    };
    const RoutingTable& routing = requests_.routing;
    if (routing.key_scope_in_database(0) == KeyScope::Kind::kAll)
      return must_wait_for_group({routing.shard_of(0, 0)});
    if (command.group == "sentinel" ||
        RouteBuilder::must_broadcast_to_shards(routing, command, session_.database)) {
      return std::ranges::any_of(routing.data_groups(), [&](GroupId group) {
        return must_wait_for_group({.group = group, .must_forward = true});
      });
    }
    RouteBuilder route_builder(routing, session_);
    command.kind == CommandKind::kExec ? route_builder.add(session_.transaction)
                                       : route_builder.add(command, args);
    const Route route = route_builder.route();
    return route_builder.error().empty() && route.any_group_matches([&](GroupId group) {
      return must_wait_for_group({.group = group, .must_forward = route.must_forward});
    });
  }
  // Returns whether the request must wait until its group has elected a leader. A client that can
  // be redirected does not wait, because it retries by itself. SENTINEL commands wait, so that they
  // report the new leader.
  [[nodiscard]] bool must_wait_for_leader(const Command& command, const Route& route) const {
    if (command.group == "sentinel") return true;
    const bool needs_leader = command.is_write() || command.kind == CommandKind::kExec ||
                              (command.is_read() && !session_.read_only);
    return needs_leader && !session_.should_queue(command) && requests_.should_forward(route);
  }
  // Asks every shard to report changed keys, for CLIENT TRACKING. Returns false if some shard is
  // not reporting yet. Such a shard must first finish the log entries that it is applying.
  [[nodiscard]] bool try_start_key_tracking() const {
    bool are_all_shards_tracking = true;
    for (const GroupId shard : requests_.routing.shards()) {
      are_all_shards_tracking =
          store_.key_change_tracker().start_tracking_changed_keys(shard) && are_all_shards_tracking;
    }
    if (!are_all_shards_tracking) server_.tracked_keys.awaits_key_change_reports = true;
    return are_all_shards_tracking;
  }
  // Returns whether the request must wait until this node has loaded the cluster's ACL users. Until
  // they are loaded, only users from the local client.acl_file can log in.
  [[nodiscard]] bool must_wait_for_acl_users(const Command& command, Args args) const {
    if (!access_control_.should_wait_for_acl_users ||
        access_control_.users.is_from_acl_file(session_.user))
      return false;
    const bool is_login = command.name == "auth" || (command.name == "hello" && args.size() > 2);
    return is_login || !check_acl(command, args).is_allowed();
  }
  // Checks a request in the database in which it will run. A queued SELECT has not run yet.
  [[nodiscard]] AclCheckResult check_acl(const Command& command, Args args) const {
    return requests_.check_acl(
        command, args, session_.transaction.selected_database().value_or(session_.database));
  }
  // Returns whether the user may run the command. If not, writes the error to refusal_reply_.
  [[nodiscard]] bool authorize_or_write_error(const Command& command, Args args) {
    const AclCheckResult acl_result = check_acl(command, args);
    if (acl_result.is_allowed()) {
      if (!requests_.are_acl_rules_too_new_for(command)) return true;
      resp::Writer(refusal_reply_, session_.protocol).error(acl_commands::kScriptRulesTooNewError);
      return false;
    }
    if (access_control_.users.is_awaiting_cluster_users() &&
        !access_control_.users.is_from_acl_file(session_.user)) {
      resp::Writer(refusal_reply_, session_.protocol).error(acl_not_loaded_error());
      return false;
    }
    resp::Writer(refusal_reply_, session_.protocol)
        .error(acl_commands::format_noperm_error(session_, acl_result, command.name));
    acl_commands::add_denial_to_acl_log(server_, session_, acl_result, command, args);
    return false;
  }
  // Returns the error for a request that arrives before this node has loaded the cluster's ACL
  // users. If the cluster has no leader, returns the error about the missing leader instead.
  [[nodiscard]] std::string acl_not_loaded_error() const {
    std::string no_quorum_error =
        store_.format_refusal_error(kFirstDataGroup, 0, Refusal::kNoQuorum, session_.port);
    return no_quorum_error.starts_with("MOVED ")
               ? std::string(connection_commands::kUsersNotLoadedError)
               : no_quorum_error;
  }

  InFlightRequests& requests_;
  Session& session_;
  ServerControl& server_;
  AccessControl& access_control_;
  ReplicatedStore& store_;
  const Command* admitted_command_ = nullptr;
  std::string refusal_reply_;  // error or HELP text for the last request
  // What the last checked request must wait for before it may run.
  DelayReason delay_reason_ = DelayReason::kNone;
};

}  // namespace seshat

#endif  // SESHAT_SERVER_REQUESTS_ADMISSION_HPP

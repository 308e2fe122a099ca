// SPDX-License-Identifier: Apache-2.0
// seshat/server/requests/write.hpp - SET and other commands that need a log entry.
//
//   run() ──> check the arguments ──> propose() ──> Raft, state machine ──> on_done() ──> reply
//                                         ^             └─> no leader, or a locked key
//                                         └── restart() <────────┘ the retry queue (requests.hpp)
//
// Threads: the event loop.
#ifndef SESHAT_SERVER_REQUESTS_WRITE_HPP
#define SESHAT_SERVER_REQUESTS_WRITE_HPP

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/cluster/replica_io.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/format/raft_types.hpp"
#include "seshat/format/records.hpp"
#include "seshat/kv.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/replicated_store.hpp"
#include "seshat/kv/transaction.hpp"
#include "seshat/resp.hpp"
#include "seshat/server/blocked_clients.hpp"
#include "seshat/server/requests.hpp"
#include "seshat/server/requests/read.hpp"

namespace seshat {

// A request that is executed through a Raft log entry.
class ReplicatedRequest : public Request {
 public:
  ReplicatedRequest(InFlightRequests& connection_requests, const Command* request_command)
      : Request(connection_requests, request_command),
        may_be_slow_(SlowWriteLimiter::may_be_slow(*command)) {
    requests.slow_write_limiter.begin_write(may_be_slow_);
  }

  // Proposes `operation` to the shards of the route. This object may be deleted before the call
  // returns.
  void propose(Operation operation) {
    InFlightRequests& connection_requests = requests;
    const GroupId group = route.group;

    if ((route.routing_epoch != 0 || !connection_requests.routing.is_unsharded_cluster()) &&
        !try_keep_pipeline_order(operation))
      return retry_operation_later(codec::encode(operation), RetryWaitReason::kEarlierRequest);
    maybe_save_for_retry(operation);
    if (route.multi_shard_mask != 0)
      return connection_requests.host.store().propose_multi_shard(operation, retry_wait_ms(),
                                                                  *this);
    const WriteTicket ticket =
        connection_requests.host.store().propose(group, std::move(operation), *this);
    if (ticket.was_refused()) return;
    write_ticket = ticket;
    connection_requests.record_last_write(group, ticket);
  }

  // ---- Request
  void on_done(const Outcome& outcome) override {
    if (outcome.kind == Outcome::Kind::kRetry) return retry_after_shard_refusal(outcome);
    if (route.multi_shard_mask != 0) record_multi_shard_commit();
    requests.slow_write_limiter.adjust_limit(may_be_slow_, outcome.was_slow);
    if (!outcome.called_commands.empty())
      record_script_calls(requests.host.control(), outcome.called_commands, &requests.session);
    const bool has_reply = outcome.kind == Outcome::Kind::kReply;
    const bool had_no_effect =
        outcome.kind == Outcome::Kind::kAborted || outcome.kind == Outcome::Kind::kLimitExceeded;
    if (outcome.detail_as<Index>() != Index{})
      requests.host.control().record_script_publish(route.group, outcome.detail_as<Index>());
    if (!had_no_effect && (requests.is_disconnected || !has_reply)) on_replies_discarded();
    if (requests.is_disconnected) return requests.finish(*this);
    if (!had_no_effect) requests.track_script_keys(script_tracking_epoch, outcome.called_commands);
    if (requests.session.tracking.skips_own_writes && write_ticket.index != Index{}) {
      requests.host.control().tracked_keys.record_log_entry_writer(route.group, write_ticket.index,
                                                                   requests.session.id);
    }
    if (write_ticket.forwarded_request_id != 0 && !is_valid_outcome(outcome))
      return on_failed(Refusal::kOutcomeUnknown);
    if (is_blocking_command() && has_reply && is_null_reply(outcome.reply)) return block_on_keys();
    finish_with_outcome(outcome);
  }
  void on_failed(Refusal refusal) override {
    if (refusal == Refusal::kOutcomeUnknown && write_ticket.forwarded_request_id == 0) {
      requests.forget_last_write(route.group, write_ticket);
    }
    if (try_stay_blocked(refusal)) return;
    if (refusal != Refusal::kNotLeader || encoded_retry_operation_.empty()) return refuse(refusal);
    write_ticket = {};
    retry_later_or_refuse(RetryWaitReason::kLeader);
  }

  void on_finish() override {
    requests.slow_write_limiter.end_write(may_be_slow_);
    std::string().swap(encoded_retry_operation_);
  }

 protected:
  // Retries the write with its saved operation.
  void restart() override {
    const std::string encoded_operation = encoded_retry_operation_;
    reroute_and_propose(*codec::decode_operation(encoded_operation));
  }

  // Retries the write `operation`, after routing it again with the current shard map.
  void reroute_and_propose(Operation operation) {
    if (requests.is_disconnected) return requests.finish(*this);
    set_operation_to_retry({});
    if (operation.type == OperationType::kChangeAclUsers) {
      route.routing_epoch = requests.routing.routing_epoch();
      return propose(std::move(operation));
    }
    RouteBuilder route_builder(requests.routing, requests.session, route.database);
    const bool is_exec = command->kind == CommandKind::kExec;
    const std::vector<std::string_view> command_args =
        is_exec ? operation.arguments : command_args_of(operation);
    if (!try_reroute(is_exec ? route_builder.add(*decode_transaction(command_args))
                             : route_builder.add(*command, command_args)))
      return;
    if (RouteBuilder::must_broadcast_to_shards(requests.routing, *command, route.database)) {
      if (!is_retried_alone())
        return retry_operation_later(codec::encode(operation), RetryWaitReason::kEarlierRequest);
      const std::optional<Route> broadcast_route =
          RouteBuilder::atomic_broadcast_route(requests.host.store(), *command);
      if (!broadcast_route) {
        set_state(State::kReplaced);
        return requests.rerun_as_multi_shard(*this, command_args);
      }
      route = *broadcast_route;
    }
    if (route.multi_shard_mask != 0 && !is_retried_alone())
      return retry_operation_later(codec::encode(operation), RetryWaitReason::kEarlierRequest);
    // Wait for room in the log, as a new write does (admission.hpp). A blocked command such as
    // BLPOP needs no such wait, because it stays blocked and tries again after a refusal.
    const auto is_log_full = [this](GroupId group) {
      return requests.host.store().pause_if_backlog_full(group);
    };
    if (!has_ever_blocked() && route.any_group_matches(is_log_full))
      return retry_operation_later(codec::encode(operation), RetryWaitReason::kLogFull);
    if (has_scripts(operation.type)) operation.scope = route.scope;
    if (is_blocking_command())
      (void)requests.host.store().key_change_tracker().start_tracking_ready_keys(route.group);
    propose(std::move(operation));
  }

  // Writes the reply and finishes the request.
  virtual void finish_with_outcome(const Outcome& outcome) = 0;
  // Returns whether `outcome` is valid for this operation. The outcome of a forwarded write comes
  // from another node, and so must be checked.
  [[nodiscard]] virtual bool is_valid_outcome(const Outcome& outcome) const {
    return kv::is_valid_outcome(outcome, false, 1);
  }
  // Called if the operation was executed, but the client will not get the replies of its commands.
  virtual void on_replies_discarded() {}

 private:
  // Saves a copy of an operation that may be forwarded. The copy allows a retry if the receiver is
  // no longer the leader. Large operations are not saved.
  void maybe_save_for_retry(const Operation& operation) {
    constexpr std::size_t kMaxSavedOperationBytes = 1 << 20;
    if (!requests.should_forward(route)) return;
    if (TransactionQueue::command_size_bytes(operation.arguments) > kMaxSavedOperationBytes) return;
    set_operation_to_retry(codec::encode(operation));
  }
  void set_operation_to_retry(std::string encoded_operation) {
    requests.replies.set_memory_usage(
        *this, memory_bytes - encoded_retry_operation_.size() + encoded_operation.size());
    encoded_retry_operation_ = std::move(encoded_operation);
  }

  // ---- Many shards
  // Keeps pipelined writes in order. Marks `operation`, so that the shard refuses this write if it
  // has refused an earlier write from the same connection. Returns false if the write must wait for
  // earlier requests.
  [[nodiscard]] bool try_keep_pipeline_order(Operation& operation) {
    if (operation.type == OperationType::kChangeAclUsers) return true;
    const bool is_first_in_pipeline =
        sub_request_receiver != nullptr || requests.is_oldest_in_flight(*this);
    if (requests.has_earlier_queued_request(*this) ||
        (route.multi_shard_mask != 0 && !is_first_in_pipeline))
      return false;
    operation.routing_epoch = route.routing_epoch;
    operation.may_wait_for_locks = is_retried_alone() || sub_request_receiver != nullptr;
    operation.order_check_from_index =
        is_first_in_pipeline ? Index{} : requests.last_refused_write_by_shard[route.group] + 1;
    operation.connection_bucket =
        operation.may_wait_for_locks || route.multi_shard_mask != 0
            ? 0
            : 1 + static_cast<std::uint32_t>(requests.session.id %
                                             ShardAccessState::kConnectionBucketCount);
    if (route.multi_shard_mask == 0) return true;
    requests.delay_later_requests(*this);
    if (operation.max_transaction_size_bytes == 0)
      operation.max_transaction_size_bytes = requests.host.limits().max_transaction_size_bytes;
    return true;
  }
  void retry_after_shard_refusal(const Outcome& outcome) {
    if (!codec::decode_operation(outcome.reply)) return refuse(Refusal::kRetry);
    Index& last_refused_index = requests.last_refused_write_by_shard[route.group];
    last_refused_index = std::max(last_refused_index, outcome.detail_as<Index>());
    retry_operation_later(outcome.reply, RetryWaitReason::kKeyLockedOrMoved);
  }
  // Saves `encoded_operation`, and queues the request for a retry.
  void retry_operation_later(std::string encoded_operation, RetryWaitReason reason) {
    set_operation_to_retry(std::move(encoded_operation));
    write_ticket = {};
    retry_later_or_refuse(reason);
  }
  // Makes the client's later reads see a multi-shard transaction. To do so, treats the latest
  // commit in each participating shard as this client's last write.
  void record_multi_shard_commit() {
    (void)route.any_group_matches([this](GroupId group) {
      requests.record_last_write(group, requests.host.store().last_commit_step_ticket(group));
      return false;
    });
  }
  // Returns the command name and arguments of an operation that holds a single command.
  [[nodiscard]] std::vector<std::string_view> command_args_of(const Operation& operation) const {
    const Args operation_args = has_scripts(operation.type)
                                    ? decode_transaction(operation.arguments)->commands.at(0).args
                                    : operation.arguments;
    std::vector<std::string_view> command_args(operation_args.begin(), operation_args.end());
    if (is_set_or_delete(operation.type)) command_args.insert(command_args.begin(), command->name);
    return command_args;
  }

  const bool may_be_slow_;
  std::string encoded_retry_operation_;  // the encoded operation, kept for a retry
};

// A write that consists of a single command.
class WriteRequest : public ReplicatedRequest {
 public:
  using ReplicatedRequest::ReplicatedRequest;
  // Retries the write. A blocking write rebuilds its operation from `args`.
  void restart() override {
    if (!is_blocking_command()) return ReplicatedRequest::restart();
    const std::vector<std::string_view> arg_views(args.begin(), args.end());
    Operation operation =
        kv::operation_of(*command, arg_views, requests.host.limits(), route.database);
    operation.is_blocking_retry = has_ever_blocked();
    reroute_and_propose(std::move(operation));
  }
  void on_finish() override {
    std::vector<std::string>().swap(args);
    ReplicatedRequest::on_finish();
  }

 protected:
  void finish_with_outcome(const Outcome& outcome) override {
    if (outcome.kind == Outcome::Kind::kReply && outcome.reply == kv::kValueTooLargeReply) {
      writer().error(
          kv::too_large_error_text(kv::OversizedArgument::kValue, requests.host.limits()));
    } else if (route.multi_shard_mask != 0 &&
               command->reply_merge_policy == ReplyMergePolicy::kOneSucceeded &&
               !requests.should_forward() &&
               SplitCommand::is_library_not_found_reply(outcome.reply)) {
      // Treat "not found" as success. A Redis Cluster client sends FUNCTION DELETE to every master.
      // The first master deletes the library in all shards, so the others no longer find it.
      writer().simple_string("OK");
    } else {
      resp::Writer reply_writer = writer();
      kv::reply_outcome(outcome, command, reply_writer, requests.host.limits());
    }
    requests.finish(*this);
  }
  [[nodiscard]] bool is_valid_outcome(const Outcome& outcome) const override {
    return kv::is_valid_outcome(outcome, command->has_flag(kScripting), 1);
  }
};

// Executes the writes of one connection, except transactions.
class WriteExecutor {
 public:
  WriteExecutor(InFlightRequests& requests, ReadExecutor& read_executor)
      : requests_(requests), read_executor_(read_executor) {}
  // Executes a write command. Scripts are run by server/requests/transaction.hpp instead.
  void run(const Command& command, Args args, const Route& route) {
    Operation operation = kv::operation_of(command, args, requests_.host.limits(), route.database);
    const std::size_t args_bytes = TransactionQueue::command_size_bytes(args);
    const std::size_t reply_value_count = max_values_in_reply(command, args);
    if (const std::optional<std::uint64_t> block_timeout_ms =
            blocking_timeout_ms(requests_, command, args)) {
      auto& request =
          requests_.add<BlockingRequest<WriteRequest>>(&command, args_bytes, reply_value_count);
      request.route = route;
      request.args.assign(args.begin(), args.end());
      request.register_awaited_keys(*block_timeout_ms);
      if (can_block_without_log_entry(request)) return request.block_on_keys();
      request.propose(std::move(operation));
    } else {
      auto& request = requests_.add<WriteRequest>(&command, args_bytes, reply_value_count);
      request.route = route;
      requests_.hold_invalidations_behind(request);
      request.propose(std::move(operation));
    }
    wake_blocked_clients(command, args);
  }

 private:
  // Returns whether a write such as BLPOP can block without a log entry. All of its keys must be
  // absent. The store must also be reporting key changes already, or the client could miss its
  // wake-up.
  [[nodiscard]] bool can_block_without_log_entry(const WriteRequest& request) {
    ReplicatedStore& store = requests_.host.store();
    const GroupId group = request.route.group;
    // Ask the store to report when a key gains elements. These reports wake blocked clients.
    const bool is_tracking_ready_keys = store.key_change_tracker().start_tracking_ready_keys(group);
    const std::vector<std::string_view> arg_views(request.args.begin(), request.args.end());
    return request.command->consumer_group_of == nullptr &&  // XREADGROUP fails on absent keys
           is_tracking_ready_keys &&
           store.can_read_now(group, requests_.last_write_ticket(group), false) &&
           read_executor_.are_keys_absent(request.route,
                                          keys_to_block_on(*request.command, arg_views));
  }
  // If the command may add elements, wakes the clients that are blocked on its keys. String
  // commands are skipped, because the woken clients would only get WRONGTYPE.
  void wake_blocked_clients(const Command& command, Args args) {
    BlockedClients* blocked_clients = requests_.host.blocked_clients();
    if (blocked_clients == nullptr || blocked_clients->blocked_request_count() == 0 ||
        !command.has_flag(kDenyOom))
      return;
    if (command.group == "string") return;
    for_each_key(command, args, [&](std::string_view key) {
      blocked_clients->wake_for_proposed_write(requests_.session.database, key);
    });
  }

  InFlightRequests& requests_;
  ReadExecutor& read_executor_;
};

}  // namespace seshat

#endif  // SESHAT_SERVER_REQUESTS_WRITE_HPP

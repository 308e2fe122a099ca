// SPDX-License-Identifier: Apache-2.0
// seshat/server/requests/write.hpp - SET and other commands that need a log entry.
//
//   run() ──> check the arguments ──> propose() ──> Raft, state machine ──> on_done() ──> reply
//                                         ^             └─> no leader, or a locked key
//                                         └── restart() <────────┘ it waits (order.hpp)
//
// A script or transaction that may only read is first tried as a read (read_attempt.hpp).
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
#include "seshat/format/records.hpp"
#include "seshat/kv.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/replicated_store.hpp"
#include "seshat/kv/transaction.hpp"
#include "seshat/raft.hpp"
#include "seshat/resp.hpp"
#include "seshat/server/blocked_clients.hpp"
#include "seshat/server/requests.hpp"
#include "seshat/server/requests/deferred_reads.hpp"
#include "seshat/server/requests/read_attempt.hpp"

namespace seshat {

// A request that is executed through a Raft log entry.
class ReplicatedRequest : public Request, private SubRequestReceiver {
 public:
  ReplicatedRequest(InFlightRequests& connection_requests, const Command* request_command)
      : Request(connection_requests, request_command),
        may_be_slow_(SlowWriteLimiter::may_be_slow(*command)) {
    requests.slow_write_limiter.begin_write(may_be_slow_);
  }

  // Makes propose() try the operation as a read first.
  void expect_only_reads(ReadExecutor& read_executor) { read_executor_ = &read_executor; }
  // Names the request's script for the ScriptHistory.
  void set_script_id(std::size_t id) { script_id_ = id; }

  // Proposes `operation` to the shards of the route. This object may be deleted before the call
  // returns.
  void propose(Operation operation) {
    InFlightRequests& connection_requests = requests;
    const GroupId group = route.group;

    if (!slow_attempt_index_ && is_too_large_to_repeat(operation)) {
      slow_attempt_index_ = operation.first_attempt_index =
          requests.host.store().known_commit_index(group);
      operation.step_budget = StepBudget::kLarge;
    }
    set_access(operation);
    if (access == Access::kRead && allows_deferral) return try_as_read(operation);
    if (!try_start()) return set_operation_to_retry(codec::encode(operation));
    if (access == Access::kRead) return try_as_read(operation);
    if (access == Access::kExclusive && read_executor_ != nullptr)
      return try_as_multi_shard_read(operation);
    mark_for_shard(operation);
    if (command->access_scope == AccessScope::kSlot) operation.scope = route.scope;
    if (operation.type == OperationType::kScripts) {
      operation.preceding_message = last_message_in_other_shard();
      operation.must_not_publish =
          access == Access::kWrite && requests.order.follows_script_in_other_shard(*this);
    }
    operation.may_use_quota_reserve =
        requests.session.may_use_quota_reserve &&
        requests.host.store().cluster_version() >= ClusterVersion::k2_0;
    operation.deferred_read_keys = {};
    maybe_save_for_retry(operation);
    std::string deferred_read_keys;
    deferral_ = deferred_reads::begin(*this, deferred_read_keys);
    operation.deferred_read_keys = deferred_read_keys;
    if (route.multi_shard_mask != 0)
      return connection_requests.host.store().propose_multi_shard(operation, retry_wait_ms(),
                                                                  *this);
    const WriteTicket ticket =
        connection_requests.host.store().propose(group, std::move(operation), *this);
    if (ticket.was_refused()) return;
    write_ticket = ticket;
    connection_requests.record_last_write(group, ticket);
    if (deferral_.id != 0) deferred_reads::await_pause(requests, deferral_, ticket);
  }

  // ---- Request
  void on_done(const Outcome& outcome) override {
    if (outcome.kind == Outcome::Kind::kRetry) return retry_after_shard_refusal(outcome);
    const bool needed_many_steps = std::exchange(slow_attempt_index_, std::nullopt).has_value() ||
                                   outcome.kind == Outcome::Kind::kLimitExceeded;
    if (route.multi_shard_mask != 0 && read_executor_ == nullptr) record_multi_shard_commit();
    requests.slow_write_limiter.adjust_limit(may_be_slow_, outcome.was_slow);
    const bool has_script_written =
        !outcome.called_commands.empty() &&
        record_script_calls(requests.host.control(), outcome.called_commands, &requests.session);
    record_script_run(has_script_written || needed_many_steps);
    const bool has_reply = outcome.kind == Outcome::Kind::kReply;
    const bool had_no_effect =
        outcome.kind == Outcome::Kind::kAborted || outcome.kind == Outcome::Kind::kLimitExceeded;
    if (publishes_on_apply)
      requests.has_last_script_published = outcome.detail_as<Index>() != Index{};
    if (outcome.detail_as<Index>() != Index{}) {
      const GroupId shard = route.multi_shard_mask == 0
                                ? route.group
                                : GroupId{static_cast<std::uint64_t>(outcome.integer)};
      requests.host.control().record_script_publish(shard, outcome.detail_as<Index>());
      requests.session.last_message_shard = shard;
    }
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
    if (refusal != Refusal::kTimeout && write_ticket.forwarded_request_id == 0) {
      requests.forget_last_write(route.group, write_ticket);
    }
    if (is_outcome_unknown(refusal)) deferred_reads::fail(requests, deferral_, refusal);
    if (!may_have_run(refusal)) deferred_reads::cancel(*this, deferral_, refusal);
    if (try_stay_blocked(refusal)) return;
    if (!should_wait_for_leader(refusal) || encoded_retry_operation_.empty())
      return refuse(refusal);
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
    // A script may be endless, so it gets the large budget only for a client that still waits.
    if (slow_attempt_index_ && has_scripts(operation.type) &&
        (requests.has_input_ended || requests.host.has_hung_up(requests.session.id))) {
      writer().error("ERR a slow script needs an open connection; nothing was done");
      return requests.finish_as_last(*this);
    }
    if (slow_attempt_index_) operation.step_budget = StepBudget::kLarge;
    operation.first_attempt_index = slow_attempt_index_.value_or(Index{});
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
      access = Access::kExclusive;
      if (!try_start()) return set_operation_to_retry(codec::encode(operation));
      const std::optional<Route> broadcast_route =
          RouteBuilder::atomic_broadcast_route(requests.host.store(), *command);
      if (!broadcast_route) return requests.rerun_as_multi_shard(*this, command_args);
      route = *broadcast_route;
    }
    // Wait for room in the log, as a new write does (admission.hpp). A blocked command such as
    // BLPOP needs no such wait, because it stays blocked and tries again after a refusal.
    const auto is_log_full = [this](GroupId group) {
      return requests.host.store().pause_if_backlog_full(group);
    };
    if (!has_ever_blocked() && read_executor_ == nullptr && route.any_group_matches(is_log_full))
      return retry_operation_later(codec::encode(operation), RetryWaitReason::kLogFull);
    if (has_scripts(operation.type)) operation.scope = route.scope;
    if (is_blocking_command())
      (void)requests.host.store().key_change_tracker().start_tracking_ready_keys(route.group);
    propose(std::move(operation));
  }

  // Writes the reply and finishes the request.
  virtual void finish_with_outcome(const Outcome& outcome) = 0;
  // Returns whether `outcome` fits this request. An outcome from another node must be checked.
  [[nodiscard]] virtual bool is_valid_outcome(const Outcome& outcome) const {
    return kv::is_valid_outcome(outcome, false, 1);
  }
  // Called if the operation was executed, but the client will not get the replies of its commands.
  virtual void on_replies_discarded() {}

 private:
  // Saves a copy of an operation that may be forwarded. The copy allows a retry if the receiver is
  // no longer the leader.
  void maybe_save_for_retry(const Operation& operation) {
    if (!requests.should_forward(route)) return;
    set_operation_to_retry(codec::encode(operation));
  }
  void set_operation_to_retry(std::string encoded_operation) {
    requests.replies.set_memory_usage(
        *this, memory_bytes - encoded_retry_operation_.size() + encoded_operation.size());
    encoded_retry_operation_ = std::move(encoded_operation);
  }

  // Returns the client's last message if a script in another shard has published it, or else {}.
  [[nodiscard]] PubSubMessageId last_message_in_other_shard() const {
    const GroupId shard = requests.session.last_message_shard;
    if (shard == GroupId{} || (shard == route.group && route.multi_shard_mask == 0)) return {};
    return requests.host.control().last_script_message_id(shard);
  }
  // Describes the request to the RequestOrder.
  void set_access(const Operation& operation) {
    if (sub_request_receiver != nullptr) return;
    if (route.multi_shard_mask != 0 || operation.step_budget == StepBudget::kLarge ||
        operation.type == OperationType::kChangeAclUsers) {
      access = Access::kExclusive;
      if (route.multi_shard_mask == 0 || script_id_ != 0) read_executor_ = nullptr;
      return requests.delay_later_requests(*this);
    }
    access = read_executor_ != nullptr ? Access::kRead : Access::kWrite;
    publishes_on_apply = has_scripts(operation.type);
    // Since 2.0, a script need not wait, because the shard can refuse it if it publishes.
    waits_for_scripts =
        publishes_on_apply && (requests.has_last_script_published ||
                               requests.host.store().cluster_version() < ClusterVersion::k2_0);
    if (access == Access::kRead) {
      // A script or a watched transaction may need a log entry after all, so a write waits for it.
      allows_deferral = script_id_ == 0 && !requests.order.is_oldest(*this) &&
                        decode_transaction(operation.arguments)->watched_keys.empty();
    } else {
      allows_deferral = requests.order.has_waiting_requests() && !is_blocking_command() &&
                        deferred_reads::is_possible(requests, route);
    }
  }
  // Returns whether the write counts as slow without a first attempt, because replicating it twice
  // would delay others more. A script never does, because it may be endless.
  [[nodiscard]] bool is_too_large_to_repeat(const Operation& operation) const {
    constexpr std::size_t kMaxRepeatedBytes = 8 << 20;
    return !is_set_or_delete(operation.type) && !has_scripts(operation.type) &&
           TransactionQueue::command_size_bytes(operation.arguments) > kMaxRepeatedBytes &&
           operation.type != OperationType::kChangeAclUsers && route.multi_shard_mask == 0 &&
           read_executor_ == nullptr && sub_request_receiver == nullptr;
  }
  // Marks `operation`, so that the shard refuses this write if it has refused an earlier write from
  // the same connection.
  void mark_for_shard(Operation& operation) {
    const bool is_first_in_pipeline = requests.order.is_oldest(*this);
    const bool has_shards = route.routing_epoch != 0 || !requests.routing.is_unsharded_cluster();
    // With one shard, only a lack of steps causes a refusal.
    const bool has_budgets = !(is_first_in_pipeline && is_set_or_delete(operation.type)) &&
                             sub_request_receiver == nullptr;
    operation.order_check_from_index = {};
    if (is_first_in_pipeline) {  // no earlier refusal can concern this pipeline
      Index& last_refused_index = requests.last_refused_write_by_shard[route.group];
      last_refused_index =
          std::max(last_refused_index, requests.host.store().known_commit_index(route.group));
    }
    if (operation.type == OperationType::kChangeAclUsers || (!has_shards && !has_budgets)) return;
    if (has_budgets && operation.step_budget == StepBudget::kFull &&
        !is_set_or_delete(operation.type))
      operation.step_budget = StepBudget::kSmall;
    operation.routing_epoch = route.routing_epoch;
    operation.may_wait_for_locks = is_retried_alone() || sub_request_receiver != nullptr ||
                                   operation.step_budget == StepBudget::kLarge;
    if (!is_first_in_pipeline)
      operation.order_check_from_index = requests.last_refused_write_by_shard[route.group] + 1;
    operation.connection_bucket =
        operation.may_wait_for_locks || route.multi_shard_mask != 0
            ? 0
            : 1 + static_cast<std::uint32_t>(requests.session.id %
                                             ShardAccessState::kConnectionBucketCount);
    if (route.multi_shard_mask != 0 && operation.max_transaction_size_bytes == 0)
      operation.max_transaction_size_bytes = requests.host.limits().max_transaction_size_bytes;
  }

  // ---- As a read (read_attempt.hpp)
  void try_as_read(const Operation& operation) {
    set_operation_to_retry(codec::encode(operation));
    const DecodedTransaction transaction = *decode_transaction(operation.arguments);
    requests.mark_next_as_sub_request(*this);
    auto& attempt = requests.add<ReadAttempt>(
        script_id_ != 0 ? command : &kReadOnlyTransactionCommand, 0, 0, *read_executor_);
    if (script_id_ != 0) {
      attempt.args.assign(transaction.commands[0].args.begin(), transaction.commands[0].args.end());
    } else {
      attempt.args = encode_read_only_transaction(transaction);
    }
    attempt.route = route;
    attempt.acl_rules = operation.permissions;
    if (operation.random_seed != 0) attempt.use_random_seed(operation.random_seed);
    attempt.access = Access::kRead;
    attempt.allows_deferral = allows_deferral;
    attempt.publishes_on_apply = publishes_on_apply;  // it may continue as a write
    attempt.protocol = resp::Protocol::kResp3;        // as in an Outcome
    attempt.script_tracking_epoch = script_tracking_epoch;
    requests.order.replace(*this, attempt);
    read_attempt_ = &attempt;
    attempt.begin();
  }
  void try_as_multi_shard_read(const Operation& operation) {
    set_operation_to_retry(codec::encode(operation));
    requests.mark_next_as_sub_request(*this);
    auto& attempt = requests.add<MultiShardReadAttempt>(&kReadOnlyTransactionCommand, 0, 0,
                                                        *read_executor_, operation);
    requests.order.replace(*this, attempt);
    attempt.begin_round();
  }
  [[nodiscard]] Request& parent_request() override { return *this; }
  void on_reply(std::string attempt_reply, std::optional<Refusal> refusal) override {
    const ReadAttempt* attempt = std::exchange(read_attempt_, nullptr);
    if (refusal) return refuse(*refusal);
    if (attempt_reply == kStorageFailureReply || requests.is_disconnected) {
      reply = std::move(attempt_reply);
      return requests.finish(*this);
    }
    const Outcome outcome{Outcome::Kind::kReply, 0, std::move(attempt_reply)};
    has_script_drawn_ = outcome.reply == kHasDrawnReply;
    if (outcome.reply == kNeedsLogEntryReply || has_script_drawn_ ||
        outcome.reply.size() > requests.host.limits().max_transaction_size_bytes ||
        !is_valid_outcome(outcome)) {
      // After a pause, a later write has run. A log entry would only have met the same limit.
      if (attempt != nullptr && attempt->has_reached_pause())
        return on_done({.kind = Outcome::Kind::kLimitExceeded, .detail = Outcome::kReplyTooLarge});
      read_executor_ = nullptr;
      return restart();
    }
    script_tracking_epoch.reset();  // the attempt has tracked the keys
    on_done(outcome);
  }
  void record_script_run(bool has_written) const {
    if (script_id_ == 0) return;
    ScriptHistory& history = requests.host.control().script_history;
    history.record(script_id_, has_written);
    if (has_script_drawn_ && !has_written) history.record_draw(script_id_);
  }

  // ---- Refusals
  void retry_after_shard_refusal(const Outcome& outcome) {
    Result<Operation> operation = codec::decode_operation(outcome.reply);
    if (!operation || requests.is_disconnected) return on_failed(Refusal::kRetry);
    deferred_reads::cancel(*this, deferral_, std::nullopt);
    if (outcome.was_slow) slow_attempt_index_ = outcome.detail_as<Index>();
    Index& last_refused_index = requests.last_refused_write_by_shard[route.group];
    last_refused_index = std::max(last_refused_index, outcome.detail_as<Index>());
    retry_operation_later(codec::encode(*operation), slow_attempt_index_
                                                         ? RetryWaitReason::kSlowWrite
                                                         : RetryWaitReason::kKeyLockedOrMoved);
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
  ReadExecutor* read_executor_ = nullptr;  // set while the request is expected to only read
  std::size_t script_id_ = 0;
  bool has_script_drawn_ = false;  // in its run as a read
  // Set for a slow write: the index of its first attempt, or the commit index when it arrived.
  std::optional<Index> slow_attempt_index_;
  const ReadAttempt* read_attempt_ = nullptr;  // set while it runs
  deferred_reads::Deferral deferral_;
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
      request.access = Request::Access::kWrite;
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
           is_tracking_ready_keys && requests_.order.is_oldest(request) &&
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

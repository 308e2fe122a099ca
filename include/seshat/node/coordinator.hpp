// SPDX-License-Identifier: Apache-2.0
// seshat/node/coordinator.hpp - makes a multi-shard operation atomic with a two-phase commit.
//
// The client's node is the coordinator. Take MSET a 1 b 2, with key `a` in shard 2 and key `b` in
// shard 5. The shard with the highest id stores the commit decision. It is the "decision shard"
// (CommitStep::decision_shard), and the other shards are "participants".
//
//   state       shard  log entry                    if it is refused, or its outcome is unknown
//   kPreparing  2      kPrepare: check, lock `a`    abort: send a kFinish that only unlocks `a`
//   kDeciding   5      kCommit: set `b`, decide;    refused: abort. Unknown: reply "timeout" or
//                      the client gets its reply    "outcome unknown", and send kAbort
//   kEnded      2      kFinish: set and unlock `a`  retry for 2 s; then the shards take over.
//               5      kForget: drop the decision   Until kFinish, `a` stays locked
//
// kv/shards/commit_steps.hpp applies the entries. If the decision shard's log has both kCommit and
// kAbort, the earlier entry wins. The reply to kAbort names the winner, and the participants then
// commit or abort accordingly.
//
// An abort changes no key, and also leads to kEnded. If the cause was a locked or moving key
// (kv/shards/access_state.hpp), the client's WriteRequest waits and starts a new attempt
// (server/requests.hpp). On the first attempt, only the kCommit entry may wait for locks in the
// LockQueue. On later attempts, kPrepare entries may wait too. The client gets TRYAGAIN after
// limits.request_timeout_secs. If a shard has no leader, a request is retried for a
// few seconds, and then gets CLUSTERDOWN. Other errors, such as NOQUORUM, are returned at once.
//
// The coordinator stores nothing. If it dies, its client loses the connection, and the outcome is
// unknown. The shards then complete the transaction. A participant sends kAbort to the decision
// shard to learn the decision. A decision shard that has committed sends kFinish. A shard's leader
// starts this recovery after 2 s. Its followers try after 3 s, in case the leader can't reach the
// other shards. Recovery also starts if the coordinator is slow or cut off. While the decision
// shard has no majority, `a` stays locked, even for GET.
//
// A large or slow transaction adds the time for its work to these 2 s (CommitStep::extra_timeout_ms),
// as long as its coordinator is connected to the shard's leader.
//
// If the link between two nodes stays broken, new requests that need the link fail for about 5 s.
// The two nodes then transfer the leadership of their shards to nodes that reach all others
// (Placement::is_self_partially_partitioned).
//
// FLUSHALL and changes to Lua functions lock whole shards. Their decision shard is group 1. The
// client gets its reply only after kFinish. Otherwise a request that ignores locks, such as FCALL
// without keys, could still see the old state.
//
// Invariants:
// 1. kCommit is proposed once, and only after every participant has prepared.
// 2. A participant aborts only if the decision shard can no longer commit.
// 3. The decision shard forgets a decision only after every participant has finished.
// 4. The waiter is called once.
//
// Deadlock: participants lock in parallel, in no fixed order. node/lock_queue.hpp prevents cycles.
// Threads:  the event loop only.
#ifndef SESHAT_NODE_COORDINATOR_HPP
#define SESHAT_NODE_COORDINATOR_HPP

#include <array>
#include <functional>
#include <map>
#include <memory>
#include <vector>

#include "seshat/base/timeouts.hpp"
#include "seshat/cluster/callback_waiters.hpp"
#include "seshat/kv.hpp"
#include "seshat/kv/replicated_store.hpp"
#include "seshat/kv/shards/transaction_parts.hpp"
#include "seshat/node/environment.hpp"

namespace seshat {

// Runs the two-phase commit of operations that span several shards.
class TransactionCoordinator {
 public:
  // A local shard replica that has unfinished multi-shard transactions.
  struct ShardWithOpenTransactions {
    GroupId id;
    std::shared_ptr<const ShardAccessState> access_state;
    bool is_leader = false;
    bool is_caught_up = false;  // the replica knows a leader and is not far behind it
  };

  // Creates a coordinator. `coordinator_id` is random, and makes its transaction ids unique.
  // `is_connected` returns whether the process with such an id is connected to this node.
  TransactionCoordinator(ReplicatedStore& store, const NodeClock& clock,
                         std::uint64_t coordinator_id,
                         std::function<bool(std::uint64_t)> is_connected)
      : store_(store),
        clock_(clock),
        coordinator_id_(coordinator_id),
        is_connected_(std::move(is_connected)) {}

  // Makes one attempt to commit a multi-shard operation, and reports the result to `waiter` as
  // Replica::propose() does. `waited_ms` is how long the request has already waited. If scripts
  // have published, Outcome::integer and Outcome::detail are the shard and index of the last one.
  void try_commit(const Operation& operation, std::uint64_t waited_ms, Waiter& waiter) {
    constexpr std::uint64_t kMaxWaitWithoutPriorityMs = 100;
    if (operation.routing_epoch != store_.routing_table().routing_epoch())
      return waiter.on_done({Outcome::Kind::kRetry, 0, codec::encode(operation)});
    const auto attempt = std::make_shared<CommitAttempt>(next_transaction_id(), operation,
                                                         store_.routing_table(), waiter);
    const auto& shard_parts = attempt->split_operation.parts_by_shard();
    if (attempt->split_operation.is_broadcast()) {
      attempt->decision_shard = kFirstDataGroup;
      return lock_whole_shards(attempt, waited_ms);
    }
    attempt->decision_shard = shard_parts.rbegin()->first;
    // A lock priority breaks deadlocks (node/lock_queue.hpp). A two-shard transaction locks its
    // shards in order and can't deadlock, so it gets a priority only after a long wait.
    if (operation.may_wait_for_locks &&
        (shard_parts.size() > 2 || waited_ms > kMaxWaitWithoutPriorityMs))
      attempt->lock_priority = waited_ms + 1;
    prepare_participants(attempt);
  }

  // Returns the ticket of the last two-phase commit entry that this node has proposed to `shard`.
  // Prepare entries do not count.
  [[nodiscard]] WriteTicket last_commit_step_ticket(GroupId shard) const {
    return last_commit_step_tickets_.at(shard.value);
  }

  // Blocks writes to all shards until release_locks(). The locks expire after about
  // kTransactionMs. When `waiter` is notified of success, no other multi-shard transaction
  // is in flight.
  void block_all_writes(TransactionId id, Waiter& waiter) {
    const Operation empty_operation{.type = OperationType::kTransaction,
                                    .arguments = {"0"},
                                    .routing_epoch = store_.routing_table().routing_epoch()};
    const auto attempt =
        std::make_shared<CommitAttempt>(id, empty_operation, store_.routing_table(), waiter);
    for (const GroupId shard : store_.routing_table().shards())
      attempt->split_operation.parts_by_shard()[shard];
    // Pass a huge `waited_ms`, so that this attempt gets the highest lock priority.
    lock_whole_shards(attempt, UINT32_MAX);
  }
  // Releases the locks of transaction `id` in `shards`. Does not commit the transaction.
  void release_locks(TransactionId id, const std::vector<GroupId>& shards) {
    for (const GroupId shard : shards)
      propose_with_retries(shard, {.kind = Kind::kFinish, .id = id});
  }
  // Returns a new transaction id. Its timestamp follows the wall clock, and always rises.
  [[nodiscard]] TransactionId next_transaction_id() {
    return {last_transaction_timestamp_ =
                std::max(last_transaction_timestamp_ + 1, clock_.wall_clock_ms() << 10),
            coordinator_id_};
  }

  void tick(const std::vector<ShardWithOpenTransactions>& shards) {
    for (auto& [decision_shard, transaction_ids] :
         std::exchange(finished_ids_by_decision_shard_, {}))
      propose_with_retries(decision_shard, {.kind = Kind::kForget,
                                            .transactions_to_forget = std::move(transaction_ids)});
    resolve_stalled_transactions(shards);
  }
  [[nodiscard]] bool is_idle() const {
    return finished_ids_by_decision_shard_.empty() && stall_timer_started_at_ms_.empty();
  }

 private:
  using Kind = CommitStep::Kind;
  // The phase of a two-phase commit. In kDeciding, the commit decision has been proposed.
  enum class CommitPhase : std::uint8_t { kPreparing, kDeciding, kEnded };

  // One attempt to commit a multi-shard operation.
  struct CommitAttempt {
    CommitAttempt(TransactionId transaction_id, const Operation& original_operation,
                  const RoutingTable& routing, Waiter& result_waiter)
        : id(transaction_id),
          encoded_operation(codec::encode(original_operation)),
          operation_without_arguments(*codec::decode_operation(encoded_operation)),
          split_operation(original_operation, routing),
          waiter(result_waiter) {
      operation_without_arguments.arguments.clear();
    }

    [[nodiscard]] bool are_participants_prepared() {
      return locked_shards.size() == split_operation.parts_by_shard().size() -
                                         split_operation.parts_by_shard().count(decision_shard);
    }
    // Returns the time that the shards may need to receive and run their parts.
    [[nodiscard]] std::uint64_t extra_timeout_ms() const {
      constexpr std::uint64_t kMinBytesPerMs = 2'000;
      const Operation& operation = operation_without_arguments;
      if (operation.step_budget == StepBudget::kFull) return 0;  // before version 1.2
      if (operation.step_budget != StepBudget::kLarge)
        return encoded_operation.size() / kMinBytesPerMs;
      return encoded_operation.size() / kMinBytesPerMs + timeouts::kTransactionMs +
             kSlowWriteTimeoutFactor * slow_write_duration_ms(operation.max_steps);
    }
    // Marks the attempt as ended, and returns its waiter. The caller must notify the waiter.
    [[nodiscard]] Waiter& end_and_get_waiter() {
      raft::require(std::exchange(phase, CommitPhase::kEnded) != CommitPhase::kEnded,
                    "a transaction has ended twice");
      return waiter;
    }

    const TransactionId id;
    const std::string encoded_operation;
    Operation operation_without_arguments;  // the original operation, without its arguments
    SplitTransaction split_operation;
    Waiter& waiter;
    CommitPhase phase = CommitPhase::kPreparing;
    GroupId decision_shard;                  // 0 if the attempt only takes locks
    std::uint64_t lock_priority = 0;         // see node/lock_queue.hpp
    std::vector<GroupId> locked_shards;      // participants that may hold locks for this attempt
    std::vector<GroupId> publishing_shards;  // participants whose scripts will publish
    GroupId last_publishing_shard;
    std::size_t total_reply_bytes = 0;
  };
  using AttemptPtr = std::shared_ptr<CommitAttempt>;

  // ---- kPreparing

  // Locks all keys of each participating shard. First checks that every shard responds, because a
  // hung shard would keep the other shards locked.
  void lock_whole_shards(const AttemptPtr& attempt, std::uint64_t waited_ms) {
    attempt->operation_without_arguments.may_wait_for_locks = true;
    attempt->lock_priority = waited_ms + timeouts::kTransactionMs;
    const auto pending_probe_count =
        std::make_shared<std::size_t>(attempt->split_operation.parts_by_shard().size());
    for (const auto& [shard, part] : attempt->split_operation.parts_by_shard()) {
      Waiter& waiter = proposal_waiters_.create_waiter(
          [=, this](const Outcome&) {
            if (--*pending_probe_count == 0) prepare_participants(attempt);
          },
          [=, this](Refusal refusal) { abort(*attempt, refusal); });
      (void)store_.propose(shard, {OperationType::kAdvanceClock, 0, {}}, waiter);
    }
  }

  // Starts the first phase of the two-phase commit. Proposes a prepare entry to every participating
  // shard except the decision shard.
  void prepare_participants(const AttemptPtr& attempt) {
    if (attempt->are_participants_prepared()) return propose_commit(attempt);
    for (const auto& part : attempt->split_operation.parts_by_shard()) {
      const GroupId shard = part.first;
      if (shard == attempt->decision_shard || attempt->phase != CommitPhase::kPreparing) continue;
      const auto on_prepare_done = [=, this](const Outcome& outcome) {
        handle_prepare_outcome(attempt, shard, outcome);
      };
      const auto on_prepare_failed = [=, this](Refusal refusal) {
        attempt->locked_shards.push_back(shard);
        abort(*attempt, refusal);
      };
      propose_shard_commands(*attempt, shard,
                             {.kind = Kind::kPrepare, .decision_shard = attempt->decision_shard},
                             proposal_waiters_.create_waiter(on_prepare_done, on_prepare_failed));
    }
  }

  void handle_prepare_outcome(const AttemptPtr& attempt, GroupId shard, const Outcome& outcome) {
    raft::require(attempt->phase != CommitPhase::kDeciding,
                  "a participant has prepared after kCommit was sent");
    if (outcome.kind == Outcome::Kind::kReply) attempt->locked_shards.push_back(shard);
    if (attempt->phase == CommitPhase::kEnded ||
        !try_record_shard_replies(*attempt, shard, outcome))
      return abort(*attempt, outcome_after_abort(*attempt, outcome));
    if (attempt->split_operation.should_abort_all_shards(outcome.reply))
      return abort(*attempt, outcome);
    if (outcome.detail_as<Index>() != Index{}) attempt->publishing_shards.push_back(shard);
    attempt->total_reply_bytes += outcome.reply.size();
    if (attempt->total_reply_bytes >
        attempt->operation_without_arguments.max_transaction_size_bytes)
      return abort(*attempt, Outcome{Outcome::Kind::kLimitExceeded});
    if (attempt->are_participants_prepared()) propose_commit(attempt);
  }

  // ---- kDeciding

  // Proposes the commit to the decision shard.
  void propose_commit(const AttemptPtr& attempt) {
    raft::require(attempt->phase == CommitPhase::kPreparing && attempt->are_participants_prepared(),
                  "kCommit needs all participants");
    if (attempt->decision_shard == GroupId{}) return attempt->end_and_get_waiter().on_done({});
    attempt->phase = CommitPhase::kDeciding;
    const auto on_commit_failed = [=, this](Refusal refusal) {
      if (!may_have_run(refusal)) return abort(*attempt, refusal);
      resolve_in_doubt(attempt->id, attempt->decision_shard, attempt->locked_shards);
      attempt->end_and_get_waiter().on_failed(refusal);
    };
    const auto on_commit_done = [=, this](const Outcome& outcome) {
      if (outcome.kind != Outcome::Kind::kReply)
        return abort(*attempt, outcome_after_abort(*attempt, outcome));
      if (!try_record_shard_replies(*attempt, attempt->decision_shard, outcome))
        return on_commit_failed(Refusal::kOutcomeUnknown);
      if (attempt->split_operation.should_abort_all_shards(outcome.reply))
        return abort(*attempt, outcome);
      publish_in_turn(attempt, attempt->decision_shard, outcome.detail_as<Index>());
    };
    record_commit_step_ticket(
        attempt->decision_shard,
        propose_shard_commands(
            *attempt, attempt->decision_shard,
            {.kind = Kind::kCommit, .other_shards = attempt->locked_shards},
            proposal_waiters_.create_waiter(on_commit_done, on_commit_failed, true)));
  }

  // Finishes the participants that publish, one after the other, so that each message can name the
  // one before it (cluster/pubsub/message_order.hpp). The step before has published at `index` of
  // `shard`, unless that is 0.
  void publish_in_turn(const AttemptPtr& attempt, GroupId shard, Index index) {
    PubSubMessageId& last_message = attempt->operation_without_arguments.preceding_message;
    if (index != Index{}) {
      last_message = {script_publisher_id(shard), index.value};
      attempt->last_publishing_shard = shard;
    }
    if (attempt->publishing_shards.empty()) return on_committed(attempt);
    const GroupId next_shard = attempt->publishing_shards.back();
    attempt->publishing_shards.pop_back();
    const auto on_done = [=, this](const Outcome& outcome) {
      std::erase(attempt->locked_shards, next_shard);
      publish_in_turn(attempt, next_shard, outcome.detail_as<Index>());
    };
    const auto on_failed = [=, this](Refusal) { publish_in_turn(attempt, next_shard, {}); };
    const std::string encoded_step = protobuf::encode<proto::CommitStep>(
        CommitStep{.kind = Kind::kFinish, .id = attempt->id, .is_committed = true});
    Operation finish{OperationType::kCommitStep, 0, {encoded_step}};
    finish.preceding_message = last_message;
    record_commit_step_ticket(next_shard,
                              store_.propose(next_shard, std::move(finish),
                                             proposal_waiters_.create_waiter(on_done, on_failed)));
  }

  // Tells the other participants that the transaction has committed, and replies to the client. A
  // read-only participant has nothing to apply, so it only releases its locks.
  void on_committed(const AttemptPtr& attempt) {
    const auto shard_has_writes = [&](GroupId shard) {
      return attempt->split_operation.parts_by_shard().at(shard).has_writes;
    };
    const auto reply_to_client = [attempt](bool is_commit_visible) {
      if (!is_commit_visible)
        return attempt->end_and_get_waiter().on_failed(Refusal::kOutcomeUnknown);
      Outcome outcome = attempt->split_operation.merged_outcome();
      if (attempt->last_publishing_shard != GroupId{}) {
        outcome.integer = static_cast<std::int64_t>(attempt->last_publishing_shard.value);
        outcome.detail = Index{attempt->operation_without_arguments.preceding_message.number};
      }
      attempt->end_and_get_waiter().on_done(outcome);
    };
    if (attempt->split_operation.is_broadcast())
      return finish_participants(attempt->id, attempt->decision_shard, attempt->locked_shards,
                                 shard_has_writes, reply_to_client);
    finish_participants(attempt->id, attempt->decision_shard, attempt->locked_shards,
                        shard_has_writes);
    reply_to_client(true);
  }

  // ---- kPreparing and kDeciding

  // Proposes a prepare or commit entry to `shard`, with that shard's share of the commands.
  WriteTicket propose_shard_commands(CommitAttempt& attempt, GroupId shard, CommitStep step,
                                     Waiter& waiter) {
    const SplitTransaction::ShardPart& part = attempt.split_operation.parts_by_shard().at(shard);
    step.id = attempt.id;
    step.lock_priority = attempt.lock_priority;
    step.extra_timeout_ms = attempt.extra_timeout_ms();
    step.is_slow = attempt.operation_without_arguments.step_budget == StepBudget::kLarge;
    step.is_broadcast = attempt.split_operation.is_broadcast();
    step.only_if_keys_absent = attempt.split_operation.is_msetnx();
    for (const GroupId other :
         step.kind == Kind::kCommit ? step.other_shards : std::vector{shard}) {
      if (attempt.split_operation.parts_by_shard().at(other).has_writes)
        step.writing_shards.push_back(other);
    }
    std::vector<CommandInDatabase> commands;
    commands.reserve(part.commands.size());
    for (const TransactionQueue::Words& words : part.commands) commands.push_back({0, &words});
    std::vector<std::string> number_text_buffers;
    const std::string encoded_step = protobuf::encode<proto::CommitStep>(step);
    Operation operation = attempt.operation_without_arguments;
    operation.type =
        has_scripts(operation.type) ? OperationType::kCommitScripts : OperationType::kCommitStep;
    operation.arguments = encode_transaction(part.watched_keys, commands, number_text_buffers);
    operation.arguments.insert(operation.arguments.begin(), encoded_step);
    operation.may_wait_for_locks = operation.may_wait_for_locks || shard == attempt.decision_shard;
    if (operation.random_seed != 0) operation.random_seed += shard.value;
    return store_.propose(shard, std::move(operation), waiter);
  }

  // Stores a shard's replies in its part of the transaction. Returns false if `outcome` has no
  // valid replies.
  [[nodiscard]] static bool try_record_shard_replies(CommitAttempt& attempt, GroupId shard,
                                                     const Outcome& outcome) {
    SplitTransaction::ShardPart& part = attempt.split_operation.parts_by_shard().at(shard);
    if (outcome.kind != Outcome::Kind::kReply ||
        !kv::is_valid_outcome(outcome, true, part.commands.size()))
      return false;
    part.encoded_replies = outcome.reply;
    return true;
  }

  // Returns the outcome to report for an aborted multi-shard operation. `shard_outcome` is the
  // outcome from the shard that did not execute its commands, and so caused the abort.
  [[nodiscard]] Outcome outcome_after_abort(const CommitAttempt& attempt,
                                            const Outcome& shard_outcome) {
    if (shard_outcome.kind == Outcome::Kind::kAborted)
      return attempt.split_operation.make_abort_outcome(shard_outcome);
    if (shard_outcome.kind == Outcome::Kind::kLimitExceeded) return shard_outcome;
    last_transaction_timestamp_ = std::max(
        last_transaction_timestamp_,
        static_cast<std::uint64_t>(shard_outcome.detail_as<Outcome::AbortCutoffTimestamp>()));
    return {Outcome::Kind::kRetry, 0, attempt.encoded_operation,
            shard_outcome.kind == Outcome::Kind::kRetry && shard_outcome.was_slow};
  }

  // Aborts the attempt: unlocks the participants, and passes `outcome` to the waiter. Runs again
  // for each participant that replies late, but notifies the waiter only once.
  void abort(CommitAttempt& attempt, const Outcome& outcome) {
    release_locks(attempt.id, std::exchange(attempt.locked_shards, {}));
    if (attempt.phase != CommitPhase::kEnded) attempt.end_and_get_waiter().on_done(outcome);
  }
  // Aborts the attempt: unlocks the participants, and passes `refusal` to the waiter. If `refusal`
  // means "outcome unknown", passes kNotLeader instead, because an aborted attempt has certainly
  // changed nothing.
  void abort(CommitAttempt& attempt, Refusal refusal) {
    raft::require(attempt.phase != CommitPhase::kDeciding || !may_have_run(refusal),
                  "a transaction is aborted that may be committed");
    release_locks(attempt.id, std::exchange(attempt.locked_shards, {}));
    if (attempt.phase != CommitPhase::kEnded)
      attempt.end_and_get_waiter().on_failed(may_have_run(refusal) ? Refusal::kNotLeader : refusal);
  }

  // ---- After the decision. Any node may take these steps, and repeat them.

  // Tells all participants of a committed transaction to apply it and release their locks.
  // `shard_has_writes` says whether a participant has changes to apply. Calls
  // `on_finished` with true if all participants have finished, and otherwise with false.
  void finish_participants(
      TransactionId id, GroupId decision_shard, const std::vector<GroupId>& participants,
      const std::function<bool(GroupId)>& shard_has_writes,
      const std::function<void(bool)>& on_finished = [](bool) {}) {
    // Counts the outstanding replies of the participants, and records whether all succeeded.
    struct ParticipantReplyTally {
      std::size_t pending_reply_count;
      bool have_all_succeeded = true;
    };
    const auto tally =
        std::make_shared<ParticipantReplyTally>(ParticipantReplyTally{participants.size() + 1});
    const auto on_participant_done = [=, this](bool ok) {
      tally->have_all_succeeded = tally->have_all_succeeded && ok;
      if (--tally->pending_reply_count != 0) return;
      if (tally->have_all_succeeded) finished_ids_by_decision_shard_[decision_shard].push_back(id);
      on_finished(tally->have_all_succeeded);
    };
    for (const GroupId shard : participants) {
      propose_with_retries(
          shard, {.kind = Kind::kFinish, .id = id, .is_committed = shard_has_writes(shard)},
          [on_participant_done](const Outcome* outcome) {
            on_participant_done(outcome != nullptr);
          });
    }
    on_participant_done(true);
  }

  // Resolves an in-doubt transaction. Proposes kAbort to the decision shard. The reply
  // says whether the transaction had already committed. The participants then commit or abort
  // accordingly.
  void resolve_in_doubt(TransactionId id, GroupId decision_shard,
                        const std::vector<GroupId>& participants) {
    if (decision_shard == GroupId{}) return release_locks(id, participants);
    propose_with_retries(
        decision_shard, {.kind = Kind::kAbort, .id = id}, [=, this](const Outcome* abort_outcome) {
          if (abort_outcome == nullptr) return;
          for (const GroupId shard : participants)
            propose_with_retries(
                shard,
                {.kind = Kind::kFinish, .id = id, .is_committed = abort_outcome->integer == 1});
        });
  }

  // Proposes a two-phase commit entry to `shard`, and retries for up to kTransactionMs.
  // Calls `on_result` with the outcome, or with null if no attempt has succeeded.
  void propose_with_retries(
      GroupId shard, const CommitStep& step,
      const CallbackWaiters::OutcomeOrNullCallback& on_result = [](const Outcome*) {},
      std::uint64_t deadline_ms = 0) {
    if (deadline_ms == 0) deadline_ms = clock_.now_ms() + timeouts::kTransactionMs;
    if (store_.routing_table().find_group(shard) == nullptr)
      return on_result(nullptr);  // the shard map is stale
    // A shard that the cluster no longer uses has nothing to commit or unlock, so report success.
    if (const Outcome success_outcome; store_.routing_table().find_group(shard)->is_abandoned)
      return on_result(&success_outcome);
    Waiter& waiter = proposal_waiters_.create_waiter(
        [on_result](const Outcome& outcome) { on_result(&outcome); },
        [=, this](Refusal) {
          if (clock_.now_ms() >= deadline_ms) return on_result(nullptr);
          store_.run_on_shard_change_or_tick(
              shard, [=, this] { propose_with_retries(shard, step, on_result, deadline_ms); });
        });
    const std::string encoded_step = protobuf::encode<proto::CommitStep>(step);
    record_commit_step_ticket(
        shard, store_.propose(shard, {OperationType::kCommitStep, 0, {encoded_step}}, waiter));
  }

  // Stores the ticket of the latest commit step proposed to `shard`. Ignores a rejected proposal.
  void record_commit_step_ticket(GroupId shard, WriteTicket ticket) {
    if (!ticket.was_refused()) last_commit_step_tickets_.at(shard.value) = ticket;
  }

  // Completes transactions that have been open in a local shard for too long. The
  // shard's leader acts after kTransactionMs. A caught-up follower waits 1.5 times as long.
  void resolve_stalled_transactions(const std::vector<ShardWithOpenTransactions>& shards) {
    const std::uint64_t now_ms = clock_.now_ms();
    const auto previous_timers = std::exchange(stall_timer_started_at_ms_, {});
    for (const ShardWithOpenTransactions& shard : shards) {
      const auto try_restart_expired_timer = [&](TransactionId id, std::uint64_t extra_timeout_ms) {
        const auto found = previous_timers.find({shard.id, id});
        const std::uint64_t timer_started_at_ms =
            found == previous_timers.end() ? now_ms : found->second;
        const std::uint64_t deadline_ms =
            timer_started_at_ms + timeouts::kTransactionMs + extra_timeout_ms;
        const bool has_timed_out =
            shard.is_leader
                ? now_ms >= deadline_ms
                : shard.is_caught_up && now_ms >= deadline_ms + timeouts::kTransactionMs / 2;
        stall_timer_started_at_ms_[{shard.id, id}] = has_timed_out ? now_ms : timer_started_at_ms;
        return has_timed_out;
      };
      for (const auto& transaction : shard.access_state->prepared_transactions) {
        const std::uint64_t coordinator = transaction->step.id.coordinator_token;
        const bool is_abandoned =
            shard.is_leader && coordinator != coordinator_id_ && !is_connected_(coordinator);
        if (try_restart_expired_timer(transaction->step.id,
                                      is_abandoned ? 0 : transaction->step.extra_timeout_ms))
          resolve_in_doubt(transaction->step.id, transaction->step.decision_shard, {shard.id});
      }
      for (const auto& transaction : shard.access_state->committed_transactions) {
        if (try_restart_expired_timer(transaction->step.id, 0))
          finish_participants(transaction->step.id, shard.id, transaction->step.other_shards,
                              [](GroupId) { return true; });
      }
    }
  }

  ReplicatedStore& store_;
  const NodeClock& clock_;
  const std::uint64_t coordinator_id_;
  const std::function<bool(std::uint64_t)> is_connected_;
  std::uint64_t last_transaction_timestamp_ = 0;
  // Holds the callbacks that wait for the outcomes of this coordinator's proposals.
  CallbackWaiters proposal_waiters_;
  // The last two-phase commit entry that this coordinator has proposed to each shard.
  std::array<WriteTicket, kMaxGroups> last_commit_step_tickets_{};
  // Finished transactions, by decision shard. The next tick() tells the shards to delete the commit
  // decisions of these transactions.
  std::map<GroupId, std::vector<TransactionId>> finished_ids_by_decision_shard_;
  // When this node first saw each open transaction, or last tried to complete it.
  std::map<std::pair<GroupId, TransactionId>, std::uint64_t> stall_timer_started_at_ms_;
};

}  // namespace seshat

#endif  // SESHAT_NODE_COORDINATOR_HPP

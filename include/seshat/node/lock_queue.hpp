// SPDX-License-Identifier: Apache-2.0
// seshat/node/lock_queue.hpp - holds operations on a shard's leader until their keys are unlocked.
//
// Operations wait outside the log, in order of arrival. An operation is appended directly after the
// entry that unlocks its keys. A stream of transactions therefore can't starve the operation.
//
// Deadlock: a transaction gives up instead of waiting for a transaction with a higher lock priority
// ("wait-die"; Rosenkrantz, Stearns and Lewis, 1978). The priority (CommitStep::lock_priority)
// grows with the time that a request has waited. Transactions with priority 0 may wait for each
// other. Their waits can't form a cycle, because such a transaction never waits in one shard while
// it holds locks in a higher-numbered one.
//
// Slow writes (StepBudget::kLarge) also wait here, while the log has an unapplied one. A write that
// has waited for kLockWaitMs returns to its node, which sends it again only if its client still waits.
// It then gets its place back, because slow writes are ordered by Operation::first_attempt_index.
//
// Invariants: 1. Each Waiter is called once: by this queue, or by the Replica after the append.
//             2. Only a leader has queued operations.
//
// The queue only avoids retries, and is not needed for correctness. The state machine checks the
// locks again when it applies an entry (kv/shards/access_state.hpp).
//
// Bounds:  at most kMaxQueuedOperations operations wait, each for at most kLockWaitMs. An operation
//          that exceeds a limit gets the outcome kRetry.
// Threads: the event loop only.
#ifndef SESHAT_NODE_LOCK_QUEUE_HPP
#define SESHAT_NODE_LOCK_QUEUE_HPP

#include <algorithm>
#include <deque>
#include <functional>
#include <list>
#include <string>
#include <vector>

#include "seshat/base/timeouts.hpp"
#include "seshat/cluster/replica.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/kv/shards/read_write_sets.hpp"

namespace seshat {

// Holds operations on a shard's leader until their keys are unlocked, then appends them to the log.
class LockQueue {
 public:
  using AppendToLog = std::function<Index(Operation, Waiter&)>;

  LockQueue(const PublishedAccessState& access_state, const Clock& clock, AppendToLog append)
      : access_state_(access_state), clock_(clock), append_to_log_(std::move(append)) {}

  // Returns whether `operation` must be proposed through this queue.
  [[nodiscard]] static bool is_required_for(const Operation& operation) {
    return operation.may_wait_for_locks || is_two_phase_commit_step(operation.type);
  }
  [[nodiscard]] bool is_idle() const {
    return queue_.empty() && unapplied_lock_entries_.empty() && slow_entry_index_ == Index{};
  }

  // Fails the queued slow scripts, and later those whose first attempt is in the log up to
  // `last_index`. The outcome has the number of failed writes, and says whether one is running.
  [[nodiscard]] Outcome drop_slow_writes(Index last_index) {
    last_killed_index_ = last_index;
    std::vector<Waiter*> waiters;
    std::erase_if(queue_, [&](const QueuedOperation& queued) {
      const bool is_dropped = queued.is_slow && queued.has_script;
      if (is_dropped) waiters.push_back(queued.waiter);
      return is_dropped;
    });
    for (Waiter* waiter : waiters) waiter->on_done(killed_outcome());
    return {Outcome::Kind::kInteger, std::ssize(waiters), {}, slow_entry_index_ != Index{}};
  }

  // Appends the operation to the log, and returns its index. If its keys are locked or moving,
  // queues or refuses the operation instead, and returns 0.
  Index append_or_enqueue(Operation operation, Waiter& waiter) {
    if (has_scripts(operation.type) && operation.first_attempt_index != Index{} &&
        operation.first_attempt_index <= last_killed_index_) {
      waiter.on_done(killed_outcome());
      return {};
    }
    const std::optional<MoveStep> move_step = decode_move_step(operation);
    QueuedOperation queued{
        move_step ? read_write_set_of(move_step->keys) : read_write_set_of(operation),
        decode_commit_step(operation),
        move_step.has_value(),
        operation.routing_epoch,
        &waiter,
        clock_.now_ms() + timeouts::kLockWaitMs,
        operation.step_budget == StepBudget::kLarge,
        has_scripts(operation.type),
        operation.first_attempt_index};
    const ShardAccessState::AccessDecision access_decision = check_key_access(queued, queue_.end());
    if (access_decision == ShardAccessState::AccessDecision::kAllowed)
      return append_to_log(std::move(operation), queued);
    queued.encoded_operation = codec::encode(operation);
    const bool should_enqueue = access_decision == ShardAccessState::AccessDecision::kWait &&
                                operation.may_wait_for_locks &&
                                queue_.size() < kMaxQueuedOperations;
    if (should_enqueue) {
      const auto is_later_slow_write = [&](const QueuedOperation& other) {
        return queued.is_slow && other.is_slow && queued.first_attempt_index != Index{} &&
               other.first_attempt_index > queued.first_attempt_index;
      };
      const auto position = std::ranges::find_if(queue_, is_later_slow_write);
      queue_.insert(position, std::move(queued));
    } else {
      reply_with_retry(queued);
    }
    return {};
  }

  // Appends the queued operations that can run now, and fails those that can't wait any longer.
  // Call it in each iteration of the event loop, unless is_idle().
  void recheck_queued_operations(bool is_leader, Index applied_index) {
    if (slow_entry_index_ != Index{} && (!is_leader || slow_entry_index_ <= applied_index)) {
      slow_entry_index_ = {};
      have_locks_changed_ = true;
    }
    if (!is_leader) {
      unapplied_lock_entries_.clear();
      for (QueuedOperation& queued : std::exchange(queue_, {}))
        queued.take_waiter().on_failed(Refusal::kNotLeader);
      return;
    }
    for (;
         !unapplied_lock_entries_.empty() && unapplied_lock_entries_.front().index <= applied_index;
         unapplied_lock_entries_.pop_front())
      have_locks_changed_ = true;
    const std::uint64_t access_state_version = access_state_.current()->version;
    const bool needs_recheck =
        std::exchange(last_access_state_version_, access_state_version) != access_state_version ||
        (!queue_.empty() &&
         std::ranges::any_of(queue_, [now_ms = clock_.now_ms()](const auto& queued) {
           return queued.deadline_ms <= now_ms;
         }));
    if (std::exchange(have_locks_changed_, false) || needs_recheck) process_queue();
  }

 private:
  static constexpr std::size_t kMaxQueuedOperations = 512;

  struct QueuedOperation {
    ReadWriteSet read_write_set;
    std::optional<CommitStep> commit_step;  // set if the operation is part of a two-phase commit
    bool is_move_step;
    std::uint64_t routing_epoch;
    Waiter* waiter;
    std::uint64_t deadline_ms;
    bool is_slow;
    bool has_script;
    Index first_attempt_index;
    std::string encoded_operation = {};
    // The operation waits for a lock, rather than for keys to move between shards.
    bool waits_for_lock = false;

    [[nodiscard]] Waiter& take_waiter() {
      raft::require(waiter != nullptr, "an operation has left the queue twice");
      return *std::exchange(waiter, nullptr);
    }
  };
  using Queue = std::list<QueuedOperation>;

  // Returns whether the queued operation can run (kAllowed), must wait (kWait), or must be retried
  // by its proposer (kReroute). `position` is the operation's place in the queue. The prepare step
  // of a two-phase commit never overtakes earlier operations that wait for the same locks.
  [[nodiscard]] ShardAccessState::AccessDecision check_key_access(QueuedOperation& queued,
                                                                  Queue::iterator position) const {
    const ShardAccessState& access_state = *access_state_.current();
    const ShardAccessState::AccessDecision access_decision =
        queued.is_move_step
            ? ShardAccessState::AccessDecision::kAllowed
            : access_state.check_ownership(queued.read_write_set, queued.routing_epoch);
    queued.waits_for_lock = false;
    // Avoid a deadlock: a transaction that locks all shards must not wait for a move of keys. The
    // move can't finish while its target shard is locked.
    if (access_decision == ShardAccessState::AccessDecision::kWait && queued.commit_step &&
        queued.commit_step->is_broadcast)
      return ShardAccessState::AccessDecision::kReroute;
    if (access_decision != ShardAccessState::AccessDecision::kAllowed) return access_decision;
    if (queued.is_slow && slow_entry_index_ != Index{})
      return ShardAccessState::AccessDecision::kWait;
    bool is_blocked_by_higher_priority = false;
    const auto record_if_conflicting = [&](const ReadWriteSet& read_write_set,
                                           const CommitStep* other_step) {
      if (!read_write_set.conflicts_with(queued.read_write_set) ||
          (other_step != nullptr && has_pending_unlock(other_step->id)))
        return;
      queued.waits_for_lock = true;
      is_blocked_by_higher_priority =
          is_blocked_by_higher_priority || (other_step != nullptr && queued.commit_step &&
                                            has_higher_priority(*other_step, *queued.commit_step));
    };
    for (const OpenTransaction& transaction : unapplied_lock_entries_)
      record_if_conflicting(transaction.locks, &transaction.step);
    for (const auto& transaction : access_state.prepared_transactions)
      record_if_conflicting(transaction->locks, &transaction->step);
    const bool takes_locks =
        queued.commit_step && queued.commit_step->kind == CommitStep::Kind::kPrepare;
    for (auto earlier_operation = queue_.begin(); takes_locks && earlier_operation != position;
         ++earlier_operation) {
      if (earlier_operation->waits_for_lock)
        record_if_conflicting(
            earlier_operation->read_write_set,
            earlier_operation->commit_step ? &*earlier_operation->commit_step : nullptr);
    }
    if (is_blocked_by_higher_priority) return ShardAccessState::AccessDecision::kReroute;
    return queued.waits_for_lock ? ShardAccessState::AccessDecision::kWait
                                 : ShardAccessState::AccessDecision::kAllowed;
  }

  // Returns whether the first transaction has priority over the second in a lock conflict. The
  // higher lock priority wins, then the lower id. Priority 0 never wins.
  [[nodiscard]] static bool has_higher_priority(const CommitStep& first, const CommitStep& second) {
    return first.lock_priority != 0 &&
           std::tie(first.lock_priority, second.id) > std::tie(second.lock_priority, first.id);
  }

  // Returns whether the log has an unapplied entry that releases the locks of transaction `id`.
  [[nodiscard]] bool has_pending_unlock(TransactionId id) const {
    return std::ranges::any_of(unapplied_lock_entries_, [&](const auto& entry) {
      return entry.step.id == id && entry.step.kind == CommitStep::Kind::kFinish;
    });
  }
  // Appends the operation to the Raft log, and returns the entry's index. Returns 0 if the
  // operation was refused. An entry that takes or releases locks is remembered until it is applied.
  Index append_to_log(Operation operation, QueuedOperation& queued) {
    // kFinish runs the prepared commands again. It must not wait, but it is as slow as they were.
    if (queued.commit_step && queued.commit_step->is_committed) {
      const OpenTransaction* prepared = ShardAccessState::find_transaction(
          access_state_.current()->prepared_transactions, queued.commit_step->id);
      queued.is_slow = prepared != nullptr && prepared->step.is_slow;
      if (queued.is_slow) operation.step_budget = StepBudget::kLarge;
    }
    const Index index = append_to_log_(std::move(operation), queued.take_waiter());
    if (queued.is_slow && index != Index{}) slow_entry_index_ = index;
    if (index == Index{} || !queued.commit_step ||
        queued.commit_step->kind > CommitStep::Kind::kFinish)
      return index;
    have_locks_changed_ =
        have_locks_changed_ || queued.commit_step->kind == CommitStep::Kind::kFinish;
    unapplied_lock_entries_.push_back(
        {*queued.commit_step, index, std::move(queued.read_write_set)});
    return index;
  }
  [[nodiscard]] static Outcome killed_outcome() {
    return {.kind = Outcome::Kind::kLimitExceeded, .detail = Outcome::kKilled};
  }
  // Replies kRetry without running the operation.
  static void reply_with_retry(QueuedOperation& queued) {
    queued.take_waiter().on_done({Outcome::Kind::kRetry, 0, std::move(queued.encoded_operation)});
  }
  // Appends each queued operation that can run now, and refuses those that must be retried or have
  // timed out. The operations' callbacks may add to the queue during the loop.
  void process_queue() {
    for (auto position = queue_.begin(); position != queue_.end();) {
      const ShardAccessState::AccessDecision access_decision =
          check_key_access(*position, position);
      if (access_decision == ShardAccessState::AccessDecision::kWait &&
          clock_.now_ms() < position->deadline_ms) {
        ++position;
        continue;
      }
      QueuedOperation queued = std::move(*position);
      position = queue_.erase(position);
      if (access_decision == ShardAccessState::AccessDecision::kAllowed) {
        append_to_log(*codec::decode_operation(queued.encoded_operation), queued);
      } else {
        reply_with_retry(queued);
      }
    }
  }

  const PublishedAccessState& access_state_;  // the shard's current locks and key ownership
  const Clock& clock_;
  const AppendToLog append_to_log_;
  Queue queue_;
  Index slow_entry_index_;  // 0 unless a slow write is in the log, and not applied
  Index last_killed_index_;
  std::deque<OpenTransaction> unapplied_lock_entries_;  // entries that lock or unlock keys
  // The version of `access_state_` that this queue saw last. It is used to detect changes.
  std::uint64_t last_access_state_version_ = 0;
  bool have_locks_changed_ = false;
};

}  // namespace seshat

#endif  // SESHAT_NODE_LOCK_QUEUE_HPP

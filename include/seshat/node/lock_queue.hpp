// SPDX-License-Identifier: Apache-2.0
// seshat/node/lock_queue.hpp - lets operations wait for locks on the leader of a shard, outside its log.
//
// They wait in the order of their arrival. An operation is appended directly after the entry that
// unlocks its keys, so a stream of transactions can't starve it.
//
// Deadlock: a step of a transaction does not wait for a transaction of a higher rank, but gives up
// ("wait-die"; Rosenkrantz, Stearns and Lewis, 1978). The rank grows with the time that a request
// has waited. Transactions of rank 0 may wait for each other. They can't deadlock, because one that
// holds locks waits only in its highest shard.
//
// Invariants: 1. Each waiter is called once, here or by the log. 2. Only a leader keeps waiters.
//
// This only saves retries. Whether an entry runs is decided when it is applied (kv/shards/guard.hpp).
//
// Bounds:  kMaxWaiting operations, each for kMaxWaitMs. Beyond that, the outcome is kRetry.
// Threads: the loop.
#ifndef SESHAT_NODE_LOCK_QUEUE_HPP
#define SESHAT_NODE_LOCK_QUEUE_HPP

#include <deque>
#include <functional>
#include <list>
#include <string>

#include "seshat/cluster/replica.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/kv/shards/read_write_sets.hpp"

namespace seshat {

class LockQueue {
 public:
  using Append = std::function<Index(Operation, Waiter&)>;

  LockQueue(const SharedGuard& guard, const Clock& clock, Append append)
      : guard_(guard), clock_(clock), append_(std::move(append)) {}

  // Returns whether `operation` must be proposed through this queue.
  [[nodiscard]] static bool applies_to(const Operation& operation) {
    return operation.awaits_locks || is_commit_step(operation.type);
  }
  [[nodiscard]] bool is_idle() const { return waiting_.empty() && unapplied_.empty(); }

  // Appends the operation to the log if its keys are neither locked nor moving, and returns its log
  // index. Returns 0 if the operation was queued or refused.
  Index propose(Operation operation, Waiter& waiter) {
    const std::optional<MoveStep> closing = move_step_of(operation);
    QueuedOperation next{closing ? read_write_set_of(closing->keys) : read_write_set_of(operation),
                         commit_step_of(operation),
                         closing.has_value(),
                         operation.routing_epoch,
                         &waiter,
                         clock_.now_ms() + kMaxWaitMs};
    const Guard::Verdict verdict = check(next, waiting_.end());
    if (verdict == Guard::Verdict::kFree) return append(std::move(operation), next);
    next.operation = codec::encode(operation);
    const bool waits =
        verdict == Guard::Verdict::kWait && operation.awaits_locks && waiting_.size() < kMaxWaiting;
    if (waits) {
      waiting_.push_back(std::move(next));
    } else {
      refuse(next);
    }
    return {};
  }

  // Appends the queued operations that can run now, and fails those that can't wait any longer.
  // Call it in each iteration of the event loop, unless is_idle().
  void update(bool leads, Index applied) {
    if (!leads) {
      unapplied_.clear();
      for (QueuedOperation& each : std::exchange(waiting_, {}))
        each.take_waiter().failed(Refusal::kNotLeader);
      return;
    }
    for (; !unapplied_.empty() && unapplied_.front().index <= applied; unapplied_.pop_front())
      has_changed_ = true;
    const std::uint64_t version = guard_.current()->version;
    const bool is_due = std::exchange(version_, version) != version ||
                        (!waiting_.empty() && waiting_.front().until_ms <= clock_.now_ms());
    if (std::exchange(has_changed_, false) || is_due) process_queue();
  }

 private:
  static constexpr std::size_t kMaxWaiting = 512;
  static constexpr std::uint64_t kMaxWaitMs = 500;

  struct QueuedOperation {
    ReadWriteSet used;
    std::optional<CommitStep> step;  // set if the operation is part of a two-phase commit
    bool is_closing;
    std::uint64_t routing_epoch;
    Waiter* waiter;
    std::uint64_t until_ms;
    std::string operation = {};
    bool is_locked = false;  // the operation waits for a lock, not for a move of keys

    [[nodiscard]] Waiter& take_waiter() {
      raft::require(waiter != nullptr, "an operation has left the queue twice");
      return *std::exchange(waiter, nullptr);
    }
  };
  using Queue = std::list<QueuedOperation>;

  // Returns whether `next` can run (kFree), must wait (kWait) or must be retried from the start
  // (kMoved). `place` is its position in the queue. The prepare of a two-phase commit does not
  // overtake earlier operations that wait for the same locks.
  [[nodiscard]] Guard::Verdict check(QueuedOperation& next, Queue::iterator place) const {
    const Guard& guard = *guard_.current();
    const Guard::Verdict verdict = next.is_closing
                                       ? Guard::Verdict::kFree
                                       : guard.check_ownership(next.used, next.routing_epoch);
    next.is_locked = false;
    // A transaction over all shards must not wait for a move of keys. It would keep the move's
    // target shard locked, which blocks the move.
    if (verdict == Guard::Verdict::kWait && next.step && next.step->is_broadcast)
      return Guard::Verdict::kMoved;
    if (verdict != Guard::Verdict::kFree) return verdict;
    bool gives_up = false;
    const auto check_conflict = [&](const ReadWriteSet& used, const CommitStep* other) {
      if (!used.conflicts_with(next.used) || (other != nullptr && is_finishing(other->id))) return;
      next.is_locked = true;
      gives_up = gives_up || (other != nullptr && next.step && outranks(*other, *next.step));
    };
    for (const OpenTransaction& other : unapplied_) check_conflict(other.locks, &other.step);
    for (const auto& other : guard.prepared) check_conflict(other->locks, &other->step);
    const bool takes_locks = next.step && next.step->kind == CommitStep::Kind::kPrepare;
    for (auto other = waiting_.begin(); takes_locks && other != place; ++other) {
      if (other->is_locked) check_conflict(other->used, other->step ? &*other->step : nullptr);
    }
    if (gives_up) return Guard::Verdict::kMoved;
    return next.is_locked ? Guard::Verdict::kWait : Guard::Verdict::kFree;
  }

  [[nodiscard]] static bool outranks(const CommitStep& one, const CommitStep& other) {
    return one.rank != 0 && std::tie(one.rank, other.id) > std::tie(other.rank, one.id);
  }

  [[nodiscard]] bool is_finishing(TransactionId id) const {
    return std::ranges::any_of(unapplied_, [&](const auto& each) {
      return each.step.id == id && each.step.kind == CommitStep::Kind::kFinish;
    });
  }
  Index append(Operation operation, QueuedOperation& next) {
    const Index index = append_(std::move(operation), next.take_waiter());
    if (index == Index{} || !next.step || next.step->kind > CommitStep::Kind::kFinish) return index;
    has_changed_ = has_changed_ || next.step->kind == CommitStep::Kind::kFinish;
    unapplied_.push_back({*next.step, index, std::move(next.used)});
    return index;
  }
  static void refuse(QueuedOperation& next) {
    next.take_waiter().done({Outcome::Kind::kRetry, 0, std::move(next.operation)});
  }
  // Appends each queued operation that can run now, and refuses those that must be retried or have
  // timed out. The operations' callbacks may add to the queue during the loop.
  void process_queue() {
    for (auto at = waiting_.begin(); at != waiting_.end();) {
      const Guard::Verdict verdict = check(*at, at);
      if (verdict == Guard::Verdict::kWait && clock_.now_ms() < at->until_ms) {
        ++at;
        continue;
      }
      QueuedOperation next = std::move(*at);
      at = waiting_.erase(at);
      if (verdict == Guard::Verdict::kFree) {
        append(*codec::decode_operation(next.operation), next);
      } else {
        refuse(next);
      }
    }
  }

  const SharedGuard& guard_;  // the shard's current locks and key ownership
  const Clock& clock_;
  const Append append_;
  Queue waiting_;
  std::deque<OpenTransaction> unapplied_;  // unapplied log entries that lock or unlock keys
  std::uint64_t version_ = 0;              // version of `guard_` at the last update()
  bool has_changed_ = false;
};

}  // namespace seshat

#endif  // SESHAT_NODE_LOCK_QUEUE_HPP

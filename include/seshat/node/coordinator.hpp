// SPDX-License-Identifier: Apache-2.0
// seshat/node/coordinator.hpp - makes an operation over several shards atomic, by a two-phase commit.
//
//   1. participants   kPrepare: check, and lock the keys
//   2. home           kCommit: runs its own part. This entry is the decision ──> the client's reply
//   3. participants   kFinish: run their parts, and unlock
//   4. home           kForget
//
// Home is the shard with the highest number. kv/shards/commit_steps.hpp applies the entries. The reply
// need not wait for step 3, because the keys stay locked until then.
//
// Failures: the coordinator stores nothing. The leader of a shard that has had a transaction for
//           kPatienceMs completes it: it proposes kAbort to home, and follows whatever home has logged
//           first. No timer decides.
// Deadlock: the first attempt asks all participants at once, and gives up at a lock. Later attempts
//           wait for locks, but take them in the order of the shards.
// Threads:  the loop.
#ifndef SESHAT_NODE_COORDINATOR_HPP
#define SESHAT_NODE_COORDINATOR_HPP

#include <functional>
#include <map>
#include <memory>
#include <vector>

#include "seshat/cluster/callback_waiters.hpp"
#include "seshat/kv.hpp"
#include "seshat/kv/shards/transaction_parts.hpp"
#include "seshat/node/groups.hpp"

namespace seshat {

class Coordinator {
 public:
  static constexpr std::uint64_t kPatienceMs = 2'000;

  // `origin`: a random number.
  Coordinator(ReplicatedStore& store, const Groups& groups, const NodeClock& clock,
              std::uint64_t origin)
      : store_(store), groups_(groups), clock_(clock), origin_(origin) {}

  // Makes one attempt. The waiter is called as by Replica::propose.
  void commit(const Operation& operation, Waiter& waiter) {
    if (operation.layout != store_.routing().layout())
      return waiter.done({Outcome::Kind::kRetry, 0, codec::encode(operation)});
    const auto attempt = std::make_shared<Attempt>(next_id(), operation, store_.routing(), waiter);
    attempt->home = attempt->divided.parts().rbegin()->first;
    prepare_next(attempt);
  }
  [[nodiscard]] WriteMark last_step(GroupId shard) const { return last_steps_.at(shard.value); }

  // Stops the writes of all shards until release(), or for about kPatienceMs. They have no
  // transaction under way when the waiter gets kOk.
  void hold_writes(TransactionId id, Waiter& waiter) {
    const Operation nothing{.type = OperationType::kTransaction,
                            .arguments = {"0"},
                            .layout = store_.routing().layout(),
                            .awaits_locks = true};
    const auto attempt = std::make_shared<Attempt>(id, nothing, store_.routing(), waiter);
    // All must answer first, so that one that hangs does not stop the others.
    const std::vector<GroupId> shards = store_.routing().shards();
    for (const GroupId shard : shards) {
      const auto answered = [=, this](const Outcome* outcome) {
        if (outcome == nullptr) return give_up(*attempt, nullptr, waiters_.refusal());
        attempt->divided.parts()[shard];
        if (attempt->divided.parts().size() == shards.size()) prepare_next(attempt);
      };
      (void)store_.propose(shard, {OperationType::kTime, 0, {}}, waiters_.add(answered));
    }
  }
  void release(TransactionId id, const std::vector<GroupId>& shards) {
    for (const GroupId shard : shards) finish(shard, id, false);
  }
  [[nodiscard]] TransactionId next_id() {
    return {stamp_ = std::max(stamp_ + 1, clock_.wall_ms() << 10), origin_};
  }

  void tick() {
    for (const auto& repeat : std::exchange(repeats_, {})) repeat();
    for (auto& [home, ids] : std::exchange(finished_, {}))
      insist(home, {.kind = Kind::kForget, .forgotten = std::move(ids)}, [](const Outcome&) {});
    complete_abandoned();
  }
  [[nodiscard]] bool is_idle() const {
    return repeats_.empty() && finished_.empty() && due_ms_.empty();
  }

 private:
  using Kind = CommitStep::Kind;
  using Done = std::function<void(const Outcome&)>;

  struct Attempt {
    Attempt(TransactionId its_id, const Operation& whole, const RoutingTable& routing,
            Waiter& its_waiter)
        : id(its_id),
          bytes(codec::encode(whole)),
          operation(*codec::decode_operation(bytes)),
          divided(whole, routing),
          waiter(its_waiter) {
      operation.arguments.clear();
    }

    const TransactionId id;
    const std::string bytes;
    Operation operation;  // without its arguments
    TransactionParts divided;
    Waiter& waiter;
    GroupId home;
    std::vector<GroupId> asked;  // participants
    std::vector<GroupId> prepared;
    std::size_t reply_bytes = 0;
    bool has_failed = false;
  };
  using AttemptPtr = std::shared_ptr<Attempt>;

  // ---- Steps 1 and 2
  void prepare_next(const AttemptPtr& attempt) {
    if (attempt->prepared.size() < attempt->asked.size()) return;
    std::vector<GroupId> next;
    for (const auto& [shard, part] : attempt->divided.parts()) {
      if (shard != attempt->home && (attempt->asked.empty() || shard > attempt->asked.back()))
        next.push_back(shard);
    }
    if (next.empty())
      return attempt->home == GroupId{} ? attempt->waiter.done({}) : decide(attempt);
    if (attempt->operation.awaits_locks) next.resize(1);
    attempt->asked.insert(attempt->asked.end(), next.begin(), next.end());
    for (const GroupId shard : next) {
      if (attempt->has_failed) return;
      send_part(
          *attempt, shard, {.kind = Kind::kPrepare, .home = attempt->home},
          [this, attempt, shard](const Outcome* outcome) { on_prepared(attempt, shard, outcome); });
    }
  }
  void on_prepared(const AttemptPtr& attempt, GroupId shard, const Outcome* outcome) {
    // Without kCommit, nothing is done, whatever has become of this step.
    const Refusal refusal =
        leaves_outcome_open(waiters_.refusal()) || waiters_.refusal() == Refusal::kReplyTooLarge
            ? Refusal::kNotLeader
            : waiters_.refusal();
    if (outcome == nullptr || outcome->kind == Outcome::Kind::kReply)
      attempt->prepared.push_back(shard);
    if (attempt->has_failed || !take_replies(*attempt, shard, outcome))
      return give_up(*attempt, outcome, refusal);
    attempt->reply_bytes += outcome->reply.size();
    const Outcome too_large{Outcome::Kind::kTooLarge};
    attempt->reply_bytes > attempt->operation.max_transaction_size_bytes
        ? give_up(*attempt, &too_large, refusal)
        : prepare_next(attempt);
  }
  void decide(const AttemptPtr& attempt) {
    const auto decided = [this, attempt](const Outcome* outcome) {
      const Refusal refusal = outcome != nullptr ? Refusal::kUnknown : waiters_.refusal();
      if (take_replies(*attempt, attempt->home, outcome)) {
        spread(attempt->id, attempt->home, attempt->prepared,
               [&](GroupId shard) { return attempt->divided.parts().at(shard).writes; });
        return attempt->waiter.done(attempt->divided.merged());
      }
      const bool may_be_committed =
          outcome != nullptr ? outcome->kind == Outcome::Kind::kReply
                             : leaves_outcome_open(refusal) || refusal == Refusal::kReplyTooLarge;
      if (!may_be_committed) return give_up(*attempt, outcome, refusal);
      ask_home(attempt->id, attempt->home, attempt->prepared);
      attempt->waiter.failed(refusal);
    };
    note_step(attempt->home,
              send_part(*attempt, attempt->home,
                        {.kind = Kind::kCommit, .others = attempt->prepared}, decided));
  }
  WriteMark send_part(Attempt& attempt, GroupId shard, CommitStep step,
                      CallbackWaiters::Callback done) {
    const TransactionParts::Part& part = attempt.divided.parts().at(shard);
    step.id = attempt.id;
    step.needs_absent_keys = attempt.divided.needs_absent_keys();
    std::vector<PlacedCommand> commands;
    commands.reserve(part.commands.size());
    for (const TransactionQueue::Words& words : part.commands) commands.push_back({0, &words});
    std::vector<std::string> numbers;
    const std::string head = protobuf::encode<proto::CommitStep>(step);
    Operation operation = attempt.operation;
    operation.type =
        has_scripts(operation.type) ? OperationType::kCommitScripts : OperationType::kCommitStep;
    operation.arguments = write_transaction(part.watched, commands, numbers);
    operation.arguments.insert(operation.arguments.begin(), head);
    operation.awaits_locks = operation.awaits_locks || shard == attempt.home;
    return store_.propose(shard, std::move(operation), waiters_.add(std::move(done)));
  }
  [[nodiscard]] static bool take_replies(Attempt& attempt, GroupId shard, const Outcome* outcome) {
    TransactionParts::Part& part = attempt.divided.parts().at(shard);
    if (outcome == nullptr || outcome->kind != Outcome::Kind::kReply ||
        !kv::is_outcome(*outcome, true, part.commands.size()))
      return false;
    part.replies = outcome->reply;
    return true;
  }
  // Only while it is certain that home does not commit.
  void give_up(Attempt& attempt, const Outcome* outcome, Refusal refusal) {
    release(attempt.id, std::exchange(attempt.prepared, {}));
    if (std::exchange(attempt.has_failed, true)) return;
    if (outcome == nullptr) return attempt.waiter.failed(refusal);
    if (outcome->kind == Outcome::Kind::kNone)
      return attempt.waiter.done(attempt.divided.not_executed(*outcome));
    if (outcome->kind == Outcome::Kind::kTooLarge) return attempt.waiter.done(*outcome);
    stamp_ = std::max(stamp_, static_cast<std::uint64_t>(outcome->integer));
    attempt.waiter.done({Outcome::Kind::kRetry, 0, attempt.bytes});
  }

  // ---- Steps 3 and 4
  // A part that only reads need not run again.
  void spread(TransactionId id, GroupId home, const std::vector<GroupId>& participants,
              const std::function<bool(GroupId)>& writes) {
    const auto left = std::make_shared<std::size_t>(participants.size() + 1);
    const auto finished = [this, id, home, left] {
      if (--*left == 0) finished_[home].push_back(id);
    };
    for (const GroupId shard : participants) finish(shard, id, writes(shard), finished);
    finished();
  }
  void finish(
      GroupId shard, TransactionId id, bool is_committed,
      const std::function<void()>& then = [] {}) {
    insist(shard, {.kind = Kind::kFinish, .id = id, .is_committed = is_committed},
           [then](const Outcome&) { then(); });
  }
  void ask_home(TransactionId id, GroupId home, const std::vector<GroupId>& participants) {
    if (home == GroupId{}) return release(id, participants);
    insist(home, {.kind = Kind::kAbort, .id = id}, [=, this](const Outcome& decision) {
      for (const GroupId shard : participants) finish(shard, id, decision.integer == 1);
    });
  }
  // Repeats the step with each tick, for kPatienceMs.
  void insist(GroupId shard, const CommitStep& step, const Done& done, std::uint64_t until_ms = 0) {
    if (until_ms == 0) until_ms = clock_.now_ms() + kPatienceMs;
    if (groups_.find(shard) == nullptr) return;  // this node has an old map
    Waiter& waiter = waiters_.add([=, this](const Outcome* outcome) {
      if (outcome != nullptr) return done(*outcome);
      if (clock_.now_ms() < until_ms)
        repeats_.emplace_back([=, this] { insist(shard, step, done, until_ms); });
    });
    const std::string head = protobuf::encode<proto::CommitStep>(step);
    note_step(shard, store_.propose(shard, {OperationType::kCommitStep, 0, {head}}, waiter));
  }
  void note_step(GroupId shard, WriteMark mark) {
    if (!mark.was_refused()) last_steps_.at(shard.value) = mark;
  }

  // Followers count the time, too, so that a new leader need not begin again.
  void complete_abandoned() {
    const std::uint64_t now_ms = clock_.now_ms();
    const auto before = std::exchange(due_ms_, {});
    for (const Shard* shard : groups_.shards()) {
      const std::shared_ptr<const Guard> guard = shard->guard().current();
      const auto is_due = [&](TransactionId id) {
        const auto known = before.find({shard->id(), id});
        const bool due =
            known != before.end() && known->second <= now_ms && shard->raft().is_leader();
        due_ms_[{shard->id(), id}] =
            due || known == before.end() ? now_ms + kPatienceMs : known->second;
        return due;
      };
      for (const auto& each : guard->prepared) {
        if (is_due(each->step.id)) ask_home(each->step.id, each->step.home, {shard->id()});
      }
      for (const auto& each : guard->committed) {
        if (is_due(each->step.id))
          spread(each->step.id, shard->id(), each->step.others, [](GroupId) { return true; });
      }
    }
  }

  ReplicatedStore& store_;
  const Groups& groups_;
  const NodeClock& clock_;
  const std::uint64_t origin_;
  std::uint64_t stamp_ = 0;
  CallbackWaiters waiters_;
  std::array<WriteMark, kMaxGroups> last_steps_{};
  std::vector<std::function<void()>> repeats_;
  std::map<GroupId, std::vector<TransactionId>> finished_;  // by their homes
  std::map<std::pair<GroupId, TransactionId>, std::uint64_t> due_ms_;
};

}  // namespace seshat

#endif  // SESHAT_NODE_COORDINATOR_HPP

// An operator who reshards, moves keys and cancels, and an SQL server that sends the batches of
// at_commit more than once.
#ifndef SESHAT_TESTS_SIM_MOVES_MOVER_HPP
#define SESHAT_TESTS_SIM_MOVES_MOVER_HPP

#include <optional>
#include <string>

#include "sim/cluster.hpp"
#include "sim/moves/bank.hpp"

namespace seshat::sim {

class Mover {
 public:
  Mover(World& world, const Scenario& scenario, Cluster& cluster)
      : world_(world), scenario_(scenario), cluster_(cluster), random_(world.random(0x30fe)) {}

  void start() {
    world_.after(random_.between(1, 3) * kSecond, [this] { request(); });
    send_batch();
    interfere();
  }
  void stop() { is_stopped_ = true; }

  // No running member has a lock, or a decision that it still must keep.
  [[nodiscard]] bool has_no_transactions() const {
    return std::ranges::all_of(cluster_.groups(), [this](GroupId group) {
      const Process* leader = cluster_.leading(group);
      if (leader == nullptr || group == kSystemGroup) return leader != nullptr;
      const ShardAccessState& guard =
          *leader->node().components().groups[group].access_state().current();
      return guard.prepared_transactions.empty() && guard.committed_transactions.empty();
    });
  }
  void check(const Ask& ask) const {
    const auto count = parse_number<std::uint64_t>(ask({"GET", kCounter}).text).value_or(0);
    must(count == batch_ || count + 1 == batch_, "at_commit",
         std::to_string(batch_) + " batches have run " + std::to_string(count) + " times");
  }

 private:
  static constexpr const char* kCounter = "outbox{k1}";

  [[nodiscard]] Process* any_process() {
    return cluster_.process(NodeId{random_.between(1, scenario_.nodes)});
  }

  void request() {
    if (is_stopped_) return;
    AdminRequest request{.action = AdminAction::kMove,
                         .node = {},
                         .force = true,
                         .shard = {random_.between(1, Scenario::kMostShards + 1)}};
    const Slot slot = slot_of(Bank::key("", random_.next()));
    request.keys =
        random_.chance(750) ? KeySet{{{slot, slot}}} : KeySet{{}, {scenario_.queue_database}};
    if (scenario_.has_budgets() && random_.chance(300))
      request.keys = {{}, {random_.chance(700) ? kCacheDatabase : kQuotaDatabase}};
    if (random_.chance(250)) request.action = AdminAction::kReshard;
    if (random_.chance(100)) request.action = AdminAction::kCancelMoves;
    request.shard_count = static_cast<std::uint32_t>(random_.between(1, Scenario::kMostShards));
    request.keeps_database_0_unsharded = random_.chance(150);
    if (Process* process = any_process()) process->administer(request, [](const CallReply&) {});
    world_.after(random_.between(50, 400) * kMillisecond, [this] { this->request(); });
  }

  // Takes steps that are allowed at any time, but that faults rarely cause.
  void interfere() {
    if (is_stopped_) return;
    world_.after(random_.between(5, 100) * kMillisecond, [this] { interfere(); });
    Process* process = any_process();
    if (process == nullptr) return;
    process->with_store([this, dice = random_.next()](ReplicatedStore& store) {
      if (!store.routing_table().has_shard_map()) return;
      const GroupId shard =
          store.routing_table().shards()[dice % store.routing_table().shards().size()];
      dice % 7 == 0 ? send_late_piece(store, shard) : lose_patience(store, shard);
    });
  }

  void send_late_piece(ReplicatedStore& store, GroupId shard) {
    const std::uint64_t last = store.access_state(shard).current()->ownership->move_number;
    if (last == 0) return;
    MoveStep step{.kind = MoveStep::Kind::kRows, .move_number = last - 1};
    MovedRow row;
    build_value_row_key(0, slot_of(kCounter), kCounter, row.key);
    row.append_to(step.rows);
    (void)store.propose(shard,
                        {OperationType::kMoveStep, 0, {protobuf::encode<proto::MoveStep>(step)}},
                        waiters_.create_waiter([](const Outcome*) {}));
  }

  void lose_patience(ReplicatedStore& store, GroupId shard) {
    const ShardAccessState::Transactions prepared_transactions =
        store.access_state(shard).current()->prepared_transactions;
    if (prepared_transactions.empty() ||
        store.routing_table().find_group(prepared_transactions[0]->step.decision_shard) == nullptr)
      return;
    const auto take = [this, &store](GroupId in, const CommitStep& step,
                                     CallbackWaiters::OutcomeOrNullCallback done) {
      (void)store.propose(
          in, {OperationType::kCommitStep, 0, {protobuf::encode<proto::CommitStep>(step)}},
          waiters_.create_waiter(std::move(done)));
    };
    const TransactionId id = prepared_transactions[0]->step.id;
    take(prepared_transactions[0]->step.decision_shard, {CommitStep::Kind::kAbort, id},
         [=](const Outcome* decision) {
           if (decision != nullptr && decision->integer == 0)
             take(shard, {CommitStep::Kind::kFinish, id}, [](const Outcome*) {});
         });
  }

  // Most answers are lost.
  void send_batch() {
    if (is_stopped_) return;
    world_.after(random_.between(20, 400) * kMillisecond, [this] { send_batch(); });
    Process* process = any_process();
    if (process == nullptr) return;
    process->with_store(
        [this, batch = batch_, is_heard = random_.chance(300)](ReplicatedStore& store) {
          if (!store.routing_table().has_shard_map()) return;
          const std::string number = std::to_string(batch);
          const Operation operation{.type = OperationType::kOutbox,
                                    .arguments = {"sql", number, "1", "0", "2", "INCR", kCounter},
                                    .max_value_size_bytes = 100,
                                    .routing_epoch = store.routing_table().routing_epoch()};
          (void)store.propose(
              store.routing_table().shard_of(0, slot_of(kCounter)), operation,
              waiters_.create_waiter([=, this](const Outcome* outcome) {
                if (is_heard && outcome != nullptr && outcome->kind == Outcome::Kind::kReply)
                  batch_ = std::max(batch_, batch + 1);
              }));
        });
  }

  World& world_;
  const Scenario& scenario_;
  Cluster& cluster_;
  Random random_;
  CallbackWaiters waiters_;
  std::uint64_t batch_ = 1;
  bool is_stopped_ = false;
};

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_MOVES_MOVER_HPP

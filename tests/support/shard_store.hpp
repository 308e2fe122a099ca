// SPDX-License-Identifier: Apache-2.0
// A ReplicatedStore with three shards: the key "b" is in shard 2, "c" in 3, and "a" in 4.
// The test decides when each of them commits, and moves the clock.
#ifndef SESHAT_TESTS_SUPPORT_SHARD_STORE_HPP
#define SESHAT_TESTS_SUPPORT_SHARD_STORE_HPP

#include "seshat/cluster/callback_waiters.hpp"
#include "seshat/cluster/move_plans.hpp"
#include "seshat/node/environment.hpp"
#include "support/machine_store.hpp"

namespace seshat::tests {

struct Answer final : Waiter {
  void on_done(const Outcome& its) override {
    REQUIRE(is_open());
    outcome = its;
  }
  void on_read_allowed() override {}
  void on_failed(Refusal its) override {
    REQUIRE(is_open());
    refusal = its;
  }
  [[nodiscard]] bool is_open() const { return !outcome && !refusal; }
  [[nodiscard]] bool is(Outcome::Kind kind) const { return outcome && outcome->kind == kind; }

  std::optional<Outcome> outcome;
  std::optional<Refusal> refusal;
};

inline Operation command_of(std::vector<std::string_view> words) {
  return {OperationType::kCommand, 0, std::move(words), 1 << 20, 1 << 20};
}

// Owns the bytes of a step of a transaction.
class StepOperation {
 public:
  explicit StepOperation(const CommitStep& step, TransactionQueue::Words words = {})
      : head_(protobuf::encode<proto::CommitStep>(step)), words_(std::move(words)) {}

  [[nodiscard]] Operation get() {
    Operation operation = command_of({});
    operation.type = OperationType::kCommitStep;
    operation.may_wait_for_locks = true;
    if (!words_.empty())
      operation.arguments = encode_transaction(
          std::vector<WatchedKey>(), std::vector<CommandInDatabase>{{0, &words_}}, numbers_);
    operation.arguments.insert(operation.arguments.begin(), head_);
    return operation;
  }

 private:
  std::string head_;
  TransactionQueue::Words words_;
  std::vector<std::string> numbers_;
};

class ShardStore final : public FakeStore, public NodeClock {
 public:
  MachineStore& operator[](std::uint64_t group) const { return groups_[group]; }
  [[nodiscard]] const ShardAccessState& guard_of(std::uint64_t group) const {
    return *access_state({group}).current();
  }

  void commit_all() {
    for (std::size_t count = 1; std::exchange(count, 0) != 0;) {
      for (auto& [id, group] : groups_) count += group.commit();
    }
  }
  // Also runs what was posted.
  void pass_ms(std::uint64_t ms) {
    now_ms_ += ms;
    for (const auto& work : std::exchange(posted_, {})) work();
  }
  Outcome run(std::uint64_t group, const Operation& operation) {
    Answer answer;
    propose({group}, operation, answer);
    groups_[group].commit();
    return answer.outcome.value();
  }
  Outcome run(std::uint64_t group, const MoveStep& step) {
    return run(group,
               Operation{OperationType::kMoveStep, 0, {protobuf::encode<proto::MoveStep>(step)}});
  }
  // Returns the number in the key, or -1 if the shard does not serve it now.
  int number(std::uint64_t group, std::string_view key, std::uint64_t routing_epoch = 0) {
    Operation operation = command_of({"incrby", key, "0"});
    operation.routing_epoch = routing_epoch;
    const Outcome outcome = run(group, operation);
    return outcome.kind == Outcome::Kind::kRetry ? -1 : std::stoi(outcome.reply.substr(1));
  }

  [[nodiscard]] std::uint64_t now_ms() const override { return now_ms_; }
  [[nodiscard]] std::uint64_t wall_clock_ms() const override { return now_ms_; }
  [[nodiscard]] std::chrono::steady_clock::time_point steady_now() const override { return {}; }

  [[nodiscard]] const RoutingTable& routing_table() const override { return routing_; }
  [[nodiscard]] std::optional<bool> is_leader_of(GroupId) const override { return is_leader; }
  [[nodiscard]] const PublishedAccessState& access_state(GroupId group) const override {
    return groups_[group.value].machine.access_state();
  }
  WriteTicket propose(GroupId group, Operation operation, Waiter& waiter) override {
    return groups_[group.value].propose(group, std::move(operation), waiter);
  }
  [[nodiscard]] bool can_read_now(GroupId, WriteTicket, bool) override { return true; }
  void notify_when_readable(GroupId, WriteTicket, bool, Waiter& waiter) override {
    waiter.on_read_allowed();
  }
  [[nodiscard]] const OrderedMap& cached_rows(GroupId group) const override {
    return groups_[group.value].map;
  }
  void read_from_disk(GroupId group, DiskReadKind,
                      std::function<void(const OrderedMap&)> work) override {
    work(ScannedMap(groups_[group.value].map));
  }
  void post(std::function<void()> work) override { posted_.push_back(std::move(work)); }
  [[nodiscard]] std::string format_refusal_error(GroupId, std::optional<Slot>, Refusal,
                                                 ClientPort) const override {
    return "ERR";
  }
  [[nodiscard]] bool is_disk_full(GroupId) const override { return false; }
  void send_admin_request(AdminRequest, std::function<void(CallReply)>) override {}

  void set_keys(GroupId id, const KeySet& keys) {
    ShardMap map = routing_.shard_map();
    move_plans::set_shard_keys(map, id, keys, 0);
    routing_ = RoutingTable(map);
  }
  void abandon(GroupId id) {
    ShardMap map = routing_.shard_map();
    std::ranges::find(map.shards, id, &GroupInfo::id)->is_abandoned = true;
    ++map.routing_epoch;
    routing_ = RoutingTable(map);
  }

  bool is_leader = true;

 private:
  RoutingTable routing_{initial_shard_map(3)};
  mutable std::map<std::uint64_t, MachineStore> groups_;
  std::vector<std::function<void()>> posted_;
  std::uint64_t now_ms_ = 1'000;
};

}  // namespace seshat::tests

#endif  // SESHAT_TESTS_SUPPORT_SHARD_STORE_HPP

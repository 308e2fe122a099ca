// SPDX-License-Identifier: Apache-2.0
// MoveSender: what it copies, and when it pauses or gives up.
#include "seshat/node/moves.hpp"

#include "support/shard_store.hpp"

namespace seshat::move_sender_test {
namespace {

using namespace tests;
using State = MoveReport::State;

// The slot of b moves from shard 2 to shard 3.
struct Moving : MoveHost {
  Moving() {
    for (int i = 0; i < 100; ++i) store.run(2, command_of({"incr", "{b}" + std::to_string(i)}));

    move.keys.append(slot_of("b"));
    start(1);
  }
  void start(std::uint64_t token) {
    sender = std::make_shared<MoveSender>(MoveTask::Environment{store, *this, waiters, 100}, move,
                                          token);
  }
  virtual ~Moving() = default;

  void tick(std::uint64_t ms = 10) {
    store.pass_ms(ms);
    sender->fail_if_stuck();
    sender->run_next_step();
  }
  void run_until(const std::function<bool()>& condition) {
    for (std::uint64_t i = 0; !condition(); ++i) {
      REQUIRE(i < 10'000);
      tick();
      store[2 + i % 2].commit();
    }
  }
  [[nodiscard]] State state() const { return sender->progress_report().state; }

  [[nodiscard]] std::uint64_t now_ms() const override { return store.now_ms(); }
  [[nodiscard]] ClientActivity client_activity() const override { return {}; }
  [[nodiscard]] std::uint64_t rate_limit_mb_per_sec() const override { return 0; }
  [[nodiscard]] bool has_system_group_leader() const override { return true; }
  [[nodiscard]] std::uint64_t usable_disk_bytes(GroupId) const override { return room; }
  [[nodiscard]] std::uint64_t estimate_move_size_bytes(GroupId, const KeySet&) const override {
    return 10'000;
  }
  [[nodiscard]] MoveChangeRecorder& move_change_recorder(GroupId shard) override {
    return store[shard.value].machine.move_change_recorder();
  }
  [[nodiscard]] Index applied_index(GroupId shard) const override {
    return store[shard.value].applied();
  }
  void request_catch_up(GroupId) override {}

  ShardStore store;
  Move move{.number = 7, .from = {2}, .to = {3}};
  CallbackWaiters waiters;
  std::uint64_t room = 1 << 20;
  std::shared_ptr<MoveSender> sender;
};

TEST_CASE_METHOD(Moving, "MoveSender copies every write, also if answers are lost", "[shards]") {
  int written = 0;
  int round = 0;
  run_until([&] {
    store[3].refuses_outcomes = ++round % 7 == 0;
    if (store.run(2, command_of({"incr", "b"})).kind == Outcome::Kind::kReply) ++written;
    return state() != State::kCopying;
  });
  REQUIRE(state() == State::kComplete);
  store[3].refuses_outcomes = false;
  store.run(3, MoveStep{.kind = MoveStep::Kind::kFinish,
                        .move_number = 7,
                        .routing_epoch = 8,
                        .is_move_committed = true});
  CHECK(store.number(2, "b") == -1);
  CHECK(store.number(3, "b", 8) == written);
  for (int i = 0; i < 100; ++i) CHECK(store.number(3, "{b}" + std::to_string(i), 8) == 1);
}

TEST_CASE_METHOD(Moving,
                 "MoveSender gives up two seconds after kClose, even if it has not applied that",
                 "[shards]") {
  run_until([&] { return sender->progress_report().sent_bytes != 0; });
  for (int i = 0; i < 10'000 && store[2].proposed() == 0; ++i) {
    tick();
    store[3].commit();
  }
  if (GENERATE(false, true)) store[2].commit();
  tick(1'900);
  CHECK(state() == State::kCopying);
  tick(2'001);
  CHECK(state() == State::kFailed);
  CHECK_FALSE(sender->progress_report().problem.empty());
}

TEST_CASE_METHOD(Moving, "a MoveSender that is stuck gives way to a new leader", "[shards]") {
  tick();
  tick(60'000);
  CHECK(state() == State::kCopying);
  store.is_leader = false;
  tick();
  CHECK(state() == State::kFailed);
}

TEST_CASE_METHOD(Moving, "a restarted MoveSender gives up, because it has lost the changes",
                 "[shards]") {
  run_until([&] { return sender->progress_report().sent_bytes != 0; });
  sender->stop();
  start(2);
  run_until([&] { return state() != State::kCopying; });
  CHECK(sender->progress_report().problem.ends_with("its sender has restarted"));
}

TEST_CASE_METHOD(Moving, "MoveSender copies no garbage of other keys", "[shards]") {
  const std::string large(20'000, 'x');
  store.run(2, command_of({"rpush", "b", large, large}));
  REQUIRE(store.routing_table().shard_of(0, slot_of("f")) == GroupId{2});
  for (int i = 0; i < 50; ++i) {
    store.run(2, command_of({"rpush", "f", large, large}));
    store.run(2, command_of({"del", "f"}));
  }
  const auto garbage_rows = [&](std::uint64_t shard) {
    int count = 0;
    (void)ScannedMap(store[shard].map)
        .scan(std::string(1, collections::kGarbageMarkerPrefix),
              std::string(1, collections::kGarbageMarkerPrefix + 1),
              [&](std::string_view, std::string_view) { return ++count != 0; });
    return count;
  };
  run_until([&] { return state() == State::kComplete; });
  CHECK(garbage_rows(2) > 0);
  CHECK(garbage_rows(3) == 0);
}

TEST_CASE_METHOD(Moving, "a source loses its last keys only when it has no decisions", "[shards]") {
  move.keys = store.routing_table().find_group({2})->owned_keys();
  move.keys.databases.clear();
  store.set_keys({2}, move.keys);
  start(1);
  const TransactionId id{1, 1};
  store.run(2, StepOperation({.kind = CommitStep::Kind::kCommit, .id = id, .other_shards = {{4}}},
                             {"incr", "b"})
                   .get());
  int rounds = 0;
  run_until([&] { return store.guard_of(2).ownership->are_keys_closed && ++rounds == 50; });
  CHECK(state() == State::kCopying);
  store.run(
      2, StepOperation({.kind = CommitStep::Kind::kForget, .transactions_to_forget = {id}}).get());
  run_until([&] { return state() == State::kComplete; });
}

TEST_CASE_METHOD(Moving, "an abandoned source that returns deletes its keys", "[shards]") {
  run_until([&] { return state() == State::kComplete; });
  store.abandon({2});
  std::make_shared<MovedRowsRetentionTask>(MoveTask::Environment{store, *this, waiters, 100},
                                           GroupId{2}, *store.guard_of(2).ownership, nullptr)
      ->run_next_step();
  store.commit_all();
  CHECK_FALSE(store.guard_of(2).ownership->has_undecided_move());
  CHECK(store.number(2, "{b}0") == -1);
  CHECK(detail::read_applied_state(store.cached_rows({2}), kAppliedStateRowKey)->key_count == 0);
}

TEST_CASE_METHOD(Moving, "MoveSender checks the room first, and pauses when it runs out",
                 "[shards]") {
  const auto is_paused = [&] { return sender->progress_report().problem.starts_with("the disks"); };
  room = 4'000;
  run_until(is_paused);
  CHECK(store[3].applied() == Index{});
  room = 10'000;
  run_until([&] { return sender->progress_report().sent_bytes != 0; });
  room = 1;
  run_until(is_paused);
  CHECK(store.number(2, "{b}0") == 1);
  room = 4'000;
  run_until([&] { return state() == State::kComplete; });
}

}  // namespace
}  // namespace seshat::move_sender_test

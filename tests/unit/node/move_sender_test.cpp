// SPDX-License-Identifier: Apache-2.0
// MoveSender: what it copies, and when it pauses or gives up.
#include "seshat/node/move_sender.hpp"

#include "support/shard_store.hpp"

namespace seshat::move_sender_test {
namespace {

using namespace tests;
using State = MoveReport::State;

// The slot of b moves from shard 2 to shard 3.
struct Moving : MoveHost {
  Moving() {
    for (int i = 0; i < 100; ++i) store.run(2, command_of({"incr", "{b}" + std::to_string(i)}));
    Move move{.number = 7, .from = {2}, .to = {3}};
    move.keys.append(slot_of("b"));
    sender =
        std::make_shared<MoveSender>(MoveTask::Environment{store, *this, waiters, 100}, move, 1);
  }
  virtual ~Moving() = default;

  void tick(std::uint64_t ms = 10) {
    store.pass_ms(ms);
    sender->check_progress();
    sender->run();
  }
  void run_until(const std::function<bool()>& condition) {
    for (std::uint64_t i = 0; !condition(); ++i) {
      REQUIRE(i < 10'000);
      tick();
      store[2 + i % 2].commit();
    }
  }
  [[nodiscard]] State state() const { return sender->report().state; }

  [[nodiscard]] std::uint64_t now_ms() const override { return store.now_ms(); }
  [[nodiscard]] std::uint64_t count_requests() const override { return 0; }
  [[nodiscard]] bool has_cluster_leader() const override { return true; }
  [[nodiscard]] std::uint64_t room_bytes(GroupId) const override { return room; }
  [[nodiscard]] std::uint64_t estimate_bytes(GroupId, const KeySet&) const override {
    return 10'000;
  }
  [[nodiscard]] ChangeRecorder& recorder(GroupId shard) override {
    return store[shard.value].machine.recorder();
  }
  [[nodiscard]] Index applied(GroupId shard) const override { return store[shard.value].applied(); }
  void catch_up(GroupId) override {}

  ShardStore store;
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
  store.run(3,
            MoveStep{.kind = MoveStep::Kind::kFinish, .move = 7, .layout = 8, .has_moved = true});
  CHECK(store.number(2, "b") == -1);
  CHECK(store.number(3, "b", 8) == written);
  for (int i = 0; i < 100; ++i) CHECK(store.number(3, "{b}" + std::to_string(i), 8) == 1);
}

TEST_CASE_METHOD(Moving,
                 "MoveSender gives up two seconds after kClose, even if it has not applied that",
                 "[shards]") {
  run_until([&] { return sender->report().sent_bytes != 0; });
  for (int i = 0; i < 10'000 && store[2].proposed() == 0; ++i) {
    tick();
    store[3].commit();
  }
  if (GENERATE(false, true)) store[2].commit();
  tick(1'900);
  CHECK(state() == State::kCopying);
  tick(2'001);
  CHECK(state() == State::kFailed);
  CHECK_FALSE(sender->report().problem.empty());
}

TEST_CASE_METHOD(Moving, "a MoveSender that is stuck gives way to a new leader", "[shards]") {
  tick();
  tick(60'000);
  CHECK(state() == State::kCopying);
  store.is_leader = false;
  tick();
  CHECK(state() == State::kFailed);
}

TEST_CASE_METHOD(Moving, "MoveSender checks the room first, and pauses when it runs out",
                 "[shards]") {
  const auto is_paused = [&] { return sender->report().problem.starts_with("the disks"); };
  room = 4'000;
  run_until(is_paused);
  CHECK(store[3].applied() == Index{});
  room = 10'000;
  run_until([&] { return sender->report().sent_bytes != 0; });
  room = 1;
  run_until(is_paused);
  CHECK(store.number(2, "{b}0") == 1);
  room = 4'000;
  run_until([&] { return state() == State::kComplete; });
}

}  // namespace
}  // namespace seshat::move_sender_test

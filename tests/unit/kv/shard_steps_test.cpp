// SPDX-License-Identifier: Apache-2.0
// CommitStepApplier and MoveStepApplier: entries that come twice, late, or out of order.
#include "seshat/add_ons/cli/recovery/recovered_shards.hpp"
#include "seshat/kv/shards/commit_steps.hpp"
#include "seshat/kv/shards/move_steps.hpp"

#include "support/shard_store.hpp"

namespace seshat::shard_steps_test {
namespace {

using namespace tests;
using enum Outcome::Kind;
using Commit = CommitStep::Kind;
using Step = MoveStep::Kind;

struct Shard {
  Outcome run(Commit kind, std::uint64_t id, TransactionQueue::Words words = {}) {
    return store.run(
        2, StepOperation({.kind = kind, .id = {id}, .decision_shard = {4}, .is_committed = true},
                         std::move(words))
               .get());
  }
  Outcome::Kind run(Step kind, std::uint64_t sequence, std::uint64_t move = 7,
                    std::uint64_t token = 1) {
    MoveStep step{kind, move, token, sequence};
    step.keys.append(slot_of("b"));
    return store.run(2, step).kind;
  }

  ShardStore store;
};

TEST_CASE_METHOD(Shard, "CommitSteps lock a key for one transaction, and run its part once",
                 "[shards]") {
  CHECK(run(Commit::kPrepare, 1, {"incr", "b"}).reply == ":1\r\n");
  CHECK(run(Commit::kPrepare, 2, {"incr", "b"}).kind == kRetry);
  CHECK(store.number(2, "b") == -1);
  for (const std::uint64_t id : {1U, 1U, 2U}) run(Commit::kFinish, id);
  CHECK(store.number(2, "b") == 1);
}

TEST_CASE_METHOD(Shard, "CommitSteps keep the first decision", "[shards]") {
  CHECK(run(Commit::kAbort, 5).integer == 0);
  CHECK(run(Commit::kCommit, 5, {"incr", "b"}).detail_as<Outcome::AbortCutoffTimestamp>() ==
        Outcome::AbortCutoffTimestamp{5});
  CHECK(run(Commit::kCommit, 6, {"incr", "b"}).reply == ":1\r\n");
  CHECK(run(Commit::kAbort, 7).integer == 0);
  CHECK(run(Commit::kAbort, 6).integer == 1);
}

TEST_CASE_METHOD(Shard, "CommitSteps do not commit a command for all shards that fails at home",
                 "[shards]") {
  const bool is_broadcast = GENERATE(false, true);
  store.run(2, StepOperation({.kind = Commit::kCommit, .id = {1}, .is_broadcast = is_broadcast},
                             {"flushall", "wrong"})
                   .get());
  CHECK(run(Commit::kAbort, 1).integer == (is_broadcast ? 0 : 1));
}

TEST_CASE_METHOD(Shard, "MoveSteps take the steps of one sender, each once and in order",
                 "[shards]") {
  CHECK(run(Step::kSend, 1) == kOk);
  CHECK(run(Step::kSend, 1, 8) == kRetry);
  CHECK(run(Step::kClose, 3) == kAborted);
  CHECK(run(Step::kClose, 2, 7, 99) == kAborted);
  CHECK(run(Step::kClose, 2) == kOk);
  CHECK(store.number(2, "b") == -1);
  CHECK(run(Step::kReopen, 3) == kOk);
  CHECK(run(Step::kClose, 2) == kOk);
  CHECK(store.number(2, "b") == 0);
}

TEST_CASE_METHOD(Shard, "MoveSteps close no locked key, and nothing after a cancellation",
                 "[shards]") {
  run(Step::kSend, 1);
  run(Commit::kPrepare, 1, {"incr", "b"});
  CHECK(run(Step::kClose, 2) == kRetry);
  run(Commit::kFinish, 1);
  CHECK(run(Step::kClose, 2) == kOk);
  run(Step::kFinish, 0);
  CHECK(run(Step::kClose, 3) == kAborted);
  run(Step::kFinish, 0, 8);
  CHECK(run(Step::kSend, 1, 8) == kAborted);
  CHECK(store.number(2, "b") == 1);
}

TEST_CASE_METHOD(Shard, "a recovery warns of keys that only an abandoned shard has", "[shards]") {
  REQUIRE(store.number(2, "b") == 0);
  const KeySet moved = store.routing_table().find_group({2})->owned_keys();
  store.set_keys({2}, {});
  store.set_keys({3}, store.routing_table().find_group({3})->owned_keys() + moved);
  const bool is_abandoned = GENERATE(false, true);
  if (is_abandoned) store.abandon({2});
  ShardMap map = store.routing_table().shard_map();
  RecoveryPlan plan;
  ShardReconciler shards(map, plan);
  const ScannedMap rows(store[2].map);
  REQUIRE(shards.load_and_replay_shard(
      {2}, {&rows, *detail::read_applied_state(rows, kAppliedStateRowKey), {}}));
  REQUIRE(shards.assign_keys_to_shards());
  CHECK(plan.losses.outdated_keys == (is_abandoned ? moved : KeySet{}));
}

}  // namespace
}  // namespace seshat::shard_steps_test

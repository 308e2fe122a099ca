// SPDX-License-Identifier: Apache-2.0
// Coordinator: each state of a two-phase commit, and each failure in it.
#include "seshat/node/coordinator.hpp"

#include "support/shard_store.hpp"

namespace seshat::coordinator_test {
namespace {

using namespace tests;

struct Cluster {
  void begin(std::vector<std::string_view> words = {"mset", "b", "1", "c", "2", "a", "3"}) {
    Operation operation = command_of(std::move(words));
    operation.may_wait_for_locks = true;
    coordinator.try_commit(operation, 0, answer);
  }
  void prepare() { REQUIRE(store[2].commit() + store[3].commit() == 2); }
  std::string values() {
    store.commit_all();
    return std::to_string(store.number(2, "b")) + std::to_string(store.number(3, "c")) +
           std::to_string(store.number(4, "a"));
  }

  ShardStore store;
  Answer answer;
  bool are_others_connected = true;
  TransactionCoordinator coordinator{store, store, 1,
                                     [this](std::uint64_t) { return are_others_connected; }};
};

TEST_CASE_METHOD(Cluster, "Coordinator asks all participants at once, and home after them",
                 "[shards]") {
  begin();
  CHECK(store[3].commit() == 1);
  CHECK(store[4].proposed() == 0);
  CHECK(store[2].commit() == 1);
  CHECK(store.number(2, "b") == -1);
  CHECK(answer.is_open());
  CHECK(store[4].commit() == 1);
  CHECK(answer.outcome.value().reply == "+OK\r\n");

  store[2].commit();
  coordinator.tick({});
  CHECK(store[4].proposed() == 0);  // shard 3 still needs the decision
  CHECK(values() == "123");
  coordinator.tick({});
  store.commit_all();
  CHECK(store.guard_of(4).committed_transactions.empty());
}

TEST_CASE_METHOD(Cluster, "Coordinator does nothing if any shard refuses", "[shards]") {
  MachineStore& shard = store[GENERATE(2U, 3U, 4U)];
  shard.refusal = Refusal::kNotLeader;
  begin();
  store.commit_all();
  shard.refusal.reset();
  CHECK(answer.refusal == Refusal::kNotLeader);
  CHECK(values() == "000");
}

TEST_CASE_METHOD(Cluster, "Coordinator leaves the outcome open only if the answer of home is lost",
                 "[shards]") {
  const bool is_home = GENERATE(false, true);
  begin();
  if (is_home) prepare();
  MachineStore& shard = store[is_home ? 4 : 2];
  shard.refuses_outcomes = true;
  shard.commit();
  shard.refuses_outcomes = false;
  CHECK(answer.refusal == (is_home ? Refusal::kOutcomeUnknown : Refusal::kNotLeader));
  CHECK(values() == (is_home ? "123" : "000"));
}

TEST_CASE_METHOD(Cluster, "any replica completes what a Coordinator has left", "[shards]") {
  const bool leads = GENERATE(false, true);
  const bool is_committed = GENERATE(false, true);
  const TransactionId id{5, 5};
  store.run(2, StepOperation({.id = id, .decision_shard = {4}}, {"set", "b", "1"}).get());
  if (is_committed)
    store.run(4, StepOperation({.kind = CommitStep::Kind::kCommit, .id = id, .other_shards = {{2}}},
                               {"set", "a", "3"})
                     .get());
  for (const std::uint64_t ms : {0U, leads ? 1'999U : 2'999U, 1U}) {
    CHECK(store.number(2, "b") == -1);
    store.pass_ms(ms);
    coordinator.tick({{{2}, store.access_state({2}).current(), leads, true}});
    store.commit_all();
  }
  CHECK(values() == (is_committed ? "103" : "000"));
}

TEST_CASE_METHOD(Cluster,
                 "a slow transaction gets more time only while its coordinator reaches the leader",
                 "[shards]") {
  const bool leads = GENERATE(false, true);
  are_others_connected = GENERATE(false, true);
  store.run(2, StepOperation({.id = {5, 5}, .decision_shard = {4}, .extra_timeout_ms = 90'000},
                             {"set", "b", "1"})
                   .get());
  for (int i = 0; i < 3; ++i) {
    coordinator.tick({{{2}, store.access_state({2}).current(), leads, true}});
    store.commit_all();
    store.pass_ms(timeouts::kTransactionMs);
  }
  CHECK(store.number(2, "b") == (leads && !are_others_connected ? 0 : -1));
}

TEST_CASE_METHOD(Cluster, "no lock waits for an abandoned home", "[shards]") {
  begin();
  prepare();
  store.abandon({4});
  for (int i = 0; i < 2; ++i) {
    coordinator.tick({{{2}, store.access_state({2}).current(), true, true}});
    store.pass_ms(timeouts::kTransactionMs);
  }
  CHECK(store.number(2, "b") == 0);
}

TEST_CASE_METHOD(Cluster, "a backup locks no shard while another one hangs", "[shards]") {
  coordinator.block_all_writes(coordinator.next_transaction_id(), answer);
  for (int round = 0; round < 3; ++round) {
    CHECK(store.number(2, "b") == 0);
    CHECK(store.number(3, "c") == 0);
  }
  store.commit_all();
  CHECK(answer.is(Outcome::Kind::kOk));
  CHECK(store.number(2, "b") == -1);
}

TEST_CASE_METHOD(Cluster, "Coordinator empties all shards or none", "[shards]") {
  const std::uint64_t refusing = GENERATE(0U, 1U, 4U);
  store.run(2, command_of({"incr", "b"}));
  begin({"flushall"});
  store[refusing].refusal = Refusal::kNotLeader;
  store.commit_all();
  store[refusing].refusal.reset();
  CHECK(answer.is(Outcome::Kind::kReply) == (refusing == 0));
  CHECK(values() == (refusing == 0 ? "000" : "100"));
}

}  // namespace
}  // namespace seshat::coordinator_test

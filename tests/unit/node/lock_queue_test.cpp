// SPDX-License-Identifier: Apache-2.0
// LockQueue: who waits for a lock, for how long, and in which order.
#include "seshat/node/lock_queue.hpp"

#include "support/shard_store.hpp"

namespace seshat::lock_queue_test {
namespace {

using namespace tests;

// A transaction of rank 5 has locked b.
struct Leader {
  Leader() {
    prepare(1, 5, holder);
    update();
  }

  void prepare(std::uint64_t id, std::uint64_t rank, Answer& answer) {
    queue.append_or_enqueue(
        StepOperation({.id = {id}, .decision_shard = {4}, .lock_priority = rank}, {"incr", "b"})
            .get(),
        answer);
  }
  void increment(std::string_view key, Answer& answer) {
    Operation operation = command_of({"incr", key});
    operation.may_wait_for_locks = true;
    queue.append_or_enqueue(operation, answer);
  }
  void update() {
    queue.recheck_queued_operations(true, store[2].applied());
    store[2].commit();
  }

  ShardStore store;
  Answer holder, first, second, third;
  LockQueue queue{store.access_state({2}), store, [this](Operation operation, Waiter& waiter) {
                    return store.propose({2}, std::move(operation), waiter).index;
                  }};
};

TEST_CASE_METHOD(Leader, "LockQueue appends in the order of arrival, directly after the unlock",
                 "[shards]") {
  increment("b", first);
  prepare(2, 6, second);
  increment("{b}free", third);
  update();
  CHECK((first.is_open() && second.is_open() && !third.is_open()));
  Answer finished;
  queue.append_or_enqueue(
      StepOperation({.kind = CommitStep::Kind::kFinish, .id = {1}, .is_committed = true}).get(),
      finished);
  update();
  CHECK(first.outcome.value().reply == ":2\r\n");
  CHECK(second.outcome.value().reply == ":3\r\n");
}

TEST_CASE_METHOD(Leader, "LockQueue lets no transaction wait for one of a higher rank",
                 "[shards]") {
  prepare(2, GENERATE(0U, 4U, 5U), first);
  CHECK(first.is(Outcome::Kind::kRetry));
  prepare(3, 9, second);
  CHECK(second.is_open());
  prepare(4, 7, third);
  CHECK(third.is(Outcome::Kind::kRetry));
}

TEST_CASE_METHOD(Leader, "LockQueue gives a slow write that returns its old place", "[shards]") {
  const auto send = [&](std::uint64_t first_attempt_index, Answer& answer) {
    Operation operation = command_of({"incr", "{b}slow"});
    operation.may_wait_for_locks = true;
    operation.step_budget = StepBudget::kLarge;
    operation.first_attempt_index = Index{first_attempt_index};
    queue.append_or_enqueue(operation, answer);
  };
  send(1, first);
  send(3, third);
  send(2, second);
  for (int i = 0; i < 3; ++i) update();
  CHECK(second.outcome.value().reply == ":2\r\n");
  CHECK(third.outcome.value().reply == ":3\r\n");
}

TEST_CASE_METHOD(Leader, "LockQueue ends a wait after its time, or with the leadership",
                 "[shards]") {
  increment("b", first);
  store.pass_ms(499);
  increment("b", second);
  store.pass_ms(1);
  update();
  CHECK(first.is(Outcome::Kind::kRetry));
  queue.recheck_queued_operations(false, {});
  CHECK(second.refusal == Refusal::kNotLeader);
  CHECK(queue.is_idle());
}

}  // namespace
}  // namespace seshat::lock_queue_test

// How long what was proposed waits for more: never without need, never for long.
#include "seshat/node/delays.hpp"

#include <chrono>
#include <cstdint>

#include "support/catch.hpp"

namespace seshat::batching_test {

using seshat::BatchingPolicy;

namespace {

using namespace std::chrono_literals;
using Time = BatchingPolicy::Clock::time_point;

// A leader's log, and the time, in microseconds.
struct Leader {
  explicit Leader(bool short_of_cpu = true) { gathering.set_enabled(short_of_cpu); }

  void propose(std::uint64_t count) { log.last_index += count; }
  void commit() { log.commit_index = log.last_dispatched_index; }
  // The end of a turn. True: the waiting entries keep waiting.
  bool should_wait() {
    const bool should_wait = gathering.should_wait_for_more_writes(log, now);
    if (!should_wait) log.last_dispatched_index = log.last_index;
    return should_wait;
  }
  // So many clients write, and all are answered after `took`.
  void round(std::uint64_t clients, std::chrono::microseconds took) {
    propose(clients);
    CHECK_FALSE(should_wait());
    now += took;
    commit();
    CHECK_FALSE(should_wait());
  }
  void rounds(std::uint64_t clients, std::chrono::microseconds took) {
    for (int i = 0; i < 64; ++i) round(clients, took);
  }

  BatchingPolicy gathering;
  BatchingPolicy::LogIndexes log{0, 0, 0};
  Time now{};
};

}  // namespace

TEST_CASE("where cores are free nothing waits", "[batching]") {
  Leader leader(false);
  leader.rounds(50, 500us);
  leader.propose(1);
  CHECK_FALSE(leader.should_wait());
  CHECK_FALSE(leader.gathering.deadline());
  CHECK(leader.gathering.delayed_round_count() == 0);
}

TEST_CASE("where they are short, what the first ones ask waits until nearly all have asked",
          "[batching]") {
  Leader leader;
  leader.rounds(50, 500us);
  CHECK(leader.gathering.delayed_round_count() == 0);
  leader.propose(20);
  CHECK(leader.should_wait());
  leader.propose(26);
  CHECK(leader.should_wait());
  CHECK(leader.gathering.deadline());
  leader.propose(1);
  CHECK_FALSE(leader.should_wait());
  CHECK_FALSE(leader.gathering.deadline());
  CHECK(leader.gathering.delayed_round_count() == 1);
}

TEST_CASE("it waits for two rounds' time, and for 5 ms, at most", "[batching]") {
  const auto [took, wait] = GENERATE(table<std::chrono::microseconds, std::chrono::microseconds>(
      {{100us, 200us}, {500us, 1000us}, {3000us, 5000us}, {40'000us, 5000us}}));
  Leader leader;
  leader.rounds(50, took);
  leader.propose(20);
  CHECK(leader.should_wait());
  // Smoothed, and so not quite.
  const auto deadline = *leader.gathering.deadline() - leader.now;
  CHECK(deadline <= wait);
  CHECK(deadline > wait - wait / 50);
  leader.now += deadline - 1us;
  leader.propose(1);
  CHECK(leader.should_wait());
  leader.now += 1us;
  CHECK_FALSE(leader.should_wait());
}

TEST_CASE("two crowds that ask by turns become one", "[batching]") {
  Leader leader;
  leader.rounds(25, 500us);
  // The others' writes are under way when the first ones ask again.
  leader.propose(25);
  CHECK_FALSE(leader.should_wait());
  leader.now += 100us;
  leader.propose(25);
  CHECK(leader.should_wait());
  leader.now += 400us;
  leader.log.commit_index = leader.log.last_dispatched_index;
  CHECK(leader.should_wait());
  leader.now += 50us;
  leader.propose(25);
  CHECK_FALSE(leader.should_wait());
}

TEST_CASE("a few clients are not made to wait for each other", "[batching]") {
  Leader leader;
  leader.rounds(3, 500us);
  leader.propose(1);
  CHECK_FALSE(leader.should_wait());
  leader.commit();
  leader.rounds(4, 500us);
  leader.propose(1);
  CHECK(leader.should_wait());
}

TEST_CASE("clients that went away are soon not waited for", "[batching]") {
  Leader leader;
  leader.rounds(64, 500us);
  int waited = 0;
  for (int i = 0; i < 100; ++i) {
    leader.propose(8);
    if (leader.should_wait()) {
      ++waited;
      leader.now = *leader.gathering.deadline();
      CHECK_FALSE(leader.should_wait());
    }
    leader.now += 500us;
    leader.commit();
  }
  CHECK(waited > 2);
  CHECK(waited < 40);
}

TEST_CASE("once cores are free again, what waits leaves", "[batching]") {
  Leader leader;
  leader.rounds(50, 500us);
  leader.propose(20);
  CHECK(leader.should_wait());
  leader.gathering.set_enabled(false);
  CHECK_FALSE(leader.should_wait());
}

TEST_CASE("of a log that is led elsewhere nothing is kept", "[batching]") {
  Leader leader;
  leader.rounds(50, 500us);
  leader.propose(20);
  CHECK(leader.should_wait());
  leader.gathering.reset();
  CHECK_FALSE(leader.gathering.deadline());
  leader.log = {1000, 1000, 1001};
  CHECK_FALSE(leader.should_wait());
}

TEST_CASE("a later term's first entry leaves at once, behind whatever is not committed yet",
          "[batching]") {
  Leader leader;
  leader.rounds(50, 500us);
  leader.gathering.reset();
  leader.log.last_index += 30;  // of an earlier term
  leader.log.last_dispatched_index = leader.log.last_index;
  leader.propose(1);
  CHECK_FALSE(leader.should_wait());
}

}  // namespace seshat::batching_test

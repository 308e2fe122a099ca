// Checks that raft.hpp keeps the promises in its comments.
#include "unit/raft/any_owner.hpp"

#include "support/catch.hpp"
#include "unit/raft/harness.hpp"

namespace seshat::raft::test::any_owner_test {

void run_seeds(std::uint64_t first_seed, std::uint64_t count) {
  std::map<std::string, int> counts;
  for (std::uint64_t seed = first_seed; seed < first_seed + count; ++seed) {
    CAPTURE(seed);
    any_owner::Group group(seed);
    REQUIRE_NOTHROW(group.run());
    for (const auto& [event, times] : group.world.counts) counts[event] += times;
  }
  CHECK(counts["installed snapshots"] > 0);
  CHECK(counts["fetches after a snapshot"] > 0);
}

TEST_CASE("Raft is safe and makes progress with any owner that follows its comments",
          "[raft][long]") {
  run_seeds(1, 100);
}

TEST_CASE("Raft works with many more owners", "[.owners]") {
  run_seeds(std::random_device()(), 10'000);
}

TEST_CASE("an entry is applied only when the term that has committed it is on disk", "[raft]") {
  Solo follower(3, left_with({1}, 1));
  follower.from(2, 3, AppendEntries{Index{1}, Term{1}, Index{1}, 1, {}, {}});
  follower.drain();
  CHECK(follower.committed.empty());
  follower.sync();
  CHECK(follower.committed.size() == 1);
}

TEST_CASE("a longest election timeout below the shortest is raised", "[raft]") {
  Solo node(3, {}, [](Config& config) { config.election_timeout_min_ms = 5000; });
  node.tick_for(5100);
  CHECK(asks_for_votes(node));
}

TEST_CASE("a voter that is listed twice has one vote", "[raft]") {
  Solo node(2, {}, [](Config& config) { config.voters.push_back(config.id); });
  node.tick_for(5000);
  CHECK(node.raft.role() == Role::kPreCandidate);
  CHECK(node.raft.current_term() == Term{});
}

}  // namespace seshat::raft::test::any_owner_test

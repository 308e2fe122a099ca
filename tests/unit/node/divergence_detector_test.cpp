// Which replica is wrong when replicas have written different data.
#include "seshat/node/divergence_detector.hpp"

#include <cstdint>
#include <vector>

#include "support/catch.hpp"

namespace seshat::divergence_detector_test {
namespace {

StateDigest digest(std::uint64_t first, std::uint64_t last, std::uint64_t hash) {
  return {Index{first}, Index{last}, hash};
}

}  // namespace

TEST_CASE("a replica is outvoted if a majority of the voters agrees on something else",
          "[state_check]") {
  const std::vector<StateDigest> own = {digest(1, 9, 5), digest(10, 20, 6)};
  const ReportedDigests second{NodeId{2}, {digest(1, 9, 5), digest(10, 20, 7)}};
  const ReportedDigests third{NodeId{3}, {digest(1, 9, 5), digest(10, 20, 7)}};
  const DigestComparison comparison = compare_digests(own, {second, third}, 3, true);
  CHECK(comparison.confirmed_index == Index{9});
  CHECK(comparison.mismatch == DigestMismatch{digest(10, 20, 6), {NodeId{2}, NodeId{3}}, true});
  // Of five voters, two are no majority.
  CHECK_FALSE(compare_digests(own, {second, third}, 5, true).mismatch->is_outvoted);
}

TEST_CASE("a replica that agrees with a majority is right, whatever another one says",
          "[state_check]") {
  const DigestComparison comparison = compare_digests(
      {digest(1, 9, 5)}, {{NodeId{2}, {digest(1, 9, 5)}}, {NodeId{3}, {digest(1, 9, 4)}}}, 3, true);
  CHECK(comparison.confirmed_index == Index{9});
  CHECK(comparison.mismatch == DigestMismatch{digest(1, 9, 5), {NodeId{3}}, false});
}

TEST_CASE("two replicas that differ do not outvote each other", "[state_check]") {
  const DigestComparison comparison =
      compare_digests({digest(1, 9, 5)}, {{NodeId{2}, {digest(1, 9, 4)}}}, 2, true);
  CHECK(comparison.confirmed_index == Index{});
  REQUIRE(comparison.mismatch);
  CHECK_FALSE(comparison.mismatch->is_outvoted);
}

TEST_CASE("three replicas that all differ have no majority", "[state_check]") {
  const DigestComparison comparison = compare_digests(
      {digest(1, 9, 5)}, {{NodeId{2}, {digest(1, 9, 4)}}, {NodeId{3}, {digest(1, 9, 3)}}}, 3, true);
  REQUIRE(comparison.mismatch);
  CHECK_FALSE(comparison.mismatch->is_outvoted);
}

TEST_CASE("digests of other entries are not compared", "[state_check]") {
  const DigestComparison comparison = compare_digests(
      {digest(5, 9, 5)}, {{NodeId{2}, {digest(1, 9, 4)}}, {NodeId{3}, {digest(5, 8, 4)}}}, 3, true);
  CHECK(comparison.confirmed_index == Index{});
  CHECK_FALSE(comparison.mismatch);
}

TEST_CASE("a learner is compared with the voters, and does not vote", "[state_check]") {
  const std::vector<StateDigest> own = {digest(1, 9, 5)};
  const ReportedDigests first{NodeId{1}, {digest(1, 9, 4)}};
  const ReportedDigests second{NodeId{2}, {digest(1, 9, 4)}};
  CHECK(compare_digests(own, {first, second}, 3, false).mismatch->is_outvoted);
  CHECK(compare_digests({digest(1, 9, 4)}, {first}, 2, false).confirmed_index == Index{});
}

}  // namespace seshat::divergence_detector_test

// What a leader does about replicas whose disks are low.
#include "seshat/node/disks/rules.hpp"

#include <cstdint>
#include <vector>

#include "support/catch.hpp"

namespace seshat::disk_rules_test {
namespace {

constexpr std::uint64_t kReserve = 600;
constexpr NodeId kLeader{1};
constexpr NodeId kSecond{2};
constexpr NodeId kThird{3};

GroupDisks with_free(const std::vector<std::uint64_t>& sizes) {
  GroupDisks group{kLeader, {}, {}};
  for (const std::uint64_t free_bytes : sizes) {
    group.members.voters.push_back(NodeId{group.disks.size() + 1});
    group.disks[group.members.voters.back()] = {free_bytes < kReserve, free_bytes, kReserve, 5000};
  }
  return group;
}

TEST_CASE("a smaller disk is paused at its reserve, but not one of equal disks") {
  CHECK_FALSE(with_free({9000, 9000, 600}).should_pause(kThird));
  CHECK(with_free({9000, 9000, 599}).should_pause(kThird));
  CHECK_FALSE(with_free({700, 700, 599}).should_pause(kThird));
}

TEST_CASE("a majority is never paused, however low the disks are") {
  const auto sizes = {1U, 250U, 500U, 9000U};
  for (const std::uint64_t first : sizes) {
    for (const std::uint64_t second : sizes) {
      for (const std::uint64_t third : sizes) {
        const GroupDisks group = with_free({first, second, third});
        CHECK_FALSE((group.should_pause(kSecond) && group.should_pause(kThird)));
      }
    }
  }
}

TEST_CASE("a low disk stands in for a failed node, if it has room for what it lacks") {
  GroupDisks group = with_free({9000, 9000, 500});
  CHECK_FALSE(group.needs_low_disk());
  group.disks[kSecond].keeps_up = false;
  CHECK(group.needs_low_disk());
  CHECK_FALSE(group.should_pause(kThird));
  group.disks[kThird].backlog_bytes = 400;
  CHECK(group.should_pause(kThird));
}

TEST_CASE("a low disk is not paused if a joint configuration needs it") {
  GroupDisks group = with_free({9000, 9000, 500});
  group.members.outgoing = {kLeader, kThird};
  CHECK_FALSE(group.should_pause(kThird));
}

TEST_CASE("after deletes, a paused replica gets the log or a snapshot, whichever fits") {
  GroupDisks group = with_free({9000, 9000, 500});
  group.disks[kLeader].data_bytes = 2000;
  CHECK_FALSE(group.should_pause(kThird));
  group.disks[kThird].backlog_bytes = 400;
  CHECK(group.should_pause(kThird));
  CHECK_FALSE(group.should_send_snapshot(kThird));
  group.disks[kLeader].data_bytes = 200;
  CHECK(group.should_send_snapshot(kThird));
  group.disks[kThird].data_bytes = 200;  // other files fill its disk
  CHECK_FALSE(group.should_send_snapshot(kThird));
}

TEST_CASE("a paused replica gets a snapshot that frees no space only if that restores a majority") {
  GroupDisks group = with_free({9000, 9000, 500, 9000, 9000});
  group.disks[kLeader].data_bytes = group.disks[kThird].data_bytes = 200;
  group.disks[kThird].backlog_bytes = 400;
  group.disks[kThird].keeps_up = false;
  for (const NodeId failed : {kSecond, NodeId{4}, NodeId{5}}) {
    group.disks[failed].keeps_up = false;
    CHECK(group.should_send_snapshot(kThird) == (failed == NodeId{4}));
  }
}

TEST_CASE("a leader with a low disk stays unless a majority has clearly more room") {
  CHECK(with_free({500, 650, 650}).better_leader() == NodeId{});
  GroupDisks group = with_free({500, 8000, 9000});
  CHECK(group.better_leader() == kThird);
  group.disks[kThird].has_failed_as_leader = true;
  CHECK(group.better_leader() == kSecond);
  group.disks[kSecond].can_lead = false;
  CHECK(group.better_leader() == kThird);
}

TEST_CASE("a leader that finds no successor refuses data before its disk is full") {
  CHECK_FALSE(with_free({500, 9000, 9000}).needs_low_disk());
  CHECK(with_free({299, 9000, 9000}).needs_low_disk());
}

TEST_CASE("a node that has not reported its space is not paused") {
  GroupDisks group = with_free({9000, 9000, 0});
  group.disks[kThird] = {.is_low = true, .backlog_bytes = 1};
  CHECK_FALSE(group.should_pause(kThird));
}

}  // namespace
}  // namespace seshat::disk_rules_test

// Which node should lead which shard, and when a leader hands over.
#include "seshat/cluster/preferred_leaders.hpp"

#include <cstdint>
#include <optional>
#include <vector>

#include "support/catch.hpp"
#include "unit/cluster/replica_group.hpp"

namespace seshat::preferred_leaders_test {
namespace {

using Ids = std::vector<std::uint64_t>;

Ids spread(const Ids& preferred, const Ids& voters) {
  std::vector<GroupInfo> shards(preferred.size());
  for (std::size_t i = 0; i < shards.size(); ++i) shards[i].preferred_leader = NodeId{preferred[i]};
  std::vector<NodeId> nodes;
  for (const std::uint64_t voter : voters) nodes.push_back(NodeId{voter});
  for (GroupInfo& shard : shards) shard.replicas = nodes;
  balance_preferred_leaders(shards);
  Ids result;
  for (const GroupInfo& shard : shards) result.push_back(shard.preferred_leader.value);
  return result;
}

// A leader of three, and what its preferred successor reports.
struct Handover {
  Handover() {
    GroupStatus& reported = status->groups.emplace_back();
    reported.group = leader.group();
    reported.applied_index = leader.raft().commit_index();
  }
  [[nodiscard]] bool begins_within(std::uint64_t ms, bool is_unused = false) {
    for (const std::uint64_t until_ms = now_ms + ms; now_ms < until_ms; now_ms += 25) {
      leaders.tick(leader, preferred, is_unused, now_ms, preferred_in);
    }
    return leader.raft().transferring();
  }

  replica_tests::Group group{3};
  Replica& leader = group.replica(group.elect());
  NodeId preferred{leader.raft().id().value % 3 + 1};
  std::optional<NodeStatus> status = NodeStatus{};
  PreferredLeaderEnforcer leaders{[this](NodeId) { return status; }};
  std::uint64_t now_ms = 0;
  std::uint64_t preferred_in = 0;
};

}  // namespace

TEST_CASE("new shards are dealt out in turn, so that neighbouring databases have other leaders") {
  CHECK(spread({0, 0, 0, 0, 0, 0}, {1, 2, 3}) == Ids{1, 2, 3, 1, 2, 3});
}

TEST_CASE("when a node joins or leaves, only its share of the shards moves") {
  CHECK(spread({1, 2, 3, 1, 2, 3, 1, 2}, {1, 2, 3, 4}) == Ids{4, 4, 3, 1, 2, 3, 1, 2});
  CHECK(spread({1, 2, 3, 1, 2, 3}, {1, 2}) == Ids{1, 2, 1, 1, 2, 2});
}

TEST_CASE("a shard returns to its preferred leader when that has been well for ten seconds") {
  Handover handover;
  CHECK_FALSE(handover.begins_within(9'000));
  const auto status = std::exchange(handover.status, std::nullopt);
  CHECK_FALSE(handover.begins_within(200));
  handover.status = status;
  CHECK_FALSE(handover.begins_within(9'000));
  CHECK(handover.begins_within(1'500));
}

TEST_CASE("a shard stays away from a node that is behind, stopping, or has forgotten entries") {
  Handover handover;
  const int problem = GENERATE(0, 1, 2);
  if (problem == 0) handover.status->groups[0].applied_index = {};
  if (problem == 1) handover.status->is_stopping = true;
  if (problem == 2) handover.status->groups[0].has_lost_acked_entries = true;
  CHECK_FALSE(handover.begins_within(30'000, true));
}

TEST_CASE("after a disk has stalled, a shard returns only if an operator asks for it") {
  Handover handover;
  handover.status->disk_has_stalled = true;
  CHECK_FALSE(handover.begins_within(30'000));
  handover.preferred_in = 7;
  CHECK(handover.begins_within(200));
}

TEST_CASE("an unused shard moves at once, and so does one whose preference has changed") {
  CHECK(Handover().begins_within(200, true));
  Handover handover;
  CHECK_FALSE(handover.begins_within(200));
  handover.preferred = NodeId{handover.preferred.value % 3 + 1};
  CHECK(handover.begins_within(200));
}

TEST_CASE("the best leaders are the healthy nodes with the highest priority", "[shards]") {
  LeaderPriorities priorities;
  const auto hear = [&](NodeId node, std::uint32_t priority, bool is_stopping = false) {
    NodeStatus status;
    status.leader_priority = priority;
    status.is_stopping = is_stopping;
    priorities.on_peer_status(node, status);
    return priorities.highest_priority_nodes({{1}, {2}, {3}});
  };
  hear({1}, 0);  // a node of 1.0
  CHECK(hear({2}, kDefaultLeaderPriority).size() == 2);
  CHECK_FALSE(priorities.has_unequal_priorities());
  CHECK(hear({3}, 90) == std::vector{NodeId{3}});
  CHECK(priorities.has_unequal_priorities());
  CHECK(hear({3}, 90, true) == std::vector{NodeId{1}, NodeId{2}});
}

}  // namespace seshat::preferred_leaders_test

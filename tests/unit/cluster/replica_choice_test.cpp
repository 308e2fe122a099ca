// Which nodes get the replicas of which shard.
#include "seshat/cluster/replica_choice.hpp"

#include <algorithm>
#include <cstdint>
#include <map>
#include <set>
#include <string>
#include <vector>

#include "seshat/cluster/preferred_leaders.hpp"
#include "seshat/cluster/returning_nodes.hpp"
#include "support/catch.hpp"

namespace seshat::replica_choice_test {
namespace {

using Counts = std::vector<int>;

// Nodes 1, 2, ... in these zones.
ReplicaHosts hosts_in(const std::vector<std::string>& zones) {
  ReplicaHosts hosts;
  for (std::size_t i = 0; i < zones.size(); ++i) hosts[NodeId{i + 1}] = {zones[i]};
  return hosts;
}

ReplicaHosts hosts(std::size_t count) { return hosts_in(std::vector<std::string>(count)); }

// Returns the number of moves.
int settle(ShardMap& map, const ReplicaHosts& on) {
  restore_replication_factor(map, on);
  int moves = 0;
  for (balance_preferred_leaders(map.shards); rebalance_one_replica(map, on);
       balance_preferred_leaders(map.shards)) {
    REQUIRE(++moves < 1000);
  }
  return moves;
}

ShardMap founded_on(const ReplicaHosts& on, std::size_t shards = 12) {
  ShardMap map{std::vector<GroupInfo>(shards), 3};
  settle(map, on);
  return map;
}

// Of the nodes that have any, in their order.
Counts counts(const ShardMap& map, bool only_leaders = false) {
  std::map<NodeId, int> of_node;
  for (const GroupInfo& shard : map.shards) {
    for (const NodeId node : shard.replicas) {
      of_node[node] += !only_leaders || node == shard.preferred_leader ? 1 : 0;
    }
  }
  Counts all;
  for (const auto& [node, count] : of_node) all.push_back(count);
  return all;
}

}  // namespace

TEST_CASE("a cluster with fewer nodes than copies has every shard on every node") {
  CHECK(counts(founded_on(hosts(2))) == Counts{12, 12});
}

TEST_CASE("when three nodes become six, half of the replicas move, and no more") {
  ShardMap map = founded_on(hosts(3));
  CHECK(settle(map, hosts(6)) == 18);
  CHECK(counts(map) == Counts(6, 6));
  CHECK(counts(map, true) == Counts(6, 2));
  CHECK(settle(map, hosts(3)) == 0);
  CHECK(counts(map) == Counts(3, 12));
}

TEST_CASE("replicas and leaders stay even while a cluster grows node by node") {
  ShardMap map = founded_on(hosts(3), GENERATE(6, 12, 32));
  for (std::size_t nodes = 4; nodes <= 9; ++nodes) {
    settle(map, hosts(nodes));
    for (const bool only_leaders : {false, true}) {
      const Counts all = counts(map, only_leaders);
      CHECK(std::ranges::max(all) - std::ranges::min(all) <= 1);
    }
  }
}

TEST_CASE("each zone gets one replica of a shard, even if it has fewer nodes than the others") {
  ShardMap map = founded_on(hosts_in({"a", "a", "b"}));
  const ReplicaHosts on = hosts_in({"a", "a", "b", "b", "c"});
  settle(map, on);
  CHECK(counts(map) == Counts{6, 6, 6, 6, 12});
  for (const GroupInfo& shard : map.shards) {
    std::set<std::string> zones;
    for (const NodeId node : shard.replicas) zones.insert(on.at(node).zone);
    CHECK(zones.size() == 3);
  }
}

TEST_CASE("a node that can't be reached gets no replica while others can take it") {
  ReplicaHosts on = hosts(4);
  on[NodeId{1}].is_reachable = false;
  ShardMap map{std::vector<GroupInfo>(12), 3};
  restore_replication_factor(map, on);
  CHECK(counts(map) == Counts(3, 12));
}

TEST_CASE("no replica moves to a full disk") {
  ShardMap map = founded_on(hosts(3));
  ReplicaHosts on = hosts(4);
  on[NodeId{4}].has_disk_space = false;
  CHECK_FALSE(rebalance_one_replica(map, on));
}

TEST_CASE("balancing moves only as much as a disk can hold") {
  ShardMap map = founded_on(hosts(3));
  ReplicaHosts on = hosts(4);
  on[NodeId{4}].room_bytes = 100;
  CHECK_FALSE(rebalance_one_replica(map, on, {{GroupId{}, {100}}}));
  CHECK(rebalance_one_replica(map, on, {{GroupId{}, {50}}}));
}

TEST_CASE("a replica that fits nowhere stays on its leaving node, unless that node is lost") {
  ShardMap map = founded_on(hosts(3));
  ReplicaHosts on = hosts(4);
  on.erase(NodeId{3});
  on[NodeId{4}].room_bytes = 650;
  const NeedsByShard needs = {{GroupId{}, {100}}};
  restore_replication_factor(map, on, needs);
  CHECK(choice_detail::replica_count_on(map, NodeId{3}) == 6);
  on[NodeId{4}].room_bytes = 50;
  CHECK_FALSE(rebalance_one_replica(map, on, needs));
  restore_replication_factor(map, on, needs, {NodeId{3}});
  CHECK(choice_detail::replica_count_on(map, NodeId{3}) == 0);
  CHECK(choice_detail::replica_count_on(map, NodeId{4}) == 6);
}

TEST_CASE("the place of a returning node stays vacant, and the node gets it back") {
  ShardMap map{{{.id = {}, .replicas = {{1}, {2}, {4}}}}, 3};
  const NeedsByShard needs = {{GroupId{}, {100, {NodeId{4}}}}};
  restore_replication_factor(map, hosts(3), needs);
  CHECK(map.shards[0].replicas == std::vector<NodeId>{{1}, {2}});
  restore_replication_factor(map, hosts(4), needs);
  CHECK(map.shards[0].replicas == std::vector<NodeId>{{1}, {2}, {4}});
}

TEST_CASE("a shard does not wait for a node that takes too long, or leaves again") {
  ShardMap map = founded_on(hosts(3), 1);
  ClusterMembership membership;
  membership.members[NodeId{3}].incarnation = 7;
  ReturningNodes returning;
  returning.add(NodeId{3}, 7, map, 0);
  map.leaving_nodes = {NodeId{3}};
  CHECK(returning.of_shard({}, membership, map, 1).size() == 1);
  CHECK(returning.of_shard({}, membership, map, ReturningNodes::kTimeoutMs).empty());
  membership.members[NodeId{3}].incarnation = 8;
  CHECK(returning.of_shard({}, membership, map, 1).empty());
}

}  // namespace seshat::replica_choice_test

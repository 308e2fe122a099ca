// SPDX-License-Identifier: Apache-2.0
// seshat/cluster/replica_choice.hpp - which nodes should have a replica of which shard.
//
//   restore_replication_factor()  required changes: leaving nodes lose their replicas, and each
//                                 shard gets its full number of replicas
//   rebalance_one_replica()       improvements: no two replicas of a shard in one zone, and about
//                                 the same number of replicas on each node
//
// Balancing counts replicas, and ignores their size and load. A replica moves only to a node with
// at least two fewer replicas, or to a zone with fewer replicas of the same shard. So a replica
// never moves back and forth. A node with a full disk gets a replica only as a last resort.
//
// Threads: any. Needs: format/records.hpp.
#ifndef SESHAT_CLUSTER_REPLICA_CHOICE_HPP
#define SESHAT_CLUSTER_REPLICA_CHOICE_HPP

#include <algorithm>
#include <cstddef>
#include <map>
#include <string>
#include <tuple>

#include "seshat/format/records.hpp"

namespace seshat {

// A node on which replicas can be placed.
struct ReplicaHost {
  // The failure domain, such as a rack; if empty, the node shares a zone with no other node.
  std::string zone = {};
  bool is_reachable = true;
  bool has_disk_space = true;
};
using ReplicaHosts = std::map<NodeId, ReplicaHost>;

namespace choice_detail {

inline bool has_replica_on(const GroupInfo& shard, NodeId node) {
  return std::ranges::count(shard.replicas, node) != 0;
}

inline std::ptrdiff_t replica_count_on(const ShardMap& map, NodeId node) {
  return std::ranges::count_if(map.shards,
                               [&](const auto& shard) { return has_replica_on(shard, node); });
}

// Counts the shard's replicas in the zone of `node`, ignoring the replica on `ignored_node`.
inline std::ptrdiff_t count_replicas_in_same_zone(const GroupInfo& shard, NodeId node,
                                                  NodeId ignored_node, const ReplicaHosts& hosts) {
  const std::string& zone = hosts.at(node).zone;
  return std::ranges::count_if(shard.replicas, [&](NodeId replica_node) {
    return replica_node != ignored_node && !zone.empty() && hosts.at(replica_node).zone == zone;
  });
}

inline void add_replica(GroupInfo& shard, NodeId node) {
  shard.replicas.insert(std::ranges::upper_bound(shard.replicas, node), node);
}

}  // namespace choice_detail

// Removes the replicas on nodes that are not in `hosts`, then fills each shard up to the
// replication factor. With fewer hosts than that, each host gets a replica.
inline void restore_replication_factor(ShardMap& map, const ReplicaHosts& hosts) {
  for (GroupInfo& shard : map.shards) {
    std::erase_if(shard.replicas, [&](NodeId node) { return !hosts.contains(node); });
  }
  const std::size_t wanted_replica_count =
      std::min<std::size_t>(map.replication_factor, hosts.size());
  for (GroupInfo& shard : map.shards) {
    const auto placement_cost = [&](const auto& host) {
      return std::tuple(choice_detail::has_replica_on(shard, host.first), !host.second.is_reachable,
                        !host.second.has_disk_space,
                        choice_detail::count_replicas_in_same_zone(shard, host.first, {}, hosts),
                        choice_detail::replica_count_on(map, host.first));
    };
    while (shard.replicas.size() < wanted_replica_count) {
      choice_detail::add_replica(shard, std::ranges::min_element(hosts, {}, placement_cost)->first);
    }
  }
}

// Moves the one replica that most improves zone diversity or balance. Returns false if no move
// would improve either. Call it after restore_replication_factor().
inline bool rebalance_one_replica(ShardMap& map, const ReplicaHosts& hosts) {
  std::map<NodeId, std::ptrdiff_t> replica_counts;
  for (const auto& [node, host] : hosts)
    replica_counts[node] = choice_detail::replica_count_on(map, node);
  // Rank moves by zone diversity, then by balance, then by whether the preferred leader stays.
  std::tuple<std::ptrdiff_t, std::ptrdiff_t, bool> best_improvement = {0, 1, true};
  std::tuple<GroupInfo*, NodeId, NodeId> best_move = {};
  for (GroupInfo& shard : map.shards) {
    for (const NodeId from : shard.replicas) {
      for (const auto& [to, target_replica_count] : replica_counts) {
        if (choice_detail::has_replica_on(shard, to) || !hosts.at(to).has_disk_space) continue;
        const std::tuple improvement(
            choice_detail::count_replicas_in_same_zone(shard, from, from, hosts) -
                choice_detail::count_replicas_in_same_zone(shard, to, from, hosts),
            replica_counts[from] - target_replica_count, from != shard.preferred_leader);
        if (improvement <= best_improvement) continue;
        best_improvement = improvement;
        best_move = {&shard, from, to};
      }
    }
  }
  const auto [shard, from, to] = best_move;
  if (shard == nullptr) return false;
  std::erase(shard->replicas, from);
  choice_detail::add_replica(*shard, to);
  return true;
}

}  // namespace seshat

#endif  // SESHAT_CLUSTER_REPLICA_CHOICE_HPP

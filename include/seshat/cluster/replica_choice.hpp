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
// never moves back and forth. No replica moves to a disk that can't hold it.
//
// Threads: any. Needs: format/records.hpp.
#ifndef SESHAT_CLUSTER_REPLICA_CHOICE_HPP
#define SESHAT_CLUSTER_REPLICA_CHOICE_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <map>
#include <set>
#include <string>
#include <tuple>
#include <vector>

#include "seshat/format/records.hpp"

namespace seshat {

// A node on which replicas can be placed.
struct ReplicaHost {
  // The failure domain, such as a rack; if empty, the node shares a zone with no other node.
  std::string zone = {};
  bool is_reachable = true;
  bool has_disk_space = true;
  std::uint64_t room_bytes = UINT64_MAX;  // free space above the reserve; unlimited if unknown
};
using ReplicaHosts = std::map<NodeId, ReplicaHost>;

// The size of a shard until a leader reports it. It fits on no disk whose size is known.
inline constexpr std::uint64_t kUnknownShardSize = std::uint64_t{1} << 50;

// What the placement of a shard must take into account.
struct ShardNeeds {
  std::uint64_t size_bytes = 0;
  // Nodes that have lost their replica with their disk, and are joining again. Their places stay
  // vacant until they are hosts.
  std::set<NodeId> returning_nodes = {};
};
using NeedsByShard = std::map<GroupId, ShardNeeds>;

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

// A shard without data fits anywhere, so that it can be created, and does not keep a node from
// leaving.
inline bool can_hold(const ReplicaHost& host, std::uint64_t size_bytes) {
  return size_bytes == 0 || (host.has_disk_space && size_bytes <= host.room_bytes);
}

inline ShardNeeds needs_of(const GroupInfo& shard, const NeedsByShard& needs) {
  return needs.contains(shard.id) ? needs.at(shard.id) : ShardNeeds{};
}

// Gives `shard` one more replica. Returns false if no host can hold it.
inline bool add_best_replica(GroupInfo& shard, const ShardNeeds& needs, const ShardMap& map,
                             ReplicaHosts& hosts) {
  const auto is_unfit = [&](const auto& host) {
    return has_replica_on(shard, host.first) || !can_hold(host.second, needs.size_bytes);
  };
  auto& best = *std::ranges::min_element(hosts, {}, [&](const auto& host) {
    return std::tuple(is_unfit(host), !needs.returning_nodes.contains(host.first),
                      !host.second.is_reachable, !host.second.has_disk_space,
                      count_replicas_in_same_zone(shard, host.first, {}, hosts),
                      replica_count_on(map, host.first));
  });
  if (is_unfit(best)) return false;
  add_replica(shard, best.first);
  best.second.room_bytes -= needs.size_bytes;
  return true;
}

}  // namespace choice_detail

// Removes the replicas on nodes that are not in `hosts`, then fills each shard up to the
// replication factor. With fewer hosts than that, each host gets a replica. If no host has room, a
// replica stays where it is, unless its node is among `lost_nodes`.
inline void restore_replication_factor(ShardMap& map, ReplicaHosts hosts,
                                       const NeedsByShard& needs_by_shard = {},
                                       const std::set<NodeId>& lost_nodes = {}) {
  const auto is_no_host = [&](NodeId node) { return !hosts.contains(node); };
  const std::vector<GroupInfo> old_shards = map.shards;
  for (GroupInfo& shard : map.shards) std::erase_if(shard.replicas, is_no_host);
  for (std::size_t i = 0; i < map.shards.size(); ++i) {
    GroupInfo& shard = map.shards[i];
    const ShardNeeds needs = choice_detail::needs_of(shard, needs_by_shard);
    const std::ptrdiff_t vacancy_count = std::ranges::count_if(needs.returning_nodes, is_no_host);
    const std::ptrdiff_t wanted_count = std::min(
        std::max<std::ptrdiff_t>(map.replication_factor - vacancy_count, 1), std::ssize(hosts));
    const auto lacks_replicas = [&] { return std::ssize(shard.replicas) < wanted_count; };
    while (lacks_replicas()) {
      if (!choice_detail::add_best_replica(shard, needs, map, hosts)) break;
    }
    for (const NodeId node : old_shards[i].replicas) {
      if (lacks_replicas() && is_no_host(node) && !lost_nodes.contains(node))
        choice_detail::add_replica(shard, node);
    }
    if (shard.replicas.empty()) shard.replicas = old_shards[i].replicas;
  }
}

// Moves the one replica that most improves zone diversity or balance. Returns false if no move
// would improve either. Call it after restore_replication_factor().
inline bool rebalance_one_replica(ShardMap& map, const ReplicaHosts& hosts,
                                  const NeedsByShard& needs_by_shard = {}) {
  std::map<NodeId, std::ptrdiff_t> replica_counts;
  for (const auto& [node, host] : hosts)
    replica_counts[node] = choice_detail::replica_count_on(map, node);
  // Rank moves by zone diversity, then by balance, then by whether the preferred leader stays.
  std::tuple<std::ptrdiff_t, std::ptrdiff_t, bool> best_improvement = {0, 1, true};
  std::tuple<GroupInfo*, NodeId, NodeId> best_move = {};
  for (GroupInfo& shard : map.shards) {
    if (!std::ranges::all_of(shard.replicas, [&](NodeId node) { return hosts.contains(node); }))
      continue;
    // This move is optional, so it must leave room for the shard to grow.
    const std::uint64_t needed_bytes =
        choice_detail::needs_of(shard, needs_by_shard).size_bytes / 4 * 5 + 1;
    for (const NodeId from : shard.replicas) {
      for (const auto& [to, target_replica_count] : replica_counts) {
        if (choice_detail::has_replica_on(shard, to) ||
            !choice_detail::can_hold(hosts.at(to), needed_bytes))
          continue;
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

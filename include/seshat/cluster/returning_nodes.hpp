// SPDX-License-Identifier: Apache-2.0
// seshat/cluster/returning_nodes.hpp - remembers the shards of nodes that have lost their disks.
//
// Such a node leaves the cluster and joins again. Its shards wait for it, instead of being copied
// to other nodes and back. Only the leader of the system group knows this. If the leader changes,
// or the node takes too long, the shards go to any nodes that have room.
//
// Threads: none inside. Needs: format/records.hpp.
#ifndef SESHAT_CLUSTER_RETURNING_NODES_HPP
#define SESHAT_CLUSTER_RETURNING_NODES_HPP

#include <algorithm>
#include <cstdint>
#include <map>
#include <set>

#include "seshat/format/records.hpp"

namespace seshat {

// The nodes that are replacing themselves, and the shards that they had.
class ReturningNodes {
 public:
  static constexpr std::uint64_t kTimeoutMs = 30'000;

  // Records that an empty `node` asks to replace the member with `old_incarnation`. Ignores a
  // repeated request, because `map` may no longer list the node's replicas.
  void add(NodeId node, std::uint64_t old_incarnation, const ShardMap& map, std::uint64_t now_ms) {
    Return& entry = returns_[node];
    if (entry.old_incarnation == old_incarnation) return;
    entry = {old_incarnation, now_ms + kTimeoutMs, {}};
    for (const GroupInfo& shard : map.shards) {
      if (std::ranges::count(shard.replicas, node) != 0) entry.shards.insert(shard.id);
    }
  }

  // Returns the nodes that should get `shard` back. A node that leaves once more is not among them.
  [[nodiscard]] std::set<NodeId> of_shard(GroupId shard, const ClusterMembership& membership,
                                          const ShardMap& map, std::uint64_t now_ms) const {
    std::set<NodeId> nodes;
    for (const auto& [node, entry] : returns_) {
      if (now_ms >= entry.deadline_ms || !entry.shards.contains(shard) ||
          !membership.members.contains(node))
        continue;
      const auto& member = membership.members.at(node);
      const bool is_leaving = member.state == MemberState::kLeaving ||
                              member.state == MemberState::kRemoved ||
                              std::ranges::count(map.leaving_nodes, node) != 0;
      if (!is_leaving || member.incarnation == entry.old_incarnation) nodes.insert(node);
    }
    return nodes;
  }

 private:
  struct Return {
    std::uint64_t old_incarnation = 0;
    std::uint64_t deadline_ms = 0;
    std::set<GroupId> shards;
  };

  std::map<NodeId, Return> returns_;
};

}  // namespace seshat

#endif  // SESHAT_CLUSTER_RETURNING_NODES_HPP

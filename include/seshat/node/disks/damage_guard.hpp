// SPDX-License-Identifier: Apache-2.0
// seshat/node/disks/damage_guard.hpp - stops a node with damaged data, once the others can go on.
//
// Until then, the node votes, but hands over its groups, and sends reads to their leaders. One flipped
// bit must not cost a group its majority, so the others must also reach each other.
// A damaged peer does not count. The node first waits until its peers know of its own damage, so that
// two nodes don't each leave the group to the other.
//
// Threads: the event loop only.
#ifndef SESHAT_NODE_DISKS_DAMAGE_GUARD_HPP
#define SESHAT_NODE_DISKS_DAMAGE_GUARD_HPP

#include <algorithm>
#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <utility>

#include "seshat/node/cluster_member.hpp"
#include "seshat/node/groups.hpp"

namespace seshat {

class DamageGuard {
 public:
  DamageGuard(const LocalGroups& groups, const ClusterMember& member)
      : groups_(groups), member_(member) {}

  // A node without peers keeps no record, because its operator may delete the damaged keys.
  void on_damage_found(std::string reason, std::uint64_t now_ms) {
    if (member_.peer_statuses().peer_addrs().empty()) return;
    if (!reason_) may_stop_at_ms_ = now_ms + 3 * ClusterMember::kStatusReportIntervalMs;
    reason_ = std::move(reason);
    for (const auto& [id, replica] : groups_.replicas())
      commit_indexes_[id] = replica->raft().commit_index();
  }
  [[nodiscard]] bool is_damaged() const { return reason_.has_value(); }
  // Returns why the node must stop now, or nullopt.
  [[nodiscard]] std::optional<std::string> reason_to_stop(std::uint64_t now_ms) const {
    if (!reason_ || now_ms < may_stop_at_ms_) return std::nullopt;
    const auto can_go_on = [&](const auto& id_and_replica) {
      const raft::Configuration& members = id_and_replica.second->raft().configuration();
      const auto could_lead = [&](NodeId leader) {
        const auto status = member_.peer_statuses().recent_status_of(leader, now_ms);
        return status && members.is_quorum([&](NodeId node) {
          return can_store_entries(node, id_and_replica.first, now_ms) &&
                 std::ranges::count(status->reachable_voters, node) != 0;
        });
      };
      return !members.is_voter(member_.id()) || std::ranges::any_of(members.voters, could_lead);
    };
    return std::ranges::all_of(groups_.replicas(), can_go_on) ? reason_ : std::nullopt;
  }

 private:
  // Returns whether `peer` has disk space, and all that was committed when the damage was found.
  [[nodiscard]] bool can_store_entries(NodeId peer, GroupId group, std::uint64_t now_ms) const {
    const std::optional<NodeStatus> status = member_.peer_statuses().recent_status_of(peer, now_ms);
    if (!status || !member_.can_reach(peer) || status->disk_low || status->is_stopping ||
        status->is_damaged)
      return false;
    const auto replica = std::ranges::find(status->groups, group, &GroupStatus::group);
    const auto commit_index = commit_indexes_.find(group);
    return replica != status->groups.end() && !replica->has_lost_acked_entries &&
           (commit_index == commit_indexes_.end() ||
            replica->durable_index >= commit_index->second);
  }

  const LocalGroups& groups_;
  const ClusterMember& member_;
  std::optional<std::string> reason_;
  std::uint64_t may_stop_at_ms_ = 0;
  std::map<GroupId, Index> commit_indexes_;  // when damage was last found
};

}  // namespace seshat

#endif  // SESHAT_NODE_DISKS_DAMAGE_GUARD_HPP

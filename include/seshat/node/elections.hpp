// SPDX-License-Identifier: Apache-2.0
// seshat/node/elections.hpp - tracks the groups that have no reachable leader, but should elect one
// soon. Requests to these groups wait for the election instead of failing.
//
// Threads: the event loop only. Needs: node/cluster_member.hpp, node/groups.hpp.
#ifndef SESHAT_NODE_ELECTIONS_HPP
#define SESHAT_NODE_ELECTIONS_HPP

#include <algorithm>
#include <cstdint>
#include <map>
#include <optional>
#include <utility>
#include <vector>

#include "seshat/base/clock.hpp"
#include "seshat/cluster/replica.hpp"
#include "seshat/config/keys.hpp"
#include "seshat/format/records.hpp"
#include "seshat/node/cluster_member.hpp"
#include "seshat/node/groups.hpp"

namespace seshat {

// Tracks the groups that should elect a leader soon, so that their requests wait instead of
// failing.
class PendingElectionTracker {
 public:
  PendingElectionTracker(const Config& config, const Clock& clock,
                         const ClusterMember& local_member)
      : config_(config), clock_(clock), local_member_(local_member) {}

  // Finds the groups whose requests should wait for an election. Returns true if there is such a
  // group. `may_requests_wait` is false if the node is stopping.
  [[nodiscard]] bool update(const LocalGroups& groups, bool may_requests_wait) {
    // Check each leader's connection only once: this runs in every iteration of the event loop.
    connected_leaders_.assign(1, local_member_.id());
    std::uint64_t electing_groups_mask = 0;
    for (const auto& shard : groups.shards()) {
      const Replica& replica = shard->replica();
      const std::optional<Leadership> remote_leadership =
          local_member_.placement().find_remote_leadership(shard->id());
      const bool may_forward = !local_member_.routing().is_unsharded_cluster() ||
                               config_.client.mode != ServerMode::kCluster;
      if (remote_leadership ? remote_leadership->leader != NodeId{}
                            : has_usable_leader(replica.raft(), may_forward)) {
        leaderless_since_ms_.erase(shard->id());
      } else if (may_requests_wait && expects_leader_soon(replica, remote_leadership)) {
        electing_groups_mask |= group_mask_bit(shard->id());
      }
    }
    // When all groups stop waiting, the return value tells the caller to resume their requests.
    // When only some groups stop waiting, the return value stays true, so set a flag instead.
    has_leader_wait_ended_ =
        has_leader_wait_ended_ ||
        (electing_groups_mask != 0 && (electing_groups_mask_ & ~electing_groups_mask) != 0);
    electing_groups_mask_ = electing_groups_mask;
    return electing_groups_mask != 0;
  }
  // Returns whether requests for `group` are waiting for an election.
  [[nodiscard]] bool is_awaiting_leader(GroupId group) const {
    return (electing_groups_mask_ & group_mask_bit(group)) != 0;
  }
  // Returns whether, since the last call, some group has stopped waiting for a leader while others
  // still wait. The caller should then resume the paused requests.
  [[nodiscard]] bool take_leader_wait_ended_flag() {
    return std::exchange(has_leader_wait_ended_, false);
  }

 private:
  [[nodiscard]] static std::uint64_t group_mask_bit(GroupId group) {
    return std::uint64_t{1} << group.value;
  }
  // Returns whether the group has a leader that can take requests. If requests may be forwarded,
  // the leader must also be connected. The connection is checked because Raft keeps reporting a
  // crashed leader until the next election starts.
  [[nodiscard]] bool has_usable_leader(const raft::Raft& raft, bool may_forward) {
    const NodeId leader = raft.leader();
    if (leader == NodeId{} || raft.transferring()) return false;
    if (!may_forward || std::ranges::find(connected_leaders_, leader) != connected_leaders_.end())
      return true;
    if (!local_member_.is_connected(leader)) return false;
    connected_leaders_.push_back(leader);
    return true;
  }
  [[nodiscard]] bool expects_leader_soon(const Replica& replica,
                                         std::optional<Leadership> remote_leadership) {
    const std::uint64_t now_ms = clock_.now_ms();
    const std::uint64_t leader_lost_at_ms =
        leaderless_since_ms_.try_emplace(replica.group(), now_ms).first->second;
    const bool has_majority =
        remote_leadership ? !remote_leadership->lacks_quorum
                          : !replica.lacks_quorum() || local_member_.can_reach_majority(replica);
    return has_majority && !replica.raft().has_halted() &&
           now_ms - leader_lost_at_ms <
               kElectionTimeoutsToWait * config_.raft.election_timeout_max_ms;
  }

  const Config& config_;
  const Clock& clock_;
  const ClusterMember& local_member_;
  // Caches the successful connection checks of one update().
  std::vector<NodeId> connected_leaders_;
  std::map<GroupId, std::uint64_t> leaderless_since_ms_;
  std::uint64_t electing_groups_mask_ = 0;  // one bit for each group that awaits a leader
  // Whether some group has stopped waiting for a leader while others still wait.
  bool has_leader_wait_ended_ = false;
};

}  // namespace seshat

#endif  // SESHAT_NODE_ELECTIONS_HPP

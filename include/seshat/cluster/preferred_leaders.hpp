// SPDX-License-Identifier: Apache-2.0
// seshat/cluster/preferred_leaders.hpp - spreads the leaders of many shards over the nodes.
//
//   replicas move ───────────────> balance_preferred_leaders() ──────> updates the shard map
//   a non-preferred node leads ──> PreferredLeaderEnforcer::tick() ──> transfers leadership
//
// Balancing counts shards and ignores their load, because balancing by load would move leaders back
// and forth. An operator can choose a preferred leader with `seshat transfer-leader ID
// --shard N`. That choice lasts until a replica moves.
//
// Threads: the loop.
// Needs:   cluster/replica.hpp, format/records.hpp.
#ifndef SESHAT_CLUSTER_PREFERRED_LEADERS_HPP
#define SESHAT_CLUSTER_PREFERRED_LEADERS_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <utility>
#include <vector>

#include "seshat/cluster/replica.hpp"
#include "seshat/config/keys.hpp"
#include "seshat/format/records.hpp"
#include "seshat/raft.hpp"

namespace seshat {

namespace leaders_detail {

// Returns how many of `shards` have `node` as their preferred leader.
inline std::ptrdiff_t count_shards_preferring(const std::vector<GroupInfo>& shards, NodeId node) {
  return std::ranges::count(shards, node, &GroupInfo::preferred_leader);
}

// Returns the node in `nodes` that is the preferred leader of the fewest shards.
inline NodeId node_preferred_by_fewest_shards(const std::vector<GroupInfo>& shards,
                                              const std::vector<NodeId>& nodes) {
  return std::ranges::min(nodes, {},
                          [&](NodeId node) { return count_shards_preferring(shards, node); });
}

// Takes one shard away from `visited_nodes.back()`, by giving the shard another preferred leader.
// The node that gains a shard must have had at most `max_shard_count` shards. A chain of moves may
// be needed: A passes one shard to B, and B passes another to C (an augmenting path).
// `visited_nodes` lists the nodes that were already tried. Returns true on success.
inline bool try_reassign_preferred_leader(std::vector<GroupInfo>& shards,
                                          std::vector<NodeId>& visited_nodes,
                                          std::ptrdiff_t max_shard_count) {
  const NodeId old_leader = visited_nodes.back();
  for (GroupInfo& shard : shards) {
    if (shard.preferred_leader != old_leader) continue;
    const NodeId new_leader = node_preferred_by_fewest_shards(shards, shard.replicas);
    if (count_shards_preferring(shards, new_leader) > max_shard_count) continue;
    shard.preferred_leader = new_leader;
    return true;
  }
  for (GroupInfo& shard : shards) {
    for (const NodeId new_leader : shard.replicas) {
      if (shard.preferred_leader != old_leader ||
          std::ranges::count(visited_nodes, new_leader) != 0)
        continue;
      visited_nodes.push_back(new_leader);  // never popped, so that each node is tried only once
      if (!try_reassign_preferred_leader(shards, visited_nodes, max_shard_count)) continue;
      shard.preferred_leader = new_leader;
      return true;
    }
  }
  return false;
}

}  // namespace leaders_detail

// Balances the preferred leaders over the nodes, with few changes. Afterwards each shard prefers
// one of its replicas. The nodes' shard counts then differ by at most one, as far as the
// placement allows. Each shard must have at least one replica.
inline void balance_preferred_leaders(std::vector<GroupInfo>& shards) {
  for (GroupInfo& shard : shards) {
    const bool has_valid_preferred_leader =
        std::ranges::count(shard.replicas, shard.preferred_leader) != 0;
    if (!has_valid_preferred_leader)
      shard.preferred_leader =
          leaders_detail::node_preferred_by_fewest_shards(shards, shard.replicas);
  }
  std::vector<NodeId> preferred_leaders(shards.size());
  const auto try_offload_one_shard = [&](NodeId node) {
    std::vector<NodeId> visited_nodes = {node};
    return leaders_detail::try_reassign_preferred_leader(
        shards, visited_nodes, leaders_detail::count_shards_preferring(shards, node) - 2);
  };
  do {
    std::ranges::transform(shards, preferred_leaders.begin(), &GroupInfo::preferred_leader);
    std::ranges::stable_sort(preferred_leaders, {}, [&](NodeId node) {
      return -leaders_detail::count_shards_preferring(shards, node);
    });
  } while (std::ranges::any_of(preferred_leaders, try_offload_one_shard));
}

// Tracks the setting node.leader_priority of every node, as given in the nodes' status reports.
class LeaderPriorities {
 public:
  // Records the priority and health that `node` has reported.
  void on_peer_status(NodeId node, const NodeStatus& status) {
    priorities_by_node_[node] = {
        status.leader_priority != 0 ? status.leader_priority : kDefaultLeaderPriority,
        status.is_fit_to_lead()};
    has_unequal_priorities_ =
        std::ranges::any_of(priorities_by_node_, [&](const auto& node_and_priority) {
          return node_and_priority.second.priority != priority_of(node);
        });
  }
  [[nodiscard]] bool has_unequal_priorities() const { return has_unequal_priorities_; }
  // Returns the leader priority of `node`, or the default if it has reported none.
  [[nodiscard]] std::uint32_t priority_of(NodeId node) const {
    const auto found = priorities_by_node_.find(node);
    return found == priorities_by_node_.end() ? kDefaultLeaderPriority : found->second.priority;
  }
  // Returns those of the `candidates` that can lead and have the highest priority.
  [[nodiscard]] std::vector<NodeId> highest_priority_nodes(std::vector<NodeId> candidates) const {
    std::erase_if(candidates, [this](NodeId node) {
      return !priorities_by_node_.contains(node) || !priorities_by_node_.at(node).can_lead;
    });
    std::uint32_t highest_priority = 0;
    for (const NodeId node : candidates)
      highest_priority = std::max(highest_priority, priority_of(node));
    std::erase_if(candidates, [&](NodeId node) { return priority_of(node) < highest_priority; });
    return candidates;
  }

 private:
  struct NodePriority {
    std::uint32_t priority = 0;
    bool can_lead = false;
  };

  std::map<NodeId, NodePriority> priorities_by_node_;
  bool has_unequal_priorities_ = false;
};

// Transfers the leadership of shards to their preferred leaders.
class PreferredLeaderEnforcer {
 public:
  // How long a preferred node must be healthy before it gets the leadership back. A node that has
  // just returned may fail again, and its caches are empty.
  static constexpr std::uint64_t kMinHealthyBeforeTransferMs = 10'000;

  // Returns the last status of a connected node, or nullopt if there is no recent one.
  using NodeStatusLookup = std::function<std::optional<NodeStatus>(NodeId)>;

  explicit PreferredLeaderEnforcer(NodeStatusLookup status_of)
      : lookup_node_status_(std::move(status_of)) {}

  // Transfers leadership to `preferred_node` once that node is ready. Call it every tick for each
  // shard. `has_no_writes` means that no client has written to the shard, so a transfer disturbs
  // nobody. `operator_choice_epoch` is the shard map epoch in which an operator last chose the
  // leader. `is_urgent` skips the waiting period, as an operator's request does.
  void tick(Replica& replica, NodeId preferred_node, bool has_no_writes, std::uint64_t now_ms,
            std::uint64_t operator_choice_epoch = 0, bool is_urgent = false) {
    const raft::Raft& raft = replica.raft();
    if (!raft.is_leader()) {
      transfers_.erase(replica.group());
      return;
    }
    TransferState& transfer =
        transfers_
            .try_emplace(replica.group(),
                         TransferState{preferred_node, operator_choice_epoch, now_ms})
            .first->second;
    if (std::exchange(transfer.preferred_node, preferred_node) != preferred_node)
      transfer.has_preference_changed = true;
    if (std::exchange(transfer.operator_choice_epoch, operator_choice_epoch) !=
            operator_choice_epoch ||
        is_urgent)
      transfer.skips_waiting_period = true;
    if (preferred_node == raft.id()) transfer.skips_waiting_period = false;
    if (preferred_node == raft.id() || raft.transferring() || now_ms < transfer.next_check_at_ms)
      return;
    transfer.next_check_at_ms = now_ms + kCheckIntervalMs;
    if (!is_preferred_node_ready(replica, transfer, now_ms)) {
      transfer.healthy_since_ms = now_ms;
      return;
    }
    const bool is_transfer_due = has_no_writes || transfer.skips_waiting_period ||
                                 transfer.has_preference_changed ||
                                 now_ms - transfer.healthy_since_ms >= kMinHealthyBeforeTransferMs;
    if (!is_transfer_due) return;
    replica.request_leadership_transfer(preferred_node);
    // Delay the next attempt, in case this transfer fails.
    transfer = {preferred_node, operator_choice_epoch, now_ms,
                now_ms + kMinHealthyBeforeTransferMs};
  }
  // Makes a newly preferred node wait kMinHealthyBeforeTransferMs before it gets the leadership.
  // Call this function before tick() if `preferred_node` was chosen by its priority. Such a node
  // may have just restarted.
  void delay_transfer_to_new_target(GroupId group, NodeId preferred_node, std::uint64_t now_ms) {
    const auto found = transfers_.find(group);
    if (found != transfers_.end() && found->second.preferred_node != preferred_node)
      found->second = {preferred_node, found->second.operator_choice_epoch, now_ms};
  }

 private:
  static constexpr std::uint64_t kCheckIntervalMs = 100;
  // How far the preferred node may lag. The value must exceed one second, the interval at which
  // nodes report their applied index.
  static constexpr std::uint64_t kMaxLagMs = 2'000;

  // The progress of moving one group's leadership to its preferred node.
  struct TransferState {
    NodeId preferred_node;
    // The shard map epoch in which an operator last chose the leader.
    std::uint64_t operator_choice_epoch = 0;
    std::uint64_t healthy_since_ms = 0;
    std::uint64_t next_check_at_ms = 0;
    // The preferred node has changed since the last transfer attempt.
    bool has_preference_changed = false;
    bool skips_waiting_period = false;  // the transfer is urgent, or an operator has requested it
    // The preferred node counts as caught up when it has applied this log index. The value trails
    // the commit index: it advances to `next_min_applied_index` every kMaxLagMs.
    std::optional<Index> min_applied_index = {};
    Index next_min_applied_index = {};
    std::uint64_t min_index_expires_at_ms = 0;
  };

  // Returns whether the preferred node can take over as leader. The node must be a healthy,
  // reachable voter that has applied nearly all committed entries.
  [[nodiscard]] bool is_preferred_node_ready(const Replica& replica, TransferState& transfer,
                                             std::uint64_t now_ms) const {
    const raft::Raft& raft = replica.raft();
    if (now_ms >= transfer.min_index_expires_at_ms) {
      transfer.min_applied_index =
          transfer.min_applied_index ? transfer.next_min_applied_index : raft.commit_index();
      transfer.next_min_applied_index = raft.commit_index();
      transfer.min_index_expires_at_ms = now_ms + kMaxLagMs;
    }
    const std::vector<raft::PeerStatus> peers = raft.peers();
    const auto peer = std::ranges::find(peers, transfer.preferred_node, &raft::PeerStatus::id);
    if (peer == peers.end() || !peer->reachable || peer->needs_snapshot) return false;
    const std::optional<NodeStatus> status = lookup_node_status_(transfer.preferred_node);
    if (!status || status->is_stopping || status->disk_low || status->is_partially_partitioned ||
        status->is_damaged)
      return false;
    if (status->disk_has_stalled && !transfer.skips_waiting_period) return false;
    const auto group = std::ranges::find(status->groups, replica.group(), &GroupStatus::group);
    return group != status->groups.end() && !group->has_lost_acked_entries &&
           !group->is_restoring_snapshot && group->applied_index >= *transfer.min_applied_index &&
           raft.configuration().is_voter(peer->id);
  }

  const NodeStatusLookup lookup_node_status_;
  std::map<GroupId, TransferState> transfers_;
};

}  // namespace seshat

#endif  // SESHAT_CLUSTER_PREFERRED_LEADERS_HPP

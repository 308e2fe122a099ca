// SPDX-License-Identifier: Apache-2.0
// seshat/cluster/leader_progress.hpp - decides when a leader that holds its group back must go.
//
// Raft replaces a leader only if its heartbeats stop. But heartbeats can pass while entries do not,
// for example if the network loses large packets. So a leader whose commit index stands still
// checks why each follower does not acknowledge:
//
//   the follower                            the cause       would another leader help?
//   has entries that it has not synced      its disk        no
//   still receives bytes                    a slow link     no
//   is busy, or needs a snapshot            the follower    no
//   answers heartbeats, but gets nothing    this leader     yes, if a majority can elect one
//
// Threads: the loop. No I/O, so the simulator runs the same code.
#ifndef SESHAT_CLUSTER_LEADER_PROGRESS_HPP
#define SESHAT_CLUSTER_LEADER_PROGRESS_HPP

#include <algorithm>
#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <set>
#include <utility>

#include "seshat/cluster/replica.hpp"
#include "seshat/config/keys.hpp"
#include "seshat/format/records.hpp"

namespace seshat {

// Watches the groups that this node leads.
class LeaderProgress {
 public:
  struct Dependencies {
    std::function<std::optional<NodeStatus>(NodeId)> status_of;  // nullopt: no recent status
    std::function<std::uint64_t(NodeId)> delivered_bytes;        // see Network::delivered_bytes()
    std::function<bool(NodeId)> reports_stalled_stream;          // from that node to this one
  };

  // How long a leader waits for its entries to arrive. A longer election timeout raises it.
  static constexpr std::uint64_t kTimeoutMs = 3'000;

  explicit LeaderProgress(Dependencies dependencies) : dependencies_(std::move(dependencies)) {}

  // Returns whether this node leads `group` and can't commit, while another leader probably could.
  // Call it on every tick.
  [[nodiscard]] bool is_stuck(GroupId group, const raft::Raft& raft, std::uint64_t now_ms);

  // Returns whether this node leads, and the data of a majority does not reach it. It may still
  // commit, because acknowledgements are small. But forwarded writes are lost.
  [[nodiscard]] bool is_unreachable_for_data(const raft::Raft& raft) const {
    return raft.is_leader() && raft.configuration().is_quorum([&](NodeId voter) {
      return voter != raft.id() && dependencies_.reports_stalled_stream(voter);
    });
  }

  // Returns the best voter to take over from this leader, or 0 if none is healthy. A node that has
  // recently given up a leadership is never chosen. Otherwise the leadership would keep moving if
  // the leader's own load makes its disk slow.
  [[nodiscard]] NodeId healthy_successor(const Replica& replica) const;

 private:
  // A longer gap between ticks is a pause of this process, and does not count.
  static constexpr std::uint64_t kMaxTickGapMs = 200;
  // If all others have failed as leaders too, the links are probably very slow. The timeout is then
  // multiplied by this factor.
  static constexpr std::uint64_t kLastLeaderFactor = 5;

  struct FollowerProgress {
    Index match_index;
    std::uint64_t delivered_bytes = 0;
    std::uint64_t idle_ms = 0;  // the time since one of the two last rose
  };
  // A period in which entries wait, and the commit index does not advance.
  struct Wait {
    raft::Position commit;  // the leader's term and commit index
    std::uint64_t last_tick_at_ms = 0;
    std::map<NodeId, FollowerProgress> followers = {};
  };

  [[nodiscard]] bool would_another_leader_commit(GroupId group, const raft::Raft& raft,
                                                 const Wait& wait, std::uint64_t timeout_ms) const;
  [[nodiscard]] static GroupStatus status_in(const NodeStatus& status, GroupId group) {
    const auto found = std::ranges::find(status.groups, group, &GroupStatus::group);
    return found == status.groups.end() ? GroupStatus{} : *found;
  }
  [[nodiscard]] static bool is_majority(const std::set<NodeId>& nodes,
                                        const raft::Configuration& members) {
    return members.is_quorum([&](NodeId id) { return nodes.contains(id); });
  }

  const Dependencies dependencies_;
  std::map<GroupId, Wait> waits_;
};

inline bool LeaderProgress::is_stuck(GroupId group, const raft::Raft& raft, std::uint64_t now_ms) {
  if (!raft.is_leader() || raft.commit_index() >= raft.handed_out_index()) return false;
  Wait& wait = waits_[group];
  if (const raft::Position commit{raft.current_term(), raft.commit_index()};
      wait.commit != commit) {
    wait = {commit, now_ms};
    return false;
  }
  const std::uint64_t elapsed_ms =
      std::min(now_ms - std::exchange(wait.last_tick_at_ms, now_ms), kMaxTickGapMs);
  const std::uint64_t timeout_ms = std::max(kTimeoutMs, raft.config().election_timeout_max_ms);
  bool is_any_overdue = false;
  for (const raft::PeerStatus& peer : raft.peers()) {
    FollowerProgress& last = wait.followers[peer.id];
    const std::uint64_t delivered_bytes = dependencies_.delivered_bytes(peer.id);
    const bool has_advanced =
        peer.match_index > last.match_index || delivered_bytes > last.delivered_bytes;
    last = {peer.match_index, delivered_bytes, has_advanced ? 0 : last.idle_ms + elapsed_ms};
    is_any_overdue = is_any_overdue || last.idle_ms >= timeout_ms;
  }
  return is_any_overdue && would_another_leader_commit(group, raft, wait, timeout_ms);
}

inline bool LeaderProgress::would_another_leader_commit(GroupId group, const raft::Raft& raft,
                                                        const Wait& wait,
                                                        std::uint64_t timeout_ms) const {
  std::set<NodeId> electors;                 // they could elect another leader
  std::set<NodeId> receivers = {raft.id()};  // they have or will have the waiting entries
  std::uint64_t starved_ms = 0;              // how long a follower has waited for this leader
  bool have_all_failed = true;
  for (const raft::PeerStatus& peer : raft.peers()) {
    const NodeStatus node = dependencies_.status_of(peer.id).value_or(NodeStatus{});
    const GroupStatus status = status_in(node, group);
    if (!peer.reachable || !raft.configuration().is_voter(peer.id) ||
        status.has_lost_acked_entries || status.lacks_replica)
      continue;
    electors.insert(peer.id);
    have_all_failed = have_all_failed && node.disk_has_stalled;
    const bool is_syncing = status.last_index > std::max(status.durable_index, peer.match_index);
    const std::uint64_t idle_ms = wait.followers.at(peer.id).idle_ms;
    // Only an entry of this term can advance the commit index (§5.4.2).
    const bool has_acked = peer.match_index > raft.commit_index() &&
                           raft.log().term_at(peer.match_index) == raft.current_term();
    if (has_acked || is_syncing || idle_ms < timeout_ms) {
      receivers.insert(peer.id);
    } else if (!peer.needs_snapshot && !node.disk_low &&
               status.applied_index >= status.commit_index) {
      starved_ms = std::max(starved_ms, idle_ms);
    }
  }
  return starved_ms >= (have_all_failed ? kLastLeaderFactor : 1) * timeout_ms &&
         !is_majority(receivers, raft.configuration()) &&
         is_majority(electors, raft.configuration());
}

inline NodeId LeaderProgress::healthy_successor(const Replica& replica) const {
  const raft::Raft& raft = replica.raft();
  NodeId successor;
  std::pair<std::uint32_t, Index> best_rank;
  for (const raft::PeerStatus& peer : raft.peers()) {
    const std::optional<NodeStatus> status = dependencies_.status_of(peer.id);
    if (!status || !status->is_fit_to_lead() || !peer.reachable ||
        peer.match_index < raft.durable_index() || !raft.configuration().is_voter(peer.id) ||
        !replica.can_become_leader(peer.id))
      continue;
    const std::pair<std::uint32_t, Index> rank{
        status->leader_priority != 0 ? status->leader_priority : kDefaultLeaderPriority,
        peer.match_index};
    if (rank <= best_rank) continue;
    best_rank = rank;
    successor = peer.id;
  }
  return successor;
}

}  // namespace seshat

#endif  // SESHAT_CLUSTER_LEADER_PROGRESS_HPP

// SPDX-License-Identifier: Apache-2.0
// seshat/node/disks/guard.hpp - keeps replication from filling a disk that is low.
//
//   each node's status: free space ──> the leader of a group: node/disks/rules.hpp
//                                        ├──> pauses replicas, and sends them snapshots
//                                        ├──> transfers leadership if its own disk is the low one
//                                        └──> its status ──> readiness, and "ERR disk full"
//
// The leader decides, because a paused replica does not learn who the members are. The system group
// is small, and is never paused.
//
// Threads: the event loop only.
#ifndef SESHAT_NODE_DISKS_GUARD_HPP
#define SESHAT_NODE_DISKS_GUARD_HPP

#include <algorithm>
#include <cstdint>
#include <map>
#include <utility>
#include <vector>

#include "seshat/cluster/snapshot_exchange.hpp"
#include "seshat/node/cluster_member.hpp"
#include "seshat/node/disks/rules.hpp"
#include "seshat/node/groups.hpp"

namespace seshat {

// Applies the rules for low disks to this node's groups.
class DiskGuard {
 public:
  struct Environment {
    const Clock& clock;
    const Storage& storage;
    const ClusterMember& local_member;
    const LocalGroups& groups;
    SnapshotExchange& snapshot_exchange;
    const Logger& logger;
  };

  explicit DiskGuard(Environment environment) : environment_(environment) {}

  void tick() {
    const bool was_paused = std::exchange(is_paused_, false);
    for (const auto& [id, replica] : environment_.groups.replicas()) {
      GroupState& state = states_[id];
      if (replica->raft().is_leader()) {
        lead(*replica, state);
      } else {
        follow(id, state);
      }
      limit_log(id, state);
      is_paused_ = is_paused_ || is_paused(state);
    }
    if (is_paused_ && !was_paused) {
      paused_since_ms_ = environment_.clock.now_ms();
      environment_.logger.warn("gets no more writes until its disk has room: enlarge the disk");
    }
    if (was_paused && !is_paused_) environment_.logger.info("gets writes again");
  }
  // A new leader must pause its followers before it sends them their backlog.
  void on_elected(Replica& replica) { lead(replica, states_[replica.group()]); }

  // Returns whether a leader has paused a replica on this node.
  [[nodiscard]] bool is_paused() const { return is_paused_; }
  [[nodiscard]] bool is_paused(GroupId group) const {
    const auto found = states_.find(group);
    return found != states_.end() && is_paused(found->second);
  }
  [[nodiscard]] std::uint64_t paused_for_ms() const {
    return is_paused_ ? environment_.clock.now_ms() - paused_since_ms_ : 0;
  }
  // Returns whether ACL users have changed during a pause, and this node lacks that change.
  [[nodiscard]] bool lacks_user_changes() const {
    return missed_user_change_index_ != Index{} &&
           environment_.groups.replica(kFirstDataGroup).raft().last_applied() <
               missed_user_change_index_;
  }
  // Returns whether `group` can commit only with the help of a low disk.
  [[nodiscard]] bool needs_low_disk(GroupId group) const {
    const auto found = states_.find(group);
    return found != states_.end() && found->second.needs_low_disk;
  }

  [[nodiscard]] bool sql_needs_low_disk() const {
    return std::ranges::any_of(environment_.groups.replicas(), [this](const auto& entry) {
      return entry.second->group_kind() == GroupKind::kSql && needs_low_disk(entry.first);
    });
  }

  // Returns whether the peers need a new status now. A fast disk can use up its reserve between two
  // regular reports.
  [[nodiscard]] bool is_status_dirty() const {
    if (has_new_decision_ || environment_.storage.disk_low() != was_reported_low_) return true;
    return was_reported_low_ &&
           environment_.storage.stats().free_disk_bytes < reported_free_bytes_ / 16 * 15;
  }
  // Completes the status that this node is about to send.
  void fill_status(NodeStatus& status) {
    const StoreStats stats = environment_.storage.stats();
    has_new_decision_ = false;
    was_reported_low_ = status.disk_low;
    status.free_disk_bytes = reported_free_bytes_ = stats.free_disk_bytes;
    status.disk_reserve_bytes = stats.disk_reserve_bytes;
    for (GroupStatus& group : status.groups) {
      if (status.disk_low)
        group.data_size_bytes = environment_.storage.data_size_bytes(group.group);
      if (group.role != raft::Role::kLeader) continue;
      group.paused_nodes = states_[group.group].paused_nodes;
      group.needs_low_disk = states_[group.group].needs_low_disk;
      group.user_change_index = states_[group.group].user_change_index;
    }
  }

 private:
  // A follower keeps up if it has the entries that the leader had one or two such intervals ago.
  static constexpr std::uint64_t kLagSampleIntervalMs = 1'500;
  // A failed transfer delays writes, and a snapshot reads all data. So neither is repeated at once.
  static constexpr std::uint64_t kRetryIntervalMs = 5'000;
  // How long a node whose own disk is low keeps its log for a paused replica.
  static constexpr std::uint64_t kKeepLogOnLowDiskMs = 30'000;

  struct LeaderState {
    Term term = {};
    Index min_match_index = {};  // of a follower that keeps up
    Index next_min_match_index = {};
    std::uint64_t next_sample_at_ms = 0;
    std::uint64_t next_transfer_at_ms = 0;
    std::uint64_t next_snapshot_at_ms = 0;
  };
  struct GroupState {
    // The last decisions of the group's leader
    std::vector<NodeId> paused_nodes;
    bool needs_low_disk = false;
    Index user_change_index = {};  // only on the leader, and only while it has paused a node

    std::uint64_t none_paused_at_ms = 0;
    LeaderState leader;
  };

  [[nodiscard]] NodeId self() const { return environment_.local_member.id(); }
  [[nodiscard]] bool is_paused(const GroupState& state) const {
    return std::ranges::count(state.paused_nodes, self()) != 0;
  }
  [[nodiscard]] const NodeStatus* status_of(NodeId node) const {
    const auto* report = environment_.local_member.peer_statuses().last_status_report(node);
    return report != nullptr ? &report->status : nullptr;
  }
  [[nodiscard]] const GroupStatus* status_of(NodeId node, GroupId group) const {
    const NodeStatus* status = status_of(node);
    if (status == nullptr) return nullptr;
    const auto found = std::ranges::find(status->groups, group, &GroupStatus::group);
    return found != status->groups.end() ? &*found : nullptr;
  }
  // Returns whether the time `at_ms` has come. If so, sets it to `interval_ms` from now.
  [[nodiscard]] bool is_due(std::uint64_t& at_ms, std::uint64_t interval_ms) const {
    if (environment_.clock.now_ms() < at_ms) return false;
    at_ms = environment_.clock.now_ms() + interval_ms;
    return true;
  }
  [[nodiscard]] bool has_nothing_to_do(const GroupState& state) const {
    return state.paused_nodes.empty() && !state.needs_low_disk &&
           !environment_.local_member.placement().is_any_disk_low();
  }

  void follow(GroupId group, GroupState& state) {
    if (has_nothing_to_do(state)) return;
    const GroupStatus* report =
        status_of(environment_.local_member.placement().leader(group), group);
    // A pause outlasts an election, so that the node does not seem ready for a moment.
    if (report != nullptr && report->role == raft::Role::kLeader) {
      state.paused_nodes = report->paused_nodes;
      if (is_paused(state))
        missed_user_change_index_ = std::max(missed_user_change_index_, report->user_change_index);
    } else if (!environment_.storage.disk_low()) {
      state.paused_nodes.clear();
    }
    state.needs_low_disk = report != nullptr && report->needs_low_disk;
  }

  void lead(Replica& replica, GroupState& state) {
    if (has_nothing_to_do(state)) return;
    const raft::Raft& raft = replica.raft();
    LeaderState& leader = state.leader;
    if (leader.term != raft.current_term()) leader = {raft.current_term()};
    if (is_due(leader.next_sample_at_ms, kLagSampleIntervalMs))
      leader.min_match_index = std::exchange(leader.next_min_match_index, raft.log().last_index());
    const GroupDisks disks = disks_of(replica, leader.min_match_index);
    // The SQL group moves its leadership by itself, together with the primary.
    if (disks.better_leader() != NodeId{} && replica.group_kind() != GroupKind::kSql &&
        is_due(leader.next_transfer_at_ms, kRetryIntervalMs))
      replica.request_leadership_transfer(disks.better_leader());
    if (replica.group() == kSystemGroup) return;
    std::vector<NodeId> paused_nodes = pause_followers(replica, disks, leader);
    const Index user_change_index = replica.group() == kFirstDataGroup && !paused_nodes.empty()
                                        ? environment_.groups[kFirstDataGroup].user_change_index()
                                        : Index{};
    if (paused_nodes == state.paused_nodes && disks.needs_low_disk() == state.needs_low_disk &&
        user_change_index == state.user_change_index)
      return;
    state.paused_nodes = std::move(paused_nodes);
    state.user_change_index = user_change_index;
    state.needs_low_disk = disks.needs_low_disk();
    has_new_decision_ = true;
  }

  // Pauses or resumes each follower, and returns those that are paused.
  std::vector<NodeId> pause_followers(Replica& replica, const GroupDisks& disks,
                                      LeaderState& leader) const {
    const bool may_send_snapshots = is_due(leader.next_snapshot_at_ms, kRetryIntervalMs);
    std::vector<NodeId> paused_nodes;
    for (const raft::PeerStatus& peer : replica.raft().peers()) {
      const bool should_pause = disks.should_pause(peer.id);
      replica.pause_replication(peer.id, should_pause);
      if (!should_pause) continue;
      paused_nodes.push_back(peer.id);
      if (may_send_snapshots && peer.reachable && disks.should_send_snapshot(peer.id))
        environment_.snapshot_exchange.send_new_snapshot(replica.group(), peer.id);
    }
    return paused_nodes;
  }

  [[nodiscard]] GroupDisks disks_of(const Replica& replica, Index min_match_index) const {
    const Storage& storage = environment_.storage;
    const StoreStats stats = storage.stats();
    const GroupInfo* info = environment_.local_member.routing().find_group(replica.group());
    GroupDisks group{
        self(), replica.raft().configuration(), {}, info != nullptr && info->owns_keys()};
    group.disks[self()] = {storage.disk_low(), stats.free_disk_bytes, stats.disk_reserve_bytes,
                           storage.data_size_bytes(replica.group())};
    for (const raft::PeerStatus& peer : replica.raft().peers())
      group.disks[peer.id] = disk_of(peer, replica, min_match_index);
    return group;
  }
  [[nodiscard]] ReplicaDisk disk_of(const raft::PeerStatus& peer, const Replica& replica,
                                    Index min_match_index) const {
    const bool keeps_up = peer.reachable && environment_.local_member.can_reach(peer.id) &&
                          peer.match_index >= min_match_index;
    const GroupStatus* group = status_of(peer.id, replica.group());
    if (group == nullptr) return {.keeps_up = keeps_up};
    const NodeStatus& node = *status_of(peer.id);
    // A new leader does not know the match index yet.
    const Index last_index = peer.match_index != Index{} ? peer.match_index : group->commit_index;
    return {node.disk_low,
            node.free_disk_bytes,
            node.disk_reserve_bytes,
            group->data_size_bytes,
            backlog_bytes(replica, last_index),
            keeps_up && !group->is_restoring_snapshot,
            !node.is_stopping && !node.is_partially_partitioned && is_staying(peer.id, replica),
            node.disk_has_stalled};
  }
  // Returns whether `node` stays in the group. Otherwise it would hand the leadership back.
  [[nodiscard]] bool is_staying(NodeId node, const Replica& replica) const {
    const ClusterMember& member = environment_.local_member;
    if (!replica.is_partially_replicated())
      return member.membership().member_state(node) == MemberState::kActive;
    const GroupInfo* info = member.routing().find_group(replica.group());
    return info != nullptr && std::ranges::count(info->replicas, node) != 0;
  }
  // Returns the size of the committed entries after `last_index`. If some of them are compacted,
  // includes the size of a snapshot.
  [[nodiscard]] std::uint64_t backlog_bytes(const Replica& replica, Index last_index) const {
    const Storage& storage = environment_.storage;
    const raft::Raft& raft = replica.raft();
    const Index end_index = std::min(raft.commit_index(), raft.durable_index());
    if (last_index >= end_index) return 0;
    const std::uint64_t received_bytes = storage.log_bytes_up_to(replica.group(), last_index);
    const std::uint64_t log_bytes = storage.log_bytes_up_to(replica.group(), end_index);
    return log_bytes - std::min(log_bytes, received_bytes) +
           (last_index + 1 < raft.first_index() ? storage.data_size_bytes(replica.group()) : 0);
  }

  // A paused replica answers heartbeats, so all nodes keep their logs for it. That must not keep
  // their own disks low for ever.
  void limit_log(GroupId group, GroupState& state) const {
    const std::uint64_t now_ms = environment_.clock.now_ms();
    if (state.paused_nodes.empty() || state.none_paused_at_ms == 0)
      state.none_paused_at_ms = now_ms;
    environment_.snapshot_exchange.set_keeps_short_log(
        group,
        now_ms > state.none_paused_at_ms + kKeepLogOnLowDiskMs && environment_.storage.disk_low());
  }

  const Environment environment_;
  std::map<GroupId, GroupState> states_;
  bool is_paused_ = false;
  std::uint64_t paused_since_ms_ = 0;
  Index missed_user_change_index_ = {};
  bool has_new_decision_ = false;  // since the last status
  bool was_reported_low_ = false;
  std::uint64_t reported_free_bytes_ = 0;
};

}  // namespace seshat

#endif  // SESHAT_NODE_DISKS_GUARD_HPP

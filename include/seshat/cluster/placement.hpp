// SPDX-License-Identifier: Apache-2.0
// seshat/cluster/placement.hpp - where the replicas of placed shards are, and how they move.
//
// A shard is "placed" if it has replicas on selected nodes only, not on all nodes. A replica moves
// in five steps:
//
//   1. The system group's leader records the new location        desired_shard_map()
//   2. The shard's leader adds the new node as a learner         reconcile_members()
//   3. Once caught up, the learner replaces the old voter in     reconcile_members()
//      one joint change. If the old voter is the leader, it
//      transfers leadership first.
//   4. The leader reports the committed members to all nodes     add_shard_state_to()
//   5. The old node learns of its removal, and deletes its keys  is_self_removed_from()
//
// Every node has a Replica object for every shard. On a node that is not a member, the object is
// empty and gets no messages. The reports of step 4 tell such a node where to send requests.
//
// If a shard loses its majority for good, an operator can recover it from its last replica
// (try_recover_as_sole_voter()). The shard map first fences (bans) the lost nodes, and names the
// surviving node. Only then does that node continue as the only voter.
//
// Guarantees: A node counts as removed from a shard only after a leader has committed the removal.
//             That leader's commit position must also have reached the end of the node's log. So
//             the node has no entry that the shard still needs.
//             A node leaves the cluster only when it is a member of no shard, and no shard's leader
//             can still add it.
// Threads:    the loop.
// Needs:      cluster/membership.hpp, cluster/replica.hpp. No I/O.
#ifndef SESHAT_CLUSTER_PLACEMENT_HPP
#define SESHAT_CLUSTER_PLACEMENT_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <functional>
#include <iterator>
#include <map>
#include <optional>
#include <set>
#include <utility>
#include <vector>

#include "seshat/base/clock.hpp"
#include "seshat/cluster/membership.hpp"
#include "seshat/cluster/move_plans.hpp"
#include "seshat/cluster/move_status.hpp"
#include "seshat/cluster/preferred_leaders.hpp"
#include "seshat/cluster/replica.hpp"
#include "seshat/cluster/replica_choice.hpp"
#include "seshat/cluster/returning_nodes.hpp"
#include "seshat/cluster/topology.hpp"
#include "seshat/format/records.hpp"
#include "seshat/format/shard_map.hpp"
#include "seshat/raft.hpp"

namespace seshat {

// Decides which nodes hold the replicas of each shard, and moves the replicas there.
class Placement {
 public:
  // The node's components and settings that Placement depends on.
  struct Dependencies {
    const Membership& membership;
    const RoutingTable& routing;
    const Clock& clock;
    std::function<bool(NodeId)> can_reach;  // returns true for this node itself
    PreferredLeaderEnforcer::NodeStatusLookup status_of;
    std::uint32_t replication_factor = 0;  // used only when a cluster is created
    // How long a node may be unreachable before its replicas move to other nodes; 0: forever.
    std::uint64_t replace_unreachable_after_ms = 0;
  };
  // Changes to the shard map that operators have requested.
  struct OperatorOverrides {
    std::map<GroupId, NodeId> requested_leaders = {};  // the requested leader of each shard
    std::vector<NodeId> leaving_nodes = {};            // nodes that were asked to leave the cluster
    bool wants_sql_group = false;
    // A request to reshard, to move keys, or to cancel the moves.
    std::optional<AdminRequest> key_move_request = {};
  };

  explicit Placement(Dependencies dependencies)
      : dependencies_(std::move(dependencies)),
        preferred_leader_enforcer_(dependencies_.status_of) {}

  // Registers this node's Replica object of a group. Call it for each group in the shard map.
  void add_replica(Replica& replica) {
    replicas_[replica.group()] = &replica;
    if (!replica.is_partially_replicated()) return;
    shard_states_by_id_.at(replica.group().value) = &shard_states_.emplace_back();
    shard_states_.back().replica = &replica;
    shard_states_.back().had_leader_at_ms = dependencies_.clock.now_ms();
  }

  // ---- the map
  void set_shard_map(std::optional<ShardMap> map) { shard_map_ = std::move(map); }
  [[nodiscard]] const std::optional<ShardMap>& shard_map() const { return shard_map_; }
  // Returns the desired shard map. If it differs from shard_map(), the system group's leader
  // proposes it.
  [[nodiscard]] ShardMap desired_shard_map(const OperatorOverrides& overrides) const;
  // Returns the entry for `shard` in the shard map, or null if no map is recorded yet.
  [[nodiscard]] const GroupInfo* shard_map_entry(GroupId shard) const {
    return shard_map_ ? &*std::ranges::find(shard_map_->shards, shard, &GroupInfo::id) : nullptr;
  }
  [[nodiscard]] bool is_node_leaving(NodeId node) const {
    return shard_map_ && contains_node(shard_map_->leaving_nodes, node);
  }
  // Keeps the places of `node`, which has lost its disk, vacant until it has joined again.
  void expect_return_of(NodeId node) {
    returning_nodes_.add(node, dependencies_.membership.record()->members.at(node).incarnation,
                         *shard_map_, dependencies_.clock.now_ms());
  }
  // Returns the shards that still have `node` as a member, or whose leader may still add `node`.
  // Call this function on the leader of the system group.
  [[nodiscard]] std::vector<GroupId> shards_on_node(NodeId node) const {
    std::vector<GroupId> shard_ids;
    for (const ShardState& shard : shard_states_) {
      if (shard_map_ && shard_map_entry(shard.id())->is_abandoned) continue;
      const bool has_node_left = shard_map_ && is_member_report_current(shard) &&
                                 !shard.members.has(node) &&
                                 !contains_node(shard_map_entry(shard.id())->replicas, node);
      if (!has_node_left) shard_ids.push_back(shard.id());
    }
    return shard_ids;
  }

  // ---- on the leader of a shard, every tick
  // Starts the next membership change that the shard needs to match the shard map. Call it only
  // while this node's shard map is up to date.
  void reconcile_members(Replica& replica);
  // Transfers leadership to the group's preferred leader; see PreferredLeaderEnforcer::tick(), also
  // for `has_no_writes`. If this node is cut off from some peers, transfers leadership to a fully
  // connected voter instead. Otherwise the leaders of different groups might be unable to reach
  // each other.
  void transfer_to_preferred_leader(Replica& replica, bool has_no_writes) {
    if (!shard_map_) return;
    const GroupInfo* info =
        is_partially_replicated(replica.group()) ? shard_map_entry(replica.group()) : nullptr;
    // Ignore a preferred leader that is not among the shard's planned replicas. That can happen for
    // a shard without keys, whose preferred leader is not kept up to date.
    NodeId preferred_node = info != nullptr && contains_node(info->replicas, info->preferred_leader)
                                ? info->preferred_leader
                                : self_id();
    if (leader_priorities_.has_unequal_priorities() && replica.raft().is_leader() &&
        !is_self_partially_partitioned()) {
      preferred_node = choose_leader_by_priority(replica, preferred_node);
      preferred_leader_enforcer_.delay_transfer_to_new_target(replica.group(), preferred_node,
                                                              dependencies_.clock.now_ms());
    }
    const bool is_partitioned_leader =
        is_self_partially_partitioned() && replica.raft().is_leader();
    if (is_partitioned_leader) preferred_node = pick_fully_connected_voter(replica);
    preferred_leader_enforcer_.tick(
        replica, preferred_node, has_no_writes, dependencies_.clock.now_ms(),
        info != nullptr ? info->preferred_leader_epoch : 0, is_partitioned_leader);
  }

  // Transfers the SQL group's leadership if another node has a higher node.leader_priority.
  void transfer_leadership_by_priority(Replica& replica) {
    if (leader_priorities_.has_unequal_priorities() && !is_self_partially_partitioned() &&
        !replica.is_transferring_leadership())
      transfer_to_preferred_leader(replica, false);
  }
  // Returns the node that should lead the group. That is `preferred_node`, unless an eligible node
  // has a higher node.leader_priority.
  [[nodiscard]] NodeId choose_leader_by_priority(const Replica& replica,
                                                 NodeId preferred_node) const;
  // Tries to make this node the only voter of a shard that has lost its majority for good. Returns
  // true on success. Call this function every tick while the shard has no leader.
  [[nodiscard]] bool try_recover_as_sole_voter(GroupId shard_id);

  // ---- moves of keys (node/moves.hpp)
  void on_move_report(const MoveReport& report) {
    if (report.move_number < latest_move_report_.move_number) return;
    latest_move_report_ = report;
    if (report.state != MoveReport::State::kCopying) last_ended_move_report_ = report;
  }
  // Records that both the source and the target shard have finished the key move with this id.
  void on_move_finished(std::uint64_t move_number) { last_finished_move_number_ = move_number; }

  // ---- reports
  // Adds the reachable voters and the state of the shards to this node's status report.
  void add_shard_state_to(NodeStatus& own_status) const;
  // Records the status that node `from` has reported. Call it for this node's own status, too.
  void on_peer_status(NodeId from, const NodeStatus& status);
  // Returns whether the local replicas, their members or their leadership have changed since the
  // last call. If so, the caller should broadcast this node's status now, because peers wait for
  // these changes.
  [[nodiscard]] bool poll_own_status_changed();
  // Recomputes this node's view of each shard. Returns the shards for which this node has gained or
  // lost a replica, or has learned of a remote leadership change. Call it on every tick. Also call
  // it after on_peer_status(), and when a connection ends.
  [[nodiscard]] std::vector<GroupId> refresh_shard_states();

  // ---- what this node knows, for any group
  // Returns whether `group` is a shard with replicas on selected nodes instead of on all nodes.
  [[nodiscard]] bool is_partially_replicated(GroupId group) const {
    return group.value < kMaxGroups && shard_states_by_id_[group.value] != nullptr;
  }
  // Returns whether this node is partially partitioned. That means: for several seconds, a peer has
  // been able to reach a third node that this node can't reach.
  [[nodiscard]] bool is_self_partially_partitioned() const {
    return partitioned_since_ms_ &&
           dependencies_.clock.now_ms() >=
               *partitioned_since_ms_ +
                   (shard_states_.empty() ? kOneShardPartitionDetectionMs : kPartitionDetectionMs);
  }
  // Returns whether this node or one of its peers reaches `node`.
  [[nodiscard]] bool can_any_node_reach(NodeId node) const {
    return std::ranges::any_of(reachable_nodes_by_peer_, [&](const auto& peer_report) {
      return dependencies_.can_reach(peer_report.first) && contains_node(peer_report.second, node);
    });
  }
  // Returns whether this node has not reached `node` for kFailedAfterMs, and a majority of the
  // voters does not reach it either. Redis Cluster calls such a node "fail".
  [[nodiscard]] bool has_failed(NodeId node) const {
    if (unreachable_for_ms(node) < kFailedAfterMs) return false;
    const std::vector<NodeId> voters = cluster_voters();
    const auto agrees = [&](NodeId voter) {
      const auto report = reachable_nodes_by_peer_.find(voter);
      return voter == self_id() ||
             (dependencies_.can_reach(voter) && report != reachable_nodes_by_peer_.end() &&
              !contains_node(report->second, node));
    };
    return std::cmp_greater_equal(std::ranges::count_if(voters, agrees),
                                  raft::majority_of(voters.size()));
  }
  // Returns whether `node` has enough disk space. Returns true unless `node` has reported
  // otherwise.
  [[nodiscard]] bool has_disk_space(NodeId node) const { return !low_disk_nodes_.contains(node); }
  [[nodiscard]] bool is_any_disk_low() const { return !low_disk_nodes_.empty(); }
  // Returns a number that changes each time this node gains a replica of `group`. Returns 0 while
  // this node has no replica.
  [[nodiscard]] std::uint64_t local_replica_generation(GroupId group) const {
    if (!is_partially_replicated(group)) return 1;
    return shard_state(group).has_replica ? shard_state(group).replica_generation : 0;
  }
  [[nodiscard]] bool has_local_replica(GroupId group) const {
    return local_replica_generation(group) != 0;
  }
  // Returns whether this node was removed from the members of `group`.
  [[nodiscard]] bool is_self_removed_from(GroupId group) const {
    return is_partially_replicated(group) && shard_state(group).is_self_removed;
  }
  // Returns the leader of `group` if this node has no replica of the group, or else nullopt.
  [[nodiscard]] std::optional<Leadership> find_remote_leadership(GroupId group) const {
    return has_local_replica(group) ? std::nullopt
                                    : std::optional(shard_state(group).remote_leadership);
  }
  [[nodiscard]] NodeId leader(GroupId group) const {
    return has_local_replica(group) ? replicas_.at(group)->raft().leader()
                                    : shard_state(group).remote_leadership.leader;
  }
  // Returns the usage statistics that the shard's leader last reported to this node.
  [[nodiscard]] ShardUsage reported_usage(GroupId shard) const { return shard_state(shard).usage; }
  [[nodiscard]] Index reported_commit_index(GroupId shard) const {
    return shard_state(shard).members_commit_position.index;
  }
  // Returns whether the shard's leader sends `node` no entries, because its disk is low.
  [[nodiscard]] bool is_paused(GroupId shard, NodeId node) const {
    return contains_node(shard_state(shard).paused_nodes, node);
  }
  // Adds the shards and their leaders to `topology`.
  void add_shard_state_to(Topology& topology) const;

 private:
  static constexpr std::uint64_t kReconcileIntervalMs = 100;
  // The delay before a leadership transfer is retried. Each failed transfer delays writes.
  static constexpr std::uint64_t kLeaderTransferRetryIntervalMs = 3'000;
  // How long a link must be down before is_self_partially_partitioned() returns true. The delay
  // keeps a crash from being mistaken for a partition, because all nodes notice a crash within this
  // time.
  static constexpr std::uint64_t kPartitionDetectionMs = 3'000;
  // The value used instead of kPartitionDetectionMs in a cluster with one shard. This delay is
  // longer because all keys of such a cluster stay available during a partial partition.
  static constexpr std::uint64_t kOneShardPartitionDetectionMs = 15'000;
  // Longer than an election or a reconnect, so that clients keep a node that is only late.
  static constexpr std::uint64_t kFailedAfterMs = 3'000;
  // A leaving node may be down for this long, and still keeps the replicas that fit nowhere else.
  static constexpr std::uint64_t kLeavingNodeLostAfterMs = 20'000;
  // A shard without keys is abandoned after it has had no leader for this long.
  static constexpr std::uint64_t kAbandonEmptyShardAfterMs = 10'000;

  // What a node has reported about its replica of a shard.
  struct ReplicaReport {
    Index commit_index;
    bool wants_recovery = false;
  };
  // What this node knows about one shard's leader and replicas.
  struct ShardState {
    [[nodiscard]] GroupId id() const { return replica->group(); }

    Replica* replica = nullptr;
    // State taken from the status reports of the shard's leaders
    NodeId last_leader;
    Term last_leader_term;
    bool last_leader_still_leads = false;
    raft::Configuration members;             // the committed configuration
    raft::Position members_commit_position;  // the term and commit index reported with `members`
    // The system group's applied index on the node that leads this shard. The index shows which
    // shard map that leader knows. It is 0 while the shard changes its members.
    Index leader_system_applied_index;
    ShardUsage usage;
    std::vector<NodeId> paused_nodes;  // see node/disks/rules.hpp
    // Has an entry for each node that reports a replica.
    std::map<NodeId, ReplicaReport> replica_reports;
    bool wants_recovery = false;
    // State computed by refresh_shard_states()
    bool has_replica = false;
    bool is_self_removed = false;
    std::uint64_t replica_generation = 0;
    Leadership remote_leadership;  // the reported leader, used while this node has no replica
    std::uint64_t had_quorum_at_ms = 0;
    // When the shard last had a leader. This time is also refreshed while the system group has no
    // leader, so that a cluster-wide outage does not cause the shard to be abandoned.
    std::uint64_t had_leader_at_ms = 0;
    // State used while this node leads the shard
    std::uint64_t next_reconcile_at_ms = 0;
    Index commit_index_at_last_reconcile;
  };

  [[nodiscard]] static bool contains_node(const std::vector<NodeId>& nodes, NodeId node) {
    return std::ranges::count(nodes, node) != 0;
  }
  // Returns whether this node leads the group, has an up-to-date commit index, and has no
  // membership change in progress.
  [[nodiscard]] static bool is_leader_with_committed_config(const raft::Raft& raft) {
    return raft.is_leader() && raft.is_current() && raft.configuration_index() != Index{} &&
           raft.configuration_index() <= raft.commit_index() && !raft.configuration().is_joint();
  }
  [[nodiscard]] NodeId self_id() const { return dependencies_.membership.self().node_id; }
  [[nodiscard]] const ShardState& shard_state(GroupId shard) const {
    return *shard_states_by_id_.at(shard.value);
  }
  [[nodiscard]] Index system_group_applied_index() const {
    return replicas_.at(kSystemGroup)->raft().last_applied();
  }
  // Returns the epoch (version) that the next shard map will have.
  [[nodiscard]] std::uint64_t next_shard_map_epoch() const {
    return system_group_applied_index().value + 1;
  }
  // Returns whether `shard.members` was reported by a leader that knew the current shard map.
  [[nodiscard]] bool is_member_report_current(const ShardState& shard) const {
    return shard.leader_system_applied_index != Index{} &&
           shard.leader_system_applied_index >= system_group_applied_index();
  }
  // Returns whether the shard's Raft members are exactly the replicas in the shard map. Returns
  // false if the last report of the members is outdated.
  [[nodiscard]] bool members_match_shard_map(const ShardState& shard) const {
    return is_member_report_current(shard) &&
           shard.members == raft::Configuration{shard_map_entry(shard.id())->replicas, {}, {}};
  }
  // Returns the voting members of the cluster as a whole, rather than of one shard.
  [[nodiscard]] std::vector<NodeId> cluster_voters() const;
  // Picks another voter that reports no broken links, or this node if there is none.
  [[nodiscard]] NodeId pick_fully_connected_voter(const Replica& replica) const;
  void detect_partial_partition();
  [[nodiscard]] std::uint64_t unreachable_for_ms(NodeId node) const {
    if (dependencies_.can_reach(node) || !reachable_at_ms_by_node_.contains(node)) return 0;
    return dependencies_.clock.now_ms() - reachable_at_ms_by_node_.at(node);
  }
  // Returns whether the shard has neither keys nor a leader. Rebalancing does not wait for such a
  // shard.
  [[nodiscard]] bool is_empty_and_leaderless(const ShardState& shard) const {
    return shard_map_ && leader(shard.id()) == NodeId{} &&
           !shard_map_entry(shard.id())->owns_keys();
  }
  void abandon_leaderless_empty_shards(ShardMap& map) const;
  // Returns the empty shards that can't be reused. These are the abandoned shards, and the
  // leaderless shards without a quorum.
  [[nodiscard]] std::set<GroupId> unusable_empty_shards() const;
  void update_placement(ShardMap& map, const OperatorOverrides& overrides) const;
  void place_replicas(ShardMap& map, const ReplicaHosts& hosts) const;
  // Returns the disk space of `node` for more replicas, after those that are on their way to it.
  [[nodiscard]] std::uint64_t room_bytes_of(NodeId node) const;
  [[nodiscard]] NeedsByShard shard_needs(const ShardMap& map) const;
  [[nodiscard]] ReplicaHosts without_dead_hosts_if_safe(const ReplicaHosts& hosts,
                                                        std::size_t min_host_count) const;
  // Chooses a node to recover each shard that has lost its majority.
  void choose_recovery_nodes(ShardMap& map, const ReplicaHosts& hosts) const;
  [[nodiscard]] std::vector<NodeId> members_ready_to_vote(const raft::Raft& raft, GroupId shard_id,
                                                          Index min_match_index) const;
  [[nodiscard]] ClusterShard describe_shard(const GroupInfo& info) const;
  // Returns the shard's leader, term and quorum state according to other nodes' status reports.
  [[nodiscard]] Leadership reported_leadership(const ShardState& shard) const;

  const Dependencies dependencies_;
  PreferredLeaderEnforcer preferred_leader_enforcer_;
  LeaderPriorities leader_priorities_;
  std::map<GroupId, Replica*> replicas_;
  std::deque<ShardState> shard_states_;  // only the shards that are on selected nodes
  std::array<ShardState*, kMaxGroups> shard_states_by_id_{};
  std::set<NodeId> low_disk_nodes_;
  std::map<NodeId, std::uint64_t> reported_room_bytes_;  // free space above the reserve, if known
  ReturningNodes returning_nodes_;
  std::map<NodeId, std::vector<NodeId>> reachable_nodes_by_peer_;
  std::optional<std::uint64_t> partitioned_since_ms_;
  std::optional<ShardMap> shard_map_;
  MoveReport latest_move_report_;
  MoveReport last_ended_move_report_;
  std::uint64_t last_finished_move_number_ = 0;
  std::map<NodeId, std::uint64_t> reachable_at_ms_by_node_;
  std::vector<std::uint64_t> last_status_fingerprint_;  // as of the last poll_own_status_changed()
};

// =================================================================================================
// Bodies
// =================================================================================================

// ---- The map ------------------------------------------------------------------------------------

inline std::vector<NodeId> Placement::cluster_voters() const {
  std::vector<NodeId> voters;
  for (const auto& [member, addr] : dependencies_.membership.member_addrs()) {
    const auto state = dependencies_.membership.member_state(member);
    if (!state || *state == MemberState::kActive) voters.push_back(member);
  }
  return voters;
}

inline ShardMap Placement::desired_shard_map(const OperatorOverrides& overrides) const {
  ShardMap map = shard_map_ ? *shard_map_ : dependencies_.routing.shard_map();
  if (map.replication_factor == 0) map.replication_factor = dependencies_.replication_factor;
  if (shard_map_) {
    abandon_leaderless_empty_shards(map);
    move_plans::advance_plan(
        map, {next_shard_map_epoch(), overrides.key_move_request, latest_move_report_,
              last_finished_move_number_, dependencies_.can_reach,
              [this](GroupId id) { return leader(id); }, unusable_empty_shards()});
  }
  if (std::ranges::any_of(map.shards, &GroupInfo::is_partially_replicated) &&
      dependencies_.membership.record())
    update_placement(map, overrides);
  for (GroupInfo& shard : map.shards) {
    if (!shard.is_partially_replicated) shard.replicas = cluster_voters();
  }
  if (overrides.wants_sql_group &&
      std::ranges::count(map.non_shard_groups, GroupKind::kSql, &GroupInfo::kind) == 0) {
    map.non_shard_groups.push_back(
        {.id = move_plans::unused_group_id(map), .kind = GroupKind::kSql});
  }
  if (map != shard_map_) map.epoch = next_shard_map_epoch();
  return map;
}

// Marks empty shards as abandoned (no longer used) after kAbandonEmptyShardAfterMs without a
// leader. A shard is abandoned only if it blocks a key move or a node's removal, because each
// abandoned shard wastes a group id.
inline void Placement::abandon_leaderless_empty_shards(ShardMap& map) const {
  for (GroupInfo& info : map.shards) {
    if (!is_partially_replicated(info.id) || !is_empty_and_leaderless(shard_state(info.id)))
      continue;
    const bool blocks_move_or_removal = !map.leaving_nodes.empty() ||
                                        key_owning_groups(map).contains(info.id) ||
                                        (map.move && map.move->from == info.id);
    if (blocks_move_or_removal &&
        dependencies_.clock.now_ms() >=
            shard_state(info.id).had_leader_at_ms + kAbandonEmptyShardAfterMs)
      info.is_abandoned = true;
  }
}

inline std::set<GroupId> Placement::unusable_empty_shards() const {
  std::set<GroupId> unusable_shards;
  for (const ShardState& shard : shard_states_) {
    if (shard_map_entry(shard.id())->is_abandoned ||
        (is_empty_and_leaderless(shard) && reported_leadership(shard).lacks_quorum))
      unusable_shards.insert(shard.id());
  }
  return unusable_shards;
}

inline void Placement::update_placement(ShardMap& map, const OperatorOverrides& overrides) const {
  ReplicaHosts hosts;
  for (const auto& [node, info] : dependencies_.membership.record()->members) {
    if (info.state == MemberState::kActive)
      hosts[node] = {info.zone, dependencies_.can_reach(node), has_disk_space(node),
                     room_bytes_of(node)};
  }
  std::vector<NodeId> leaving_nodes = std::exchange(map.leaving_nodes, {});
  leaving_nodes.insert(leaving_nodes.end(), overrides.leaving_nodes.begin(),
                       overrides.leaving_nodes.end());
  for (const NodeId node : leaving_nodes) {
    if (hosts.size() > 1 && hosts.erase(node) != 0) map.leaving_nodes.push_back(node);
  }
  place_replicas(map, without_dead_hosts_if_safe(hosts, map.replication_factor));
  for (GroupInfo& shard : map.shards) {
    const auto requested_leader = overrides.requested_leaders.find(shard.id);
    if (requested_leader == overrides.requested_leaders.end() ||
        !contains_node(shard.replicas, requested_leader->second))
      continue;
    shard.preferred_leader = requested_leader->second;
    shard.preferred_leader_epoch = next_shard_map_epoch();
  }
  choose_recovery_nodes(map, hosts);
}

inline std::uint64_t Placement::room_bytes_of(NodeId node) const {
  if (!shard_map_ || !reported_room_bytes_.contains(node)) return UINT64_MAX;
  std::uint64_t room_bytes = reported_room_bytes_.at(node);
  for (const ShardState& shard : shard_states_) {
    if (contains_node(shard_map_entry(shard.id())->replicas, node) &&
        !shard.replica_reports.contains(node))
      room_bytes -= std::min(room_bytes, shard.usage.size_bytes);
  }
  return room_bytes;
}

inline NeedsByShard Placement::shard_needs(const ShardMap& map) const {
  NeedsByShard needs;
  for (const GroupInfo& info : map.shards) {
    if (!is_partially_replicated(info.id) || !info.owns_keys() || info.replicas.empty()) continue;
    const ShardState& shard = shard_state(info.id);
    needs[info.id] = {shard.last_leader == NodeId{} ? kUnknownShardSize : shard.usage.size_bytes,
                      returning_nodes_.of_shard(info.id, *dependencies_.membership.record(), map,
                                                dependencies_.clock.now_ms())};
  }
  return needs;
}

// Chooses the replicas and the preferred leader of each placed shard. Replicas are rebalanced one
// at a time, and only while the cluster is stable. Empty shards are not rebalanced.
inline void Placement::place_replicas(ShardMap& map, const ReplicaHosts& hosts) const {
  const std::set<GroupId> shards_with_keys = key_owning_groups(map);
  ShardMap map_of_nonempty_shards{{}, map.replication_factor};
  ShardMap map_of_empty_shards = map_of_nonempty_shards;
  for (const GroupInfo& shard : map.shards) {
    if (shard.is_partially_replicated)
      (shards_with_keys.contains(shard.id) ? map_of_nonempty_shards : map_of_empty_shards)
          .shards.push_back(shard);
  }
  const auto copy_shards_into_map = [&](const ShardMap& partial_map) {
    for (const GroupInfo& shard : partial_map.shards)
      *std::ranges::find(map.shards, shard.id, &GroupInfo::id) = shard;
  };
  const NeedsByShard needs = shard_needs(map);
  std::set<NodeId> lost_nodes(map.leaving_nodes.begin(), map.leaving_nodes.end());
  std::erase_if(lost_nodes, [this](NodeId node) {
    return can_any_node_reach(node) || unreachable_for_ms(node) < kLeavingNodeLostAfterMs;
  });
  for (ShardMap* partial_map : {&map_of_nonempty_shards, &map_of_empty_shards}) {
    restore_replication_factor(*partial_map, hosts, needs, lost_nodes);
    copy_shards_into_map(*partial_map);
  }
  const bool is_stable =
      map == shard_map_ && !has_pending_key_moves(map) &&
      std::ranges::all_of(shard_states_,
                          [&](auto& shard) {
                            return members_match_shard_map(shard) || is_empty_and_leaderless(shard);
                          }) &&
      std::ranges::all_of(hosts, [](const auto& host) { return host.second.is_reachable; });
  const bool has_placement_changed =
      is_stable ? rebalance_one_replica(map_of_nonempty_shards, hosts, needs)
                : !shard_map_ || map.shards != shard_map_->shards ||
                      shards_with_keys != key_owning_groups(*shard_map_);
  if (has_placement_changed) balance_preferred_leaders(map_of_nonempty_shards.shards);
  for (GroupInfo& shard : map_of_nonempty_shards.shards) {
    if (is_partially_replicated(shard.id)) continue;  // set `initial_members` only for new shards
    for (const NodeId node : shard.replicas)
      shard.initial_members[node] = dependencies_.membership.record()->members.at(node).incarnation;
  }
  copy_shards_into_map(map_of_nonempty_shards);
}

// Returns `hosts` without the nodes that have been unreachable for `replace_unreachable_after_ms`.
// Those nodes stay cluster members, and get new replicas when they return. Returns all hosts if a
// shard with keys has no leader, or if fewer than `min_host_count` hosts are usable.
inline ReplicaHosts Placement::without_dead_hosts_if_safe(const ReplicaHosts& hosts,
                                                          std::size_t min_host_count) const {
  const auto has_leader_or_is_empty = [this](const ShardState& shard) {
    return leader(shard.id()) != NodeId{} || is_empty_and_leaderless(shard);
  };
  const auto can_take_replica = [](const auto& host) {
    return host.second.is_reachable && host.second.has_disk_space;
  };
  if (dependencies_.replace_unreachable_after_ms == 0 ||
      !std::ranges::all_of(shard_states_, has_leader_or_is_empty) ||
      static_cast<std::size_t>(std::ranges::count_if(hosts, can_take_replica)) < min_host_count)
    return hosts;
  ReplicaHosts live_hosts = hosts;
  std::erase_if(live_hosts, [this](const auto& host) {
    return unreachable_for_ms(host.first) >= dependencies_.replace_unreachable_after_ms;
  });
  return live_hosts;
}

// ---- A lost majority ----------------------------------------------------------------------------

// For each shard that has lost its majority, chooses the node that recovers the shard. Also fences
// the lost nodes. Waits for reports from all remaining nodes, because any of them may have the
// newest replica.
inline void Placement::choose_recovery_nodes(ShardMap& map, const ReplicaHosts& hosts) const {
  for (GroupInfo& info : map.shards) {
    if (!is_partially_replicated(info.id)) continue;
    const ShardState& shard = shard_state(info.id);
    if (!hosts.contains(info.sole_voter_candidate) || members_match_shard_map(shard))
      info.sole_voter_candidate = {};
    if (map.leaving_nodes.empty() || leader(info.id) != NodeId{}) continue;
    std::tuple<Index, bool, NodeId> newest_replica;
    for (const auto& [node, host] : hosts) {
      if (node != self_id() && !dependencies_.status_of(node)) return;
      const auto replica_report = shard.replica_reports.find(node);
      if (replica_report == shard.replica_reports.end()) continue;
      newest_replica = std::max(newest_replica, {replica_report->second.commit_index,
                                                 replica_report->second.wants_recovery, node});
    }
    if (!std::get<bool>(newest_replica)) continue;
    if (info.sole_voter_candidate == NodeId{})
      info.sole_voter_candidate = std::get<NodeId>(newest_replica);
    for (const NodeId node : map.leaving_nodes) {
      const std::uint64_t incarnation =
          dependencies_.membership.record()->members.at(node).incarnation;
      if (!dependencies_.can_reach(node) &&
          std::ranges::count(map.fenced_incarnations, incarnation) == 0)
        map.fenced_incarnations.push_back(incarnation);
    }
  }
}

// Makes this node the shard's only voter after the shard has lost its majority. The shard map must
// first name this node as the survivor and fence the lost nodes. Ignores members that have left the
// cluster or report no replica, because the local Raft configuration may be stale.
inline bool Placement::try_recover_as_sole_voter(GroupId shard_id) {
  ShardState& shard = *shard_states_by_id_.at(shard_id.value);
  const raft::Configuration& configuration = shard.replica->raft().configuration();
  const Membership& membership = dependencies_.membership;
  shard.wants_recovery = false;
  if (!shard_map_ || !shard.has_replica ||
      configuration == raft::Configuration{{self_id()}, {}, {}})
    return false;
  bool are_lost_nodes_fenced = true;
  for (const auto& [node, info] : membership.record()->members) {
    if (node == self_id() || !configuration.has(node) || info.state != MemberState::kActive)
      continue;
    if (dependencies_.status_of(node) && !shard.replica_reports.contains(node)) continue;
    if (!is_node_leaving(node) || dependencies_.can_reach(node)) return false;
    are_lost_nodes_fenced =
        are_lost_nodes_fenced && membership.is_incarnation_fenced(info.incarnation);
  }
  shard.wants_recovery =
      !are_lost_nodes_fenced || shard_map_entry(shard_id)->sole_voter_candidate != self_id();
  if (!shard.wants_recovery) shard.replica->recover_as_sole_voter();
  return !shard.wants_recovery;
}

// ---- The leader of a shard ----------------------------------------------------------------------

// Adds the shard's new nodes as learners, and changes the voters once the learners have caught up.
// A leader that is to be removed transfers leadership first, so that it loses no writes in flight.
inline void Placement::reconcile_members(Replica& replica) {
  ShardState& shard = *shard_states_by_id_.at(replica.group().value);
  const raft::Raft& raft = replica.raft();
  const std::uint64_t now_ms = dependencies_.clock.now_ms();
  if (!shard_map_ || !is_leader_with_committed_config(raft) || now_ms < shard.next_reconcile_at_ms)
    return;
  shard.next_reconcile_at_ms = now_ms + kReconcileIntervalMs;
  const Index min_match_index =
      std::exchange(shard.commit_index_at_last_reconcile, raft.commit_index());
  const std::vector<NodeId>& wanted_replicas = shard_map_entry(shard.id())->replicas;
  std::vector<NodeId> voters = raft.configuration().voters;
  std::vector<NodeId> nodes_to_add;
  std::ranges::set_difference(wanted_replicas, voters, std::back_inserter(nodes_to_add));
  if (raft.configuration().learners != nodes_to_add)
    return (void)replica.change_members(voters, nodes_to_add);
  if (voters == wanted_replicas) return;
  std::vector<NodeId> ready_members = members_ready_to_vote(raft, shard.id(), min_match_index);
  std::erase_if(ready_members, [&](NodeId node) { return !contains_node(wanted_replicas, node); });
  if (!std::ranges::includes(ready_members, nodes_to_add)) return;
  // Do not wait for the other voters: this leader may be the reason why they lag.
  const auto successor = std::ranges::find_first_of(ready_members, voters);
  if (!contains_node(wanted_replicas, self_id()) && successor != ready_members.end()) {
    replica.request_leadership_transfer(*successor);
    shard.next_reconcile_at_ms = now_ms + kLeaderTransferRetryIntervalMs;
    return;
  }
  if (ready_members.size() < raft::majority_of(wanted_replicas.size())) return;
  if (contains_node(wanted_replicas, self_id()))
    return (void)replica.change_members(wanted_replicas, {});
  voters.insert(voters.end(), nodes_to_add.begin(), nodes_to_add.end());
  (void)replica.change_members(voters, {});
}

// Chooses a leader by node.leader_priority. If several nodes tie for the highest priority, the
// shards are distributed among them. For a Raft group that runs on every node, the first of the
// tied nodes is chosen.
inline NodeId Placement::choose_leader_by_priority(const Replica& replica,
                                                   NodeId preferred_node) const {
  std::vector<NodeId> candidates = replica.is_partially_replicated()
                                       ? shard_map_entry(replica.group())->replicas
                                       : cluster_voters();
  std::erase_if(candidates, [&](NodeId node) {
    return node != self_id() &&
           (!dependencies_.can_reach(node) || !replica.can_become_leader(node));
  });
  const std::vector<NodeId> top_priority_nodes =
      leader_priorities_.highest_priority_nodes(std::move(candidates));
  if (top_priority_nodes.empty() || contains_node(top_priority_nodes, preferred_node) ||
      std::min(leader_priorities_.priority_of(preferred_node),
               leader_priorities_.priority_of(self_id())) >=
          leader_priorities_.priority_of(top_priority_nodes.front()))
    return preferred_node;
  return top_priority_nodes[replica.is_partially_replicated()
                                ? replica.group().value % top_priority_nodes.size()
                                : 0];
}

// Returns a voter that is not partially partitioned, or this node if there is none. The choice
// rotates every second, so that one lagging voter can't block the transfer. A voter whose disk has
// recently stalled is chosen only as a last resort.
inline NodeId Placement::pick_fully_connected_voter(const Replica& replica) const {
  std::vector<NodeId> healthy_voters;
  NodeId fallback_voter = self_id();
  for (const NodeId voter : replica.raft().configuration().voters) {
    if (voter == self_id() || !dependencies_.can_reach(voter)) continue;
    if (replica.is_partially_replicated() &&
        !contains_node(shard_map_entry(replica.group())->replicas, voter))
      continue;
    const std::optional<NodeStatus> status = dependencies_.status_of(voter);
    if (!status || status->reachable_voters.empty() || status->is_partially_partitioned ||
        status->disk_low)
      continue;
    if (!status->disk_has_stalled) healthy_voters.push_back(voter);
    fallback_voter = voter;
  }
  return healthy_voters.empty()
             ? fallback_voter
             : healthy_voters[dependencies_.clock.now_ms() / 1000 % healthy_voters.size()];
}

// Returns the members that are ready to vote, sorted by id. A member is ready if its log reaches
// `min_match_index`. The member must also have applied the shard's configuration and the system
// group's log.
inline std::vector<NodeId> Placement::members_ready_to_vote(const raft::Raft& raft,
                                                            GroupId shard_id,
                                                            Index min_match_index) const {
  std::vector<NodeId> ready_members = {self_id()};
  for (const raft::PeerStatus& peer : raft.peers()) {
    const std::optional<NodeStatus> status = dependencies_.status_of(peer.id);
    if (!status || !peer.reachable || peer.match_index < min_match_index) continue;
    const auto peer_has_applied = [&](GroupId group, Index index) {
      const auto found = std::ranges::find(status->groups, group, &GroupStatus::group);
      return found != status->groups.end() && found->applied_index >= index &&
             !found->lacks_replica && !found->has_lost_acked_entries;
    };
    if (peer_has_applied(shard_id, raft.configuration_index()) &&
        peer_has_applied(kSystemGroup, system_group_applied_index())) {
      ready_members.push_back(peer.id);
    }
  }
  std::ranges::sort(ready_members);
  return ready_members;
}

// ---- Reports ------------------------------------------------------------------------------------

inline void Placement::add_shard_state_to(NodeStatus& own_status) const {
  std::ranges::copy_if(cluster_voters(), std::back_inserter(own_status.reachable_voters),
                       dependencies_.can_reach);
  own_status.is_partially_partitioned = is_self_partially_partitioned();
  for (GroupStatus& status : own_status.groups) {
    if (!is_partially_replicated(status.group)) continue;
    const raft::Raft& raft = shard_state(status.group).replica->raft();
    status.lacks_replica = !has_local_replica(status.group);
    status.wants_recovery = shard_state(status.group).wants_recovery;
    if (is_leader_with_committed_config(raft)) status.configuration = raft.configuration();
  }
}

inline void Placement::on_peer_status(NodeId from, const NodeStatus& status) {
  status.disk_low ? void(low_disk_nodes_.insert(from)) : void(low_disk_nodes_.erase(from));
  if (status.free_disk_bytes != 0) {
    reported_room_bytes_[from] =
        status.free_disk_bytes - std::min(status.free_disk_bytes, status.disk_reserve_bytes);
  }
  if (status.move) on_move_report(*status.move);
  reachable_nodes_by_peer_[from] = status.reachable_voters;
  leader_priorities_.on_peer_status(from, status);
  const auto system_group_status =
      std::ranges::find(status.groups, kSystemGroup, &GroupStatus::group);
  if (system_group_status == status.groups.end()) return;
  for (ShardState& shard : shard_states_) {
    const auto group = std::ranges::find(status.groups, shard.id(), &GroupStatus::group);
    if (group == status.groups.end()) continue;
    shard.replica_reports.erase(from);
    if (!group->lacks_replica)
      shard.replica_reports[from] = {group->commit_index, group->wants_recovery};
    if (group->term < shard.last_leader_term) continue;
    if (group->role != raft::Role::kLeader) {
      if (from == shard.last_leader) shard.last_leader_still_leads = false;
      continue;
    }
    shard.last_leader = from;
    shard.last_leader_term = group->term;
    shard.last_leader_still_leads = true;
    shard.wants_recovery = false;
    shard.usage = group->usage.value_or(shard.usage);
    shard.paused_nodes = group->paused_nodes;
    const raft::Position commit_position{group->term, group->commit_index};
    if (commit_position < shard.members_commit_position) continue;
    shard.leader_system_applied_index =
        group->configuration ? system_group_status->applied_index : Index{};
    if (!group->configuration) continue;
    shard.members = *group->configuration;
    shard.members_commit_position = commit_position;
  }
}

inline bool Placement::poll_own_status_changed() {
  if (shard_states_.empty()) return false;
  std::vector<std::uint64_t> fingerprint = {system_group_applied_index().value};
  for (const ShardState& shard : shard_states_) {
    const raft::Raft& raft = shard.replica->raft();
    const bool has_applied_configuration = raft.last_applied() >= raft.configuration_index();
    fingerprint.insert(
        fingerprint.end(),
        {local_replica_generation(shard.id()), is_leader_with_committed_config(raft) ? 1U : 0U,
         has_applied_configuration ? raft.configuration_index().value : 0});
  }
  return std::exchange(last_status_fingerprint_, fingerprint) != fingerprint;
}

// Detects a partial partition: a peer can reach some node that this node can't. A node counts as
// reachable only after its status report has arrived, because a link may work in just one
// direction.
inline void Placement::detect_partial_partition() {
  const auto is_reachable_and_reporting = [this](NodeId node) {
    return dependencies_.can_reach(node) && reachable_nodes_by_peer_.contains(node);
  };
  const bool has_broken_link =
      std::ranges::any_of(reachable_nodes_by_peer_, [&](const auto& peer_report) {
        return peer_report.first != self_id() && is_reachable_and_reporting(peer_report.first) &&
               !std::ranges::all_of(peer_report.second, is_reachable_and_reporting);
      });
  partitioned_since_ms_ =
      has_broken_link ? std::optional(partitioned_since_ms_.value_or(dependencies_.clock.now_ms()))
                      : std::nullopt;
}

inline std::vector<GroupId> Placement::refresh_shard_states() {
  for (const auto& [node, addr] : dependencies_.membership.member_addrs()) {
    if (dependencies_.can_reach(node) || !reachable_at_ms_by_node_.contains(node))
      reachable_at_ms_by_node_[node] = dependencies_.clock.now_ms();
  }
  detect_partial_partition();
  const std::uint64_t now_ms = dependencies_.clock.now_ms();
  std::vector<GroupId> changed_shards;
  for (ShardState& shard : shard_states_) {
    const raft::Raft& raft = shard.replica->raft();
    if (leader(shard.id()) != NodeId{} || leader(kSystemGroup) == NodeId{})
      shard.had_leader_at_ms = now_ms;
    const raft::Position log_end{raft.log().last_term(), raft.log().last_index()};
    shard.is_self_removed = !shard.members.voters.empty() && !shard.members.has(self_id()) &&
                            log_end <= shard.members_commit_position && !raft.is_leader();
    const bool is_member = raft.is_leader() || raft.configuration().has(self_id());
    const bool has_replica = is_member && !shard.is_self_removed && !raft.is_empty();
    Leadership remote_leadership = has_replica ? Leadership{} : reported_leadership(shard);
    // Wait one election timeout before reporting a lost quorum, because connections may still be
    // opening. A false report would give clients a NOQUORUM error, which they do not retry.
    if (!remote_leadership.lacks_quorum) shard.had_quorum_at_ms = now_ms;
    remote_leadership.lacks_quorum =
        now_ms - shard.had_quorum_at_ms > raft.config().election_timeout_max_ms;
    if (has_replica == shard.has_replica && remote_leadership == shard.remote_leadership) continue;
    if (has_replica) ++shard.replica_generation;
    shard.has_replica = has_replica;
    shard.remote_leadership = remote_leadership;
    changed_shards.push_back(shard.id());
  }
  return changed_shards;
}

inline Leadership Placement::reported_leadership(const ShardState& shard) const {
  const bool has_remote_leader = shard.last_leader_still_leads && shard.last_leader != self_id();
  if (has_remote_leader && dependencies_.can_reach(shard.last_leader))
    return {shard.last_leader, shard.last_leader_term};
  const std::vector<NodeId>& voters = shard.members.voters;
  const auto reachable_count =
      static_cast<std::size_t>(std::ranges::count_if(voters, dependencies_.can_reach));
  // Report a lost quorum only if this node is a voter and is not leaving the cluster. A leaving
  // node loses its connections, so healthy peers would appear to be down.
  const bool is_non_leaving_voter =
      !is_node_leaving(self_id()) && contains_node(this->cluster_voters(), self_id());
  return {{},
          shard.last_leader_term,
          is_non_leaving_voter && !voters.empty() &&
              reachable_count < raft::majority_of(voters.size())};
}

inline ClusterShard Placement::describe_shard(const GroupInfo& info) const {
  const Replica& replica = *replicas_.at(info.id);
  ClusterShard shard{info.slots,
                     replica.last_known_leader(),
                     leader(info.id) != NodeId{},
                     info.replicas,
                     info.id,
                     info.preferred_leader,
                     info.replicas,
                     info.is_partially_replicated};
  if (info.is_partially_replicated) shard.replicas = replica.raft().configuration().voters;
  if (has_local_replica(info.id)) return shard;
  shard.leader = shard_state(info.id).last_leader;
  shard.replicas = shard_state(info.id).members.voters;
  if (!shard.replicas.empty()) return shard;
  for (const auto& [node, replica_report] : shard_state(info.id).replica_reports)
    shard.replicas.push_back(node);
  return shard;
}

inline void Placement::add_shard_state_to(Topology& topology) const {
  const ShardMap map = shard_map_ ? *shard_map_ : desired_shard_map({});
  for (const GroupInfo& info : map.shards) {
    if (!info.owns_keys()) continue;
    topology.shards.push_back(describe_shard(info));
    const Term term = has_local_replica(info.id) ? replicas_.at(info.id)->raft().current_term()
                                                 : shard_state(info.id).last_leader_term;
    topology.epoch.value += term.value;
    topology.has_any_leader = topology.has_any_leader || topology.shards.back().has_leader;
  }
  topology.move_status = key_move_status(
      map, latest_move_report_, last_ended_move_report_,
      [this](GroupId id) { return replicas_.contains(id) && leader(id) == NodeId{}; });
}

}  // namespace seshat

#endif  // SESHAT_CLUSTER_PLACEMENT_HPP

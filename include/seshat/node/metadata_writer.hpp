// SPDX-License-Identifier: Apache-2.0
// seshat/node/metadata_writer.hpp - keeps the cluster's membership record and shard map up to date.
//
// The leader of the system group proposes one change at a time. Membership changes come before
// shard map changes. The leader also chooses the node that bootstraps the SQL group.
//
// Threads: the event loop only.
#ifndef SESHAT_NODE_METADATA_WRITER_HPP
#define SESHAT_NODE_METADATA_WRITER_HPP

#include <algorithm>
#include <optional>
#include <string>

#include "seshat/cluster/callback_waiters.hpp"
#include "seshat/cluster/cluster_changes.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/node/environment.hpp"

namespace seshat {

// Keeps the membership record and the shard map up to date. Only the system group's leader proposes
// changes.
class ClusterMetadataWriter {
 public:
  // The parts of the node that a ClusterMetadataWriter uses.
  struct Environment {
    const Config& config;
    const NodeClock& clock;
    const Membership& membership;
    const Placement& placement;
    const ClusterChangeCoordinator::OtherNodes& other_nodes;
    ClusterChangeCoordinator& change_coordinator;
    Replica& system_replica;  // this node's replica of the system group
    std::function<bool(NodeId)> can_reach;
    std::string candidate_cluster_id;  // the cluster id to propose if the cluster has none yet
  };

  explicit ClusterMetadataWriter(Environment environment) : environment_(std::move(environment)) {}

  void set_sql_replica(Replica& replica) { sql_replica_ = &replica; }
  // Proposes the next change of the membership record or the shard map, if one is needed. Call it
  // every tick on the system group's leader. Do not call it while newer records are being read from
  // disk.
  void propose_next_change() {
    const raft::Raft& raft = environment_.system_replica.raft();
    if (is_proposal_in_flight_ || raft.last_applied() != raft.log().last_index()) return;
    std::optional<ClusterMembership> next_record =
        membership_.next_record_to_propose(environment_.candidate_cluster_id, next_timestamp_ms());
    if (next_record && environment_.config.sql.is_restored_from_backup)
      next_record->has_restored_sql = true;
    // The first shard map must exist before any node joins.
    if (!next_record && !environment_.placement.shard_map()) return propose_shard_map_if_changed();
    if (!next_record)
      next_record = membership_.membership_with_upgraded_version(environment_.can_reach);
    if (!next_record)
      next_record = environment_.change_coordinator.next_membership_record(next_timestamp_ms());
    if (!next_record) next_record = record_with_sql_bootstrap_node();
    if (!next_record) next_record = record_that_stamps_term();
    if (!next_record) return propose_shard_map_if_changed();
    propose_record(OperationType::kSetMembership, codec::encode(*next_record));
  }
  // Bootstraps the SQL Raft group if the membership record names this node as the group's first
  // voter. All other members must also report empty SQL logs. Otherwise a node started from an old
  // copy of its disk could bootstrap the group a second time. Call this function every tick.
  void maybe_bootstrap_sql_group() {
    if (sql_group_lacks_voters() &&
        membership_.record()->sql_bootstrap_node_incarnation == membership_.self().incarnation &&
        all_peers_have_empty_sql_log())
      sql_replica_->bootstrap_as_sole_voter();
  }

  // Returns whether this node reaches a majority, and all those members run without sql.enabled.
  [[nodiscard]] bool is_sql_turned_off() const {
    const auto& map = environment_.placement.shard_map();
    if (environment_.config.sql.enabled || !map) return false;
    const auto sql_group =
        std::ranges::find(map->non_shard_groups, GroupKind::kSql, &GroupInfo::kind);
    std::size_t count = 1;
    for (const auto& [member, address] : membership_.member_addrs()) {
      const std::optional<NodeStatus> status = environment_.other_nodes.recent_status_of(member);
      if (member == membership_.self().node_id || !status) continue;
      if (sql_group != map->non_shard_groups.end() &&
          std::ranges::count(status->groups, sql_group->id, &GroupStatus::group) != 0)
        return false;
      ++count;
    }
    return 2 * count > membership_.member_addrs().size();
  }

 private:
  void propose_shard_map_if_changed() {
    Placement::OperatorOverrides overrides = environment_.change_coordinator.placement_overrides();
    overrides.wants_sql_group =
        environment_.config.sql.enabled && membership_.have_initial_members_started();
    const ShardMap desired_map = environment_.placement.desired_shard_map(overrides);
    if (environment_.placement.shard_map() != desired_map)
      propose_record(OperationType::kSetShardMap, codec::encode(desired_map));
  }
  // Returns whether every other member has recently reported that its SQL group's log is empty.
  [[nodiscard]] bool all_peers_have_empty_sql_log() const {
    return std::ranges::all_of(membership_.member_addrs(), [this](const auto& member) {
      if (member.first == membership_.self().node_id) return true;
      const NodeStatus status =
          environment_.other_nodes.recent_status_of(member.first).value_or(NodeStatus{});
      const auto sql_status =
          std::ranges::find(status.groups, sql_replica_->group(), &GroupStatus::group);
      return sql_status != status.groups.end() && sql_status->last_index == Index{};
    });
  }
  // Returns whether the SQL Raft group has no voters yet. Returns false until the membership record
  // exists.
  [[nodiscard]] bool sql_group_lacks_voters() const {
    return sql_replica_ != nullptr && sql_replica_->raft().configuration().voters.empty() &&
           membership_.record();
  }
  // Returns a membership record that names this node as the SQL group's bootstrap node (its first
  // voter). Returns nullopt if the current one is still a member, or if the SQL log might not be
  // empty.
  [[nodiscard]] std::optional<ClusterMembership> record_with_sql_bootstrap_node() const {
    if (!sql_group_lacks_voters() || !all_peers_have_empty_sql_log()) return std::nullopt;
    ClusterMembership next_record = *membership_.record();
    for (const auto& [member, member_info] : next_record.members) {
      const bool is_bootstrap_node =
          next_record.sql_bootstrap_node_incarnation != 0 &&
          member_info.incarnation == next_record.sql_bootstrap_node_incarnation;
      if (is_bootstrap_node && member_info.state != MemberState::kRemoved) return std::nullopt;
    }
    next_record.sql_bootstrap_node_incarnation = membership_.self().incarnation;
    ++next_record.membership_version;
    return next_record;
  }
  // Returns the unchanged record once after each start of a single node with SQL. The time in that
  // entry tells the node from its copies (cluster/history.hpp). Its WAL does not, because
  // all of them continue one timeline with the same bytes.
  [[nodiscard]] std::optional<ClusterMembership> record_that_stamps_term() const {
    Replica& replica = environment_.system_replica;
    const std::vector<TermStart>& starts = replica.history().starts();
    if (sql_replica_ == nullptr || starts.empty() ||
        starts.back().index != replica.raft().last_applied() || !membership_.record() ||
        membership_.member_addrs().size() != 1)
      return std::nullopt;
    ClusterMembership next_record = *membership_.record();
    ++next_record.membership_version;
    return next_record;
  }
  // Proposes the encoded `record` to the system group's Raft log.
  void propose_record(OperationType type, const std::string& record) {
    is_proposal_in_flight_ = true;
    (void)environment_.system_replica.propose(
        codec::encode(Operation{type, next_timestamp_ms(), {record}}),
        proposal_waiters_.create_waiter(
            [this](const Outcome*) { is_proposal_in_flight_ = false; }));
  }
  // Returns the time of day, but never less than in an earlier call.
  [[nodiscard]] std::uint64_t next_timestamp_ms() {
    last_timestamp_ms_ = std::max(last_timestamp_ms_, environment_.clock.wall_clock_ms());
    return last_timestamp_ms_;
  }

  const Environment environment_;
  const Membership& membership_ = environment_.membership;
  Replica* sql_replica_ = nullptr;
  CallbackWaiters proposal_waiters_;
  bool is_proposal_in_flight_ = false;
  // The latest Unix time used as a timestamp. It keeps timestamps from going backwards.
  std::uint64_t last_timestamp_ms_ = 0;
};

}  // namespace seshat

#endif  // SESHAT_NODE_METADATA_WRITER_HPP

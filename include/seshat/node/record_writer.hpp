// SPDX-License-Identifier: Apache-2.0
// seshat/node/record_writer.hpp - the leader of the system group keeps its two records up to date.
//
// It proposes one change at a time: of the members first, then of the map. It also names the node
// that begins the SQL group.
//
// Threads: the loop.
#ifndef SESHAT_NODE_RECORD_WRITER_HPP
#define SESHAT_NODE_RECORD_WRITER_HPP

#include <algorithm>
#include <optional>
#include <string>

#include "seshat/cluster/callback_waiters.hpp"
#include "seshat/cluster/cluster_changes.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/node/environment.hpp"

namespace seshat {

// Keeps the membership record and the shard map up to date, by proposing changes while this node
// leads the system group.
class RecordWriter {
 public:
  // The parts of the node that a RecordWriter uses.
  struct Environment {
    const Config& config;
    const NodeClock& clock;
    const Membership& membership;
    const Placement& placement;
    const ClusterChanges::OtherNodes& other_nodes;
    ClusterChanges& changes;
    Replica& system;  // this node's replica of the system group
    std::function<bool(NodeId)> can_reach;
    std::string fresh_cluster_id;  // the cluster id to propose if the cluster has none yet
  };

  explicit RecordWriter(Environment node) : node_(std::move(node)) {}

  // Sets this node's replica of the SQL group.
  void set_sql(Replica& sql) { sql_replica_ = &sql; }
  // Proposes the next change of the membership record or the shard map, if one is needed. Call it
  // every tick while this node leads the system group and has loaded the latest applied records.
  void propose_next_change() {
    const raft::Raft& raft = node_.system.raft();
    if (is_proposing_ || raft.last_applied() != raft.log().last_index()) return;
    std::optional<ClusterMembership> next =
        membership_.membership_proposal(node_.fresh_cluster_id, stamp_ms());
    if (next && node_.config.sql.is_restored) next->has_restored_sql = true;
    // The first shard map must exist before any node joins.
    if (!next && !node_.placement.map()) return propose_shard_map_if_changed();
    if (!next) next = membership_.upgraded_record(node_.can_reach);
    if (!next) next = node_.changes.next_record(stamp_ms());
    if (!next) next = with_sql_founder();
    if (!next) return propose_shard_map_if_changed();
    propose(OperationType::kSetMembership, codec::encode(*next));
  }
  // Bootstraps the SQL Raft group if the membership record names this node as the group's first
  // voter. Does nothing unless the other members' SQL logs are empty, because this node's disk may
  // be an old copy with an outdated record. Call it every tick.
  void bootstrap_sql() {
    if (lacks_sql_members() &&
        membership_.record()->sql_founder == membership_.self().incarnation &&
        others_have_empty_sql_log())
      sql_replica_->found_alone();
  }

 private:
  void propose_shard_map_if_changed() {
    Placement::Overrides overrides = node_.changes.overrides();
    overrides.wants_sql = node_.config.sql.enabled && membership_.has_seen_all_founders();
    const ShardMap wanted = node_.placement.wanted_map(overrides);
    if (node_.placement.map() != wanted)
      propose(OperationType::kSetShardMap, codec::encode(wanted));
  }
  // Returns whether every other member has recently reported that its SQL group's log is empty.
  [[nodiscard]] bool others_have_empty_sql_log() const {
    return std::ranges::all_of(membership_.members(), [this](const auto& member) {
      if (member.first == membership_.self().node_id) return true;
      const NodeStatus status = node_.other_nodes.fresh_status(member.first).value_or(NodeStatus{});
      const auto sql = std::ranges::find(status.groups, sql_replica_->group(), &GroupStatus::group);
      return sql != status.groups.end() && sql->last_index == Index{};
    });
  }
  // Returns whether the SQL Raft group has no voters yet, although the membership record exists.
  [[nodiscard]] bool lacks_sql_members() const {
    return sql_replica_ != nullptr && sql_replica_->raft().configuration().voters.empty() &&
           membership_.record();
  }
  // Returns a membership record that names this node as the founder of the SQL group. Returns
  // nullopt if the group may already have log entries, or if its founder is still a member.
  [[nodiscard]] std::optional<ClusterMembership> with_sql_founder() const {
    if (!lacks_sql_members() || !others_have_empty_sql_log()) return std::nullopt;
    ClusterMembership next = *membership_.record();
    for (const auto& [member, info] : next.members) {
      const bool is_founder = next.sql_founder != 0 && info.incarnation == next.sql_founder;
      if (is_founder && info.state != MemberState::kRemoved) return std::nullopt;
    }
    next.sql_founder = membership_.self().incarnation;
    ++next.membership_version;
    return next;
  }
  // Proposes the encoded `record` to the system group's Raft log.
  void propose(OperationType type, const std::string& record) {
    is_proposing_ = true;
    (void)node_.system.propose(codec::encode(Operation{type, stamp_ms(), {record}}),
                               waiters_.add([this](const Outcome*) { is_proposing_ = false; }));
  }
  // Returns the time of day, but never less than in an earlier call.
  [[nodiscard]] std::uint64_t stamp_ms() {
    last_stamp_ms_ = std::max(last_stamp_ms_, node_.clock.wall_ms());
    return last_stamp_ms_;
  }

  const Environment node_;
  const Membership& membership_ = node_.membership;
  Replica* sql_replica_ = nullptr;
  CallbackWaiters waiters_;
  bool is_proposing_ = false;
  // The latest Unix time used as a timestamp. It keeps timestamps from going backwards.
  std::uint64_t last_stamp_ms_ = 0;
};

}  // namespace seshat

#endif  // SESHAT_NODE_RECORD_WRITER_HPP

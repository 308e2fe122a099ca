// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/cli/recovery/plan.hpp - plans a new cluster whose only member is the survivor of an old one.
//
//                  before                                   after
//   identity       cluster A                                cluster B, created by this node
//   system group   members 1 2 3, and a log                 member 1, as after a snapshot: no log
//   data group     ... 57 58 59                             ... 57 58 59 60: only node 1 votes
//
// The system group keeps no log, because replaying the log would restore the old members.
// The shards of a sharded cluster also drop their logs, because the recovery rewrites their rows
// (add_ons/cli/recovery/recovered_shards.hpp).
//
// Threads: any. Planning blocks on the disk.
#ifndef SESHAT_ADD_ONS_CLI_RECOVERY_PLAN_HPP
#define SESHAT_ADD_ONS_CLI_RECOVERY_PLAN_HPP

#include "seshat/add_ons/cli/recovery/recovered_shards.hpp"
#include "seshat/add_ons/sql/copy.hpp"
#include "seshat/add_ons/sql/sql_machine.hpp"
#include "seshat/base/hash.hpp"
#include "seshat/cluster/survivor.hpp"
#include "seshat/kv.hpp"
#include "seshat/kv/system_state_machine.hpp"

namespace seshat {

namespace recovery_detail {

// Returns the membership record of a recovered cluster with the id `cluster_id`. The only member is
// the node that `identity` describes.
[[nodiscard]] inline ClusterMembership single_node_membership(ClusterMembership membership_record,
                                                              const NodeIdentity& identity,
                                                              const std::string& cluster_id,
                                                              std::uint64_t now_ms) {
  NodeInfo local_member = membership_record.members[identity.id];
  const auto initial_member_entry = identity.origin.initial_members.find(identity.id);
  if (local_member.addr.empty() && initial_member_entry != identity.origin.initial_members.end())
    local_member.addr = initial_member_entry->second;
  local_member.id = identity.id;
  local_member.incarnation = identity.incarnation;
  local_member.state = MemberState::kActive;
  if (local_member.joined_at_ms == 0) local_member.joined_at_ms = now_ms;
  if (local_member.promoted_at_ms == 0) local_member.promoted_at_ms = now_ms;
  local_member.max_record_version = kNewestRecordVersion;
  local_member.capabilities = kThisBuildCapabilities;

  membership_record.members = {{identity.id, std::move(local_member)}};
  membership_record.previous_cluster_id =
      identity.cluster_id.empty() ? membership_record.cluster_id : identity.cluster_id;
  membership_record.cluster_id = cluster_id;
  ++membership_record.membership_version;
  membership_record.sql_recovery_id = fnv1a(cluster_id) >> 32 | 1;
  membership_record.last_backup_at_ms = 0;
  return membership_record;
}

// Plans the recovery of the shards: resolves open transactions, assigns the keys to the surviving
// shards, and removes the other shards from `shard_map`.
[[nodiscard]] inline Result<void> plan_shard_recovery(const SurvivingNode& survivor,
                                                      ShardMap& shard_map, RecoveryPlan& plan) {
  const RoutingTable routing(shard_map);
  const auto has_replica = [&](GroupId id) {
    return id == kFirstDataGroup ||
           (survivor.groups.contains(id) && survivor.groups.at(id).has_replica());
  };
  bool was_never_sharded =
      shard_map.shards.size() == 1 && routing.is_unsharded_cluster() && !shard_map.plan;
  for (const auto& [id, group] : survivor.groups) {
    if (routing.find_group(id) != nullptr || !group.has_replica() ||
        std::ranges::count(shard_map.retired_groups, id) != 0)
      continue;
    // Retire a group that the shard map does not list. A joining node can have such a group,
    // because the node opens groups before it receives the shard map.
    shard_map.retired_groups.push_back(id);
  }
  // A cluster that never had more than one shard needs no shard recovery. The shard map alone does
  // not prove that, because the survivor's copy may predate a resharding. So also check the first
  // shard's rows and log for signs of moved keys.
  Ownership ownership;
  const SurvivingNode::Group& first_shard = survivor.groups.at(kFirstDataGroup);
  was_never_sharded = was_never_sharded && read_ownership(*first_shard.rows, ownership) &&
                      ownership.move_number == 0 &&
                      std::ranges::none_of(first_shard.log.entries, [](const raft::Entry& entry) {
                        const Result<Operation> operation =
                            codec::decode_operation(detail::entry_payload(entry));
                        return operation && operation->type == OperationType::kMoveStep;
                      });
  if (was_never_sharded) return {};

  ShardReconciler reconciler(shard_map, plan);
  Result<void> result;
  for (const GroupInfo& info : all_groups_of(shard_map)) {
    if (result && info.kind == GroupKind::kData && has_replica(info.id))
      result = reconciler.load_and_replay_shard(info.id, survivor.groups.at(info.id));
  }
  if (result) result = reconciler.resolve_transactions();
  if (result) result = reconciler.assign_keys_to_shards();
  for (const GroupInfo& shard : shard_map.shards) {
    if (!has_replica(shard.id)) shard_map.retired_groups.push_back(shard.id);
  }
  std::erase_if(shard_map.shards, [&](const GroupInfo& shard) { return !has_replica(shard.id); });
  if (has_pending_key_moves(shard_map)) {
    shard_map.plan->targets.clear();
    shard_map.plan->is_cancelled = true;
    shard_map.move.reset();
  }
  return result;
}

// Plans the recovery of the SQL group. Keeps the group's Raft log if it matches this node's
// PostgreSQL database. Otherwise starts a new log, as after a restore.
[[nodiscard]] inline Result<void> plan_sql_recovery(const SurvivingNode& survivor, GroupId id,
                                                    ClusterMembership& membership_record,
                                                    RecoveryPlan& plan) {
  const bool had_sql_database =
      std::exchange(membership_record.sql_bootstrap_node_incarnation, 0) != 0 ||
      membership_record.has_restored_sql;
  const Result<sql::LocalCopyMetadata> copy_metadata =
      sql::decode<sql::LocalCopyMetadata>(survivor.sql_metadata);
  const bool has_postgres_copy =
      copy_metadata && copy_metadata->kind != sql::LocalCopyMetadata::Kind::kNone;
  membership_record.has_restored_sql = has_postgres_copy;
  const auto sql_group = survivor.groups.find(id);
  const bool has_sql_raft_log =
      sql_group != survivor.groups.end() && sql_group->second.has_replica();
  sql::WalMetadata wal_metadata;
  std::optional<DryRunBatch> replayed_rows;
  if (has_sql_raft_log) {
    const SurvivingNode::Group& group = sql_group->second;
    SqlStateMachine state_machine(
        [&](const sql::WalMetadata& applied_wal, Term) { wal_metadata = applied_wal; });
    if (const auto state = state_machine.load_state(*group.rows); !state) return state.error();
    state_machine.on_batch_visible();
    if (Result<void> replay_result =
            replay_log_entries(state_machine, group.log.entries, group.state.applied_index,
                               replayed_rows.emplace(*group.rows));
        !replay_result)
      return replay_result;
  }
  const sql::CopyRole copy_role =
      has_postgres_copy ? eligible_role(*copy_metadata, wal_metadata) : sql::CopyRole::kNone;
  if (copy_role == sql::CopyRole::kReplica || copy_role == sql::CopyRole::kPrimary) return {};
  if (has_postgres_copy) {
    if (copy_role != sql::CopyRole::kUnknown)
      plan.losses.sql_loss = RecoveryLosses::SqlLossExtent::kLaterCommits;
    const sql::RandomId new_database_id = fnv1a(membership_record.cluster_id) | 1;
    plan.sql_metadata = sql::encode(sql::LocalCopyMetadata{sql::LocalCopyMetadata::Kind::kPrimary,
                                                           new_database_id, new_database_id});
  } else if (had_sql_database || wal_metadata.is_database_established) {
    plan.losses.sql_loss = RecoveryLosses::SqlLossExtent::kAll;
  }

  if (!has_sql_raft_log) return {};
  SqlStateMachine::reset_wal(*replayed_rows, wal_metadata);
  plan.recovered_groups[id] = {sql_group->second.state, replayed_rows->take_changes()};
  return {};
}

// Plans to make this node the group's only voter. All entries in the node's log then become
// committed.
inline void plan_sole_voter_configuration(GroupId id, const SurvivingNode::Group& group,
                                          RecoveryPlan& plan) {
  const raft::Configuration sole_voter_configuration{{plan.identity.id}, {}, {}};
  const Term term{group.log.hard_state.term.value + 1};
  const auto recovered_group = plan.recovered_groups.find(id);
  if (recovered_group == plan.recovered_groups.end()) {
    raft::Entry& entry = plan.entries_to_append[id] = {term, group.last_index() + 1,
                                                       raft::EntryType::kConfigChange, nullptr};
    entry.configuration = std::make_shared<const raft::Configuration>(sole_voter_configuration);
    return;
  }
  auto& [state, rows] = recovered_group->second;
  state.applied_index = state.configuration_index =
      std::max(state.applied_index, group.last_index()) + 1;
  state.applied_term = term;
  state.configuration = sole_voter_configuration;
  rows[std::string(id == kSystemGroup ? kSystemAppliedStateKey : kAppliedStateRowKey)] =
      codec::encode(state);
}

}  // namespace recovery_detail

inline Result<RecoveryPlan> plan_recovery(const SurvivingNode& survivor,
                                          const std::string& cluster_id, std::uint64_t now_ms) {
  const SurvivingNode::Group& system_group = survivor.groups.at(kSystemGroup);
  DryRunBatch system_rows(*system_group.rows);
  SystemStateMachine state_machine;
  if (const auto state = state_machine.load_state(system_rows); !state) return state.error();
  if (Result<void> replay_result = replay_log_entries(
          state_machine, system_group.log.entries, system_group.state.applied_index, system_rows);
      !replay_result)
    return replay_result.error();
  const auto old_membership = read_membership(system_rows);
  Result<ShardMap> shard_map = newest_shard_map(survivor);
  if (!old_membership || !shard_map)
    return old_membership ? shard_map.error() : old_membership.error();
  ClusterMembership membership_record = recovery_detail::single_node_membership(
      old_membership->value_or(ClusterMembership{}), survivor.identity, cluster_id, now_ms);
  const NodeId self = survivor.identity.id;
  RecoveryPlan plan;
  plan.identity = survivor.identity;
  plan.identity.cluster_id = cluster_id;
  plan.identity.origin = {{{self, membership_record.members.at(self).addr}}, {}};
  plan.identity.was_removed = false;
  plan.identity.term_starts.clear();
  plan.identity.addr.clear();
  plan.identity.data_dir.clear();
  plan.identity.fork_addrs.clear();
  plan.identity.is_copy = false;

  shard_map->epoch = system_group.last_index().value + 1;
  const auto sql_group =
      std::ranges::find(shard_map->non_shard_groups, GroupKind::kSql, &GroupInfo::kind);
  Result<void> result = recovery_detail::plan_sql_recovery(
      survivor,
      sql_group == shard_map->non_shard_groups.end() ? GroupId{kMaxGroups} : sql_group->id,
      membership_record, plan);
  if (result) result = recovery_detail::plan_shard_recovery(survivor, *shard_map, plan);
  if (!result) return result.error();
  // Report all keys as lost if the node had only just joined and has no shard map yet.
  if (const auto stored_map = read_shard_map(system_rows);
      survivor.identity.origin.has_join_address() && stored_map && !*stored_map)
    plan.losses.lost_keys = initial_shard_map(1).shards[0].owned_keys();
  shard_map->leaving_nodes.clear();
  for (GroupInfo& shard : shard_map->shards) {
    shard.replicas = {self};
    if (shard.preferred_leader != NodeId{}) shard.preferred_leader = self;
  }
  plan.recovered_groups[kSystemGroup] = {
      system_group.state,
      {{std::string(kMembershipKey), codec::encode(membership_record)},
       {std::string(kShardMapKey), codec::encode(*shard_map)}}};
  plan.recovered_groups[kSystemGroup].state.applied_index = Index{shard_map->epoch - 1};
  for (const GroupInfo& info : all_groups_of(*shard_map)) {
    if (survivor.groups.contains(info.id))
      recovery_detail::plan_sole_voter_configuration(info.id, survivor.groups.at(info.id), plan);
  }
  return plan;
}

}  // namespace seshat

#endif  // SESHAT_ADD_ONS_CLI_RECOVERY_PLAN_HPP

// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/cli/recovery/store.hpp - implements the functions of store/stopped_node.hpp.
//
// A recovery reads all Raft groups of the node and computes a RecoveryPlan (cluster/survivor.hpp).
// It then writes the planned changes in one synced batch.
//
// Threads: none inside; every call may block on the disk.
#ifndef SESHAT_ADD_ONS_CLI_RECOVERY_STORE_HPP
#define SESHAT_ADD_ONS_CLI_RECOVERY_STORE_HPP

#include <rocksdb/options.h>
#include <rocksdb/write_batch.h>

#include <algorithm>
#include <cstdint>
#include <deque>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "seshat/add_ons/sql/postgres/directory.hpp"
#include "seshat/base/clock.hpp"
#include "seshat/base/random.hpp"
#include "seshat/base/result.hpp"
#include "seshat/config/open_file_budget.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/format/records.hpp"
#include "seshat/raft.hpp"
#include "seshat/store/database.hpp"
#include "seshat/store/group.hpp"
#include "seshat/store/options.hpp"
#include "seshat/store/snapshot.hpp"
#include "seshat/store/stopped_node.hpp"

namespace seshat {

// Inspects a stopped node's data directory, and prepares the node to run again after its cluster
// has lost the majority.
class OfflineRecovery {
 public:
  // Describes a stopped node's data directory without changing it. Only `options.data_dir` must be
  // set; tests also set `options.env`.
  [[nodiscard]] static Result<StoppedNodeSummary> examine_data_dir(StoreOptions options);
  // Describes a stopped node's data directory, including what a recovery would lose
  // (StoppedNodeSummary::losses). If there are several shards, the losses are found by applying the
  // shards' logs in memory.
  [[nodiscard]] static Result<StoppedNodeSummary> dry_run(StoreOptions options);
  // Makes the stopped node its cluster's only voter, and returns the node's new state.
  [[nodiscard]] static Result<StoppedNodeSummary> recover_as_only_voter(
      const StoreOptions& options);
  // Implements `seshat recover --shards`: records that this node may take over the shards of lost
  // nodes.
  [[nodiscard]] static Result<StoppedNodeSummary> allow_shard_takeover(StoreOptions options);
  [[nodiscard]] static Result<void> rewrite_identity(StoreOptions options,
                                                     const NodeIdentity& identity);

 private:
  explicit OfflineRecovery(StoreOptions options)
      : database_(with_small_block_cache(std::move(options))) {}
  [[nodiscard]] static StoreOptions with_small_block_cache(StoreOptions options) {
    options.block_cache_size_bytes = 8 << 20;
    return options;
  }

  // Opens the database and loads all groups. If `should_preload_applied_entries` is set and there
  // are several shards, also loads each shard's recently applied entries. Those entries are needed
  // to find multi-shard transactions.
  [[nodiscard]] Result<void> open_and_load_groups(bool should_preload_applied_entries = false) {
    constexpr std::size_t kMaxPreloadBytes = 512 << 20;
    if (Result<void> opened = database_.open([](const std::string&) {}); !opened) return opened;
    identity_ = database_.identity();
    if (Result<void> loaded = load_group(kSystemGroup, 0); !loaded) return loaded;
    const auto membership = read_membership(*surviving_node_.groups[kSystemGroup].rows);
    const Result<ShardMap> shard_map = newest_shard_map(surviving_node_);
    if (!membership || !shard_map)
      return database_.unusable_data_dir_error(
          (shard_map ? membership.error() : shard_map.error()).text);
    membership_ = *membership;
    shard_map_ = *shard_map;
    for (GroupId id = kFirstDataGroup; id.value < kMaxGroups; ++id.value) {
      const bool should_preload_shard =
          should_preload_applied_entries && shard_map->shards.size() > 1 &&
          std::ranges::count(shard_map->shards, id, &GroupInfo::id) != 0;
      if (!database_.has_column_families(id)) continue;
      if (Result<void> loaded = load_group(
              id, should_preload_shard ? kMaxPreloadBytes / shard_map->shards.size() : 0);
          !loaded)
        return loaded;
    }
    return {};
  }

  [[nodiscard]] Result<void> load_group(GroupId id, std::size_t max_preload_bytes) {
    StoreGroup& group = groups_.emplace_back(GroupInfo{id}, database_, nullptr);
    if (Result<void> loaded = group.load_log_bounds(); !loaded) return loaded;
    const OrderedMap& rows = group.applied_data.current_generation()->blocking_disk_view();
    const auto state = detail::read_applied_state(rows, store_detail::applied_state_row_key(id));
    if (!state) return database_.unusable_data_dir_error(state.error().text);
    Result<raft::Restored> restored_log = group.load_raft_state(*state, max_preload_bytes);
    if (!restored_log) return restored_log.error();
    surviving_node_.groups[id] = {&rows, *state, *std::move(restored_log)};
    return {};
  }

  [[nodiscard]] Result<RecoveryPlan> make_recovery_plan();
  [[nodiscard]] StoppedNodeSummary describe_node() const;
  [[nodiscard]] bool is_only_voter() const;
  // Returns the newest leader timestamp in the group's log or applied state.
  [[nodiscard]] static std::uint64_t last_write_at_ms(const SurvivingNode::Group& group) {
    std::uint64_t newest_time_ms = group.state.time_ms;
    for (const raft::Entry& entry : group.log.entries) {
      if (entry.type != raft::EntryType::kNormal || !entry.data) continue;
      const Result<Operation> operation = codec::decode_operation(*entry.data);
      if (operation) newest_time_ms = std::max(newest_time_ms, operation->time_ms);
    }
    return newest_time_ms;
  }

  [[nodiscard]] bool is_only_surviving_member(const raft::Configuration& members) const;

  [[nodiscard]] Result<void> bootstrap_single_node_cluster();
  // Writes `batch` durably. `batch_status` is the result of building the batch. If `batch_status`
  // is an error, nothing is written.
  [[nodiscard]] Result<void> write_batch_durably(rocksdb::WriteBatch& batch,
                                                 rocksdb::Status batch_status);
  // Adds to `batch` the log and data changes that `plan` specifies for `group`.
  [[nodiscard]] static rocksdb::Status stage_planned_changes(const RecoveryPlan& plan,
                                                             StoreGroup& group,
                                                             rocksdb::WriteBatch& batch);

  StoreDatabase database_;
  std::deque<StoreGroup> groups_;  // must be destroyed before database_
  // The data that was found on this node's disk.
  SurvivingNode surviving_node_;
  NodeIdentity& identity_ = surviving_node_.identity;
  std::optional<ClusterMembership> membership_;
  std::optional<ShardMap> shard_map_;
  // The node's subdirectory `sql`, which holds a metadata file and PostgreSQL's data directory. The
  // next two members hold the names of that file and that directory. The names differ from the
  // defaults if the node stopped in the middle of replacing its SQL database.
  std::optional<postgres::Directory> sql_directory_;
  std::string sql_metadata_file_name_ = "copy";
  std::string sql_data_dir_name_ = "data";
};

// =================================================================================================
// Bodies
// =================================================================================================

namespace recovery_detail {

// Returns the newest configuration in the log. As in Raft, it need not be committed. The result is
// empty if none was recorded; the cluster's initial members are then the voters.
[[nodiscard]] inline raft::Configuration newest_configuration(const raft::Restored& restored) {
  for (std::size_t i = restored.entries.size(); i-- > 0;) {
    if (restored.entries[i].configuration) return *restored.entries[i].configuration;
  }
  return restored.configuration;
}

}  // namespace recovery_detail

inline Result<StoppedNodeSummary> OfflineRecovery::examine_data_dir(StoreOptions options) {
  options.is_read_only = true;
  OfflineRecovery recovery(std::move(options));
  if (Result<void> loaded = recovery.open_and_load_groups(); !loaded) return loaded.error();
  return recovery.describe_node();
}

inline Result<StoppedNodeSummary> OfflineRecovery::dry_run(StoreOptions options) {
  options.is_read_only = true;
  OfflineRecovery recovery(std::move(options));
  if (Result<void> loaded = recovery.open_and_load_groups(true); !loaded) return loaded.error();
  StoppedNodeSummary summary = recovery.describe_node();
  if (summary.is_only_voter || !summary.has_received_shard_data()) return summary;
  const Result<RecoveryPlan> plan = recovery.make_recovery_plan();
  if (!plan) return plan.error();
  summary.losses = plan->losses;
  std::ranges::set_intersection(plan->shards_behind_shard_map, summary.shards_without_quorum,
                                std::back_inserter(summary.shards_behind_shard_map));
  return summary;
}

inline Result<StoppedNodeSummary> OfflineRecovery::recover_as_only_voter(
    const StoreOptions& options) {
  Result<StoppedNodeSummary> summary = examine_data_dir(options);
  if (!summary || summary->is_only_voter) return summary;
  if (!summary->has_received_shard_data())
    return Error{summary->data_dir + std::string(kNothingToRecoverMessage)};
  StoreOptions writable_options = options;
  writable_options.node_id = summary->identity.id;
  {
    OfflineRecovery recovery(std::move(writable_options));
    if (Result<void> loaded = recovery.open_and_load_groups(true); !loaded) return loaded.error();
    recovery.database_.data_dir().delete_node_removed_marker();
    if (Result<void> bootstrapped = recovery.bootstrap_single_node_cluster(); !bootstrapped)
      return bootstrapped.error();
  }
  return examine_data_dir(options);
}

inline Result<StoppedNodeSummary> OfflineRecovery::allow_shard_takeover(StoreOptions options) {
  Result<StoppedNodeSummary> summary = examine_data_dir(options);
  if (!summary || !summary->has_replicas_on_leaving_nodes) return summary;
  options.node_id = summary->identity.id;
  OfflineRecovery recovery(std::move(options));
  if (Result<void> loaded = recovery.open_and_load_groups(); !loaded) return loaded.error();
  rocksdb::WriteBatch batch;
  recovery.identity_.shards_to_recover.clear();
  for (const GroupInfo& shard : recovery.shard_map_->shards) {
    if (shard.is_partially_replicated) recovery.identity_.shards_to_recover.push_back(shard.id);
  }
  const rocksdb::Status status =
      batch.Put(StoreDatabase::kNodeIdentityKey, codec::encode(recovery.identity_));
  if (Result<void> written = recovery.write_batch_durably(batch, status); !written)
    return written.error();
  return recovery.describe_node();
}

inline Result<void> OfflineRecovery::rewrite_identity(StoreOptions options,
                                                      const NodeIdentity& identity) {
  options.node_id = identity.id;
  OfflineRecovery recovery(std::move(options));
  if (Result<void> loaded = recovery.open_and_load_groups(); !loaded) return loaded;
  return recovery.database_.persist_identity(identity);
}

// ---- Reading ------------------------------------------------------------------------------------

inline StoppedNodeSummary OfflineRecovery::describe_node() const {
  StoppedNodeSummary summary;
  summary.data_dir = database_.path();
  summary.identity = identity_;
  if (membership_) summary.membership = *membership_;
  summary.is_only_voter = is_only_voter();
  summary.has_replicas_on_leaving_nodes = !shard_map_->leaving_nodes.empty();
  for (const GroupInfo& info : all_groups_of(*shard_map_)) {
    if (info.id == kSystemGroup || !surviving_node_.groups.contains(info.id)) continue;
    const SurvivingNode::Group& group = surviving_node_.groups.at(info.id);
    const std::uint64_t group_last_write_at_ms =
        info.kind == GroupKind::kData ? last_write_at_ms(group) : 0;
    if (group.has_replica() && (info.owns_keys() || info.kind == GroupKind::kSql))
      summary.group_log_ends.push_back(
          {info.id, info.kind, group.last_term(), group.last_index(), group_last_write_at_ms});
    summary.last_term = std::max(summary.last_term, group.last_term());
    // Each index in `summary` is a sum over the node's Raft groups. The operator compares these
    // sums to find the most up-to-date surviving node. The SQL group contributes its last log index
    // to each sum.
    if (info.kind != GroupKind::kData) {
      for (Index* index_sum : {&summary.last_index, &summary.applied_index, &summary.commit_index})
        index_sum->value += group.last_index().value;
      continue;
    }
    const raft::Restored& log = group.log;
    const raft::Configuration members = recovery_detail::newest_configuration(log);
    summary.was_learner =
        summary.was_learner || (!members.voters.empty() && !members.is_voter(identity_.id));
    const Index group_last_index = group.last_index();
    if (info.is_partially_replicated && group.has_replica() && is_only_surviving_member(members))
      summary.shards_without_quorum.push_back(info.id);
    summary.last_index.value += group_last_index.value;
    summary.applied_index.value += log.applied_index.value;
    summary.commit_index.value +=
        std::max(log.applied_index, std::min(log.hard_state.commit, group_last_index)).value;
    summary.key_count += group.state.key_count;
    summary.last_write_at_ms = std::max(summary.last_write_at_ms, group_last_write_at_ms);
  }
  return summary;
}

// Returns whether this node is the only survivor of a group with these `members`. Three conditions
// must hold: this node is a voter, the group has another voter, and all other members were asked to
// leave the cluster. The last condition includes learners, because they may have applied entries
// that this node lacks.
inline bool OfflineRecovery::is_only_surviving_member(const raft::Configuration& members) const {
  if (!membership_ || !members.is_voter(identity_.id)) return false;
  const auto is_lost = [this](NodeId node) {
    const auto member = membership_->members.find(node);
    const bool is_leaving_or_gone =
        member != membership_->members.end() && member->second.state >= MemberState::kLeaving;
    return node != identity_.id &&
           (is_leaving_or_gone || std::ranges::count(shard_map_->leaving_nodes, node) != 0);
  };
  const auto is_lost_or_self = [&](NodeId node) { return node == identity_.id || is_lost(node); };
  return std::ranges::all_of(members.voters, is_lost_or_self) &&
         std::ranges::all_of(members.outgoing, is_lost_or_self) &&
         std::ranges::all_of(members.learners, is_lost) &&
         std::ranges::any_of(members.voters, is_lost);
}

inline bool OfflineRecovery::is_only_voter() const {
  if (identity_.was_removed) return false;
  const std::vector<NodeId> only_this_node = {identity_.id};
  if (membership_) {
    const auto member = membership_->members.find(identity_.id);
    if (member == membership_->members.end()) return false;
    if (member->second.incarnation != identity_.incarnation) return false;
  }
  const bool is_sole_initial_member = identity_.origin.initial_members.size() == 1 &&
                                      identity_.origin.initial_members.contains(identity_.id);
  return std::ranges::all_of(all_groups_of(*shard_map_), [&](const GroupInfo& info) {
    if (!surviving_node_.groups.contains(info.id)) return true;
    const raft::Configuration members =
        recovery_detail::newest_configuration(surviving_node_.groups.at(info.id).log);
    if (members.voters.empty()) return is_sole_initial_member || info.kind == GroupKind::kSql;
    return members.voters == only_this_node && !members.is_joint();
  });
}

inline Result<RecoveryPlan> OfflineRecovery::make_recovery_plan() {
  const std::string sql_path = database_.path() + "/sql";
  if (struct ::stat file_status{}; ::stat(sql_path.c_str(), &file_status) == 0) {
    const postgres::OsAccount owner{file_status.st_uid, file_status.st_gid};
    auto opened =
        postgres::Directory::open(sql_path, ::geteuid() == 0 ? std::optional(owner) : std::nullopt);
    if (!opened) return opened.error();
    sql_directory_.emplace(*std::move(opened));
    if (sql_directory_->contains("next-copy")) sql_metadata_file_name_ = "next-copy";
    if (sql_directory_->contains("next-copy") && sql_directory_->contains("next"))
      sql_data_dir_name_ = "next";
    if (sql_directory_->contains(sql_data_dir_name_ + "/PG_VERSION"))
      surviving_node_.sql_metadata = sql_directory_->read_file_or_empty(sql_metadata_file_name_);
  }
  Result<RecoveryPlan> plan =
      plan_recovery(surviving_node_, random_hex(32), wall_clock_us() / 1000);
  return plan ? std::move(plan) : database_.unusable_data_dir_error(plan.error().text);
}

// ---- Writing ------------------------------------------------------------------------------------

// Makes this node the only member of a new cluster. All snapshots are deleted first, because they
// list the old members. Snapshots can be built again, so a crash after deleting them does no harm.
inline Result<void> OfflineRecovery::bootstrap_single_node_cluster() {
  const Result<RecoveryPlan> plan = make_recovery_plan();
  if (!plan) return plan.error();
  // Update the metadata of PostgreSQL's files. This step is safe to repeat if the recovery is
  // interrupted.
  if (!plan->sql_metadata.empty()) {
    if (Result<void> saved = sql_directory_->write_file_atomically(
            sql_metadata_file_name_, plan->sql_metadata, postgres::Directory::Sync::kYes);
        !saved)
      return saved;
    sql_directory_->remove_all(sql_data_dir_name_ + "/standby.signal");
    if (Result<void> synced =
            backup::sync_directory(sql_directory_->absolute_path(sql_data_dir_name_));
        !synced)
      return synced;
  }
  rocksdb::Env& env = *database_.options().env;
  const std::string snapshots_path = database_.data_dir().snapshots_path();
  if (env.FileExists(snapshots_path).ok()) {
    const rocksdb::Status remove_status = store_detail::remove_recursively(env, snapshots_path);
    if (!remove_status.ok())
      return Error{snapshots_path + " can't be deleted: " + remove_status.ToString()};
  }
  rocksdb::WriteBatch batch;
  rocksdb::Status status =
      batch.Put(StoreDatabase::kNodeIdentityKey, codec::encode(plan->identity));
  for (StoreGroup& group : groups_) {
    if (status.ok()) status = stage_planned_changes(*plan, group, batch);
  }
  return write_batch_durably(batch, status);
}

inline Result<void> OfflineRecovery::write_batch_durably(rocksdb::WriteBatch& batch,
                                                         rocksdb::Status batch_status) {
  rocksdb::WriteOptions sync_options;
  sync_options.sync = true;
  if (batch_status.ok()) batch_status = database_.write(sync_options, batch);
  if (!batch_status.ok())
    return database_.unusable_data_dir_error("it can't be written: " + batch_status.ToString());
  Result<void> save_result =
      database_.synced_sequence_file().advance_to(database_.db().GetLatestSequenceNumber());
  if (save_result) save_result = database_.synced_sequence_file().sync();
  return save_result;
}

inline rocksdb::Status OfflineRecovery::stage_planned_changes(const RecoveryPlan& plan,
                                                              StoreGroup& group,
                                                              rocksdb::WriteBatch& batch) {
  if (const auto planned_entry = plan.entries_to_append.find(group.id);
      planned_entry != plan.entries_to_append.end()) {
    const raft::Entry& entry = planned_entry->second;
    return group.log.append({0, raft::HardState{entry.term, {}, entry.index}, {entry}}, batch);
  }
  if (!plan.recovered_groups.contains(group.id)) return rocksdb::Status::OK();
  const auto& [state, rows] = plan.recovered_groups.at(group.id);
  rocksdb::Status status =
      group.log.reset_to_snapshot({state.applied_index, state.applied_term}, batch);
  if (status.ok())
    status = group.log.append({0, raft::HardState{state.applied_term, {}, state.applied_index}, {}},
                              batch);
  rocksdb::ColumnFamilyHandle* column_family =
      &group.applied_data.current_generation()->column_family();
  for (const auto& [key, value] : rows) {
    if (status.ok())
      status = value ? batch.Put(column_family, key, *value) : batch.Delete(column_family, key);
  }
  return status;
}

// ---- The functions of store/stopped_node.hpp ----------------------------------------------------

namespace recovery_detail {

[[nodiscard]] inline StoreOptions options_for(const std::string& data_dir) {
  StoreOptions options;
  options.data_dir = data_dir;
  options.max_open_files = open_file_budget(Config()).store_files;
  return options;
}

}  // namespace recovery_detail

inline Result<StoppedNodeSummary> examine_stopped_node(const std::string& data_dir) {
  return OfflineRecovery::examine_data_dir(recovery_detail::options_for(data_dir));
}

inline Result<void> rewrite_identity(const std::string& data_dir, const NodeIdentity& identity) {
  return OfflineRecovery::rewrite_identity(recovery_detail::options_for(data_dir), identity);
}

inline Result<StoppedNodeSummary> recover_stopped_node(const std::string& data_dir,
                                                       RecoveryMode mode) {
  const StoreOptions options = recovery_detail::options_for(data_dir);
  if (mode == RecoveryMode::kDryRun) return OfflineRecovery::dry_run(options);
  return mode == RecoveryMode::kTakeOverShards ? OfflineRecovery::allow_shard_takeover(options)
                                               : OfflineRecovery::recover_as_only_voter(options);
}

}  // namespace seshat

#endif  // SESHAT_ADD_ONS_CLI_RECOVERY_STORE_HPP

// SPDX-License-Identifier: Apache-2.0
// seshat/cluster/survivor.hpp - the data of a surviving node, and the plan to recover from it.
//
//   the disk ──> SurvivingNode ── plan_recovery() ──> RecoveryPlan ──> the disk
//
// add_ons/cli/recovery/store.hpp (or the simulator) reads and writes the disk. add_ons/cli/recovery/plan.hpp implements
// plan_recovery().
//
// Threads: none inside.
#ifndef SESHAT_CLUSTER_SURVIVOR_HPP
#define SESHAT_CLUSTER_SURVIVOR_HPP

#include <map>
#include <optional>
#include <string>
#include <vector>

#include "seshat/cluster/state_machine.hpp"
#include "seshat/format/shard_map.hpp"

namespace seshat {

// The data on the disk of a node that has survived the loss of its cluster's majority.
struct SurvivingNode {
  // The data and log of one Raft group on the surviving node.
  struct Group {
    const OrderedMap* rows = nullptr;
    AppliedState state;
    raft::Restored log;  // all unapplied entries, possibly preceded by some applied ones

    [[nodiscard]] Index last_index() const { return log.base_index + log.entries.size(); }
    [[nodiscard]] Term last_term() const {
      return log.entries.empty() ? log.base_term : log.entries.back().term;
    }
    // Returns false for a replica that has never received an entry, or was moved to another node.
    [[nodiscard]] bool has_replica() const {
      return !state.is_replica_dropped && last_index() != Index{};
    }
  };

  NodeIdentity identity;
  std::map<GroupId, Group> groups;  // all groups on the node's disk
  // The metadata of this node's PostgreSQL files (an encoded sql::LocalCopyMetadata); empty if the
  // node has no such files.
  std::string sql_metadata = {};
};

// The data that is lost when a cluster is rebuilt from one surviving node. The most recent writes
// of each group may be lost too, but are not listed here.
struct RecoveryLosses {
  // How much of the SQL database is lost.
  enum class SqlLossExtent : std::uint8_t {
    kNothing,
    kLaterCommits,  // the node's SQL database can't replay its log, so later commits are lost
    kAll,           // the node has no copy of the SQL database
  };
  // A multi-shard command whose changes survived in only some of its shards.
  struct PartlyLostCommand {
    std::vector<std::string> keys;     // some of the keys that the command changed
    std::vector<GroupId> lost_shards;  // shards that have lost the command's changes
  };

  KeySet lost_keys;  // the lost slots and databases: no shard has a complete copy of them
  // The shards that own lost keys and have no replica on this node.
  std::vector<GroupId> missing_shards;
  // Keys that have moved to another shard. This node has only their values from before the move.
  KeySet outdated_keys;
  std::vector<PartlyLostCommand> partly_lost_commands;
  SqlLossExtent sql_loss = SqlLossExtent::kNothing;

  [[nodiscard]] bool loses_more_than_recent_writes() const {
    return !lost_keys.empty() || !outdated_keys.empty() || sql_loss != SqlLossExtent::kNothing;
  }
};

// The changes to a surviving node's data that let the node restart as a cluster of its own.
struct RecoveryPlan {
  // The state of a Raft group after the recovery. The group starts from this state as it would from
  // a snapshot, and this node is its only voter.
  struct RecoveredGroup {
    AppliedState state;
    std::map<std::string, std::optional<std::string>, std::less<>> rows;  // nullopt: erase the row
  };

  NodeIdentity identity;
  // The groups that restart as if from a snapshot, each with its new state.
  std::map<GroupId, RecoveredGroup> recovered_groups;
  // For each group that is not in `recovered_groups`, a log entry to append. This entry commits all
  // earlier entries of the group.
  std::map<GroupId, raft::Entry> entries_to_append;
  // The new metadata of the PostgreSQL files (an encoded sql::LocalCopyMetadata); empty if the
  // metadata does not change.
  std::string sql_metadata;
  RecoveryLosses losses;
  // The shards that missed the end of a key move between shards.
  std::vector<GroupId> shards_behind_shard_map;
};

// Returns the newest shard map in the rows or in the log of the system group.
[[nodiscard]] inline Result<ShardMap> newest_shard_map(const SurvivingNode& survivor) {
  const SurvivingNode::Group& system_group = survivor.groups.at(kSystemGroup);
  Result<std::optional<ShardMap>> newest_map = read_shard_map(*system_group.rows);
  if (!newest_map) return newest_map.error();
  for (const raft::Entry& entry : system_group.log.entries) {
    if (!entry.data || entry.index <= system_group.state.applied_index) continue;
    const Result<Operation> operation = codec::decode_operation(*entry.data);
    if (!operation || operation->type != OperationType::kSetShardMap) continue;
    if (const auto newer_map = codec::decode_shard_map(operation->arguments.at(0)))
      *newest_map = *newer_map;
  }
  return upgrade_legacy_shard_map(
      newest_map->value_or(initial_shard_map(survivor.identity.shard_count)));
}

// Plans how to form a new cluster from the surviving node's data, without changing that data.
// `cluster_id` is 32 random hex digits, and `now_ms` is Unix time. Returns an error if some rows or
// log entries can't be read.
[[nodiscard]] Result<RecoveryPlan> plan_recovery(const SurvivingNode& survivor,
                                                 const std::string& cluster_id,
                                                 std::uint64_t now_ms);

}  // namespace seshat

#endif  // SESHAT_CLUSTER_SURVIVOR_HPP

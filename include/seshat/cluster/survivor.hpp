// SPDX-License-Identifier: Apache-2.0
// seshat/cluster/survivor.hpp - the data of a surviving node, and the plan to recover from it.
//
//   the disk ──> Survivor ── plan_recovery() ──> RecoveryPlan ──> the disk
//
// store/recovery.hpp reads and writes the disk, as does the simulator. node/recovery.hpp has the
// plan.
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

struct Survivor {
  struct Group {
    const OrderedMap* rows = nullptr;
    MachineState state;
    raft::Restored log;  // all entries that are not applied, and perhaps the last applied ones

    [[nodiscard]] Index last_index() const { return log.base_index + log.entries.size(); }
    [[nodiscard]] Term last_term() const {
      return log.entries.empty() ? log.base_term : log.entries.back().term;
    }
    // Returns false for a replica that has never received an entry, or was moved to another node.
    [[nodiscard]] bool has_replica() const { return !state.is_dropped && last_index() != Index{}; }
  };

  NodeIdentity identity;
  std::map<GroupId, Group> groups;  // all groups on the node's disk
  std::string sql_copy = {};  // the encoded sql::Copy; empty: the node has no PostgreSQL files
};

// The data that a recovery loses, in addition to the last writes of each group.
struct RecoveryLosses {
  enum class Sql : std::uint8_t {
    kNothing,
    kLaterCommits,  // the node's SQL database can't replay its log, so later commits are lost
    kAll,           // the node has no copy of the SQL database
  };
  // A multi-shard command whose changes survived in only some of its shards.
  struct TornCommand {
    std::vector<std::string> keys;     // some of the keys that the command changed
    std::vector<GroupId> lost_shards;  // shards whose part is lost
  };

  KeySet keys;                          // keys of which no shard has a complete copy
  std::vector<GroupId> missing_shards;  // owners of lost keys that have no replica on this node
  KeySet outdated;  // moved keys whose only copy is the old one, in an abandoned shard
  std::vector<TornCommand> torn;
  Sql sql = Sql::kNothing;

  // Returns whether old data may be lost too, and not only the last writes.
  [[nodiscard]] bool include_old_data() const {
    return !keys.empty() || !outdated.empty() || sql != Sql::kNothing;
  }
};

struct RecoveryPlan {
  // The new state of a group that restarts as if from a snapshot, with this node as its only voter.
  struct Restart {
    MachineState state;
    std::map<std::string, std::optional<std::string>, std::less<>> rows;  // nullopt: erase the row
  };

  NodeIdentity identity;
  std::map<GroupId, Restart> restarts;
  // The entry to append for each group that is not in `restarts`. It commits the group's log.
  std::map<GroupId, raft::Entry> last_entries;
  std::string sql_copy;  // new value of Survivor::sql_copy; empty: unchanged
  RecoveryLosses losses;
  std::vector<GroupId> lagging_shards;  // shards that have missed the end of a move
};

// Returns the newest shard map in the rows or in the log of the system group.
[[nodiscard]] inline Result<ShardMap> newest_map(const Survivor& survivor) {
  const Survivor::Group& system = survivor.groups.at(kSystemGroup);
  Result<std::optional<ShardMap>> map = read_shard_map(*system.rows);
  if (!map) return map.error();
  for (const raft::Entry& entry : system.log.entries) {
    if (!entry.data || entry.index <= system.state.applied_index) continue;
    const Result<Operation> operation = codec::decode_operation(*entry.data);
    if (!operation || operation->type != OperationType::kSetShardMap) continue;
    if (const auto newer = codec::decode_shard_map(operation->arguments.at(0))) *map = *newer;
  }
  return with_missing_groups(map->value_or(founding_map(survivor.identity.shards)));
}

// Plans the new cluster, and changes nothing. `cluster_id` is 32 random hex digits, and `now_ms` is
// Unix time. Returns an error if some rows or entries can't be read.
template <class = void>
[[nodiscard]] Result<RecoveryPlan> plan_recovery(const Survivor& survivor,
                                                 const std::string& cluster_id,
                                                 std::uint64_t now_ms);

}  // namespace seshat

#endif  // SESHAT_CLUSTER_SURVIVOR_HPP

// SPDX-License-Identifier: Apache-2.0
// seshat/cluster/survivor.hpp - what one node has left of its cluster, and what a recovery makes of it.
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
  std::map<GroupId, Group> groups;  // all that the disk has
  std::string sql_copy = {};  // the encoded sql::Copy; empty: there are no files of PostgreSQL
};

// What a recovery can't keep, apart from the last writes of each group.
struct RecoveryLosses {
  enum class Sql : std::uint8_t {
    kNothing,
    kLaterCommits,  // the node's copy can't follow its log, so it continues as it is
    kAll,           // the node has no copy
  };
  // A command over several shards of which only some parts are there.
  struct TornCommand {
    std::vector<std::string> keys;  // some that it has changed
    std::vector<GroupId> lacking;
  };

  KeySet keys;                          // of which no shard has a complete copy
  std::vector<GroupId> missing_shards;  // that own some of these keys, but have no replica here
  KeySet outdated;  // of which only an abandoned shard has a copy, from before they moved
  std::vector<TornCommand> torn;
  Sql sql = Sql::kNothing;

  // Returns whether data of any age is lost.
  [[nodiscard]] bool are_grave() const {
    return !keys.empty() || !outdated.empty() || sql != Sql::kNothing;
  }
};

struct RecoveryPlan {
  // The group continues as after a snapshot, with this node as its only voter.
  struct Restart {
    MachineState state;
    std::map<std::string, std::optional<std::string>, std::less<>> rows;  // nullopt: it is erased
  };

  NodeIdentity identity;
  std::map<GroupId, Restart> restarts;
  // Each other group keeps its log, and commits it with this entry.
  std::map<GroupId, raft::Entry> last_entries;
  std::string sql_copy;  // replaces that of the survivor; empty: that stays
  RecoveryLosses losses;
  std::vector<GroupId> behind_map;  // shards that have missed the end of a move
};

// Returns the last map in the rows or in the log of the system group.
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
  return completed(map->value_or(founding_map(survivor.identity.shards)));
}

// Plans the new cluster, and changes nothing. `cluster_id`: 32 random hex digits. `now_ms`: since
// 1970. An error: some rows or entries can't be read.
template <class = void>
[[nodiscard]] Result<RecoveryPlan> plan_recovery(const Survivor& survivor,
                                                 const std::string& cluster_id,
                                                 std::uint64_t now_ms);

}  // namespace seshat

#endif  // SESHAT_CLUSTER_SURVIVOR_HPP

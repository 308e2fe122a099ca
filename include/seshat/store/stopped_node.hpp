// SPDX-License-Identifier: Apache-2.0
// seshat/store/stopped_node.hpp - inspects the data directory of a stopped node, and turns it into
// a new cluster.
//
//   examine_stopped_node(dir) ──> StoppedNodeSummary; changes nothing
//   recover_stopped_node(dir) ──> one atomic write: a new cluster id, and this node as sole member
//
// Recovery is for a cluster that has permanently lost a majority of its nodes. The node keeps its
// whole log, because even an entry that looks uncommitted here may have been acknowledged to a
// client. The recovered node refuses the other nodes of the old cluster, because they still have
// the old cluster id.
//
// Threads: any; the functions block on the disk, and lock the directory while they run.
// Needs:   no RocksDB headers. The bodies are in add_ons/cli/recovery/store.hpp, which needs RocksDB, and in
//          add_ons/cli/recovery/plan.hpp.
#ifndef SESHAT_STORE_STOPPED_NODE_HPP
#define SESHAT_STORE_STOPPED_NODE_HPP

#include <algorithm>
#include <cstdint>
#include <filesystem>
#include <fstream>
#include <string>
#include <string_view>
#include <system_error>
#include <vector>

#include "seshat/base/result.hpp"
#include "seshat/cluster/survivor.hpp"
#include "seshat/format/records.hpp"

namespace seshat {

// A summary of the data directory of a node that is not running.
struct StoppedNodeSummary {
  std::string data_dir;  // an absolute path
  NodeIdentity identity;
  // The cluster's members, as last known to this node.
  ClusterMembership membership;
  // Whether the node can serve without any other node, so that there is nothing to recover.
  bool is_only_voter = false;
  // Whether the node was a learner, which may lack more entries than a voter.
  bool was_learner = false;

  // The shards whose other members were all asked to leave the cluster.
  std::vector<GroupId> shards_without_quorum = {};
  // Whether any shard still has a replica on a node that was asked to leave.
  bool has_replicas_on_leaving_nodes = false;

  // Positions in the Raft log of the node's data shard. With several shards, each index is the sum
  // over all shards, and the term is the highest one.
  Index applied_index;  // last entry whose effects are in the data on disk
  Index commit_index;   // last entry that is known to be committed
  Index last_index;     // last entry in the log
  Term last_term;
  std::uint64_t key_count = 0;  // number of keys in the data on disk
  // The time of the last write to a key, in Unix milliseconds by the leader's clock; 0 if unknown.
  std::uint64_t last_write_at_ms = 0;

  // The end of one group's log, for comparison with other surviving nodes.
  struct GroupLogEnd {
    GroupId id;
    GroupKind kind = GroupKind::kData;
    Term term;
    Index last_index;                    // index of the last entry in the group's log
    std::uint64_t last_write_at_ms = 0;  // time of the last write to a key; 0: unknown
  };
  std::vector<GroupLogEnd> group_log_ends = {};

  // The data that a recovery would lose. Only a dry run (RecoveryMode::kDryRun) fills `losses` and
  // `shards_behind_shard_map`.
  RecoveryLosses losses = {};
  // The shards in `shards_without_quorum` whose local log is provably incomplete: it lacks the last
  // entries of a key migration between shards.
  std::vector<GroupId> shards_behind_shard_map = {};

  // Returns whether the node has ever received an entry of a data shard from a leader.
  [[nodiscard]] bool has_received_shard_data() const {
    const auto sql_log_end = std::ranges::find(group_log_ends, GroupKind::kSql, &GroupLogEnd::kind);
    return last_index != (sql_log_end == group_log_ends.end() ? Index{} : sql_log_end->last_index);
  }
};

// Describes the data directory of a stopped node, without changing it. An error says what is wrong
// with the directory and what to do.
[[nodiscard]] Result<StoppedNodeSummary> examine_stopped_node(const std::string& data_dir);

enum class RecoveryMode : std::uint8_t {
  kDryRun,      // changes nothing, and reports what a recovery would lose
  kNewCluster,  // makes this node the only member of a new cluster, even if data is lost
  // Keeps the node in its cluster, and only records the shards that it may take over
  // (NodeIdentity::shards_to_recover). The running cluster then
  // recovers them (cluster/placement.hpp).
  kTakeOverShards,
};

// Recovers the node in `data_dir` as `mode` specifies, and returns the node's new state. The call
// is safe to repeat after a crash at any moment. Changes nothing if the node is already the only
// voter.
[[nodiscard]] Result<StoppedNodeSummary> recover_stopped_node(const std::string& data_dir,
                                                              RecoveryMode mode);

// Replaces the identity in the data directory of a stopped node, in one durable write.
[[nodiscard]] Result<void> rewrite_identity(const std::string& data_dir,
                                            const NodeIdentity& identity);

// Returns `data_dir` as NodeIdentity::data_dir records it.
[[nodiscard]] inline std::string absolute_data_dir(const std::string& data_dir) {
  std::error_code ignored;
  return std::filesystem::absolute(data_dir, ignored).string();
}
// Returns whether `original_dir` is another directory with the same database as `data_dir`.
[[nodiscard]] inline bool is_copy_of(const std::string& data_dir, const std::string& original_dir) {
  if (original_dir.empty() || original_dir == absolute_data_dir(data_dir)) return false;
  const auto read_database_id = [](const std::string& directory) {
    std::string id;
    std::ifstream(directory + "/rocksdb/IDENTITY") >> id;
    return id;
  };
  std::error_code ignored;
  const std::string id = read_database_id(original_dir);
  return !id.empty() && id == read_database_id(data_dir) &&
         !std::filesystem::equivalent(data_dir, original_dir, ignored);
}

// The error message for a directory without data. The caller puts the directory's path in front of
// the message.
inline constexpr std::string_view kNothingToRecoverMessage =
    " contains nothing to recover, because this node never received any data. Use the directory of "
    "another node, or restore a backup";

}  // namespace seshat

#endif  // SESHAT_STORE_STOPPED_NODE_HPP

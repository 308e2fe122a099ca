// SPDX-License-Identifier: Apache-2.0
// seshat/node/metrics.hpp - a node's metrics for monitoring, and the format of INFO lines.
//
// The event loop builds a NodeMetrics (node/info.hpp). Other threads may then read it.
//
// Threads: plain data.
#ifndef SESHAT_NODE_METRICS_HPP
#define SESHAT_NODE_METRICS_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <map>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/base/histogram.hpp"
#include "seshat/cluster/topology.hpp"
#include "seshat/raft.hpp"
#include "seshat/store/stats.hpp"

namespace seshat {

struct GroupMetrics {
  GroupId id;
  std::uint64_t term = 0;
  std::uint64_t is_leader = 0;   // 1 if this node is the group's leader, else 0
  std::uint64_t has_leader = 0;  // 1 if this node knows the group's leader, else 0
  std::uint64_t commit_index = 0;
  std::uint64_t applied_index = 0;
  std::uint64_t log_size_bytes = 0;  // size of the log on disk
  std::uint64_t log_memory_bytes = 0;
  std::uint64_t pending_proposal_count = 0;
  std::uint64_t failed_proposal_count = 0;
  std::uint64_t leader_change_count = 0;
  std::uint64_t lease_left_ms = 0;
  std::uint64_t key_count = 0;

  // Adds the metrics of another group. Keeps the higher term, and leaves lease_left_ms unchanged.
  void add(const GroupMetrics& other) {
    term = std::max(term, other.term);
    for (const auto field :
         {&GroupMetrics::is_leader, &GroupMetrics::has_leader, &GroupMetrics::commit_index,
          &GroupMetrics::applied_index, &GroupMetrics::log_size_bytes,
          &GroupMetrics::log_memory_bytes, &GroupMetrics::pending_proposal_count,
          &GroupMetrics::failed_proposal_count, &GroupMetrics::leader_change_count,
          &GroupMetrics::key_count}) {
      this->*field += other.*field;
    }
  }
};

// A snapshot of one node's Raft, cluster and storage metrics.
struct NodeMetrics {
  NodeId id;
  std::vector<GroupMetrics> groups;
  std::size_t member_count = 0;
  std::size_t reachable_member_count = 0;  // members that this node reaches, including itself
  std::size_t shard_count = 0;             // number of shards that own keys
  std::size_t shard_with_leader_count = 0;
  KeyMoveStatus move_status;
  std::size_t prepared_transaction_count = 0;
  std::uint64_t expired_key_count = 0;
  // Mismatches between replicas (node/divergence_detector.hpp).
  std::uint64_t digest_mismatch_count = 0;
  std::uint64_t halted_group_count = 0;  // groups with two histories (cluster/history_guard.hpp)
  // The round-trip times to each peer.
  std::map<NodeId, Histogram> round_trip_histograms;
  StoreStats store_stats;
  bool disk_low = false;
  bool disk_paused = false;  // a leader sends this node no entries, because the disk is low
  std::uint64_t last_backup_unix_secs = 0;  // Unix time of the last backup; 0 if there was none

  // The health probes in add_ons/http/pages.hpp use the remaining fields.
  std::string no_majority_reason;  // empty if every group has a reachable majority
  std::string not_serving_reason;  // empty if this node can serve or redirect clients
  // The number of log entries that are committed but not yet applied, summed over all shards.
  std::uint64_t unapplied_entry_count = 0;
  std::uint64_t apply_lag_ms = 0;  // delay from commit to apply in the slowest shard
};

namespace node_info {

// Appends the line "key:value" to the text of INFO.
inline void append_field(std::string& out, std::string_view key, std::string_view value) {
  out.append(key).append(":").append(value).append("\r\n");
}
inline void append_field(std::string& out, std::string_view key, std::uint64_t value) {
  append_field(out, key, std::to_string(value));
}

}  // namespace node_info

}  // namespace seshat

#endif  // SESHAT_NODE_METRICS_HPP

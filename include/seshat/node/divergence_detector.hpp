// SPDX-License-Identifier: Apache-2.0
// seshat/node/divergence_detector.hpp - detects when this node's data differs from other nodes'.
//
//   this node's digests ─────┐
//   reports of other nodes ──┴──> compare_digests() ──> confirm, warn, or stop this node
//
// A digest is a hash of the rows that a range of log entries has written. Any change to these rows
// or to the hash function needs a new cluster version (format/cluster_version.hpp). Otherwise nodes
// that run different releases would see a mismatch.
//
// Threads: the event loop only. Needs: node/cluster_member.hpp.
#ifndef SESHAT_NODE_DIVERGENCE_DETECTOR_HPP
#define SESHAT_NODE_DIVERGENCE_DETECTOR_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "seshat/base/log.hpp"
#include "seshat/cluster/replica.hpp"
#include "seshat/format/records.hpp"
#include "seshat/node/cluster_member.hpp"
#include "seshat/raft.hpp"

namespace seshat {

// The state digests that another voter has reported.
struct ReportedDigests {
  NodeId node;
  std::vector<StateDigest> digests;
};

// A mismatch between the data of this replica and that of other voters.
struct DigestMismatch {
  StateDigest own_digest;                  // this replica's digest of the compared log entries
  std::vector<NodeId> disagreeing_voters;  // voters whose digest differs from `own_digest`
  // Whether a majority of the voters agrees on a digest that differs from this replica's.
  bool is_outvoted = false;

  friend bool operator==(const DigestMismatch&, const DigestMismatch&) = default;
};

// The result of comparing this replica's digests with those of the other voters.
struct DigestComparison {
  // The index up to which a majority of the voters has written the same data as this replica, or 0
  // if that is unknown.
  Index confirmed_index;
  // The mismatch to report, if any. A mismatch in which the other voters outvote this replica takes
  // priority.
  std::optional<DigestMismatch> mismatch;
};

// Compares this replica's digests with those of the other voters. `is_voter` says whether this
// replica counts towards the majority.
[[nodiscard]] inline DigestComparison compare_digests(
    const std::vector<StateDigest>& own_digests, const std::vector<ReportedDigests>& peer_reports,
    std::size_t voter_count, bool is_voter) {
  const std::size_t majority_size = raft::majority_of(voter_count);
  DigestComparison comparison;
  for (const StateDigest& digest : own_digests) {
    std::map<std::uint64_t, std::size_t> voter_count_by_hash;  // number of voters for each hash
    if (is_voter) ++voter_count_by_hash[digest.hash];
    DigestMismatch mismatch{digest, {}, false};
    for (const ReportedDigests& peer_report : peer_reports) {
      const auto peer_digest =
          std::ranges::find_if(peer_report.digests, [&](const StateDigest& candidate) {
            return candidate.first == digest.first && candidate.last == digest.last;
          });
      if (peer_digest == peer_report.digests.end()) continue;
      const bool hash_differs = peer_digest->hash != digest.hash;
      if (hash_differs) mismatch.disagreeing_voters.push_back(peer_report.node);
      const bool has_majority = ++voter_count_by_hash[peer_digest->hash] >= majority_size;
      mismatch.is_outvoted = mismatch.is_outvoted || (hash_differs && has_majority);
    }
    if (voter_count_by_hash[digest.hash] >= majority_size) comparison.confirmed_index = digest.last;
    if (!mismatch.disagreeing_voters.empty()) comparison.mismatch = mismatch;
    if (mismatch.is_outvoted) break;
  }
  return comparison;
}

// Detects diverged data by comparing this node's digests with those of other
// nodes.
class DivergenceDetector {
 public:
  explicit DivergenceDetector(const Logger& logger) : logger_(logger) {}

  // Compares the digests in `own_status` with the last reports of other nodes. Returns an error
  // text if a majority contradicts this node's data, and nullopt otherwise. Skips a group while its
  // membership is changing.
  [[nodiscard]] std::optional<std::string> find_divergence(
      const NodeStatus& own_status, const ClusterMember& local_member,
      const std::map<GroupId, Replica*>& replicas, std::uint64_t now_ms) {
    for (const GroupStatus& status : own_status.groups) {
      const raft::Configuration& configuration = replicas.at(status.group)->raft().configuration();
      if (configuration.is_joint()) continue;
      const DigestComparison comparison = compare_digests(
          status.digests,
          fresh_peer_digests(status.group, configuration.voters, local_member, now_ms),
          configuration.voters.size(), configuration.is_voter(local_member.id()));
      ComparisonProgress& comparison_progress = progress_by_group_[status.group];
      comparison_progress.confirmed_index =
          std::max(comparison_progress.confirmed_index, comparison.confirmed_index);
      if (!comparison.mismatch) continue;
      record_mismatch(status.group, *comparison.mismatch, now_ms);
      if (!comparison.mismatch->is_outvoted) continue;
      return "group " + std::to_string(status.group.value) + ": with the log entries " +
             entry_range_text(comparison.mismatch->own_digest) +
             ", this node has written other data than a majority of the nodes, so its data is "
             "wrong";
    }
    return std::nullopt;
  }

  // Returns the index up to which a majority has written the same data as this node, or 0 if
  // nothing was confirmed yet.
  [[nodiscard]] Index confirmed_index(GroupId group) const {
    const auto found = progress_by_group_.find(group);
    return found == progress_by_group_.end() ? Index{} : found->second.confirmed_index;
  }
  // Returns how many comparisons have found a difference.
  [[nodiscard]] std::uint64_t mismatch_count() const { return mismatch_count_; }

 private:
  static constexpr std::uint64_t kWarningIntervalMs = 60'000;

  // How far one Raft group's state digests have been compared with those of other voters.
  struct ComparisonProgress {
    Index confirmed_index;
    // The end of the last range of entries counted in mismatch_count_.
    Index last_counted_mismatch_index;
  };

  // Returns the recent digests of the other connected voters. Old reports are left out, because a
  // node that has stopped must not help to outvote a running node.
  [[nodiscard]] static std::vector<ReportedDigests> fresh_peer_digests(
      GroupId group, const std::vector<NodeId>& voters, const ClusterMember& local_member,
      std::uint64_t now_ms) {
    std::vector<ReportedDigests> peer_digests;
    for (const NodeId voter : voters) {
      if (voter == local_member.id() || !local_member.is_connected(voter)) continue;
      const std::optional<NodeStatus> status =
          local_member.peer_statuses().recent_status_of(voter, now_ms);
      if (!status) continue;
      const auto found = std::ranges::find(status->groups, group, &GroupStatus::group);
      if (found != status->groups.end()) peer_digests.push_back({voter, found->digests});
    }
    return peer_digests;
  }
  // Counts a mismatch between the data of replicas. Also logs a rate-limited warning. If this node
  // is outvoted, the caller reports an error instead.
  void record_mismatch(GroupId group, const DigestMismatch& mismatch, std::uint64_t now_ms) {
    if (mismatch.own_digest.last <= progress_by_group_[group].last_counted_mismatch_index) return;
    progress_by_group_[group].last_counted_mismatch_index = mismatch.own_digest.last;
    ++mismatch_count_;
    if (mismatch.is_outvoted || now_ms < next_warning_at_ms_) return;
    next_warning_at_ms_ = now_ms + kWarningIntervalMs;
    std::string node_list;
    for (const NodeId node : mismatch.disagreeing_voters) {
      node_list += (node_list.empty() ? "" : ",") + std::to_string(node.value);
    }
    const bool is_own_data_confirmed =
        progress_by_group_[group].confirmed_index >= mismatch.own_digest.last;
    logger_.warn(is_own_data_confirmed
                     ? "the data of another node is wrong: a majority has written something else"
                     : "nodes have different data, and no majority says which is right: find "
                       "out which node is wrong, and rebuild it from the others",
                 {{"group", group},
                  {"entries", entry_range_text(mismatch.own_digest)},
                  {"nodes", node_list}});
  }
  [[nodiscard]] static std::string entry_range_text(const StateDigest& digest) {
    return std::to_string(digest.first.value) + " to " + std::to_string(digest.last.value);
  }

  Logger logger_;
  std::map<GroupId, ComparisonProgress> progress_by_group_;
  std::uint64_t mismatch_count_ = 0;
  // The earliest time at which another warning about differing replicas may be logged.
  std::uint64_t next_warning_at_ms_ = 0;
};

}  // namespace seshat

#endif  // SESHAT_NODE_DIVERGENCE_DETECTOR_HPP

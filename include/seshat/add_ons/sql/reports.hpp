// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/reports.hpp - the status reports that nodes exchange about their PostgreSQL servers.
//
// Threads: none inside.
#ifndef SESHAT_ADD_ONS_SQL_REPORTS_HPP
#define SESHAT_ADD_ONS_SQL_REPORTS_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <tuple>
#include <utility>
#include <vector>

#include "seshat/add_ons/sql/group.hpp"
#include "seshat/add_ons/sql/wal_log.hpp"

namespace seshat::sql {

// The state of a node's PostgreSQL server. Nodes send each other these numbers: never change them.
enum class PostgresState : std::uint8_t {
  kWaiting = 0,   // waiting for a Raft leader, or for a primary to clone the database from
  kUnusable = 1,  // this node has no PostgreSQL that can run the database
  kCreating = 2,
  kCloning = 3,
  kRewinding = 4,
  kStarting = 5,
  kReplica = 6,
  kPrimary = 7,
};

[[nodiscard]] inline std::string_view name_of(PostgresState state) {
  constexpr std::array<std::string_view, 8> kNames = {
      "waiting", "unusable", "creating", "cloning", "rewinding", "starting", "replica", "primary"};
  const auto name_index = static_cast<std::size_t>(state);
  return name_index < kNames.size() ? kNames[name_index] : "unknown";
}

// What a node periodically tells the other nodes about its PostgreSQL server.
struct PostgresReport {
  // The value of `first_needed_piece` or `first_unarchived_piece` if the node needs no WAL from the
  // Raft log.
  static constexpr std::uint64_t kNoWalNeeded = ~std::uint64_t{0};

  PostgresState state = PostgresState::kWaiting;
  // What is wrong with SQL on the node; empty if nothing is.
  std::string problem = {};
  // The id of the node's PostgreSQL database, or 0 if the node has no database from which it could
  // start a primary.
  RandomId database_id = 0;
  // The number of the first WAL piece (chunk of WAL in the Raft log) that the node's WAL files may
  // lack.
  std::uint64_t first_needed_piece = 0;
  bool can_lead = false;  // the node could run the primary if it became the Raft leader
  bool disk_low = false;
  Term primary_term = {};           // the Raft term in which the node runs the primary; 0: none
  RandomId timeline_random_id = 0;  // the current WAL timeline, as far as the node knows
  bool admits_clients = false;
  // The Raft term in which the node has a usable PostgreSQL replica; 0: it has none.
  Term replica_term = {};
  // The Raft term in which the node, as leader, lets other nodes clone its PostgreSQL replica; 0:
  // none. A leader offers this when too few nodes have a replica for it to promote its own.
  Term clone_source_term = {};
  // Whether the node's data directory can start as the primary without a promotion.
  bool can_resume_as_primary = false;
  // Whether the node's PostgreSQL runs, and has caught up with the replicated WAL.
  bool is_caught_up = false;
  // The number of the first WAL piece that the node has not archived yet.
  std::uint64_t first_unarchived_piece = 0;
  // The fields below are mainly for operators.
  Lsn wal_lsn = 0;                     // WAL position replayed; on the primary, the end of the WAL
  std::uint64_t replay_lag_bytes = 0;  // size of the committed WAL that is not replayed yet
  std::string version = {};            // PostgreSQL version
  std::string locales = {};            // installed locales, separated by spaces

  friend bool operator==(const PostgresReport&, const PostgresReport&) = default;
};

// Keeps each node's latest PostgresReport, and uses these reports to answer questions about the
// cluster.
class PostgresReportTable {
 public:
  static constexpr std::uint64_t kReportIntervalMs = 500;
  static constexpr std::uint64_t kReportLifetimeMs = 4 * kReportIntervalMs;

  void record_report(NodeId from, PostgresReport report, std::uint64_t now_ms) {
    latest_reports_[from] = {std::move(report), now_ms + kReportLifetimeMs};
  }
  // Marks the last report of `node` as stale, because the node has disconnected.
  void on_node_disconnected(NodeId node) {
    if (const auto found = latest_reports_.find(node); found != latest_reports_.end())
      found->second.fresh_until_ms = 0;
  }
  // Returns the latest report of `node`, or null if there is no recent one.
  [[nodiscard]] const PostgresReport* fresh_report_of(NodeId node, std::uint64_t now_ms) const {
    const auto found = latest_reports_.find(node);
    const bool is_fresh = found != latest_reports_.end() && now_ms < found->second.fresh_until_ms;
    return is_fresh ? &found->second.report : nullptr;
  }
  // Returns the leader's report, or null if the leader's server is not the primary yet.
  [[nodiscard]] const PostgresReport* primary_report(const RaftGroupView& group_view,
                                                     std::uint64_t now_ms) const {
    const PostgresReport* leader_report = fresh_report_of(group_view.leader, now_ms);
    return leader_report != nullptr && leader_report->primary_term == group_view.term
               ? leader_report
               : nullptr;
  }

  // Returns the other voters whose PostgreSQL replica has all WAL pieces numbered below
  // `first_kept_piece`. A report of an earlier term is ignored, because that replica may have been
  // promoted since.
  [[nodiscard]] std::vector<NodeId> voters_with_usable_replica(const RaftGroupView& group_view,
                                                               std::uint64_t first_kept_piece,
                                                               std::uint64_t now_ms) const {
    std::vector<NodeId> replicas = group_view.voters;
    std::erase_if(replicas, [&](NodeId voter) {
      const PostgresReport* report = fresh_report_of(voter, now_ms);
      return voter == group_view.self || report == nullptr ||
             report->replica_term != group_view.term ||
             report->database_id != group_view.wal_metadata.database.random_id ||
             report->first_needed_piece < first_kept_piece;
    });
    return replicas;
  }
  // Returns whether a majority of the voters has a usable copy of the SQL database. It counts the
  // PostgreSQL replicas of the other voters, and adds `extra_copy_count`.
  [[nodiscard]] bool majority_has_database_copy(const RaftGroupView& group_view,
                                                std::size_t extra_copy_count,
                                                std::uint64_t now_ms) const {
    return voters_with_usable_replica(group_view, group_view.wal_metadata.first_piece_number,
                                      now_ms)
                   .size() +
               extra_copy_count >=
           raft::majority_of(group_view.voters.size());
  }
  // Returns another voter whose report passes `predicate`, or 0 if there is none.
  template <class Predicate>
  [[nodiscard]] NodeId find_other_voter(const RaftGroupView& group_view, std::uint64_t now_ms,
                                        Predicate predicate) const {
    for (const NodeId voter : group_view.voters) {
      const PostgresReport* report = fresh_report_of(voter, now_ms);
      if (voter != group_view.self && report != nullptr && predicate(*report)) return voter;
    }
    return {};
  }

  // Returns the highest n such that a majority of the voters has synced all WAL pieces below n to
  // PostgreSQL's files. Returns nullopt unless a majority reports having the database.
  [[nodiscard]] std::optional<std::uint64_t> piece_count_synced_by_majority(
      const RaftGroupView& group_view, std::uint64_t now_ms) const {
    std::vector<std::uint64_t> synced_piece_counts;
    for (const NodeId voter : group_view.voters) {
      const PostgresReport* report = fresh_report_of(voter, now_ms);
      if (report == nullptr || report->database_id == 0) continue;
      if (voter != group_view.self && report->replica_term != group_view.term) continue;
      if (report->database_id == group_view.wal_metadata.database.random_id)
        synced_piece_counts.push_back(report->first_needed_piece);
    }
    const std::size_t majority_size = raft::majority_of(group_view.voters.size());
    if (synced_piece_counts.size() < majority_size) return std::nullopt;
    std::ranges::sort(synced_piece_counts, std::greater());
    return synced_piece_counts[majority_size - 1];
  }

  // Returns the number of the first WAL piece that the log must keep. A piece is always kept until
  // a majority has synced it to PostgreSQL's files. Pieces that only slower members or the archive
  // still need are kept too, up to `max_kept_bytes`. A member that lags more must clone the
  // database again.
  [[nodiscard]] std::uint64_t first_piece_to_keep(const RaftGroupView& group_view,
                                                  std::uint64_t max_kept_bytes,
                                                  std::uint64_t now_ms) const {
    const WalMetadata& wal_metadata = group_view.wal_metadata;
    std::uint64_t oldest_needed_piece = wal_metadata.next_piece_number;
    for (const NodeId member : group_view.members) {
      const auto found = latest_reports_.find(member);
      const PostgresReport* report =
          found == latest_reports_.end() ? nullptr : &found->second.report;
      oldest_needed_piece = report == nullptr
                                ? 0
                                : std::min({oldest_needed_piece, report->first_needed_piece,
                                            report->first_unarchived_piece});
    }
    if (wal_metadata.retained_bytes() > max_kept_bytes) {
      const std::uint64_t average_piece_bytes =
          wal_metadata.retained_bytes() /
              std::max<std::uint64_t>(
                  wal_metadata.next_piece_number - wal_metadata.first_piece_number, 1) +
          1;
      oldest_needed_piece =
          std::max(oldest_needed_piece,
                   wal_metadata.first_piece_number +
                       (wal_metadata.retained_bytes() - max_kept_bytes) / average_piece_bytes);
    }
    return std::min(oldest_needed_piece,
                    piece_count_synced_by_majority(group_view, now_ms).value_or(0));
  }

  // Returns the best other voter to take over leadership, or 0 if none can. Voters that are short
  // of disk space rank last, and are excluded if `must_have_disk_space` is true.
  [[nodiscard]] NodeId best_next_leader(const RaftGroupView& group_view, bool must_have_disk_space,
                                        std::uint64_t now_ms) const {
    NodeId best_voter;
    std::tuple<bool, bool, Lsn> best_rank;
    for (const NodeId voter : group_view.voters) {
      const PostgresReport* report = fresh_report_of(voter, now_ms);
      if (voter == group_view.self || report == nullptr || !report->can_lead) continue;
      const std::tuple rank(!report->disk_low, report->is_caught_up, report->wal_lsn);
      if ((must_have_disk_space && report->disk_low) ||
          (best_voter != NodeId{} && rank <= best_rank))
        continue;
      best_voter = voter;
      best_rank = rank;
    }
    return best_voter;
  }

  // Returns whether a majority of the voters has enough free disk space. A node counts as having
  // enough until it reports otherwise.
  [[nodiscard]] bool majority_has_disk_space(const RaftGroupView& group_view) const {
    const auto voters_with_space_count =
        std::ranges::count_if(group_view.voters, [this](NodeId voter) {
          const auto found = latest_reports_.find(voter);
          return found == latest_reports_.end() || !found->second.report.disk_low;
        });
    return static_cast<std::size_t>(voters_with_space_count) >=
           raft::majority_of(group_view.voters.size());
  }

 private:
  struct ReceivedReport {
    PostgresReport report;
    std::uint64_t fresh_until_ms = 0;
  };

  std::map<NodeId, ReceivedReport> latest_reports_;
};

}  // namespace seshat::sql

#endif  // SESHAT_ADD_ONS_SQL_REPORTS_HPP

// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/metrics.hpp - the metrics of one node's SQL service, for /metrics and /sql.
//
// Threads: none inside.
#ifndef SESHAT_ADD_ONS_SQL_METRICS_HPP
#define SESHAT_ADD_ONS_SQL_METRICS_HPP

#include <array>
#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "seshat/add_on.hpp"

namespace seshat::sql {

// The state and counters of this node's SQL service, for monitoring.
struct Metrics {
  std::string not_serving_reason;  // why SQL clients can't reach a primary; empty if they can
  bool is_primary = false;
  std::uint64_t primary_node_id = 0;   // 0: there is no primary
  std::string restart_blocked_reason;  // why a rolling restart must wait for this node, or empty
  bool are_commits_blocked = false;    // true while too few nodes have a copy of the SQL database
  bool is_archiving_failing = false;
  std::uint64_t archive_lag_secs = 0;
  // The number of gaps that this node has left in its WAL archive.
  std::uint64_t archive_gap_count = 0;
  bool has_database_copy = false;         // whether this node has a copy of the SQL database
  std::uint64_t database_copy_count = 0;  // nodes known to have a copy of the database
  std::uint64_t wal_end_lsn = 0;
  // The size of the WAL that is retained because some node still needs it.
  std::uint64_t retained_wal_bytes = 0;
  std::uint64_t replay_lag_bytes = 0;
  std::uint64_t connection_count = 0;
  // Counts PostgreSQL failures and failed attempts to copy the database.
  std::uint64_t postgres_failure_count = 0;
  // The number of SQL transactions whose Redis commands have not run yet.
  bool is_outbox_failing = false;
  std::uint64_t outbox_pending_transaction_count = 0;
  std::uint64_t outbox_executed_command_count = 0;
  std::uint64_t outbox_failed_command_count = 0;
};

// The add-on's part in a server, as the HTTP endpoint finds it.
class MetricsSource {
 public:
  // Returns nullopt if SQL is disabled.
  [[nodiscard]] virtual std::optional<Metrics> sql_metrics() const = 0;

 protected:
  ~MetricsSource() = default;
};

inline void append_metrics(const Metrics& sql, std::vector<Metric>& out) {
  const auto metrics = std::to_array<Metric>({
      {"seshat_sql_serving", "gauge", "1 if SQL clients of this node reach a primary",
       sql.not_serving_reason.empty() ? 1U : 0U},
      {"seshat_sql_is_primary", "gauge", "1 if this node's PostgreSQL is the primary",
       sql.is_primary ? 1U : 0U},
      {"seshat_sql_primary_node", "gauge", "The id of the node with the primary; 0: none",
       sql.primary_node_id},
      {"seshat_sql_commits_wait", "gauge", "1 if commits wait here until a majority has a copy",
       sql.are_commits_blocked ? 1U : 0U},
      {"seshat_sql_archive_fails", "gauge", "1 if this node can't archive WAL",
       sql.is_archiving_failing ? 1U : 0U},
      {"seshat_sql_archive_lag_seconds", "gauge",
       "How long committed WAL has waited for this node's archive", sql.archive_lag_secs},
      {"seshat_sql_archive_gaps_total", "counter", "Gaps that this node has left in its archive",
       sql.archive_gap_count},
      {"seshat_sql_has_copy", "gauge", "1 if this node has a copy of the database",
       sql.has_database_copy ? 1U : 0U},
      {"seshat_sql_copies", "gauge", "Nodes that report a copy of the database",
       sql.database_copy_count},
      {"seshat_sql_wal_bytes_total", "counter", "The end of the committed WAL", sql.wal_end_lsn},
      {"seshat_sql_kept_wal_bytes", "gauge", "WAL that some node still needs",
       sql.retained_wal_bytes},
      {"seshat_sql_replay_lag_bytes", "gauge", "Committed WAL that this replica has not replayed",
       sql.replay_lag_bytes},
      {"seshat_sql_connections", "gauge", "Connected SQL clients", sql.connection_count},
      {"seshat_sql_failures_total", "counter",
       "Failures of PostgreSQL, and of attempts to get a copy", sql.postgres_failure_count},
      {"seshat_sql_outbox_fails", "gauge", "1 if this node can't read an outbox",
       sql.is_outbox_failing ? 1U : 0U},
      {"seshat_sql_outbox_waiting", "gauge",
       "Transactions whose commands of at_commit have not run",
       sql.outbox_pending_transaction_count},
      {"seshat_sql_outbox_executed_total", "counter", "Commands of at_commit that were executed",
       sql.outbox_executed_command_count},
      {"seshat_sql_outbox_failed_total", "counter",
       "Commands of at_commit that ended with an error", sql.outbox_failed_command_count},
  });
  out.insert(out.end(), metrics.begin(), metrics.end());
}

}  // namespace seshat::sql

#endif  // SESHAT_ADD_ONS_SQL_METRICS_HPP

// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/metrics.hpp - the metrics of one node's SQL service, for /metrics and /sql.
//
// Threads: none inside.
#ifndef SESHAT_ADD_ONS_SQL_METRICS_HPP
#define SESHAT_ADD_ONS_SQL_METRICS_HPP

#include <cstdint>
#include <string>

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
  std::uint64_t outbox_pending_transaction_count = 0;
  std::uint64_t outbox_executed_command_count = 0;
  std::uint64_t outbox_failed_command_count = 0;
};

}  // namespace seshat::sql

#endif  // SESHAT_ADD_ONS_SQL_METRICS_HPP

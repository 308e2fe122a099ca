// SPDX-License-Identifier: Apache-2.0
// seshat/sql/metrics.hpp - figures about SQL on one node, for /metrics and /sql.
//
// Threads: none inside.
#ifndef SESHAT_SQL_METRICS_HPP
#define SESHAT_SQL_METRICS_HPP

#include <cstdint>
#include <string>

namespace seshat::sql {

struct Metrics {
  std::string not_serving;  // the reason; empty: SQL clients of this node reach a primary
  bool is_primary = false;
  std::uint64_t primary = 0;  // the id of its node; 0: there is none
  std::string not_current;    // why a rolling restart must wait for this node; empty: it need not
  bool commits_wait = false;  // on the primary: no majority has a copy
  bool archive_fails = false;
  std::uint64_t archive_lag_secs = 0;
  std::uint64_t archive_gaps = 0;
  bool has_copy = false;
  std::uint64_t copies = 0;  // nodes that have one, as far as this node knows
  std::uint64_t wal_end_bytes = 0;
  std::uint64_t kept_wal_bytes = 0;
  std::uint64_t replay_lag_bytes = 0;
  std::uint64_t connections = 0;
  std::uint64_t failures = 0;        // of the server, and of attempts to get a copy
  std::uint64_t outbox_waiting = 0;  // transactions whose commands have not run yet
  std::uint64_t outbox_executed = 0;
  std::uint64_t outbox_failed = 0;
};

}  // namespace seshat::sql

#endif  // SESHAT_SQL_METRICS_HPP

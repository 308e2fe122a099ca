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
  bool has_copy = false;
  std::uint64_t copies = 0;  // nodes that have one, as far as this node knows
  std::uint64_t wal_end_bytes = 0;
  std::uint64_t kept_wal_bytes = 0;
  std::uint64_t replay_lag_bytes = 0;
  std::uint64_t connections = 0;
  std::uint64_t failures = 0;  // of the server, and of attempts to get a copy
  std::uint64_t outbox_executed = 0;
  std::uint64_t outbox_failed = 0;
};

}  // namespace seshat::sql

#endif  // SESHAT_SQL_METRICS_HPP

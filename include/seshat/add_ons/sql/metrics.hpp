// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/metrics.hpp - the metrics of one node's SQL service, for /metrics and /sql.
//
// Threads: none inside.
#ifndef SESHAT_ADD_ONS_SQL_METRICS_HPP
#define SESHAT_ADD_ONS_SQL_METRICS_HPP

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
  bool has_database_copy = false;      // whether this node has a copy of the SQL database
  std::vector<Metric> for_prometheus;
};

// The add-on's part in a server, as the HTTP endpoint finds it.
class MetricsSource {
 public:
  // Returns nullopt if SQL is disabled.
  [[nodiscard]] virtual std::optional<Metrics> sql_metrics() const = 0;

 protected:
  ~MetricsSource() = default;
};

}  // namespace seshat::sql

#endif  // SESHAT_ADD_ONS_SQL_METRICS_HPP

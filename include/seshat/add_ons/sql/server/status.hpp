// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/server/status.hpp - the SQL status that the supervisor shares with other threads.
//
// Threads: any.
#ifndef SESHAT_ADD_ONS_SQL_SERVER_STATUS_HPP
#define SESHAT_ADD_ONS_SQL_SERVER_STATUS_HPP

#include <algorithm>
#include <chrono>
#include <condition_variable>
#include <cstdint>
#include <map>
#include <memory>
#include <mutex>
#include <string>
#include <utility>

#include "seshat/add_ons/sql/group.hpp"
#include "seshat/add_ons/sql/postgres/installation.hpp"
#include "seshat/add_ons/sql/reports.hpp"
#include "seshat/base/text.hpp"

namespace seshat::sql_server {

using sql::NodeId;
using sql::Term;

class PrimaryServices;

// A snapshot of what this node knows about the SQL group and the PostgreSQL servers of all nodes.
struct ServiceStatus {
  sql::RaftGroupView group_view;
  std::map<NodeId, sql::PostgresReport> reports;  // recent reports by node, including this node's
  std::string postgres_bin_dir;              // directory of PostgreSQL's programs; empty: not found
  std::uint64_t postgres_failure_count = 0;  // how often this node's PostgreSQL has failed
  // Whether commits are waiting for a majority of the nodes to get a copy of the database.
  bool are_commits_blocked = false;
  std::shared_ptr<PrimaryServices> primary_services = {};  // null unless this node runs the primary

  [[nodiscard]] const sql::PostgresReport& report_of(NodeId node) const {
    static const sql::PostgresReport kNoReport;
    const auto found = reports.find(node);
    return found == reports.end() ? kNoReport : found->second;
  }
  [[nodiscard]] const sql::PostgresReport& own_report() const { return report_of(group_view.self); }
  [[nodiscard]] bool leader_runs_primary() const {
    return group_view.term != Term{} &&
           report_of(group_view.leader).primary_term == group_view.term;
  }
  // Returns whether a PostgreSQL primary runs and accepts client connections.
  [[nodiscard]] bool is_accepting_clients() const {
    return leader_runs_primary() && report_of(group_view.leader).admits_clients;
  }

  // Returns whether the Raft leader runs a PostgreSQL replica that other nodes may clone.
  [[nodiscard]] bool can_clone_leader_replica() const {
    return group_view.term != Term{} &&
           report_of(group_view.leader).clone_source_term == group_view.term;
  }

  // Returns an error message if a node lacks `locale`, otherwise "". Nodes that have not reported
  // their locales are ignored.
  [[nodiscard]] std::string why_locale_unusable(const std::string& locale) const {
    const std::string normalized_locale = postgres::normalize_locale(locale);
    for (const auto& [node, report] : reports) {
      if (normalized_locale == "c.utf8" || report.locales.empty() ||
          std::ranges::count(split(report.locales, " "), normalized_locale) != 0)
        continue;
      return "node " + std::to_string(node.value) + " lacks the locale " + locale +
             ". Install it on every node, or use C.UTF-8";
    }
    return {};
  }

  // Returns why clients can't use SQL now, or "" if they can.
  [[nodiscard]] std::string why_not_serving() const {
    if (is_accepting_clients()) return {};
    if (group_view.self == NodeId{}) return "this node is starting";
    if (group_view.term == Term{}) return "SQL begins when all nodes run with sql.enabled = true";
    if (group_view.leader == NodeId{})
      return "no leader: an election is under way, or no majority can be reached";
    const sql::PostgresReport& leader_report = report_of(group_view.leader);
    const std::string leader_name = "node " + std::to_string(group_view.leader.value);
    if (!leader_report.problem.empty())
      return leader_name + " leads, but: " + leader_report.problem;
    if (leader_runs_primary())
      return "the database is new, and a majority of the nodes has no copy of it yet";
    if (leader_report.state == sql::PostgresState::kCreating)
      return leader_name + " is creating the database";
    return "the server of " + leader_name + ", the leader, is starting";
  }
};

// Holds the latest ServiceStatus. The threads that serve clients and admin commands read it.
class SharedStatus {
 public:
  using StatusPtr = std::shared_ptr<const ServiceStatus>;

  void publish(ServiceStatus status) {
    auto new_status = std::make_shared<const ServiceStatus>(std::move(status));
    const std::lock_guard lock(mutex_);
    latest_status_ = std::move(new_status);
    status_changed_.notify_all();
  }
  // Returns the most recently published status.
  [[nodiscard]] StatusPtr current() const {
    const std::lock_guard lock(mutex_);
    return latest_status_;
  }
  // Waits up to `timeout` until the status satisfies `predicate`, and returns the latest status.
  template <class Predicate>
  [[nodiscard]] StatusPtr wait_until(std::chrono::milliseconds timeout, Predicate predicate) const {
    std::unique_lock lock(mutex_);
    status_changed_.wait_for(lock, timeout,
                             [&] { return is_closed_ || predicate(*latest_status_); });
    return latest_status_;
  }
  // Makes all current and future calls of wait_until() return at once.
  void close() {
    const std::lock_guard lock(mutex_);
    is_closed_ = true;
    status_changed_.notify_all();
  }

 private:
  mutable std::mutex mutex_;
  mutable std::condition_variable status_changed_;
  StatusPtr latest_status_ = std::make_shared<const ServiceStatus>();
  bool is_closed_ = false;
};

}  // namespace seshat::sql_server

#endif  // SESHAT_ADD_ONS_SQL_SERVER_STATUS_HPP

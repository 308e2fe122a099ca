// SPDX-License-Identifier: Apache-2.0
// seshat/sql/server/status.hpp - what the keeper's thread tells the threads of clients and operators.
//
// Threads: any.
#ifndef SESHAT_SQL_SERVER_STATUS_HPP
#define SESHAT_SQL_SERVER_STATUS_HPP

#include <algorithm>
#include <chrono>
#include <condition_variable>
#include <cstdint>
#include <map>
#include <memory>
#include <mutex>
#include <string>
#include <utility>

#include "seshat/base/text.hpp"
#include "seshat/sql/group.hpp"
#include "seshat/sql/postgres/installation.hpp"
#include "seshat/sql/reports.hpp"

namespace seshat::sql_server {

using sql::NodeId;
using sql::Term;

class Primary;

// What this node knew after a step of its keeper.
struct Status {
  sql::View view;
  std::map<NodeId, sql::Report> reports;  // of the nodes that are not silent, with this one
  std::string bin;                        // PostgreSQL's programs; empty: there are none
  std::uint64_t failures = 0;
  bool commits_wait = false;
  std::shared_ptr<Primary> primary = {};  // null: this node has none

  [[nodiscard]] const sql::Report& report_of(NodeId node) const {
    static const sql::Report kSilent;
    const auto found = reports.find(node);
    return found == reports.end() ? kSilent : found->second;
  }
  [[nodiscard]] const sql::Report& own() const { return report_of(view.self); }
  [[nodiscard]] bool has_primary() const {
    return view.term != Term{} && report_of(view.leader).primary_in == view.term;
  }
  [[nodiscard]] bool admits_clients() const {
    return has_primary() && report_of(view.leader).admits_clients;
  }

  // The leader's server is a replica that other nodes may clone.
  [[nodiscard]] bool has_source() const {
    return view.term != Term{} && report_of(view.leader).source_in == view.term;
  }

  // Empty: all nodes that report their locales have this one.
  [[nodiscard]] std::string why_unusable(const std::string& locale) const {
    const std::string name = postgres::normal_locale(locale);
    for (const auto& [node, report] : reports) {
      if (name == "c.utf8" || report.locales.empty() ||
          std::ranges::count(split(report.locales, " "), name) != 0)
        continue;
      return "node " + std::to_string(node.value) + " lacks the locale " + locale +
             ". Install it on every node, or use C.UTF-8";
    }
    return {};
  }

  // Empty if admits_clients().
  [[nodiscard]] std::string why_not_serving() const {
    if (admits_clients()) return {};
    if (view.self == NodeId{}) return "this node is starting";
    if (view.term == Term{}) return "SQL begins when all nodes run with sql.enabled = true";
    if (view.leader == NodeId{})
      return "no leader: an election is under way, or no majority can be reached";
    const sql::Report& leader = report_of(view.leader);
    const std::string name = "node " + std::to_string(view.leader.value);
    if (!leader.problem.empty()) return name + " leads, but: " + leader.problem;
    if (has_primary())
      return "the database is new, and a majority of the nodes has no copy of it yet";
    if (leader.state == sql::State::kCreating) return name + " is creating the database";
    return "the server of " + name + ", the leader, is starting";
  }
};

class SharedStatus {
 public:
  using Now = std::shared_ptr<const Status>;

  void publish(Status status) {
    auto next = std::make_shared<const Status>(std::move(status));
    const std::lock_guard lock(mutex_);
    now_ = std::move(next);
    changed_.notify_all();
  }
  [[nodiscard]] Now now() const {
    const std::lock_guard lock(mutex_);
    return now_;
  }
  // Returns when `is_right` is true of the status, or after `time`.
  template <class IsRight>
  [[nodiscard]] Now await(std::chrono::milliseconds time, IsRight is_right) const {
    std::unique_lock lock(mutex_);
    changed_.wait_for(lock, time, [&] { return is_closed_ || is_right(*now_); });
    return now_;
  }
  // Nothing waits any more.
  void close() {
    const std::lock_guard lock(mutex_);
    is_closed_ = true;
    changed_.notify_all();
  }

 private:
  mutable std::mutex mutex_;
  mutable std::condition_variable changed_;
  Now now_ = std::make_shared<const Status>();
  bool is_closed_ = false;
};

}  // namespace seshat::sql_server

#endif  // SESHAT_SQL_SERVER_STATUS_HPP

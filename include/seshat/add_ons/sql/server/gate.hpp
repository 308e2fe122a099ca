// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/server/gate.hpp - holds back the primary's replies until they are safe to send.
//
// After PostgreSQL has produced a reply, the node checks two things before sending it:
// 1. Every commit that PostgreSQL has made visible is in the Raft log
//    (sql/postgres/early_commits.hpp).
// 2. This node is still the leader, so the reply can't be stale.
//
// Threads: any. Functions may block their caller.
#ifndef SESHAT_ADD_ONS_SQL_SERVER_GATE_HPP
#define SESHAT_ADD_ONS_SQL_SERVER_GATE_HPP

#include <atomic>
#include <chrono>
#include <cstdint>
#include <future>
#include <memory>
#include <mutex>
#include <optional>

#include "seshat/add_ons/sql/group.hpp"
#include "seshat/add_ons/sql/postgres/connection.hpp"
#include "seshat/add_ons/sql/postgres/early_commits.hpp"
#include "seshat/add_ons/sql/postgres/home.hpp"

namespace seshat::sql_server {

// Holds back the replies of the PostgreSQL primary until they are safe to send to clients.
class ReplyGate {
 public:
  ReplyGate(sql::RaftGroup& group, const postgres::PostgresHome& home,
            postgres::EarlyCommitCounter& early_commit_counter)
      : group_(group), home_(home), early_commit_counter_(early_commit_counter) {}

  // Waits until a reply of the primary is safe to send. Call it after reading the reply. Returns
  // false if the reply must never be sent.
  [[nodiscard]] bool await_safe_to_reply(sql::Term term,
                                         const std::atomic<bool>& has_session_ended) {
    return !has_session_ended && await_early_commits_replicated() &&
           confirm_leadership(term, has_session_ended);
  }

  // Returns true if a reply is safe to send without waiting. Otherwise, call await_safe_to_reply().
  [[nodiscard]] bool is_safe_to_reply(sql::Term term) {
    const std::optional<std::uint64_t> early_commit_count =
        early_commit_counter_.drain_log_and_count();
    return early_commit_count && *early_commit_count <= replicated_early_commit_count_ &&
           group_.has_lease(term);
  }

  // Returns whether this node still leads in `term`. Without a leader lease, the node asks a
  // majority. Seshat's internal connections, such as those that clone the database, call this
  // instead of await_safe_to_reply(). That function may wait for a commit, and a commit may wait
  // for a clone to finish, so the two could deadlock.
  [[nodiscard]] bool confirm_leadership(sql::Term term,
                                        const std::atomic<bool>& has_session_ended) {
    if (group_.has_lease(term)) return true;
    const auto promise = std::make_shared<std::promise<bool>>();
    std::future<bool> confirmation = promise->get_future();
    group_.confirm_leadership(term,
                              [promise](bool is_confirmed) { promise->set_value(is_confirmed); });
    while (!has_session_ended &&
           confirmation.wait_for(std::chrono::milliseconds(100)) != std::future_status::ready) {
    }
    return !has_session_ended && confirmation.get();
  }

  void count_early_commit() { early_commit_counter_.count_early_commit(); }

 private:
  // Waits until all early commits are in the Raft log. An early commit is one that PostgreSQL made
  // visible before it was replicated. Returns false on failure.
  [[nodiscard]] bool await_early_commits_replicated() {
    const std::optional<std::uint64_t> early_commit_count =
        early_commit_counter_.drain_log_and_count();
    if (!early_commit_count || *early_commit_count <= replicated_early_commit_count_)
      return early_commit_count.has_value();
    const std::lock_guard lock(replication_wait_mutex_);
    if (*early_commit_count <= replicated_early_commit_count_) return true;
    const auto connection = postgres::Connection::open(home_, {});
    if (!connection || !(*connection)->await_wal_in_raft_log()) return false;
    replicated_early_commit_count_ = *early_commit_count;
    return true;
  }

  sql::RaftGroup& group_;
  const postgres::PostgresHome& home_;
  // Counts the commits that PostgreSQL has made visible without waiting for replication.
  postgres::EarlyCommitCounter& early_commit_counter_;
  std::mutex replication_wait_mutex_;
  // How many early commits are known to be in the Raft log. An early commit is one that PostgreSQL
  // has made visible without waiting for replication.
  std::atomic<std::uint64_t> replicated_early_commit_count_{0};
};

}  // namespace seshat::sql_server

#endif  // SESHAT_ADD_ONS_SQL_SERVER_GATE_HPP

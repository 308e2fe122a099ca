// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/postgres/early_commits.hpp - detects visible commits that the Raft log may lack.
//
// Normally, a commit becomes visible only after its WAL is in the Raft log. PostgreSQL abandons
// that wait if the statement is cancelled or times out, or if the session is terminated. The commit
// then becomes visible early, and is reported as successful.
//
// Before such a commit becomes visible, PostgreSQL writes a warning to its server log, which
// clients can't suppress. EarlyCommitCounter counts those warnings. The only early commits without
// a warning are those whose wait ends because PostgreSQL's main process has died.
//
// Threads: any.
#ifndef SESHAT_ADD_ONS_SQL_POSTGRES_EARLY_COMMITS_HPP
#define SESHAT_ADD_ONS_SQL_POSTGRES_EARLY_COMMITS_HPP

#include <atomic>
#include <cstdint>
#include <mutex>
#include <optional>

#include "seshat/add_ons/sql/postgres/subprocess.hpp"

namespace seshat::postgres {

// Counts early commits: commits that PostgreSQL has made visible without waiting for replication.
class EarlyCommitCounter {
 public:
  // Sets the PostgreSQL process whose log is watched; pass null if none runs. After this call, the
  // previous process object may be destroyed.
  void set_server_process(Subprocess* server_process) {
    const std::lock_guard lock(mutex_);
    server_process_ = server_process;
  }

  // Counts a warning that the log has, or that a session has received. A superuser's session can
  // hide it from the log.
  void count_early_commit() { ++early_commit_count_; }

  // Returns how many commits PostgreSQL has made visible without waiting for replication. Returns
  // nullopt if PostgreSQL has exited, because some early commits may then be missing from its log.
  [[nodiscard]] std::optional<std::uint64_t> drain_log_and_count() {
    const std::lock_guard lock(mutex_);
    if (server_process_ == nullptr || !server_process_->drain_output_and_check_alive())
      return std::nullopt;
    return early_commit_count_.load();
  }

 private:
  std::mutex mutex_;
  // The running PostgreSQL process, or null.
  Subprocess* server_process_ = nullptr;
  std::atomic<std::uint64_t> early_commit_count_{0};
};

}  // namespace seshat::postgres

#endif  // SESHAT_ADD_ONS_SQL_POSTGRES_EARLY_COMMITS_HPP

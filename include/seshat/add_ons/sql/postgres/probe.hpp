// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/postgres/probe.hpp - a health check of this node's PostgreSQL primary.
//
// A probe opens a new connection, commits, and expects that commit to reach the Raft log. The probe
// tolerates errors such as "too many clients", because an overloaded server still counts as
// healthy. The probe's commit may also be slow, as long as other WAL reaches the Raft log.
//
// Threads: one thread calls run(), which may block while the server hangs. Any may call the rest.
#ifndef SESHAT_ADD_ONS_SQL_POSTGRES_PROBE_HPP
#define SESHAT_ADD_ONS_SQL_POSTGRES_PROBE_HPP

#include <algorithm>
#include <atomic>
#include <chrono>
#include <cstdint>
#include <mutex>
#include <string>
#include <string_view>

#include "seshat/add_ons/sql/group.hpp"
#include "seshat/add_ons/sql/postgres/connection.hpp"
#include "seshat/add_ons/sql/postgres/home.hpp"
#include "seshat/base/clock.hpp"
#include "seshat/base/result.hpp"

namespace seshat::postgres {

// A health check of this node's PostgreSQL primary. It connects and commits, as a client would.
class HealthProbe {
 public:
  // The time between two health checks of PostgreSQL.
  static constexpr std::chrono::milliseconds kProbeInterval{1'500};
  // How long PostgreSQL may fail or hang before the node reports SQL as unavailable.
  static constexpr std::uint64_t kHangTimeoutMs = 6'000;

  // The same while PostgreSQL is overloaded. Its processes then hold internal locks while they wait
  // for a core, which can starve a login. The same load would overload the next primary.
  static constexpr std::uint64_t kOverloadedHangTimeoutMs = 60'000;

  // For how long and why the health probe has been failing.
  struct FailureStatus {
    std::uint64_t duration_ms = 0;
    std::string reason = {};
    std::uint64_t timeout_ms = kHangTimeoutMs;  // for how long it may fail
  };

  // Tracks how long one step of the probe (connecting or committing) has waited for the server.
  struct HangTimer {
    void begin(std::uint64_t now_ms, const char* failure_reason) {
      if (waiting_since_ms == 0) *this = {now_ms, failure_reason};
      is_in_postgres_call = true;
    }
    // Stops the timer, because PostgreSQL has made progress. If the probe is still inside a call to
    // PostgreSQL, restarts the timer instead, because that call may yet hang.
    void record_progress(std::uint64_t now_ms) {
      waiting_since_ms = is_in_postgres_call ? now_ms : 0;
    }
    [[nodiscard]] std::uint64_t waited_ms(std::uint64_t now_ms) const {
      return waiting_since_ms == 0 ? 0 : now_ms - waiting_since_ms;
    }

    std::uint64_t waiting_since_ms = 0;  // when the wait began; 0: not waiting
    std::string reason;
    bool is_in_postgres_call = false;  // whether the probe is inside a call to PostgreSQL
  };

  HealthProbe(const PostgresHome& home, const Clock& clock) : home_(home), clock_(clock) {}

  // Checks once whether PostgreSQL accepts a connection and completes a commit.
  void run() {
    std::unique_lock lock(mutex_);
    connect_timer_.begin(clock_.now_ms(), "it takes no new connections");
    lock.unlock();
    std::string sqlstate;
    const auto connection = Connection::open(
        home_, {.timeout = std::chrono::seconds(15), .setup_sql = kSharedMemoryCheckQuery},
        &sqlstate);
    lock.lock();
    is_lock_table_full_ = sqlstate == "53200";
    if (connection || is_resource_error(sqlstate)) connect_timer_ = {};
    if (!connection) return void(connect_timer_.reason = connection.error().text);
    commit_timer_.begin(clock_.now_ms(), "it completes no commit");
    lock.unlock();
    const Result<sql::Lsn> flushed_lsn = (*connection)->flush_wal_locally();
    lock.lock();
    commit_timer_.is_in_postgres_call = false;
    if (flushed_lsn ? *flushed_lsn <= replicated_wal_end_
                    : is_resource_error((*connection)->sqlstate()))
      commit_timer_ = {};
  }

  // Returns whether a probe has found PostgreSQL's lock table full, and clears that flag.
  [[nodiscard]] bool take_lock_table_full_flag() { return is_lock_table_full_.exchange(false); }
  // Restarts the timers that detect a hung server. Call it if an SQL client has held up the probe.
  // Such a delay must not cause a failover, because the same client could hold up the next primary
  // too.
  void restart_hang_timers() {
    const std::lock_guard lock(mutex_);
    for (HangTimer* timer : {&connect_timer_, &commit_timer_}) {
      if (timer->waiting_since_ms != 0) timer->waiting_since_ms = clock_.now_ms();
    }
  }

  // Returns whether a probe has been waiting for longer than kProbeInterval.
  [[nodiscard]] bool is_late() {
    const std::lock_guard lock(mutex_);
    const std::uint64_t now_ms = clock_.now_ms();
    return std::max(connect_timer_.waited_ms(now_ms), commit_timer_.waited_ms(now_ms)) >
           std::uint64_t{kProbeInterval.count()};
  }
  // Records that PostgreSQL has just answered on an open connection, and is overloaded.
  void record_overload() { overloaded_until_ms_ = clock_.now_ms() + kHangTimeoutMs; }

  // Returns for how long and why the probe has been failing. Call it often. `raft_log_wal_end` is
  // the position up to which the Raft log has the WAL.
  [[nodiscard]] FailureStatus poll_failure_status(sql::Lsn raft_log_wal_end) {
    const std::lock_guard lock(mutex_);
    if (raft_log_wal_end > replicated_wal_end_) commit_timer_.record_progress(clock_.now_ms());
    replicated_wal_end_ = std::max(replicated_wal_end_, raft_log_wal_end);
    const std::uint64_t now_ms = clock_.now_ms();
    const HangTimer& longest_timer =
        connect_timer_.waited_ms(now_ms) > commit_timer_.waited_ms(now_ms) ? connect_timer_
                                                                           : commit_timer_;
    return {longest_timer.waited_ms(now_ms), longest_timer.reason,
            now_ms < overloaded_until_ms_ ? kOverloadedHangTimeoutMs : kHangTimeoutMs};
  }

 private:
  // Query that fails if one of PostgreSQL's shared memory segments for statistics is gone. systemd
  // may remove such segments. The query reads the statistics of all databases, to touch every
  // segment.
  static constexpr std::string_view kSharedMemoryCheckQuery =
      "SET stats_fetch_consistency = snapshot; SELECT pg_stat_get_db_xact_commit(0)";

  // Returns whether `sqlstate` means insufficient resources or an exceeded limit.
  [[nodiscard]] static bool is_resource_error(const std::string& sqlstate) {
    return sqlstate.starts_with("53") || sqlstate.starts_with("54");
  }

  const PostgresHome& home_;
  const Clock& clock_;
  std::atomic<bool> is_lock_table_full_{false};
  std::atomic<std::uint64_t> overloaded_until_ms_{0};
  std::mutex mutex_;  // guards the members below
  HangTimer connect_timer_;
  HangTimer commit_timer_;
  // The highest WAL position that is known to be in the Raft log.
  sql::Lsn replicated_wal_end_ = 0;
};

}  // namespace seshat::postgres

#endif  // SESHAT_ADD_ONS_SQL_POSTGRES_PROBE_HPP

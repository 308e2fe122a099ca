// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/postgres/watchdog.hpp - ends SQL sessions that use up resources that others need.
//
// One user can fill the disk or the lock table, or block all logins. PostgreSQL limits these things
// only per process, or not at all. The watchdog keeps its connection open, because PostgreSQL
// accepts no new connection while the lock table is full.
//
// Threads: any thread may call free_locks_for_replay() and is_role_banned(). One thread calls the
//          rest. All functions except is_role_banned() block on PostgreSQL.
#ifndef SESHAT_ADD_ONS_SQL_POSTGRES_WATCHDOG_HPP
#define SESHAT_ADD_ONS_SQL_POSTGRES_WATCHDOG_HPP

#include <algorithm>
#include <chrono>
#include <cstdint>
#include <map>
#include <memory>
#include <mutex>
#include <string>
#include <string_view>
#include <thread>
#include <utility>
#include <vector>

#include "seshat/add_ons/sql/postgres/connection.hpp"
#include "seshat/add_ons/sql/postgres/home.hpp"
#include "seshat/base/clock.hpp"
#include "seshat/base/log.hpp"

namespace seshat::postgres {

// Terminates PostgreSQL sessions that use up shared resources: disk space and the lock table.
class SessionWatchdog {
 public:
  // How often the owner should call end_offending_sessions().
  static constexpr std::chrono::milliseconds kCheckInterval{100};

  // Creates a watchdog that tries to keep `min_free_disk_bytes` of the
  // disk free (limits.min_free_disk_mb).
  SessionWatchdog(const PostgresHome& home, std::uint64_t min_free_disk_bytes, Logger logger)
      : home_(home), min_free_disk_bytes_(min_free_disk_bytes), logger_(std::move(logger)) {}

  // Ends sessions that fill the disk or hoard locks, and drops slots that fill the disk. Call it every
  // kCheckInterval while PostgreSQL runs. Set `is_lock_table_full` if a new connection has found
  // PostgreSQL's lock table full. Returns whether a session was ended for blocking logins.
  bool end_offending_sessions(bool is_lock_table_full) {
    const std::lock_guard lock(mutex_);
    end_disk_filling_sessions();
    if (is_lock_table_full)
      end_sessions(kTopLockHolderQuery, "the lock table is full, and it has most locks");
    if (clock_.now_ms() < next_session_check_at_ms_) return false;
    if (try_yield_to_superuser()) return true;
    if (end_sessions(kLoginBlockersQuery, "it waits for a lock that stops all logins")) return true;
    next_session_check_at_ms_ = clock_.now_ms() + 1'000;
    drop_disk_filling_slots();
    end_sessions(kLockHoardersQuery,
                 "its user takes most of the lock table (max_locks_per_transaction)");
    end_sessions(kSessionsBlockingSeshatQuery, "it holds a lock that the node needs");
    return false;
  }

  // Ends sessions to make room in the lock table of a PostgreSQL replica. WAL replay needs locks,
  // and crashes if the table is full. PostgreSQL can't reserve room for those locks, so call this
  // function before the replica gets more WAL. A user whose advisory locks fill half of the table
  // is banned for ten minutes.
  void free_locks_for_replay() {
    const std::lock_guard lock(mutex_);
    const auto lock_usage_rows = run_query(kUserLockUsageQuery);
    if (!lock_usage_rows || lock_usage_rows->empty()) return;
    for (const Connection::Row& usage_row : *lock_usage_rows) {
      if (usage_row.at(2) == "t") ban_role(usage_row.at(0), usage_row.at(1));
    }
    for (int attempt = 0;
         attempt < 20 &&
         end_sessions(kReplicaLockHoardersQuery,
                      "the replica needs room in the lock table (max_locks_per_transaction)");
         ++attempt)
      std::this_thread::sleep_for(std::chrono::milliseconds(20));
  }

  // Returns whether more sessions want to compute than the machine has cores.
  [[nodiscard]] bool is_overloaded() {
    const std::lock_guard lock(mutex_);
    const auto rows = run_query(
        "SELECT pid FROM pg_stat_get_activity(NULL) "
        "WHERE backend_type = 'client backend' AND state = 'active' AND wait_event IS NULL");
    return rows && rows->size() > std::thread::hardware_concurrency();
  }

  // Returns whether `role` is banned from this node's PostgreSQL replica. It does not block.
  [[nodiscard]] bool is_role_banned(const std::string& role) const {
    const std::lock_guard lock(bans_mutex_);
    const auto found = ban_end_ms_by_role_.find(role);
    return found != ban_end_ms_by_role_.end() && clock_.now_ms() < found->second;
  }

 private:
  // SQL that begins a transaction, locks the shared catalogs in advance, and loads the others, whose
  // locks take no room in the lock table. So the watchdog's queries work even when that table is
  // full. The transaction has no snapshot between queries, so it does not hold up VACUUM.
  static constexpr std::string_view kLockCatalogsSql = R"sql(SET track_activities = off; BEGIN;
    SELECT pg_get_object_address('database', '{postgres}', '{}');
    SELECT FROM pg_authid, pg_auth_members, pg_database LIMIT 0;
    SELECT count(pg_get_object_address(CASE relkind WHEN 'r' THEN 'table' ELSE 'index' END, ARRAY[relname::text], '{}'))
    FROM pg_class WHERE relnamespace = 'pg_catalog'::regnamespace AND relkind IN ('r', 'i'))sql";
  // Selects the superusers who wait for the watchdog's locks, as VACUUM FULL and REINDEX do.
  // Cancels an attempt to drop the database `postgres`, whose repair needs a restart.
  static constexpr std::string_view kWaitingSuperusersQuery =
      R"sql(
    SELECT CASE locktype WHEN 'object' THEN pg_cancel_backend(pid) END FROM pg_lock_status() JOIN pg_stat_get_activity(NULL) USING (pid)
    WHERE NOT granted AND pg_has_role(usesysid, 10, 'USAGE') AND pg_backend_pid() = ANY (pg_blocking_pids(pid)))sql";
  // Selects sessions that block logins by waiting for an exclusive lock on a catalog or database.
  // New logins queue behind such a lock request. Any user can make one, because some statements
  // wait for their lock before they check privileges.
  static constexpr std::string_view kLoginBlockersQuery = R"sql(
    SELECT pid FROM pg_lock_status() JOIN pg_stat_get_activity(NULL) USING (pid)
    WHERE NOT granted AND mode = 'AccessExclusiveLock' AND NOT pg_has_role(usesysid, 10, 'USAGE') AND (
      locktype = 'relation' AND relation < 16384
        AND database IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
      OR locktype = 'object' AND classid = 'pg_database'::regclass
        AND NOT pg_has_role(usesysid, (SELECT datdba FROM pg_database WHERE oid = objid), 'MEMBER')))sql";
  static constexpr std::string_view kTopLockHolderQuery = R"sql(
    SELECT pid FROM pg_lock_status() WHERE pid <> pg_backend_pid() GROUP BY pid
    HAVING count(*) > current_setting('max_locks_per_transaction')::int ORDER BY count(*) DESC LIMIT 1)sql";
  // Selects the sessions that hoard locks. Both of these conditions must hold:
  // - The session has more than max_locks_per_transaction locks.
  // - Over all sessions of the same user:
  //   2 * (advisory locks) + (other locks of idle sessions) > size of the lock table.
  // On a replica, advisory locks are left to free_locks_for_replay(), which also bans their user.
  static constexpr std::string_view kLockHoardersQuery = R"sql(
    SELECT pid FROM (
      SELECT pid, count(*) AS own,
        sum(sum(CASE WHEN locktype = 'advisory' THEN 2 * (NOT pg_is_in_recovery())::int WHEN state <> 'active'
          AND state_change < statement_timestamp() - interval '2 s' THEN 1 END)) OVER (PARTITION BY usesysid) AS weight
      FROM pg_lock_status() JOIN pg_stat_get_activity(NULL) USING (pid) GROUP BY pid, usesysid) AS held,
      int8(current_setting('max_locks_per_transaction')) AS share
    WHERE own > share AND weight > share * current_setting('max_connections')::int)sql";
  // If the lock table is over 75% full, selects one row for each user who holds locks. A row has
  // the user's oid and name, and whether the user's advisory locks fill over half of the table.
  // In that case, the user always has a row.
  static constexpr std::string_view kUserLockUsageQuery = R"sql(
SELECT usesysid, pg_get_userbyid(usesysid), advisory > 0.5 * size FROM (
  SELECT usesysid, count(*) FILTER (WHERE locktype = 'advisory') AS advisory, sum(count(*)) OVER () AS total
  FROM pg_lock_status() JOIN pg_stat_get_activity(NULL) USING (pid) GROUP BY usesysid) AS held,
  int8(current_setting('max_locks_per_transaction')::int * current_setting('max_connections')::int) AS size
WHERE total > 0.75 * size OR advisory > 0.5 * size)sql";
  // Selects a replica's sessions that hold more than max_locks_per_transaction locks. Selects none
  // unless the lock table is over 75% full.
  static constexpr std::string_view kReplicaLockHoardersQuery = R"sql(
    SELECT pid FROM (
      SELECT pid, count(*) AS own, sum(count(*)) OVER () AS total FROM pg_lock_status() GROUP BY pid) AS held,
      int8(current_setting('max_locks_per_transaction')) AS share
    WHERE own > share AND total > 0.75 * share * current_setting('max_connections')::int)sql";
  // Selects sessions that have blocked one of Seshat's own queries for 3 s. Seshat connects as the
  // bootstrap superuser, whose oid is 10.
  static constexpr std::string_view kSessionsBlockingSeshatQuery = R"sql(
    SELECT unnest(pg_blocking_pids(pid)) FROM pg_lock_status() JOIN pg_stat_get_activity(NULL) USING (pid)
    WHERE usesysid = 10 AND application_name = 'seshat' AND waitstart < statement_timestamp() - interval '3 s')sql";
  static constexpr std::string_view kWritingSessionsQuery =
      "SELECT pid FROM pg_stat_get_activity(NULL) WHERE backend_xid IS NOT NULL";

  // Drops each replication slot that keeps more WAL than the disk has free, unless the node uses it.
  // PostgreSQL's max_slot_wal_keep_size would also apply to the node's own slots.
  void drop_disk_filling_slots() {
    const std::uint64_t free_bytes =
        std::max(home_.free_disk_bytes(), min_free_disk_bytes_) - min_free_disk_bytes_;
    const auto slots = run_query(R"sql(SELECT slot_name,
        CASE WHEN active THEN pg_terminate_backend(active_pid)::text ELSE pg_drop_replication_slot(slot_name)::text END
      FROM pg_get_replication_slots() LEFT JOIN pg_stat_get_activity(NULL) ON pid = active_pid
      WHERE slot_name <> 'seshat' AND usesysid IS DISTINCT FROM 10
        AND CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_lsn() END - restart_lsn
          > greatest(pg_size_bytes(current_setting('wal_keep_size')), )sql" +
                                 std::to_string(free_bytes) + ")");
    for (const Connection::Row& slot : slots ? *slots : Connection::Rows())
      logger_.warn("drops a replication slot, because it keeps more WAL than the disk has free",
                   {{"slot", slot.at(0)}});
  }
  // Releases the catalog locks until the next call if a superuser waits for one.
  [[nodiscard]] bool try_yield_to_superuser() {
    const auto rows = run_query(kWaitingSuperusersQuery);
    if (!rows || rows->empty()) return false;
    if (std::ranges::count(*rows, Connection::Row{"t"}) == 0) connection_.reset();
    if (connection_)
      logger_.warn("cancels an SQL statement, because the node needs the database postgres");
    return true;
  }
  // Ends the sessions of `role`, and refuses that role for ten minutes.
  void ban_role(const std::string& role_oid, const std::string& role) {
    constexpr std::uint64_t kBanDurationMs = 600'000;
    {
      const std::lock_guard lock(bans_mutex_);
      ban_end_ms_by_role_[role] = clock_.now_ms() + kBanDurationMs;
    }
    end_sessions("SELECT pid FROM pg_stat_get_activity(NULL) WHERE usesysid = " + role_oid,
                 "its user fills the replica's lock table, and is refused for ten minutes");
  }
  // Ends sessions that fill the disk. When free space nears `min_free_disk_bytes_`, the session
  // with the largest temporary files is ended. If the disk keeps filling, all writing sessions are
  // ended. Making the database read-only would not stop all writes, because clients can override
  // that setting.
  void end_disk_filling_sessions() {
    const std::uint64_t free_bytes = home_.free_disk_bytes();
    if (free_bytes < min_free_disk_bytes_ + min_free_disk_bytes_ / 2) {
      end_sessions("SELECT " + pid_with_largest_temp_files(), "its temporary files fill the disk");
    }
    const std::uint64_t allowed_drop_bytes = min_free_disk_bytes_ / 8;
    free_disk_baseline_bytes_ = std::min(std::max(free_disk_baseline_bytes_, free_bytes),
                                         min_free_disk_bytes_ - 2 * allowed_drop_bytes);
    if (free_bytes + allowed_drop_bytes >= free_disk_baseline_bytes_) return;
    if (end_sessions(kWritingSessionsQuery, "it writes although the disk is nearly full"))
      free_disk_baseline_bytes_ = free_bytes;
  }
  // Returns the pid of the process with the largest temporary files, or "0" if none has over 1 MB.
  // These files and folders are named pgsql_tmp<pid>.<number>.
  [[nodiscard]] std::string pid_with_largest_temp_files() const {
    const std::string temp_directory = "data/base/pgsql_tmp/";
    std::map<std::uint64_t, std::uint64_t> bytes_by_pid = {{0, 1 << 20}};
    for (const std::string& file_name : home_.list(temp_directory)) {
      const std::vector<std::string_view> name_parts = split(file_name, "pgsql_tm.");
      if (!name_parts.empty())
        bytes_by_pid[parse_uint_or_zero(name_parts[0])] +=
            home_.disk_usage_bytes(temp_directory + file_name);
    }
    return std::to_string(std::ranges::max_element(bytes_by_pid, {}, [](const auto& pid_and_bytes) {
                            return pid_and_bytes.second;
                          })->first);
  }

  // Runs `query` on fresh statistics. PostgreSQL would keep the old ones until the transaction ends.
  [[nodiscard]] Result<Connection::Rows> run_query(std::string_view query) {
    if (!connection_) {
      auto opened = Connection::open(
          home_, {.timeout = std::chrono::seconds(5), .setup_sql = kLockCatalogsSql});
      if (!opened) return opened.error();
      connection_ = *std::move(opened);
    }
    auto rows =
        connection_->query("SELECT WHERE pg_stat_clear_snapshot() IS NULL; " + std::string(query));
    if (!rows) connection_.reset();
    return rows;
  }

  // Ends the client sessions that `pids_query` selects. Returns whether there were any.
  bool end_sessions(std::string_view pids_query, const char* reason) {
    const auto ended_session_rows = run_query(
        "SELECT pid, pg_terminate_backend(pid) FROM pg_stat_get_activity(NULL) WHERE usesysid <> "
        "10 AND backend_type = 'client backend' AND pid IN (" +
        std::string(pids_query) + ")");

    if (!ended_session_rows) return false;
    for (const Connection::Row& row : *ended_session_rows)
      logger_.warn("ends an SQL session", {{"pid", row.at(0)}, {"reason", reason}});
    return !ended_session_rows->empty();
  }

  const PostgresHome& home_;
  const std::uint64_t min_free_disk_bytes_;
  const Logger logger_;
  const BootClock clock_{};
  mutable std::mutex bans_mutex_;
  // For each banned PostgreSQL role, the time at which its ban ends.
  std::map<std::string, std::uint64_t> ban_end_ms_by_role_;
  std::mutex mutex_;  // guards the members below
  std::unique_ptr<Connection> connection_;
  std::uint64_t next_session_check_at_ms_ = 0;
  // The baseline for free disk space. If the free space falls more than `min_free_disk_bytes_ / 8`
  // below this baseline, the sessions that write are ended.
  std::uint64_t free_disk_baseline_bytes_ = 0;
};

}  // namespace seshat::postgres

#endif  // SESHAT_ADD_ONS_SQL_POSTGRES_WATCHDOG_HPP

// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/server/logins.hpp - authorizes SQL clients after PostgreSQL's password check.
//
// Threads: any. Queries block, and share one connection to this node's server.
#ifndef SESHAT_ADD_ONS_SQL_SERVER_LOGINS_HPP
#define SESHAT_ADD_ONS_SQL_SERVER_LOGINS_HPP

#include <atomic>
#include <chrono>
#include <cstdint>
#include <memory>
#include <mutex>
#include <set>
#include <string>

#include "seshat/add_ons/sql/group.hpp"
#include "seshat/add_ons/sql/postgres/connection.hpp"
#include "seshat/add_ons/sql/postgres/home.hpp"
#include "seshat/add_ons/sql/postgres/settings.hpp"
#include "seshat/add_ons/sql/server/old_roles.hpp"
#include "seshat/base/result.hpp"

namespace seshat::sql_server {

// Decides which SQL clients may stay connected after PostgreSQL has checked their password.
class LoginAuthorizer {
 public:
  // What the PostgreSQL role of a session is allowed to do.
  struct SessionRights {
    std::uint64_t database_oid = 0;
    bool may_use_redis_keys = false;
    bool may_use_spare_slot = false;  // no ordinary user has created the role
    bool is_superuser = false;
    std::string refusal = {};  // why the session may not stay; see old_roles.hpp
  };

  LoginAuthorizer(const postgres::PostgresHome& home, std::uint64_t max_connections)
      : home_(home), max_connections_(max_connections) {}

  // Returns whether any SQL user has a password. A user who has deleted its own password still
  // counts as having one.
  [[nodiscard]] Result<bool> any_user_has_password(sql::Term term) {
    if (last_term_with_passwords_ == term.value) return true;
    Result<bool> has_password = any_row_exists(
        "pg_authid WHERE rolpassword IS NOT NULL OR rolname !~ '^seshat_(admin|local)$' AND "
        "(rolcanlogin OR oid IN (SELECT member FROM pg_auth_members WHERE roleid = "
        "to_regrole('seshat_users')))");
    if (has_password && *has_password) last_term_with_passwords_ = term.value;
    return has_password;
  }
  [[nodiscard]] Result<bool> has_database(const std::string& database_name) {
    return any_row_exists("pg_database WHERE datname = " + postgres::quote_sql(database_name));
  }
  // Returns the rights of the session whose backend process is `pid`.
  [[nodiscard]] Result<SessionRights> query_session_rights(std::uint64_t pid) {
    const auto row = query_row(
        with_old_roles() +
        "SELECT datid, pg_has_role(r.oid, (SELECT id FROM own WHERE name = 'seshat_keys'), "
        "'USAGE'), r.oid NOT IN "
        "(SELECT id FROM creators), rolsuper, " +
        std::string(kOldRoleRefusalSql) + " FROM pg_stat_get_activity(" + std::to_string(pid) +
        ") JOIN pg_database d ON d.oid = datid JOIN pg_authid r ON r.oid = usesysid");
    if (!row) return row.error();
    return SessionRights{postgres::parse_uint_or_zero(row->at(0)), row->at(1) == "t",
                         row->at(2) == "t", row->at(3) == "t", row->at(4)};
  }

  // Takes a connection slot for `user`. Returns false if none is free. A few spare slots keep one
  // user from locking out all others. To get a spare slot, a user must have fewer than two
  // connections.
  [[nodiscard]] bool try_acquire_connection_slot(const std::string& user, bool may_use_spare_slot) {
    const std::lock_guard lock(slots_mutex_);
    const std::uint64_t spare_slot_count =
        may_use_spare_slot && connected_user_names_.count(user) < 2
            ? postgres::kFairShareExtraConnections
            : 0;
    if (connected_user_names_.size() >= max_connections_ + spare_slot_count) return false;
    connected_user_names_.insert(user);
    return true;
  }
  // Frees a connection slot that try_acquire_connection_slot() has reserved for `user`.
  void release_connection_slot(const std::string& user) {
    const std::lock_guard lock(slots_mutex_);
    connected_user_names_.erase(connected_user_names_.find(user));
  }

 private:
  // Returns whether a query finds any row. `from_clause` is the query's SQL text after FROM.
  [[nodiscard]] Result<bool> any_row_exists(const std::string& from_clause) {
    const auto row = query_row("SELECT EXISTS (SELECT FROM " + from_clause + ")");
    if (!row) return row.error();
    return row->front() == "t";
  }
  // Runs a query, and returns its row. On failure, reconnects and retries once, because the server
  // may have restarted since the last query.
  [[nodiscard]] Result<postgres::Connection::Row> query_row(const std::string& query) {
    const std::lock_guard lock(connection_mutex_);
    if (connection_) {
      if (auto row = connection_->query_row(query)) return row;
    }
    auto opened = postgres::Connection::open(home_, {.timeout = std::chrono::seconds(15)});
    if (!opened) return opened.error();
    connection_ = *std::move(opened);
    return connection_->query_row(query);
  }

  const postgres::PostgresHome& home_;
  const std::uint64_t max_connections_;
  // The last Raft term in which any_user_has_password() returned true.
  std::atomic<std::uint64_t> last_term_with_passwords_{0};
  std::mutex connection_mutex_;
  std::unique_ptr<postgres::Connection> connection_;
  std::mutex slots_mutex_;
  std::multiset<std::string> connected_user_names_;  // one entry for each connection
};

}  // namespace seshat::sql_server

#endif  // SESHAT_ADD_ONS_SQL_SERVER_LOGINS_HPP

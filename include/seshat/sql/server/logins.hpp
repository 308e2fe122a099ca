// SPDX-License-Identifier: Apache-2.0
// seshat/sql/server/logins.hpp - authorizes SQL clients after PostgreSQL's password check.
//
// PostgreSQL lets every user into every new database. Seshat is stricter: a user must own the
// database, be an operator, or have an explicit grant of CONNECT. Among the administrator's own
// roles and databases, PostgreSQL's rule applies.
//
// An operator is an administrative user who may enter any database. In a user's database, the
// operator's session runs under a stand-in role, which has only the rights of the database's owner.
// Otherwise the owner could gain the operator's rights: any query can run code that the owner has
// written, for example in an index expression. A stand-in role has no password, and the node does
// not let clients log in with it directly.
//
// Threads: any. Queries block, and share one connection to this node's server.
#ifndef SESHAT_SQL_SERVER_LOGINS_HPP
#define SESHAT_SQL_SERVER_LOGINS_HPP

#include <atomic>
#include <chrono>
#include <cstdint>
#include <memory>
#include <mutex>
#include <set>
#include <string>
#include <thread>

#include "seshat/base/result.hpp"
#include "seshat/sql/group.hpp"
#include "seshat/sql/postgres/connection.hpp"
#include "seshat/sql/postgres/home.hpp"
#include "seshat/sql/postgres/schema.hpp"
#include "seshat/sql/postgres/settings.hpp"

namespace seshat::sql_server {

// Decides which SQL clients may stay connected after PostgreSQL has checked their password.
class LoginAuthorizer {
 public:
  // What the PostgreSQL role of a session is allowed to do.
  struct SessionRights {
    std::uint64_t database_oid = 0;
    bool may_connect_to_database = false;
    bool may_use_redis_keys = false;
    // Whether the role may stay connected: neither the role nor its creator is locked out.
    bool is_login_enabled = false;
    bool may_use_spare_slot = false;  // the role is a superuser, or was created by `seshat sql`
    // The role that an operator's session must switch to in a user's database. The role has only
    // the rights of the database's owner. Empty for all other sessions.
    std::string stand_in_role = {};
    std::string database_owner = {};
    bool is_superuser = false;
    bool is_privileged_operator = false;  // an operator who could become a superuser here
  };

  LoginAuthorizer(const postgres::PostgresHome& home, std::uint64_t max_connections)
      : home_(home), max_connections_(max_connections) {}

  // Returns whether any SQL user has a password. A user who has deleted its own password still
  // counts as having one.
  [[nodiscard]] Result<bool> any_user_has_password(sql::Term term) {
    if (last_term_with_passwords_ == term.value) return true;
    Result<bool> has_password = any_row_exists(
        "pg_authid WHERE rolpassword IS NOT NULL OR rolname <> 'seshat_local' AND oid IN " +
        std::string(postgres::kSeshatCreatedRolesQuery));
    if (has_password && *has_password) last_term_with_passwords_ = term.value;
    return has_password;
  }
  [[nodiscard]] Result<bool> has_database(const std::string& database_name) {
    return any_row_exists("pg_database WHERE datname = " + postgres::quote_sql(database_name));
  }
  // Returns the rights of the session whose backend process is `pid`.
  [[nodiscard]] Result<SessionRights> query_session_rights(std::uint64_t pid) {
    const std::string is_managed = " IN " + std::string(postgres::kSeshatCreatedRolesQuery);
    const auto row = query_row(
        R"sql(
      SELECT datid, datname = 'postgres' OR rolname = 'seshat_local' AND datdba = 10 OR is_operator
        OR pg_has_role(usesysid, datdba, 'USAGE') OR EXISTS (SELECT FROM aclexplode(datacl)
          WHERE privilege_type = 'CONNECT' AND pg_has_role(usesysid, nullif(grantee, 0), 'USAGE'))
        OR NOT ARRAY[usesysid, datdba] && ARRAY)sql" +
        postgres::role_family_sql("(oid" + is_managed +
                                  " OR oid IN (SELECT member FROM pg_auth_members WHERE roleid = "
                                  "to_regrole('seshat_groups')))") +
        ", pg_has_role(usesysid, 'seshat_keys', 'USAGE'), " +
        postgres::allowed_session_condition_sql() + ", rolsuper OR usesysid" + is_managed +
        ", CASE WHEN is_operator AND datdba <> 10 THEN concat_ws('_', 'seshat', usesysid, datdba) "
        "END, pg_get_userbyid(datdba), rolsuper, "
        "is_operator AND " +
        "(" + postgres::is_privileged_sql("usesysid") + " OR datdba <> 10 AND " +
        postgres::is_privileged_sql("datdba") + ")" + " FROM pg_stat_get_activity(" +
        std::to_string(pid) +
        R"sql() JOIN pg_database d ON d.oid = datid JOIN pg_authid r ON r.oid = usesysid,
        LATERAL (SELECT NOT rolsuper AND pg_has_role(usesysid, to_regrole('seshat_operator'), 'MEMBER')) AS o(is_operator))sql");
    if (!row) return row.error();
    const auto flag = [&](std::size_t column) { return row->at(column) == "t"; };
    return SessionRights{postgres::parse_uint_or_zero(row->at(0)),
                         flag(1),
                         flag(2),
                         flag(3),
                         flag(4),
                         row->at(5),
                         row->at(6),
                         flag(7),
                         flag(8)};
  }

  // Ensures that `rights.stand_in_role` exists. An operator's session runs as this role in another
  // user's database. Creates the role on the primary if needed, and waits until this node's
  // PostgreSQL sees it.
  [[nodiscard]] Result<void> ensure_stand_in_role(const SessionRights& rights) {
    if (rights.database_owner.starts_with("seshat_") &&
        rights.database_owner != postgres::kPasswordlessLocalRole)
      return Error{"the database belongs to " + rights.database_owner +
                   ": give it to a user first"};
    const std::string from_clause = std::string(postgres::kStandInRolesQuery) +
                                    " WHERE id = to_regrole('" + rights.stand_in_role + "')";
    Result<void> created;
    for (int attempt = 0; attempt < 150; ++attempt) {
      const Result<bool> role_exists = any_row_exists(from_clause);
      if (!role_exists || *role_exists) return role_exists ? Result<void>() : role_exists.error();
      // The creation fails harmlessly if another session creates the role first.
      if (attempt == 0) created = create_stand_in_role(rights);
      std::this_thread::sleep_for(std::chrono::milliseconds(20));
    }
    return created ? Error{"this replica is too far behind for the first login of an operator"}
                   : created;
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
  // Creates `rights.stand_in_role` on the primary, with the rights of `rights.database_owner`.
  // Since PostgreSQL 16, a user may already have created a role of that name. Such a role is
  // renamed first.
  [[nodiscard]] Result<void> create_stand_in_role(const SessionRights& rights) const {
    const auto primary_connection = postgres::Connection::open(
        home_, {.port = postgres::UnixSocketPort::kPrimary, .timeout = std::chrono::seconds(15)});
    if (!primary_connection) return primary_connection.error();
    return (*primary_connection)
        ->execute("DO $$ DECLARE name text := '" + rights.stand_in_role + R"sql('; BEGIN
      IF EXISTS (SELECT FROM pg_authid WHERE NOT rolbypassrls AND rolname = name) THEN
        EXECUTE format('ALTER ROLE %s RENAME TO %I', name, 'renamed_' || gen_random_uuid());
      END IF;
      EXECUTE format('CREATE ROLE %s LOGIN BYPASSRLS IN ROLE seshat_stand_ins, %s', name, split_part(name, '_', 3)::regrole);
    END $$)sql");
  }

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

#endif  // SESHAT_SQL_SERVER_LOGINS_HPP

// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/server/administrator.hpp - makes the superuser `postgres` from sql.admin_password.
//
// Each value of the setting is applied once. So an old password comes back neither after
// ALTER ROLE, nor through a node that still has the old setting. PostgreSQL gets only its hash.
//
// Threads: one owner. Every function blocks until the primary answers.
#ifndef SESHAT_ADD_ONS_SQL_SERVER_ADMINISTRATOR_HPP
#define SESHAT_ADD_ONS_SQL_SERVER_ADMINISTRATOR_HPP

#include <string>
#include <utility>

#include "seshat/add_ons/sql/postgres/connection.hpp"
#include "seshat/add_ons/sql/postgres/databases.hpp"
#include "seshat/add_ons/sql/server/old_roles.hpp"
#include "seshat/base/log.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/scram.hpp"

namespace seshat::sql_server {

class Administrator {
 public:
  // `password` may be a SCRAM hash. If it is empty, there is no administrator.
  Administrator(std::string password, Logger logger)
      : password_(std::move(password)), logger_(std::move(logger)) {}

  // Applies the password if it is new. Lets `postgres` log in again if no other superuser can.
  [[nodiscard]] Result<void> maintain(postgres::Connection& primary) {
    if (password_.empty()) return {};
    if (hash_.empty()) {
      Result<void> applied =
          postgres::in_transaction(primary, [&] { return apply_if_new(primary); });
      if (!applied) hash_.clear();
      if (!applied) return applied;
    }
    const auto able_superusers = primary.query(
        "SELECT FROM pg_authid WHERE rolsuper AND oid <> 10 AND rolcanlogin AND rolpassword ~ "
        "'^SCRAM' AND coalesce(rolvaliduntil > now(), true)");
    if (!able_superusers) return able_superusers.error();
    if (!able_superusers->empty()) return {};
    logger_.warn("no SQL superuser can log in, so the node repairs the role postgres");
    return enable_role(primary, false);
  }

 private:
  [[nodiscard]] Result<void> apply_if_new(postgres::Connection& primary) {
    const auto row = primary.query_row(
        R"sql(SELECT system_identifier, (SELECT rolpassword FROM pg_authid WHERE rolname = 'postgres'),
        NOT EXISTS (SELECT FROM pg_class WHERE oid = to_regclass('information_schema.seshat_facts') AND relowner = 10) AND shobj_description(10, 'pg_authid') = 'has applied sql.admin_password'
      FROM pg_control_system(); COMMENT ON ROLE seshat_admin IS 'has applied sql.admin_password')sql",
        3);
    if (!row) return row.error();
    // All nodes take the same salt, so that they recognize a password by its hash.
    hash_ = is_scram_hash(password_) ? password_ : scram_hash(password_, row->at(0));
    const Result<bool> is_new = postgres::record_once(primary, "password " + hash_);
    if (!is_new) return is_new.error();
    const bool has_lost_facts = row->at(2) == "t";  // with the database postgres
    if (!*is_new || has_lost_facts) {
      // A primary of 1.2 sets the same password with another salt.
      if (row->at(1) != hash_ && !is_scram_hash_of(row->at(1), password_))
        logger_.warn(
            "the password of postgres was changed after sql.admin_password, and stays. To set it "
            "again, give the setting a value that it never had");
      return {};
    }
    const Result<void> restricted = primary.execute(with_old_roles().append(kRestrictCreatorsSql));
    return restricted ? enable_role(primary, true) : restricted;
  }

  // Without `replaces_password`, a usable password stays.
  [[nodiscard]] Result<void> enable_role(postgres::Connection& primary, bool replaces_password) {
    // A user may have created a role of this name, and functions that run with its rights.
    const auto rows = primary.query(
        with_old_roles() + R"sql(UPDATE pg_authid SET rolname = 'renamed_' || gen_random_uuid()
        WHERE rolname = 'postgres' AND NOT (rolsuper OR rolbypassrls AND rolcreaterole AND oid NOT IN (SELECT id FROM creators));
      SELECT rolpassword ~ '^SCRAM' FROM pg_authid WHERE rolname = 'postgres')sql");
    if (!rows) return rows.error();
    const bool sets_password = replaces_password || rows->empty() || rows->front().at(0) != "t";
    Result<void> enabled = primary.execute(
        std::string(rows->empty() ? "CREATE" : "ALTER") +
        " ROLE postgres SUPERUSER LOGIN CREATEDB CREATEROLE BYPASSRLS VALID UNTIL 'infinity'" +
        (sets_password ? " PASSWORD " + postgres::quote_sql(hash_) : ""));
    if (enabled && sets_password) logger_.info("the role postgres gets sql.admin_password");
    return enabled;
  }

  const std::string password_;
  const Logger logger_;
  std::string hash_;  // empty until apply_if_new() has succeeded
};

}  // namespace seshat::sql_server

#endif  // SESHAT_ADD_ONS_SQL_SERVER_ADMINISTRATOR_HPP

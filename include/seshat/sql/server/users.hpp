// SPDX-License-Identifier: Apache-2.0
// seshat/sql/server/users.hpp - the users that `seshat sql` makes, lists, locks and removes.
//
// Users can make databases, and from PostgreSQL 16 on also roles, under any free name. Nothing here
// adopts such a thing, because its maker would keep control of it.
//
// Threads: one owner. Every function blocks on the primary, and returns a text for the operator.
#ifndef SESHAT_SQL_SERVER_USERS_HPP
#define SESHAT_SQL_SERVER_USERS_HPP

#include <chrono>
#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <string_view>
#include <thread>
#include <utility>

#include "seshat/base/result.hpp"
#include "seshat/sql/postgres/connection.hpp"
#include "seshat/sql/postgres/schema.hpp"
#include "seshat/sql/postgres/settings.hpp"

namespace seshat::sql_server {

class Users {
 public:
  using Connection = postgres::Connection;
  using Open = std::function<Result<std::unique_ptr<Connection>>(const std::string& database)>;

  // `primary` is connected to the database `postgres`.
  Users(Connection& primary, Open open, std::uint32_t major)
      : primary_(primary), open_(std::move(open)), major_(major) {}

  // These three also change the password of an existing user.
  [[nodiscard]] Result<std::string> set_owner(const std::string& name, const std::string& password);
  [[nodiscard]] Result<std::string> set_reader(const std::string& name, const std::string& database,
                                               const std::string& password);
  [[nodiscard]] Result<std::string> set_operator(const std::string& name,
                                                 const std::string& password);
  [[nodiscard]] Result<std::string> allow_keys(const std::string& name, bool is_allowed);
  // These two include the roles that the user has made.
  [[nodiscard]] Result<std::string> lock(const std::string& name, bool is_locked);
  [[nodiscard]] Result<std::string> remove(const std::string& name, bool drops_data);
  // Name, kind, keys, locked, connections, databases.
  [[nodiscard]] Result<Connection::Rows> list() {
    return primary_.query("SELECT rolname, " + std::string(kKind) + R"sql(,
      pg_has_role(oid, 'seshat_keys', 'USAGE'), NOT rolcanlogin,
      (SELECT count(*) FROM pg_stat_activity WHERE usesysid = r.oid),
      (SELECT string_agg(datname, ',' ORDER BY datname) FROM pg_database WHERE datdba = r.oid
         OR r.oid IN (SELECT grantee FROM aclexplode(datacl) WHERE privilege_type = 'CONNECT'))
      FROM pg_authid r WHERE NOT rolsuper AND (rolcanlogin OR rolpassword IS NOT NULL) ORDER BY 1)sql");
  }

 private:
  // Of the role r. "other": a user has made it.
  static constexpr std::string_view kKind = R"sql(coalesce((SELECT max(CASE roleid::regrole::text
      WHEN 'seshat_users' THEN 'user' WHEN 'seshat_readers' THEN 'reader' WHEN 'seshat_operator' THEN 'operator' END)
    FROM pg_auth_members WHERE member = r.oid AND r.rolname <> 'seshat_operator'), 'other'))sql";

  [[nodiscard]] static std::string quoted(const std::string& name) {
    return postgres::in_quotes(name, '"');
  }
  [[nodiscard]] static Result<std::string> said(const Result<void>& done, std::string text) {
    if (!done) return done.error();
    return text;
  }
  // Empty: there is no row.
  [[nodiscard]] Result<std::string> value_of(const std::string& query) {
    const auto row = primary_.row("SELECT (SELECT " + query + ")");
    if (!row) return row.error();
    return row->front();
  }
  [[nodiscard]] Result<std::string> kind_of(const std::string& name) {
    return value_of(std::string(kKind) +
                    " FROM pg_authid r WHERE rolname = " + postgres::in_quotes(name));
  }
  [[nodiscard]] Result<std::string> owner_of(const std::string& database) {
    return value_of("pg_get_userbyid(datdba) FROM pg_database WHERE datname = " +
                    postgres::in_quotes(database));
  }
  // Returns whether the user is new.
  [[nodiscard]] Result<bool> check(const std::string& name, const std::string& password,
                                   const std::string& kind);
  // `statements` run first, in the same transaction.
  [[nodiscard]] Result<void> set_password(const std::string& statements, const std::string& name,
                                          const std::string& password) {
    const Result<void> quiet = primary_.run(
        "SET log_statement = none; SET log_min_duration_statement = -1; SET track_activities = "
        "off; SET pg_stat_statements.track = 'none'");
    return quiet ? primary_.run(statements + "; ALTER ROLE " + quoted(name) + " PASSWORD " +
                                postgres::in_quotes(password))
                 : quiet;
  }
  // The oids of a user and of the roles that it has made, as "(1, 2)".
  [[nodiscard]] Result<std::string> family_of(const std::string& name);
  // Runs each statement that `query` returns.
  [[nodiscard]] static Result<void> run_each(Connection& connection, const std::string& query) {
    const auto rows = connection.query(query);
    if (!rows) return rows.error();
    for (const Connection::Row& row : *rows) {
      if (Result<void> done = connection.run(row.at(0)); !done) return done;
    }
    return {};
  }

  Connection& primary_;
  const Open open_;
  const std::uint32_t major_;
};

// =================================================================================================
// Bodies
// =================================================================================================

inline Result<bool> Users::check(const std::string& name, const std::string& password,
                                 const std::string& kind) {
  constexpr std::size_t kMaxNameBytes = 63;
  const bool is_taken = name.starts_with("seshat") || name.starts_with("template") ||
                        name == "postgres" || name == postgres::kKeysDatabase ||
                        (name == postgres::kFirstDatabase && kind != "user");
  if (is_taken) return Error{"the name " + name + " is reserved: choose another one"};
  if (name.empty() || name.size() > kMaxNameBytes || password.empty() ||
      (name + password).find('\0') != std::string::npos) {
    return Error{"a user needs a name of 1 to 63 bytes, and a password"};
  }
  const Result<std::string> found = kind_of(name);
  if (!found) return found.error();
  if (found->empty() || *found == kind) return found->empty();
  const std::string maker = *found == "other" ? "another user" : "`seshat sql " + *found + "`";
  return Error{maker + " has made the role " + name +
               ": choose another name, or remove it first; nothing was done"};
}

// Before version 16, a user that may create roles could make itself a superuser.
inline Result<std::string> Users::set_owner(const std::string& name, const std::string& password) {
  const Result<bool> is_new = check(name, password, "user");
  if (!is_new) return is_new.error();
  const std::string local(postgres::kLocalUser);
  const Result<std::string> owner = owner_of(name);
  const Result<std::string> local_kind = kind_of(local);
  if (!owner || !local_kind) return owner ? local_kind : owner;
  const bool renames = name == postgres::kFirstDatabase && *local_kind == "user";
  const bool is_foreign = !owner->empty() && *owner != (renames ? local : name);
  const std::string foreign = "the database " + name + " belongs to " + *owner;
  if (*is_new && is_foreign)
    return Error{foreign + ": choose another name, or rename that database; nothing was done"};
  const std::string role = quoted(name);
  const std::string creation =
      (renames ? "ALTER ROLE " + local + " RENAME TO " + role
               : "CREATE ROLE " + role + " IN ROLE seshat_users ROLE seshat_operator") +
      "; ALTER ROLE " + role + " LOGIN CREATEDB" + (major_ >= 16 ? " CREATEROLE" : "");
  Result<void> done = set_password(*is_new ? creation : "", name, password);
  if (done && owner->empty()) done = primary_.run("CREATE DATABASE " + role + " OWNER " + role);
  return said(done, *is_new
                        ? "created the user " + name + ", who owns the database of the same name"
                        : "changed the password of " + name + (is_foreign ? "; " + foreign : ""));
}

// The role pg_read_all_data would include the password hashes of all users.
inline Result<std::string> Users::set_reader(const std::string& name, const std::string& database,
                                             const std::string& password) {
  const Result<bool> is_new = check(name, password, "reader");
  if (!is_new) return is_new.error();
  Result<std::string> owner = owner_of(database);
  if (!owner) return owner;
  if (owner->empty() || *owner == postgres::kAdmin)
    return Error{"no user has a database " + database + "; see seshat sql users"};
  const auto inside = open_(database);
  if (!inside) return inside.error();
  const std::string role = quoted(name);
  Result<void> done =
      set_password(*is_new ? "CREATE ROLE " + role + " LOGIN IN ROLE seshat_readers; ALTER ROLE " +
                                 role + " SET default_transaction_read_only = on"
                           : "",
                   name, password);
  if (!done) return done.error();
  done = run_each(**inside, "BEGIN; SELECT format('%s TO %I', what, " + postgres::in_quotes(name) +
                                R"sql() FROM (
      SELECT format('GRANT CONNECT ON DATABASE %I', current_database())
      UNION ALL SELECT format('ALTER DEFAULT PRIVILEGES FOR ROLE %s GRANT %s', datdba::regrole, later)
        FROM pg_database, unnest('{USAGE ON SCHEMAS,SELECT ON TABLES,SELECT ON SEQUENCES}'::text[]) AS later
        WHERE datname = current_database()
      UNION ALL SELECT format('GRANT USAGE ON SCHEMA %I', nspname) FROM pg_namespace WHERE nspowner <> 10
      UNION ALL SELECT format('GRANT SELECT ON %s', oid::regclass) FROM pg_class
        WHERE relkind IN ('r', 'p', 'v', 'm', 'f', 'S') AND relpersistence <> 't'
          AND relowner NOT IN (10, 'seshat_owner'::regrole)) AS grants(what))sql");
  if (done) done = (*inside)->run("COMMIT");
  return said(done, name + " may read the database " + database);
}

// The owner of a database must not choose which functions an operator calls.
inline Result<std::string> Users::set_operator(const std::string& name,
                                               const std::string& password) {
  const Result<bool> is_new = check(name, password, "operator");
  if (!is_new) return is_new.error();
  const std::string creation = "CREATE ROLE " + quoted(name) +
                               " LOGIN BYPASSRLS IN ROLE seshat_operator; ALTER ROLE " +
                               quoted(name) + " SET search_path = pg_catalog";
  return said(set_password(*is_new ? creation : "", name, password),
              name + " may do what any user may, and see and end any query");
}

// The role is not limited by the users and passwords of Redis clients.
inline Result<std::string> Users::allow_keys(const std::string& name, bool is_allowed) {
  Result<std::string> kind = kind_of(name);
  if (!kind) return kind;
  if (*kind == "operator" || (is_allowed && *kind != "user")) {
    return Error{name + " was not made by `seshat sql user`; see seshat sql users"};
  }
  return said(primary_.run((is_allowed ? "GRANT seshat_keys TO " : "REVOKE seshat_keys FROM ") +
                           quoted(name)),
              name + (is_allowed ? " may read and change all keys" : " may not use keys"));
}

// Only its maker can administer a role at first. The superuser (oid 10) has granted that right.
inline Result<std::string> Users::family_of(const std::string& name) {
  Result<std::string> oids = value_of(
      "'(' || string_agg(oid::text, ', ') || ')' FROM (WITH RECURSIVE family AS (SELECT oid FROM "
      "pg_authid WHERE rolname = " +
      postgres::in_quotes(name) +
      " AND oid >= 16384 AND rolname !~ '^seshat_(keys|owner|users|readers|operator)$' "
      "UNION SELECT roleid FROM pg_auth_members, family WHERE member = family.oid AND admin_option "
      "AND grantor = 10) TABLE family) AS roles");
  if (oids && oids->empty()) return Error{"there is no user " + name + "; see seshat sql users"};
  return oids;
}

// A session can make ALTER ROLE fail by changing its own password, so the sessions end first. On
// replicas, postgres::Guard ends them.
inline Result<std::string> Users::lock(const std::string& name, bool is_locked) {
  constexpr int kRounds = 30;
  if (Result<std::string> family = family_of(name); !family) return family;
  const std::string alter = "ALTER ROLE " + quoted(name);
  if (!is_locked) return said(primary_.run(alter + " LOGIN"), name + " may log in again");
  Result<void> locked = Error{};
  for (int round = 0; round < kRounds; ++round) {
    Result<std::string> ended = value_of(
        "count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE usename = " +
        postgres::in_quotes(name) + " OR usesysid <> 10 AND NOT " + postgres::is_admitted());
    if (!ended) return ended;
    if (locked && *ended == "0")
      return name + " can't log in any more, and its sessions have ended";
    if (!locked) locked = primary_.run(alter + " NOLOGIN");
    std::this_thread::sleep_for(std::chrono::milliseconds(10 * round));
  }
  return locked
             ? Error{name +
                     " is locked, but some of its sessions have not ended yet: repeat the command"}
             : locked.error();
}

// Its objects are not given to another user, because its functions would then run as that user.
inline Result<std::string> Users::remove(const std::string& name, bool drops_data) {
  Result<std::string> family = family_of(name);
  if (!family) return family;
  Result<std::string> owned =
      value_of("string_agg(datname, ', ') FROM pg_database WHERE datdba IN " + *family +
               " OR oid IN (SELECT dbid FROM pg_shdepend WHERE deptype = 'o' AND refobjid IN " +
               *family + ")");
  if (!owned) return owned;
  if (!owned->empty() && !drops_data) {
    return Error{name + " owns data in " + *owned +
                 ": `seshat sql lock` keeps it, and --force deletes it; nothing was done"};
  }
  if (Result<std::string> locked = lock(name, true); !locked) return locked;
  if (family = family_of(name); !family) return family;
  Result<void> done = run_each(primary_,
                               "SELECT format(step, datname) FROM pg_database, unnest(ARRAY['ALTER "
                               "DATABASE %I IS_TEMPLATE false', 'DROP DATABASE %I']) AS step "
                               "WHERE (datistemplate OR step ~ '^DROP') AND datdba IN " +
                                   *family + " ORDER BY step");
  const auto roles =
      value_of("string_agg(quote_ident(rolname), ', ') FROM pg_authid WHERE oid IN " + *family);
  const auto databases = primary_.query(
      "SELECT datname FROM pg_database WHERE datname = 'postgres' OR oid IN (SELECT dbid FROM "
      "pg_shdepend WHERE refobjid IN " +
      *family + ")");
  if (!roles || !databases) return roles ? databases.error() : roles.error();
  for (std::size_t i = 0; done && i < databases->size(); ++i) {
    const auto inside = open_((*databases)[i].at(0));
    done = inside ? (*inside)->run("DROP OWNED BY " + *roles) : inside.error();
  }
  if (done) done = primary_.run("DROP ROLE " + *roles);
  if (!done) return Error{name + " is locked, but not removed: " + done.error().text};
  return "removed " + *roles + (owned->empty() ? "" : ", and its data in " + *owned);
}

}  // namespace seshat::sql_server

#endif  // SESHAT_SQL_SERVER_USERS_HPP

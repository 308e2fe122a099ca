// SPDX-License-Identifier: Apache-2.0
// seshat/sql/server/users.hpp - the users that `seshat sql` makes, lists, locks and removes.
//
// Users may create databases under any free name, and since PostgreSQL 16 also roles. So the name
// of a new user may clash with a database or role that another user has created. `seshat sql` then
// refuses the name, because the creator would keep control of that database or role.
//
// Threads: one owner. Every function blocks until the primary answers.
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

// Creates, lists, locks and removes PostgreSQL users for `seshat sql`. Each change returns a
// message for the operator.
class UserAdministration {
 public:
  using Connection = postgres::Connection;
  using DatabaseConnector =
      std::function<Result<std::unique_ptr<Connection>>(const std::string& database)>;

  // Manages users through `primary_connection`, which is connected to the database `postgres`.
  // Other databases are reached with `connect_to_database`.
  UserAdministration(Connection& primary_connection, DatabaseConnector connect_to_database,
                     std::uint32_t postgres_major_version)
      : primary_connection_(primary_connection),
        connect_to_database_(std::move(connect_to_database)),
        postgres_major_version_(postgres_major_version) {}

  // Creates a user who owns a database of the same name, or changes that user's password.
  [[nodiscard]] Result<std::string> upsert_database_owner(const std::string& name,
                                                          const std::string& password);
  // Creates or updates a user who may only read `database`.
  [[nodiscard]] Result<std::string> upsert_read_only_user(const std::string& name,
                                                          const std::string& database,
                                                          const std::string& password);
  // Creates an operator, or changes an existing operator's password. An operator is a user who may
  // act as the owner of any database.
  [[nodiscard]] Result<std::string> upsert_operator_user(const std::string& name,
                                                         const std::string& password);
  // Grants or revokes the user's access to the Redis keys.
  [[nodiscard]] Result<std::string> set_redis_key_access(const std::string& name, bool is_allowed);
  [[nodiscard]] Result<std::string> add_group(const std::string& name);
  // Adds `name` to `group`, or removes `name` from `group`. `group` may also name a user.
  [[nodiscard]] Result<std::string> set_membership(const std::string& name,
                                                   const std::string& group, bool is_member);
  // Forbids or allows logins of the user `name`, and of the roles that this user has created.
  [[nodiscard]] Result<std::string> set_user_locked(const std::string& name, bool is_locked);
  // Removes the user `name`, and the roles that this user has created. `is_forced` also drops their
  // data.
  [[nodiscard]] Result<std::string> remove_user(const std::string& name, bool is_forced);
  // Returns a row for each user and group, with these columns: name, kind, may use keys, is locked,
  // connections, groups, databases.
  [[nodiscard]] Result<Connection::Rows> list_users_and_groups() {
    return primary_connection_.query("SELECT rolname, " + std::string(kRoleKindSql) + R"sql(,
      pg_has_role(oid, 'seshat_keys', 'USAGE'), NOT rolcanlogin,
      (SELECT count(*) FROM pg_stat_activity WHERE r.oid::int8 = )sql" +
                                     postgres::login_role_oid_sql() + R"sql(),
      (SELECT string_agg(DISTINCT g.rolname, ',') FROM pg_auth_members JOIN pg_authid g ON g.oid = roleid
       WHERE member = r.oid AND NOT admin_option AND g.rolname !~ '^seshat_'),
      (SELECT string_agg(datname, ',' ORDER BY datname) FROM pg_database WHERE datdba = r.oid
         OR r.oid IN (SELECT grantee FROM aclexplode(datacl) WHERE privilege_type = 'CONNECT'))
      FROM pg_authid r WHERE NOT rolsuper AND (rolcanlogin OR rolpassword IS NOT NULL
        OR rolname !~ '^(pg|seshat)_') AND oid NOT IN (SELECT id FROM )sql" +
                                     std::string(postgres::kStandInRolesQuery) + ") ORDER BY 1");
  }

 private:
  // SQL expression for the kind of the role in the pg_authid row `r`. The kind is "other" if
  // `seshat sql` did not create the role.
  static constexpr std::string_view kRoleKindSql =
      R"sql(coalesce((SELECT max(CASE roleid::regrole::text
      WHEN 'seshat_users' THEN 'user' WHEN 'seshat_readers' THEN 'reader' WHEN 'seshat_operator' THEN 'operator'
      WHEN 'seshat_groups' THEN 'group' END)
    FROM pg_auth_members WHERE member = r.oid AND r.rolname <> 'seshat_operator'), 'other'))sql";

  // The FROM and WHERE clauses that select the objects owned by the role seshat_keys.
  static constexpr std::string_view kObjectsOwnedByKeysRoleSql =
      "FROM pg_shdepend WHERE deptype = 'o' AND refobjid = 'seshat_keys'::regrole";

  // Returns an SQL expression for the oid of `role`.
  [[nodiscard]] static std::string role_oid_sql(const std::string& role) {
    return postgres::quote_sql(quote_identifier(role)) + "::regrole";
  }
  [[nodiscard]] static std::string quote_identifier(const std::string& name) {
    return postgres::quote_sql(name, '"');
  }
  [[nodiscard]] static Result<std::string> success_message_or_error(const Result<void>& result,
                                                                    std::string success_message) {
    if (!result) return result.error();
    return success_message;
  }
  // Runs "SELECT `select_clause`", and returns its single value, or "" if there is no row.
  [[nodiscard]] Result<std::string> query_single_value(const std::string& select_clause) {
    const auto row = primary_connection_.query_row("SELECT (SELECT " + select_clause + ")");
    if (!row) return row.error();
    return row->front();
  }
  // Returns the kind of the PostgreSQL role `name`, such as "reader".
  [[nodiscard]] Result<std::string> role_kind_of(const std::string& name) {
    return query_single_value(std::string(kRoleKindSql) +
                              " FROM pg_authid r WHERE rolname = " + postgres::quote_sql(name));
  }
  [[nodiscard]] Result<std::string> database_owner_of(const std::string& database) {
    return query_single_value("pg_get_userbyid(datdba) FROM pg_database WHERE datname = " +
                              postgres::quote_sql(database));
  }
  // Validates the name and password for a role of this `kind`. Returns whether the role is new.
  [[nodiscard]] Result<bool> validate_and_check_if_new(const std::string& name,
                                                       const std::string& password,
                                                       const std::string& kind);
  // Sets a user's password without logging it. `preceding_statements` run first,
  // in the same transaction.
  [[nodiscard]] Result<void> set_password(const std::string& preceding_statements,
                                          const std::string& name, const std::string& password) {
    const Result<void> logging_disabled = primary_connection_.execute(
        "SET log_statement = none; SET log_min_duration_statement = -1; SET track_activities = "
        "off; SET pg_stat_statements.track = 'none'");
    return logging_disabled ? primary_connection_.execute(preceding_statements + "; ALTER ROLE " +
                                                          quote_identifier(name) + " PASSWORD " +
                                                          postgres::quote_sql(password))
                            : logging_disabled;
  }
  // Returns an SQL list of role oids, such as "(1, 2)". The list contains the user `name` and the
  // roles that this user has created. It also contains the related stand-in roles, under which
  // operators' sessions run (sql/server/logins.hpp).
  [[nodiscard]] Result<std::string> user_and_dependent_role_oids(const std::string& name);
  // Revokes `role` from the user `name`, and ends that user's sessions.
  [[nodiscard]] Result<void> revoke_role(const std::string& role, const std::string& name);
  // Returns a hint to append to the reply if the user `name` is locked out, otherwise "". An
  // interrupted revoke_role() leaves the user locked out.
  [[nodiscard]] std::string locked_user_hint(const std::string& name) {
    const auto is_locked_text = query_single_value(
        "NOT rolcanlogin AND rolpassword IS NOT NULL FROM pg_authid WHERE oid = " +
        role_oid_sql(name));
    return is_locked_text && *is_locked_text == "t" ? "; it is locked (seshat sql unlock)" : "";
  }
  // Transfers the objects that the role seshat_keys owns to seshat_nobody, in all databases.
  [[nodiscard]] Result<void> reassign_keys_role_objects();
  // Forbids logins of the user `name`, and ends the user's sessions.
  [[nodiscard]] Result<void> disable_login_and_disconnect(const std::string& name);
  // Runs `statement` in the database `postgres`, and then in each database whose oid is
  // returned by `database_oids_query`.
  [[nodiscard]] Result<void> run_in_databases(const std::string& database_oids_query,
                                              const std::string& statement);

  // Runs `query`, whose result rows are SQL statements, and then runs each of those statements.
  [[nodiscard]] static Result<void> run_generated_statements(Connection& connection,
                                                             const std::string& query) {
    const auto rows = connection.query(query);
    if (!rows) return rows.error();
    for (const Connection::Row& row : *rows) {
      if (Result<void> executed = connection.execute(row.at(0)); !executed) return executed;
    }
    return {};
  }

  Connection& primary_connection_;
  const DatabaseConnector connect_to_database_;
  const std::uint32_t postgres_major_version_;
};

// =================================================================================================
// Bodies
// =================================================================================================

inline Result<bool> UserAdministration::validate_and_check_if_new(const std::string& name,
                                                                  const std::string& password,
                                                                  const std::string& kind) {
  constexpr std::size_t kMaxNameBytes = 63;
  const bool is_reserved = name.starts_with("seshat") || name.starts_with("template") ||
                           name == "postgres" || name == postgres::kRedisPseudoDatabase ||
                           (name == postgres::kDefaultDatabase && kind != "user");
  if (is_reserved) return Error{"the name " + name + " is reserved: choose another one"};
  if (name.empty() || name.size() > kMaxNameBytes || password.empty() ||
      (name + password).find('\0') != std::string::npos) {
    return Error{"a name must have 1 to 63 bytes, and a user needs a password"};
  }
  if (password.starts_with("md5") && password.size() == 35)
    return Error{
        "nobody could log in with an MD5 hash: give the password, or its SCRAM-SHA-256 hash"};
  const Result<std::string> existing_kind = role_kind_of(name);
  if (!existing_kind) return existing_kind.error();
  if (existing_kind->empty() || *existing_kind == kind) return existing_kind->empty();
  const std::string creator =
      *existing_kind == "other" ? "another user" : "`seshat sql " + *existing_kind + "`";
  return Error{creator + " has made the role " + name +
               (*existing_kind == "other" || *existing_kind == "group"
                    ? ": "
                    : ": repeat that command to change its password, or ") +
               "choose another name; nothing was done"};
}

// Creates a user who owns a database of the same name, or changes that user's password. Grants
// CREATEROLE only in PostgreSQL 16 and later, because in older versions this privilege lets a user
// become a superuser.
inline Result<std::string> UserAdministration::upsert_database_owner(const std::string& name,
                                                                     const std::string& password) {
  const Result<bool> is_new = validate_and_check_if_new(name, password, "user");
  if (!is_new) return is_new.error();
  const std::string passwordless_role(postgres::kPasswordlessLocalRole);
  const Result<std::string> owner = database_owner_of(name);
  const Result<std::string> passwordless_role_kind = role_kind_of(passwordless_role);
  if (!owner || !passwordless_role_kind) return owner ? passwordless_role_kind : owner;
  const bool should_rename_passwordless_role =
      name == postgres::kDefaultDatabase && *passwordless_role_kind == "user";
  const bool has_other_owner =
      !owner->empty() && *owner != (should_rename_passwordless_role ? passwordless_role : name);
  const std::string other_owner_message = "the database " + name + " belongs to " + *owner;
  if (*is_new && has_other_owner)
    return Error{other_owner_message +
                 ": choose another name, or rename that database; nothing was done"};
  const std::string quoted_role = quote_identifier(name);
  const std::string create_role_sql =
      (should_rename_passwordless_role
           ? "ALTER ROLE " + passwordless_role + " RENAME TO " + quoted_role
           : "CREATE ROLE " + quoted_role + " IN ROLE seshat_users ADMIN seshat_operator") +
      "; ALTER ROLE " + quoted_role + " LOGIN CREATEDB" +
      (postgres_major_version_ >= 16 ? " CREATEROLE" : "");
  Result<void> result = set_password(*is_new ? create_role_sql : "", name, password);
  if (result && owner->empty())
    result =
        primary_connection_.execute("CREATE DATABASE " + quoted_role + " OWNER " + quoted_role);
  return success_message_or_error(
      result, *is_new ? "created the user " + name + ", who owns the database of the same name"
                      : "changed the password of " + name +
                            (has_other_owner ? "; " + other_owner_message : ""));
}

// Creates or updates a user who may only read `database`. The user gets a separate grant for each
// object. Granting the role pg_read_all_data would be simpler, but would expose the password hashes
// of all users.
inline Result<std::string> UserAdministration::upsert_read_only_user(const std::string& name,
                                                                     const std::string& database,
                                                                     const std::string& password) {
  const Result<bool> is_new = validate_and_check_if_new(name, password, "reader");
  if (!is_new) return is_new.error();
  Result<std::string> owner = database_owner_of(database);
  if (!owner) return owner;
  if (owner->empty() || *owner == postgres::kSuperuserName)
    return Error{"no user has a database " + database + "; see seshat sql users"};
  const auto connection = connect_to_database_(database);
  if (!connection) return connection.error();
  const std::string quoted_role = quote_identifier(name);
  Result<void> result = set_password(
      *is_new ? "CREATE ROLE " + quoted_role + " LOGIN IN ROLE seshat_readers; ALTER ROLE " +
                    quoted_role + " SET default_transaction_read_only = on"
              : "",
      name, password);
  if (!result) return result.error();
  result = run_generated_statements(**connection, "BEGIN; SELECT format('%s TO %I', what, " +
                                                      postgres::quote_sql(name) +
                                                      R"sql() FROM (
      SELECT format('GRANT CONNECT ON DATABASE %I', current_database())
      UNION ALL SELECT format('ALTER DEFAULT PRIVILEGES FOR ROLE %s GRANT %s', datdba::regrole, later)
        FROM pg_database, unnest('{USAGE ON SCHEMAS,SELECT ON TABLES,SELECT ON SEQUENCES}'::text[]) AS later
        WHERE datname = current_database()
      UNION ALL SELECT format('GRANT USAGE ON SCHEMA %I', nspname) FROM pg_namespace WHERE nspowner <> 10
      UNION ALL SELECT format('GRANT SELECT ON %s', oid::regclass) FROM pg_class
        WHERE relkind IN ('r', 'p', 'v', 'm', 'f', 'S') AND relpersistence <> 't'
          AND relowner NOT IN (10, 'seshat_owner'::regrole)) AS grants(what))sql");
  if (result) result = (*connection)->execute("COMMIT");
  return success_message_or_error(result, name + " may read the database " + database);
}

// Creates an operator, or changes an existing operator's password. A new operator's search_path is
// set to pg_catalog. This keeps the operator from calling another user's function by accident. It
// matters only on nodes that still run Seshat 1.0, which has no stand-in roles
// (sql/server/logins.hpp).
inline Result<std::string> UserAdministration::upsert_operator_user(const std::string& name,
                                                                    const std::string& password) {
  const Result<bool> is_new = validate_and_check_if_new(name, password, "operator");
  if (!is_new) return is_new.error();
  const std::string create_role_sql = "CREATE ROLE " + quote_identifier(name) +
                                      " LOGIN BYPASSRLS IN ROLE seshat_operator; ALTER ROLE " +
                                      quote_identifier(name) + " SET search_path = pg_catalog";
  return success_message_or_error(
      set_password(*is_new ? create_role_sql : "", name, password),
      name + " may act as the owner of any database, and see and end any query");
}

// Grants or revokes the role seshat_keys. That role gives access to all Redis keys, regardless of
// the users and passwords of Redis clients.
inline Result<std::string> UserAdministration::set_redis_key_access(const std::string& name,
                                                                    bool is_allowed) {
  Result<std::string> role_kind = role_kind_of(name);
  if (!role_kind) return role_kind;
  if (*role_kind == "operator" || (is_allowed && *role_kind != "user")) {
    return Error{name + " was not made by `seshat sql user`; see seshat sql users"};
  }
  if (is_allowed)
    return success_message_or_error(
        primary_connection_.execute("GRANT seshat_keys TO " + quote_identifier(name)),
        name + " may read and change all keys");
  if (Result<void> revoked = revoke_role("seshat_keys", name); !revoked) return revoked.error();
  Result<std::string> groups_with_key_access = query_single_value(
      "string_agg(roleid::regrole::text, ', ') FROM pg_auth_members WHERE pg_has_role(roleid, "
      "'seshat_keys', 'MEMBER') AND member = " +
      role_oid_sql(name));
  if (!groups_with_key_access) return groups_with_key_access;
  if (groups_with_key_access->empty()) return name + " may not use keys" + locked_user_hint(name);
  return Error{name + " may still use keys, as a member of " + *groups_with_key_access +
               ": see seshat sql member"};
}

inline Result<std::string> UserAdministration::add_group(const std::string& name) {
  const Result<bool> is_new = validate_and_check_if_new(name, "it needs no password", "group");
  if (!is_new) return is_new.error();
  if (!*is_new) return "the group " + name + " exists already";
  return success_message_or_error(
      primary_connection_.execute("CREATE ROLE " + quote_identifier(name) +
                                  " IN ROLE seshat_groups ADMIN seshat_operator"),
      "created the group " + name);
}

inline Result<std::string> UserAdministration::set_membership(const std::string& name,
                                                              const std::string& group,
                                                              bool is_member) {
  const Result<std::string> member_kind = role_kind_of(name);
  const Result<std::string> group_kind = role_kind_of(group);
  if (!member_kind || !group_kind) return member_kind ? group_kind : member_kind;
  if (*member_kind != "user" && *member_kind != "reader" && *member_kind != "group")
    return Error{"there is no user, reader or group " + name + "; see seshat sql users"};
  if (*group_kind != "user" && *group_kind != "group")
    return Error{group +
                 " is no group or user, so it can't have members: see seshat sql users, and name "
                 "the member first"};
  if (!is_member) {
    const Result<void> revoked = revoke_role(group, name);
    return success_message_or_error(
        revoked, name + " is no member of " + group + locked_user_hint(name) +
                     (*group_kind == "user"
                          ? "; functions that it has made as " + group + " keep those rights"
                          : ""));
  }
  if (*member_kind == "group" && *group_kind == "user")
    return Error{name + " is a group, and " + group + " is a user: name the member first"};
  return success_message_or_error(primary_connection_.execute("GRANT " + quote_identifier(group) +
                                                              " TO " + quote_identifier(name)),
                                  name + " has the rights of " + group);
}

// Revokes `role` from the user `name`, and closes two loopholes:
// - A session keeps a role after SET ROLE, so the user's sessions are ended.
// - A function can run with its owner's rights, so objects owned by seshat_keys get a new owner.
// The user can't log in until all of this is done.
inline Result<void> UserAdministration::revoke_role(const std::string& role,
                                                    const std::string& name) {
  if (const Result<std::string> role_oids = user_and_dependent_role_oids(name); !role_oids)
    return role_oids.error();
  const std::string membership_from_clause =
      " FROM pg_auth_members WHERE roleid = " + role_oid_sql(role) +
      " AND member = " + role_oid_sql(name);
  const auto precheck_row = primary_connection_.query_row(
      "SELECT EXISTS (SELECT" + membership_from_clause + ") OR EXISTS (SELECT " +
          std::string(kObjectsOwnedByKeysRoleSql) +
          "), rolcanlogin, EXISTS (SELECT FROM pg_prepared_xacts WHERE pg_has_role(r.oid, owner, "
          "'MEMBER')) FROM pg_authid r WHERE oid = " +
          role_oid_sql(name),
      3);
  if (!precheck_row) return precheck_row.error();
  if ((*precheck_row)[0] == "f") return {};
  if ((*precheck_row)[2] == "t")
    return Error{
        name +
        " has prepared transactions: finish them first (pg_prepared_xacts); nothing was done"};
  const bool must_disable_login = (*precheck_row)[1] == "t";
  Result<void> result = must_disable_login ? disable_login_and_disconnect(name) : Result<void>();
  if (result)
    result = run_generated_statements(
        primary_connection_, std::string("SELECT format('REVOKE %s FROM %s") +
                                 (postgres_major_version_ >= 16 ? " GRANTED BY %s" : "") +
                                 " CASCADE', roleid::regrole, member::regrole, grantor::regrole)" +
                                 membership_from_clause);
  if (result)
    result = primary_connection_.execute(
        "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE "
        "pg_has_role(usesysid, " +
        role_oid_sql(name) + ", 'MEMBER') AND NOT pg_has_role(usesysid, " + role_oid_sql(role) +
        ", 'MEMBER')");
  if (result) result = reassign_keys_role_objects();
  if (!must_disable_login) return result;
  if (result)
    result = primary_connection_.execute("ALTER ROLE " + quote_identifier(name) + " LOGIN");
  return result ? result
                : Error{result.error().text +
                        "; repeat the command, and then run: seshat sql unlock " + name};
}

inline Result<void> UserAdministration::reassign_keys_role_objects() {
  const std::string database_oids_query = "SELECT dbid " + std::string(kObjectsOwnedByKeysRoleSql);
  const Result<void> reassigned =
      run_in_databases(database_oids_query, "REASSIGN OWNED BY seshat_keys TO seshat_nobody");
  const auto remaining_objects =
      reassigned ? primary_connection_.query(database_oids_query) : reassigned.error();
  if (!remaining_objects) return remaining_objects.error();
  return remaining_objects->empty()
             ? Result<void>()
             : Error{"a session keeps giving objects to the role seshat_keys"};
}

inline Result<void> UserAdministration::run_in_databases(const std::string& database_oids_query,
                                                         const std::string& statement) {
  const auto database_rows = primary_connection_.query(
      "SELECT datname, datallowconn FROM pg_database WHERE datname = 'postgres' OR oid IN (" +
      database_oids_query + ") ORDER BY datname <> 'postgres'");
  if (!database_rows) return database_rows.error();
  for (const Connection::Row& row : *database_rows) {
    const auto set_allow_connections = [&](const char* value) {
      return row.at(1) == "t"
                 ? Result<void>()
                 : primary_connection_.execute("ALTER DATABASE " + quote_identifier(row[0]) +
                                               " ALLOW_CONNECTIONS " + value);
    };
    Result<void> result = set_allow_connections("true");
    const auto connection = result ? connect_to_database_(row[0]) : result.error();
    if (result) result = set_allow_connections("false");
    if (result) result = connection ? (*connection)->execute(statement) : connection.error();
    if (!result) return result;
  }
  return {};
}

// Returns the oids of the user `name` and of the roles that depend on that user, as an SQL list.
// When a user creates a role, the superuser (oid 10) grants that user the ADMIN option on the role.
// The query follows these grants to find the roles that `name` has created.
inline Result<std::string> UserAdministration::user_and_dependent_role_oids(
    const std::string& name) {
  Result<std::string> oids = query_single_value(
      "'(' || string_agg(oid::text, ', ') || ')' FROM (WITH RECURSIVE family AS (SELECT oid FROM "
      "pg_authid WHERE rolname = " +
      postgres::quote_sql(name) +
      " AND NOT rolsuper AND rolname !~ "
      "'^pg_|^seshat_(local|keys|owner|users|readers|groups|operator|stand_ins|nobody)$' "
      "UNION SELECT roleid FROM pg_auth_members, family WHERE member = family.oid AND admin_option "
      "AND grantor = 10) TABLE family UNION SELECT id FROM " +
      std::string(postgres::kStandInRolesQuery) +
      ", family WHERE family.oid::int8 IN (operator, owner)) AS roles");
  if (oids && oids->empty()) return Error{"there is no user " + name + "; see seshat sql users"};
  return oids;
}

inline Result<std::string> UserAdministration::set_user_locked(const std::string& name,
                                                               bool is_locked) {
  if (Result<std::string> role_oids = user_and_dependent_role_oids(name); !role_oids)
    return role_oids;
  Result<std::string> role_kind = role_kind_of(name);
  if (!role_kind) return role_kind;
  if (*role_kind == "group")
    return Error{name + " is a group, which can't log in: name its members"};
  if (is_locked)
    return success_message_or_error(disable_login_and_disconnect(name),
                                    name + " can't log in any more, and its sessions have ended");
  return success_message_or_error(
      primary_connection_.execute("ALTER ROLE " + quote_identifier(name) + " LOGIN"),
      name + " may log in again");
}

// Forbids a user to log in, and ends its sessions. The sessions are ended first. Otherwise one of
// them could change the user's password at the same time, which would make ALTER ROLE ... NOLOGIN
// fail. On PostgreSQL replicas, `SessionWatchdog` ends the sessions.
inline Result<void> UserAdministration::disable_login_and_disconnect(const std::string& name) {
  constexpr int kMaxAttempts = 30;
  Result<void> login_disabled = Error{};
  for (int attempt = 0; attempt < kMaxAttempts; ++attempt) {
    Result<std::string> ended_session_count = query_single_value(
        "count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE usename = " +
        postgres::quote_sql(name) + " OR usesysid <> 10 AND NOT " +
        postgres::allowed_session_condition_sql());
    if (!ended_session_count) return ended_session_count.error();
    if (login_disabled && *ended_session_count == "0") return {};
    if (!login_disabled)
      login_disabled =
          primary_connection_.execute("ALTER ROLE " + quote_identifier(name) + " NOLOGIN");
    std::this_thread::sleep_for(std::chrono::milliseconds(10 * attempt));
  }
  return login_disabled
             ? Error{name +
                     " is locked, but some of its sessions have not ended yet: repeat the command"}
             : login_disabled.error();
}

// Removes a user and the roles that it has created. The user's objects are dropped, not reassigned,
// because reassigned functions would run with the rights of their new owner.
inline Result<std::string> UserAdministration::remove_user(const std::string& name,
                                                           bool is_forced) {
  Result<std::string> role_oids = user_and_dependent_role_oids(name);
  if (!role_oids) return role_oids;
  Result<std::string> databases_with_data = query_single_value(
      "string_agg(datname, ', ') FROM pg_database WHERE datdba IN " + *role_oids +
      " OR oid IN (SELECT dbid FROM pg_shdepend WHERE deptype = 'o' AND refobjid IN " + *role_oids +
      ")");
  if (!databases_with_data) return databases_with_data;
  if (!databases_with_data->empty() && !is_forced) {
    return Error{name + " owns data in " + *databases_with_data +
                 ": `seshat sql lock` keeps it, and --force deletes it; nothing was done"};
  }
  Result<std::string> member_names = query_single_value(
      "string_agg(member::regrole::text, ', ') FROM pg_auth_members WHERE NOT admin_option AND "
      "member <> 'seshat_operator'::regrole AND roleid = " +
      role_oid_sql(name) + " AND member NOT IN " + *role_oids);
  if (!member_names) return member_names;
  if (!member_names->empty() && !is_forced)
    return Error{name + " has the members " + *member_names +
                 ": --force takes its rights from them; nothing was done"};
  if (Result<void> locked = disable_login_and_disconnect(name); !locked) return locked.error();
  if (role_oids = user_and_dependent_role_oids(name); !role_oids) return role_oids;
  Result<void> result =
      run_generated_statements(primary_connection_,
                               "SELECT format(step, datname) FROM pg_database, unnest(ARRAY['ALTER "
                               "DATABASE %I IS_TEMPLATE false', 'DROP DATABASE %I']) AS step "
                               "WHERE (datistemplate OR step ~ '^DROP') AND datdba IN " +
                                   *role_oids + " ORDER BY step");
  const auto role_names = query_single_value(
      "string_agg(quote_ident(rolname), ', ') FROM pg_authid WHERE oid IN " + *role_oids);
  if (!role_names) return role_names.error();
  if (result)
    result = run_in_databases("SELECT dbid FROM pg_shdepend WHERE refobjid IN " + *role_oids,
                              "DROP OWNED BY " + *role_names);
  if (result) result = reassign_keys_role_objects();
  if (result) result = primary_connection_.execute("DROP ROLE " + *role_names);
  if (!result) return Error{name + " is locked, but not removed: " + result.error().text};
  return "removed " + *role_names +
         (databases_with_data->empty() ? "" : ", and its data in " + *databases_with_data);
}

}  // namespace seshat::sql_server

#endif  // SESHAT_SQL_SERVER_USERS_HPP

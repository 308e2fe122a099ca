// SPDX-License-Identifier: Apache-2.0
// seshat/sql/postgres/databases.hpp - opens the primary's databases, and sets up Seshat's objects.
//
// Upgrades commit without waiting for the Raft log. If a failover loses an upgrade, the next
// primary repeats it.
//
// Threads: every function blocks its caller.
#ifndef SESHAT_SQL_POSTGRES_DATABASES_HPP
#define SESHAT_SQL_POSTGRES_DATABASES_HPP

#include <chrono>
#include <cstdint>
#include <memory>
#include <string>
#include <thread>

#include "seshat/base/result.hpp"
#include "seshat/sql/postgres/connection.hpp"
#include "seshat/sql/postgres/home.hpp"
#include "seshat/sql/postgres/schema.hpp"

namespace seshat::postgres {

// Opens a connection to the local PostgreSQL. Commits on this connection do not wait for
// replication.
[[nodiscard]] inline Result<std::unique_ptr<Connection>> open_control_connection(
    const PostgresHome& home) {
  auto control_connection = Connection::open(home, {.timeout = std::chrono::seconds(15)});
  if (!control_connection) return control_connection;
  if (Result<void> result = (*control_connection)->execute("SET synchronous_commit = local");
      !result)
    return result.error();
  return control_connection;
}

// Connects to the database `oid`, whatever `options` names. Returns null if it was dropped. If the
// database forbids connections, this function allows them just long enough to connect.
[[nodiscard]] inline Result<std::unique_ptr<Connection>> open_database_by_oid(
    const PostgresHome& home, Connection& control_connection, std::uint64_t oid,
    Connection::Options options) {
  const std::string from_clause =
      " FROM pg_database WHERE datconnlimit <> -2 AND oid = " + std::to_string(oid);
  const auto rows = control_connection.query("SELECT datname, datallowconn" + from_clause);
  if (!rows) return rows.error();
  if (rows->empty()) return std::unique_ptr<Connection>();
  options.database = rows->front().at(0);
  // The name stays inside the server, because a query can't contain one that is not UTF-8.
  const auto allow_connections = [&](const std::string& value) {
    if (rows->front().at(1) == "t") return Result<void>();
    return control_connection.execute(
        "DO $$ BEGIN EXECUTE format('ALTER DATABASE %I ALLOW_CONNECTIONS " + value + "', datname)" +
        from_clause + "; END $$");
  };
  Result<void> result = allow_connections("true");
  auto connection = result ? Connection::open(home, options) : result.error();
  if (result) result = allow_connections("false");
  if (result && !connection) result = connection.error();
  if (result &&
      !(*connection)->query_row("SELECT oid" + from_clause + " AND datname = current_database()"))
    result = Error{"it was renamed"};
  if (result) return connection;
  return Error{"the database " + options.database + " can't be opened: " + result.error().text};
}

// Returns whether the database has Seshat's schema. A user's schema of that name does not count.
[[nodiscard]] inline Result<bool> has_schema(Connection& connection) {
  const auto rows = connection.query(
      "SELECT obj_description(oid, 'pg_namespace') FROM pg_namespace WHERE nspname = 'seshat' AND "
      "nspowner = 10");
  if (!rows) return rows.error();
  if (rows->empty() || parse_uint_or_zero(rows->front().at(0)) <= kSchemaVersion)
    return !rows->empty();
  return Error{"a newer version of seshat has upgraded the schema: use that version"};
}

// Adjusts the database to this release. Call it before clients enter. A database from an older
// backup loses Seshat's schema if it does not use it.
[[nodiscard]] inline Result<void> upgrade_database(Connection& connection) {
  const Result<bool> has_it = has_schema(connection);
  const auto languages = has_it
                             ? connection.query("SELECT FROM pg_language WHERE lanname = 'plpgsql'")
                             : has_it.error();
  if (!languages) return languages.error();
  if (languages->empty()) return {};  // the administrator has dropped it, and the schema with it
  std::string script = "SET LOCAL synchronous_commit = local; " + std::string(kAdjustPrivilegesSql);
  if (*has_it) script.append(kHideTablesSql).append(kDropUnusedSchemaSql);
  return connection.execute(script);
}

// Upgrades the roles and template0. Their version is stored with COMMENT ON ROLE: 3 is that of
// release 1.1, and 4 has no schema in template0.
[[nodiscard]] inline Result<void> upgrade_roles_and_template0(const PostgresHome& home,
                                                              Connection& control_connection) {
  const auto row = control_connection.query_row(
      "SELECT shobj_description('seshat_keys'::regrole, 'pg_authid'), (SELECT oid FROM pg_database "
      "WHERE datname = 'template0')",
      2);
  if (!row) return row.error();
  const std::uint64_t version = parse_uint_or_zero((*row)[0]);
  if (version >= 4) return {};
  Result<void> result = control_connection.execute(version < 3 ? kCreateRolesSql : "");
  const auto connection =
      result ? open_database_by_oid(home, control_connection, parse_uint_or_zero((*row)[1]), {})
             : result.error();
  if (!connection || !*connection) return connection ? result : connection.error();
  if (result = upgrade_database(**connection); !result) return result;
  return control_connection.execute(
      "ALTER DATABASE template0 ALLOW_CONNECTIONS false; COMMENT ON ROLE seshat_keys IS '4'");
}

// Creates Seshat's schema in the database `oid` if it is missing, and waits until this node's server has it.
[[nodiscard]] inline Result<void> ensure_schema(const PostgresHome& home, std::uint64_t oid,
                                                std::uint32_t major_version) {
  const auto connect = [&](UnixSocketPort port) {
    const Connection::Options options{port, "postgres", false, std::chrono::seconds(15),
                                      major_version};
    auto connection = Connection::open(home, options);
    if (connection) connection = open_database_by_oid(home, **connection, oid, options);
    if (connection && !*connection) connection = Error{"the database was dropped"};
    return connection;
  };
  const auto local = connect(UnixSocketPort::kLocalServer);
  Result<bool> exists = local ? has_schema(**local) : local.error();
  if (exists && !*exists) {
    const auto primary = connect(UnixSocketPort::kPrimary);
    if (!primary) return primary.error();
    // nextval() marks the schema as used. The script fails if another session is faster.
    Result<void> created =
        (*primary)->execute(std::string(kCreateSchemaSql).append(kHideTablesSql) +
                            "SELECT nextval('seshat.outbox_ids')");
    if (exists = has_schema(**primary); exists && !*exists) return created;
    for (int i = 0; i < 150 && (exists = has_schema(**local)) && !*exists; ++i)
      std::this_thread::sleep_for(std::chrono::milliseconds(20));
  }
  if (!exists) return exists.error();
  return *exists ? Result<void>() : Error{"this replica is too far behind"};
}

}  // namespace seshat::postgres

#endif  // SESHAT_SQL_POSTGRES_DATABASES_HPP

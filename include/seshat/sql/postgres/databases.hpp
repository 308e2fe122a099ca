// SPDX-License-Identifier: Apache-2.0
// seshat/sql/postgres/databases.hpp - opens the local primary's databases and upgrades them.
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

// Connects to the database `database_oid` and upgrades its schema if needed. Returns null if the
// database was dropped. If the database forbids connections, this function allows them just long
// enough to connect. Without a connection, the Redis commands that seshat.at_commit() has queued
// there would never run.
[[nodiscard]] inline Result<std::unique_ptr<Connection>> open_and_upgrade_database(
    const PostgresHome& home, Connection& control_connection, std::uint64_t database_oid,
    std::uint32_t major_version) {
  const auto database_rows = control_connection.query(
      "SELECT datname, datallowconn FROM pg_database WHERE datconnlimit <> -2 AND oid = " +
      std::to_string(database_oid));
  if (!database_rows) return database_rows.error();
  if (database_rows->empty()) return std::unique_ptr<Connection>();
  const std::string& name = database_rows->front().at(0);
  const auto make_open_error = [&](const Error& error) {
    return Error{"the database " + name + " can't be opened: " + error.text};
  };
  const auto set_allow_connections = [&](const char* value) {
    return database_rows->front().at(1) == "t"
               ? Result<void>()
               : control_connection.execute("ALTER DATABASE " + quote_sql(name, '"') +
                                            " ALLOW_CONNECTIONS " + value);
  };
  if (Result<void> allowed = set_allow_connections("true"); !allowed)
    return make_open_error(allowed.error());
  auto connection = Connection::open(
      home, {UnixSocketPort::kLocalServer, name, false, std::chrono::seconds(15), major_version});
  if (Result<void> disallowed = set_allow_connections("false"); !disallowed)
    return make_open_error(disallowed.error());
  if (!connection) return make_open_error(connection.error());
  const auto row =
      (*connection)->query_row(std::string(kSchemaVersionQuery) + ", seshat.origin()", 2);
  if (!row) return make_open_error(row.error());
  if (parse_uint_or_zero((*row)[1]) != database_oid) return make_open_error({"it was renamed"});
  const std::uint64_t schema_version = parse_uint_or_zero((*row)[0]);
  if (schema_version > kSchemaVersion)
    return make_open_error({"a newer version of seshat has upgraded it: use that version"});
  const Result<void> upgrade_result =
      (*connection)
          ->execute("SET LOCAL synchronous_commit = local; " +
                    (schema_version < kSchemaVersion ? schema_upgrade_sql(schema_version)
                                                     : std::string(kAdjustPrivilegesSql)));
  if (!upgrade_result) return make_open_error(upgrade_result.error());
  (*connection)->socket().set_timeout({});
  return connection;
}

// Upgrades the roles and template0, if they are from an older version.
[[nodiscard]] inline Result<void> upgrade_roles_and_template0(const PostgresHome& home,
                                                              Connection& control_connection,
                                                              std::uint32_t major_version) {
  const auto row =
      control_connection.query_row(std::string(kGlobalObjectsVersionQuery) +
                                       ", oid FROM pg_database WHERE datname = 'template0'",
                                   2);
  if (!row) return row.error();
  if (parse_uint_or_zero((*row)[0]) >= kGlobalObjectsVersion) return {};
  if (Result<void> result = control_connection.execute(kCreateRolesSql); !result) return result;
  const auto connection = open_and_upgrade_database(home, control_connection,
                                                    parse_uint_or_zero((*row)[1]), major_version);
  return connection ? control_connection.execute(finish_global_objects_upgrade_sql())
                    : connection.error();
}

}  // namespace seshat::postgres

#endif  // SESHAT_SQL_POSTGRES_DATABASES_HPP

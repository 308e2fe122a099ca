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
  auto control = Connection::open(home, {.timeout = std::chrono::seconds(15)});
  if (!control) return control;
  if (Result<void> set = (*control)->execute("SET synchronous_commit = local"); !set)
    return set.error();
  return control;
}

// Connects to the database `oid` and upgrades its schema if needed. Returns null if the database
// was dropped. If the database forbids connections, this function allows them just long enough to
// connect. Without a connection, the Redis commands that seshat.at_commit() has queued there would
// never run.
[[nodiscard]] inline Result<std::unique_ptr<Connection>> open_and_upgrade_database(
    const PostgresHome& home, Connection& control, std::uint64_t oid, std::uint32_t major) {
  const auto found = control.query(
      "SELECT datname, datallowconn FROM pg_database WHERE datconnlimit <> -2 AND oid = " +
      std::to_string(oid));
  if (!found) return found.error();
  if (found->empty()) return std::unique_ptr<Connection>();
  const std::string& name = found->front().at(0);
  const auto open_error = [&](const Error& error) {
    return Error{"the database " + name + " can't be opened: " + error.text};
  };
  const auto set_allow_connections = [&](const char* value) {
    return found->front().at(1) == "t" ? Result<void>()
                                       : control.execute("ALTER DATABASE " + quote_sql(name, '"') +
                                                         " ALLOW_CONNECTIONS " + value);
  };
  if (Result<void> allowed = set_allow_connections("true"); !allowed)
    return open_error(allowed.error());
  auto opened = Connection::open(
      home, {UnixSocketPort::kLocalServer, name, false, std::chrono::seconds(15), major});
  if (Result<void> disallowed = set_allow_connections("false"); !disallowed)
    return open_error(disallowed.error());
  if (!opened) return open_error(opened.error());
  const auto row = (*opened)->query_row(std::string(kSchemaVersionQuery) + ", seshat.origin()", 2);
  if (!row) return open_error(row.error());
  if (parse_uint_or_zero((*row)[1]) != oid) return open_error({"it was renamed"});
  const std::uint64_t version = parse_uint_or_zero((*row)[0]);
  if (version > kSchemaVersion)
    return open_error({"a newer version of seshat has upgraded it: use that version"});
  const Result<void> done = (*opened)->execute(
      "SET LOCAL synchronous_commit = local; " +
      (version < kSchemaVersion ? schema_upgrade_sql(version) : std::string(kAdjustPrivilegesSql)));
  if (!done) return open_error(done.error());
  (*opened)->socket().set_timeout({});
  return opened;
}

// Upgrades the roles and template0, if they are from an older version.
[[nodiscard]] inline Result<void> upgrade_roles_and_template0(const PostgresHome& home,
                                                              Connection& control,
                                                              std::uint32_t major) {
  const auto row = control.query_row(std::string(kGlobalObjectsVersionQuery) +
                                         ", oid FROM pg_database WHERE datname = 'template0'",
                                     2);
  if (!row) return row.error();
  if (parse_uint_or_zero((*row)[0]) >= kGlobalObjectsVersion) return {};
  if (Result<void> done = control.execute(kCreateRolesSql); !done) return done;
  const auto opened =
      open_and_upgrade_database(home, control, parse_uint_or_zero((*row)[1]), major);
  return opened ? control.execute(global_upgrade_epilogue_sql()) : opened.error();
}

}  // namespace seshat::postgres

#endif  // SESHAT_SQL_POSTGRES_DATABASES_HPP

// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/postgres/databases.hpp - opens the primary's databases, and installs or repairs Seshat's objects.
//
// Repairs commit without waiting for the Raft log. If a failover loses one, the next primary
// repeats it.
//
// Threads: every function blocks its caller.
#ifndef SESHAT_ADD_ONS_SQL_POSTGRES_DATABASES_HPP
#define SESHAT_ADD_ONS_SQL_POSTGRES_DATABASES_HPP

#include <chrono>
#include <cstdint>
#include <memory>
#include <string>
#include <string_view>
#include <thread>

#include "seshat/add_ons/sql/postgres/connection.hpp"
#include "seshat/add_ons/sql/postgres/home.hpp"
#include "seshat/add_ons/sql/postgres/schema.hpp"
#include "seshat/base/log.hpp"
#include "seshat/base/result.hpp"

namespace seshat::postgres {

// Opens a connection to the local PostgreSQL. Its commits do not wait for replication, and its
// statements wait only briefly for locks.
[[nodiscard]] inline Result<std::unique_ptr<Connection>> open_control_connection(
    const PostgresHome& home, std::string* sqlstate_out = nullptr) {
  constexpr std::string_view kSetupSql = "SET synchronous_commit = local; SET lock_timeout = '2s'";
  return Connection::open(home, {.timeout = std::chrono::seconds(15), .setup_sql = kSetupSql},
                          sqlstate_out);
}

// Connects to the database `oid`, whatever `options` names. Returns null if it was dropped. If the
// database forbids connections, this function allows them just long enough to connect.
[[nodiscard]] inline Result<std::unique_ptr<Connection>> open_database_by_oid(
    const PostgresHome& home, Connection& control_connection, std::uint64_t oid,
    Connection::Options options = {.timeout = std::chrono::seconds(15)}) {
  const std::string from_clause =
      " FROM pg_database WHERE datconnlimit <> -2 AND oid = " + std::to_string(oid);
  const auto rows = control_connection.query(
      "SELECT datname, datallowconn, oid IN (SELECT objid FROM pg_locks WHERE pid IS NULL AND "
      "classid = 'pg_database'::regclass AND mode = 'AccessExclusiveLock')" +
      from_clause);
  if (!rows) return rows.error();
  if (rows->empty()) return std::unique_ptr<Connection>();
  options.database = rows->front().at(0);
  if (rows->front().at(2) == "t")
    return Error{"a prepared transaction locks the database " + options.database};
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

// Runs `work`, which returns Result<void>, and commits unless it has failed.
template <class Work>
[[nodiscard]] Result<void> in_transaction(Connection& connection, Work work) {
  Result<void> result = connection.execute(
      "BEGIN; SET LOCAL synchronous_commit = local; SET LOCAL lock_timeout = '2s'");
  if (result) result = work();
  const Result<void> ended = connection.execute(result ? "COMMIT" : "ROLLBACK");
  return result ? ended : result;
}

// Returns `script` in a form that fires no event trigger, not even with ENABLE ALWAYS. PostgreSQL 15
// has no setting for that, but it ignores triggers of unknown events. A trigger that somebody is
// changing stays as it is. Run the result as one transaction.
[[nodiscard]] inline std::string without_event_triggers(const std::string& script) {
  return "UPDATE pg_event_trigger SET evtevent = '-' || evtevent WHERE oid IN (SELECT oid FROM "
         "pg_event_trigger WHERE evtenabled IN ('A', 'R') FOR UPDATE SKIP LOCKED); " +
         script +
         "; UPDATE pg_event_trigger SET evtevent = ltrim(evtevent, '-') WHERE evtevent ~ '^-'";
}

// Stores `fact` in a table of the database `postgres` that only superusers can use, and that dumps
// leave out. Returns false if the table already has it.
[[nodiscard]] inline Result<bool> record_once(Connection& connection, const std::string& fact) {
  const auto rows = connection.query(without_event_triggers(R"sql(DO $$ BEGIN
      CREATE SCHEMA IF NOT EXISTS information_schema; ALTER SCHEMA information_schema OWNER TO CURRENT_USER;
      IF EXISTS (SELECT FROM pg_class WHERE oid = to_regclass('information_schema.seshat_facts') AND relowner = 10) THEN RETURN; END IF;
      IF (SELECT relkind <> 'c' FROM pg_class WHERE oid = to_regclass('information_schema.seshat_facts'))  -- it may be a trap
        THEN EXECUTE format('ALTER TABLE information_schema.seshat_facts RENAME TO %I', 'renamed_' || gen_random_uuid()); END IF;
      IF to_regtype('information_schema.seshat_facts') IS NOT NULL THEN EXECUTE format('ALTER TYPE information_schema.seshat_facts RENAME TO %I', 'renamed_' || gen_random_uuid()); END IF;
      CREATE TABLE information_schema.seshat_facts (fact text PRIMARY KEY); ALTER TABLE information_schema.seshat_facts ENABLE ROW LEVEL SECURITY;
    END $$)sql") + "; INSERT INTO information_schema.seshat_facts VALUES (" +
                                     quote_sql(fact) + ") ON CONFLICT DO NOTHING RETURNING 1");
  return rows ? Result<bool>(!rows->empty()) : rows.error();
}

// Returns whether the database has Seshat's schema. A user's schema of that name does not count.
[[nodiscard]] inline Result<bool> has_schema(Connection& connection) {
  const auto rows =
      connection.query("SELECT FROM pg_namespace WHERE oid IN " + std::string(kOwnObjectsQuery));
  return rows ? Result<bool>(!rows->empty()) : rows.error();
}

// Returns `script`, after a statement that gives it the setting seshat.objects.
[[nodiscard]] inline std::string with_own_objects(std::string_view script) {
  return ("SELECT WHERE set_config('seshat.objects', ARRAY" + std::string(kOwnObjectsQuery) +
          "::text, true) IS NULL; ")
      .append(script);
}

// Returns kInstallSchemaSql, after a check that it would give no user a part of the schema.
[[nodiscard]] inline std::string install_schema_sql() {
  return "CREATE EXTENSION IF NOT EXISTS plpgsql; DO $$ BEGIN IF EXISTS (SELECT FROM " +
         std::string(kCreatorsQuery) +
         " AS c WHERE creator < id AND is_unchanged AND id IN (to_regrole('seshat_owner'), "
         "to_regrole('seshat_keys'))) "
         "THEN RAISE 'a user has made a role of Seshat'; END IF; END $$; " +
         with_own_objects(kInstallSchemaSql) + with_own_objects(kRecordPrivilegesSql);
}

// Installs Seshat's schema again, and keeps the result only if it differs. Logs what happens.
inline void repair_schema(Connection& connection, const Logger& logger) {
  Connection::Row before, after;  // the description, and the database's name
  const auto describe = [&](Connection::Row& row) {
    const auto rows =
        connection.query(with_own_objects(kDescribeSchemaQuery) + "; SELECT current_database()");
    if (rows) row = {rows->at(0).at(0), rows->at(1).at(0)};
    return rows ? Result<void>() : rows.error();
  };
  const Result<void> repaired = in_transaction(connection, [&] {
    Result<void> result = describe(before);
    if (result) result = connection.execute(without_event_triggers(install_schema_sql()));
    if (result) result = describe(after);
    return result && before == after ? connection.execute("ROLLBACK AND CHAIN") : result;
  });
  const std::string database = before.empty() ? "" : before.back();
  if (!repaired)
    logger.warn("can't check the schema seshat",
                {{"database", database}, {"reason", repaired.error().text}});
  if (repaired && before != after)
    logger.warn("repaired the schema seshat", {{"database", database}});
}

// Runs kAdjustPrivilegesSql, unless the administrator has dropped PL/pgSQL.
[[nodiscard]] inline Result<void> adjust_privileges(Connection& connection) {
  const auto languages = connection.query("SELECT FROM pg_language WHERE lanname = 'plpgsql'");
  if (!languages) return languages.error();
  if (languages->empty()) return {};
  return in_transaction(connection, [&] {
    return connection.execute(without_event_triggers(
        with_own_objects(kAdjustPrivilegesSql).append(kRecordPrivilegesSql)));
  });
}

// Adjusts the privileges in template0 unless that was done. Any user can copy that database.
[[nodiscard]] inline Result<void> adjust_template0(const PostgresHome& home,
                                                   Connection& control_connection) {
  const auto oids = control_connection.query_ids(
      "SELECT oid FROM pg_database d WHERE datname = 'template0' AND NOT EXISTS (SELECT FROM "
      "pg_shdepend JOIN pg_proc p ON p.oid = objid WHERE dbid = d.oid AND proname = "
      "'pg_logical_emit_message')");
  if (!oids) return oids.error();
  if (oids->empty()) return {};
  const auto connection = open_database_by_oid(home, control_connection, *oids->begin(), {});
  if (!connection) return connection.error();
  const Result<void> adjusted = *connection ? adjust_privileges(**connection) : Result<void>();
  return adjusted ? control_connection.execute("ALTER DATABASE template0 ALLOW_CONNECTIONS false")
                  : adjusted;
}

// Creates Seshat's schema in the database `oid` if it is missing, and waits until this node's server has it.
[[nodiscard]] inline Result<void> ensure_schema(const PostgresHome& home, std::uint64_t oid) {
  const auto connect = [&](UnixSocketPort port) {
    const Connection::Options options{port, "postgres", false, std::chrono::seconds(15)};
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
    // Release 1.2 drops a schema whose sequence is unused. The script fails if another session is faster.
    Result<void> created =
        (*primary)->execute(install_schema_sql() + "SELECT nextval('seshat.outbox_ids')");
    if (exists = has_schema(**primary); exists && !*exists) return created;
    for (int i = 0; i < 150 && (exists = has_schema(**local)) && !*exists; ++i)
      std::this_thread::sleep_for(std::chrono::milliseconds(20));
  }
  if (!exists) return exists.error();
  return *exists ? Result<void>() : Error{"this replica is too far behind"};
}

}  // namespace seshat::postgres

#endif  // SESHAT_ADD_ONS_SQL_POSTGRES_DATABASES_HPP

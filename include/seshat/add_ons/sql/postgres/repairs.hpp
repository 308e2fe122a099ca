// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/postgres/repairs.hpp - undoes a superuser's changes to the roles and databases of Seshat.
//
//   the node is still connected    the primary runs repair_roles_and_databases() every second
//   the node is locked out         the primary restarts, and runs kRegainAccessSql in single-user
//                                  mode, which needs no role (server.hpp)
//
// Both write ordinary WAL, which reaches the replicas through Raft. No repair drops a role, a
// database or a table. databases.hpp repairs the schema `seshat`.
//
// Threads: every function blocks its caller.
#ifndef SESHAT_ADD_ONS_SQL_POSTGRES_REPAIRS_HPP
#define SESHAT_ADD_ONS_SQL_POSTGRES_REPAIRS_HPP

#include <array>
#include <string>
#include <string_view>

#include "seshat/add_ons/sql/postgres/connection.hpp"
#include "seshat/add_ons/sql/postgres/schema.hpp"
#include "seshat/base/log.hpp"
#include "seshat/base/result.hpp"

namespace seshat::postgres {

// Restores what Connection::open() needs, apart from a missing database. Returns a row for each
// change. The node is the bootstrap superuser, whose oid is 10. The limit -2 marks a database whose
// DROP was interrupted.
inline constexpr std::string_view kRegainAccessSql = R"sql(
  UPDATE pg_authid SET rolname = 'renamed_' || gen_random_uuid() WHERE rolname = 'seshat_admin' AND oid <> 10
    RETURNING 'another role had the name seshat_admin; it is now ' || rolname;
  UPDATE pg_authid SET rolname = 'seshat_admin', rolsuper = true, rolcanlogin = true
    WHERE oid = 10 AND NOT (rolname = 'seshat_admin' AND rolsuper AND rolcanlogin) RETURNING 'the role seshat_admin';
  DELETE FROM pg_db_role_setting WHERE setrole = 10 AND (setdatabase <> 0 OR setconfig <> '{"search_path=pg_catalog, pg_temp"}')
    RETURNING 'the settings of seshat_admin';
  UPDATE pg_database SET datname = 'invalid_' || oid WHERE datname = 'postgres' AND datconnlimit = -2
    RETURNING 'the half-dropped database postgres is now ' || datname;
  UPDATE pg_database SET datallowconn = true WHERE datname = 'postgres' AND NOT datallowconn
    RETURNING 'the database postgres allows connections';)sql";

// Single-user mode needs some database, and tries these in turn.
inline constexpr std::array<std::string_view, 4> kDatabasesForRepair = {"template0", "keys",
                                                                        "template1", "postgres"};

// Returns the input for `postgres --single -j` in `database`. An empty line ends a transaction.
// CREATE DATABASE fails harmlessly if the database exists.
[[nodiscard]] inline std::string regain_access_script(const std::string& database) {
  return "SET synchronous_commit = local; SET default_transaction_read_only = off; SET search_path "
         "= pg_catalog; SET statement_timeout = 0; SET exit_on_error = off;\n\n" +
         std::string(kRegainAccessSql) + "\n\nCREATE DATABASE postgres TEMPLATE " + database +
         ";\n\n";
}

// Selects the statements that repair the rest.
// - Background workers, such as pg_cron's, use seshat_admin in users' databases.
// - Three settings would hide the warnings of early_commits.hpp, and one would let all commits skip replication.
inline constexpr std::string_view kRepairStatementsQuery = R"sql(
  SELECT 'CREATE ROLE ' || name FROM unnest('{seshat_keys,seshat_owner}'::text[]) AS name WHERE to_regrole(name) IS NULL
  UNION ALL SELECT 'CREATE EXTENSION plpgsql' WHERE NOT EXISTS (SELECT FROM pg_language WHERE lanname = 'plpgsql')
  UNION ALL SELECT 'CREATE DATABASE keys TEMPLATE template0 ALLOW_CONNECTIONS false' FROM pg_database
    WHERE datname = 'template0' AND NOT EXISTS (SELECT FROM pg_database WHERE datname = 'keys')
  UNION ALL SELECT 'ALTER ROLE seshat_admin SET search_path = pg_catalog, pg_temp'
    WHERE NOT EXISTS (SELECT FROM pg_db_role_setting WHERE setrole = 10)
  UNION ALL SELECT format('ALTER ROLE %s %s RESET %s', coalesce(nullif(setrole, 0)::regrole::text, 'ALL'),
      (SELECT format('IN DATABASE %I', datname) FROM pg_database WHERE oid = setdatabase), split_part(setting, '=', 1))
    FROM pg_db_role_setting, unnest(setconfig) AS setting WHERE setting ~ '^(log_min_messages|log_error_verbosity|lc_messages)='
      OR setting ~ '^synchronous_commit=' AND setdatabase = 0 AND setrole = 0)sql";

// Makes all repairs that `primary` can, and logs each. Returns the last error.
[[nodiscard]] inline Result<void> repair_roles_and_databases(Connection& primary,
                                                             const Logger& logger) {
  const auto report = [&](const std::string& repair) {
    logger.warn(
        "repaired a change of the SQL administrator, because Seshat depends on the old state",
        {{"repair", repair}});
  };
  const auto changes =
      primary.query(std::string(kRegainAccessSql) +
                    "UPDATE pg_authid SET rolname = 'renamed_' || gen_random_uuid() WHERE rolname "
                    "IN ('seshat_keys', 'seshat_owner') AND oid IN (SELECT id FROM " +
                    std::string(kCreatorsQuery) +
                    " AS c WHERE creator < id AND is_unchanged) RETURNING 'a user had made a role "
                    "of Seshat; it is now ' || rolname");
  if (!changes) return changes.error();
  for (const Connection::Row& change : *changes) report(change.at(0));
  const auto statements = primary.query(kRepairStatementsQuery);
  if (!statements) return statements.error();
  Result<void> result;
  for (const Connection::Row& statement : *statements) {
    if (Result<void> executed = primary.execute(statement.at(0)); executed) {
      report(statement[0]);
    } else {
      result = Error{statement[0] + ": " + executed.error().text};
    }
  }
  return result;
}

}  // namespace seshat::postgres

#endif  // SESHAT_ADD_ONS_SQL_POSTGRES_REPAIRS_HPP

// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/removed_commands.hpp - the SQL that replaces the subcommands of `seshat sql` in 1.2.
//
// Threads: any.
#ifndef SESHAT_ADD_ONS_SQL_REMOVED_COMMANDS_HPP
#define SESHAT_ADD_ONS_SQL_REMOVED_COMMANDS_HPP

#include <map>
#include <span>
#include <string>
#include <string_view>

#include "seshat/base/text.hpp"

namespace seshat::sql {

inline constexpr std::string_view kUseSqlAdvice =
    "nothing was done: PostgreSQL is now administered in SQL. Set sql.admin_password, "
    "connect with psql as postgres, and run:";

// Returns the lines for psql that replace a subcommand such as {"keys", "shop", "on"}, or "" for
// other subcommands. The result never has a password from `words`.
[[nodiscard]] inline std::string replacement_sql(std::span<const std::string> words) {
  // $1 and $2 stand for the first two arguments.
  static const std::map<std::string, std::string_view> kReplacements = {
      {"users", "\\du"},
      {"log",
       "CREATE EXTENSION IF NOT EXISTS pg_walinspect;\nSELECT * FROM pg_get_wal_records_info(\n"
       "  greatest((pg_control_checkpoint()).redo_lsn, pg_current_wal_flush_lsn() - 65536),\n"
       "  pg_current_wal_flush_lsn()) ORDER BY start_lsn DESC LIMIT 20;"},
      {"user",
       "CREATE USER $1;\n\\password $1\nCREATE DATABASE $1 OWNER $1;\n"
       "REVOKE CONNECT ON DATABASE $1 FROM PUBLIC;"},
      {"user app", "ALTER ROLE seshat_local RENAME TO app;\n\\password app"},
      {"reader",
       "CREATE USER $1;\n\\password $1\nGRANT CONNECT ON DATABASE $2 TO $1;\n\\connect $2\n"
       "SELECT format('GRANT %s %I TO %s', unnest('{USAGE ON SCHEMA, SELECT ON ALL TABLES IN "
       "SCHEMA, SELECT ON ALL SEQUENCES IN SCHEMA}'::text[]), nspname, $q$$1$q$)\n"
       "  FROM pg_namespace WHERE nspname !~ '^pg_|^(information_schema|seshat)$' \\gexec\n"
       "SELECT format('ALTER DEFAULT PRIVILEGES FOR ROLE %s GRANT %s TO %s', datdba::regrole, "
       "unnest('{USAGE ON SCHEMAS, SELECT ON TABLES, SELECT ON SEQUENCES}'::text[]), $q$$1$q$)\n"
       "  FROM pg_database WHERE datname = current_database() \\gexec"},
      {"operator", "CREATE USER $1 IN ROLE pg_monitor, pg_signal_backend;\n\\password $1"},
      {"keys", "GRANT seshat_keys TO $1;"},
      {"keys off",
       "REVOKE seshat_keys FROM $1;\n"
       "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE pg_has_role(usesysid, "
       "$q$$1$q$::regrole, 'MEMBER') AND usesysid NOT IN (SELECT oid FROM pg_roles WHERE "
       "rolsuper);\n"
       "/* Run that SELECT on each node's sql.replica_addr, too, if you have one.\n"
       "   A user also keeps the keys through a function or view that it has given to "
       "seshat_keys.\n"
       "   So CREATE ROLE nobody, and in each database that the next query lists,\n"
       "   run REASSIGN OWNED BY seshat_keys TO nobody. */\n"
       "SELECT datname FROM pg_database WHERE oid IN (SELECT dbid FROM pg_shdepend\n"
       "  WHERE refobjid = 'seshat_keys'::regrole AND deptype = 'o');"},
      {"group", "CREATE ROLE $1;"},
      {"member", "GRANT $2 TO $1;"},
      {"member off", "REVOKE $2 FROM $1;"},
      {"lock",
       "ALTER ROLE $1 NOLOGIN;\nSELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE "
       "usesysid = $q$$1$q$::regrole;"},
      {"unlock", "ALTER ROLE $1 LOGIN;"},
      {"remove",
       "DROP ROLE $1;\n-- If objects depend on it, these delete them, with their data:\n"
       "-- DROP DATABASE for its databases, and DROP OWNED BY in each other database"},
      {"extension", "\\connect $2\nCREATE EXTENSION $1 CASCADE;"},
      {"extension update", "\\connect $2\nALTER EXTENSION $1 UPDATE;"},
      {"extension drop", "\\connect $2\nDROP EXTENSION $1;"}};
  const std::string action = to_lower(words.front());
  const std::size_t last = words.size() - 1;
  auto found =
      kReplacements.find(action + " " + to_lower(words[action == "user" && last > 1 ? 1 : last]));
  if (found == kReplacements.end()) found = kReplacements.find(action);
  if (found == kReplacements.end()) return {};
  std::string sql;
  for (std::string_view rest = found->second; !rest.empty(); rest.remove_prefix(1)) {
    if (!rest.starts_with("$1") && !rest.starts_with("$2")) {
      sql += rest.front();
      continue;
    }
    rest.remove_prefix(1);
    const std::size_t index = rest.front() - '0';
    sql += '"';
    for (const char c : index <= last ? words[index] : "NAME") sql.append(c == '"' ? 2 : 1, c);
    sql += '"';
  }
  return sql;
}

}  // namespace seshat::sql

#endif  // SESHAT_ADD_ONS_SQL_REMOVED_COMMANDS_HPP

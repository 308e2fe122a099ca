// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/server/old_roles.hpp - keeps the roles that release 1.2 has made from gaining a right.
//
// That release marked its roles as members of seshat_users, seshat_readers, seshat_groups,
// seshat_operator and seshat_stand_ins, and refused some logins that PostgreSQL allows. Those logins
// stay refused until the administrator revokes the membership. A newer cluster has no such roles.
//
// Threads: any.
#ifndef SESHAT_ADD_ONS_SQL_SERVER_OLD_ROLES_HPP
#define SESHAT_ADD_ONS_SQL_SERVER_OLD_ROLES_HPP

#include <string>
#include <string_view>

#include "seshat/add_ons/sql/postgres/schema.hpp"

namespace seshat::sql_server {

// Begins a query, and defines these tables:
//   creators   see postgres::kCreatorsQuery
//   own        the roles seshat_*, apart from those that users could have named
//   old_roles  the marked roles, and all that they have created
[[nodiscard]] inline std::string with_old_roles() {
  return "WITH RECURSIVE creators AS " + std::string(postgres::kCreatorsQuery) + R"sql(,
  own AS (SELECT oid AS id, rolname AS name FROM pg_authid WHERE rolname ~ '^seshat_' AND oid NOT IN (SELECT id FROM creators WHERE creator < id)
    AND (rolname = 'seshat_keys' OR oid NOT IN (SELECT roleid FROM pg_auth_members WHERE admin_option))),
  old_roles AS (
    SELECT member AS id, rolcanlogin OR name = 'seshat_groups' AS is_unlocked
      FROM pg_auth_members JOIN pg_authid r ON r.oid = member JOIN own ON own.id = roleid
      WHERE name IN ('seshat_users', 'seshat_readers', 'seshat_groups', 'seshat_operator')
    UNION SELECT creators.id, is_unlocked FROM old_roles JOIN creators ON creator = old_roles.id) )sql";
}

// Why the role `r` may not enter the database `d`, or NULL. It needs with_old_roles().
inline constexpr std::string_view kOldRoleRefusalSql = R"sql(CASE
  WHEN rolsuper OR rolname = 'seshat_local' AND datdba = 10 THEN NULL
  WHEN pg_has_role(r.oid, (SELECT id FROM own WHERE name = 'seshat_stand_ins'), 'MEMBER') THEN 'this role is for Seshat itself'
  -- An operator is a member of all users. Any query in a user's database can run that user's code.
  WHEN pg_has_role(r.oid, (SELECT id FROM own WHERE name = 'seshat_operator'), 'MEMBER') AND (datname <> 'postgres' OR EXISTS (
      SELECT FROM pg_authid p WHERE pg_has_role(r.oid, p.oid, 'MEMBER') AND (p.rolsuper OR p.rolreplication
        OR p.rolname ~ '^pg_.*_server_' OR p.rolcreaterole AND current_setting('server_version_num')::int < 160000)))
    THEN 'permission denied: an operator may enter only the database postgres, and only if it could not become a superuser. '
      || 'Use the administrator, or a new role with the rights that you need'
  WHEN r.oid IN (SELECT id FROM old_roles GROUP BY id HAVING NOT bool_or(is_unlocked))
      OR current_setting('server_version_num')::int >= 160000 AND (SELECT id FROM own WHERE name = 'seshat_users') IS NOT NULL
        AND rolname <> 'seshat_local' AND r.oid NOT IN (SELECT id FROM old_roles)
        AND NOT EXISTS (SELECT FROM pg_authid WHERE rolsuper AND oid <> 10)
    THEN format('the maker of the role %I is locked or gone', rolname)
  WHEN datname <> 'postgres' AND EXISTS (SELECT FROM old_roles WHERE id IN (r.oid, datdba))
      AND NOT pg_has_role(r.oid, datdba, 'USAGE') AND NOT EXISTS (SELECT FROM aclexplode(datacl)
        WHERE privilege_type = 'CONNECT' AND pg_has_role(r.oid, nullif(grantee, 0), 'USAGE'))
    THEN format('permission denied for this database: its owner must GRANT CONNECT to %I by name', rolname)
  END)sql";

// Runs before a cluster gets its first administrator, and needs with_old_roles(). From then on, a
// role without a creator counts as the administrator's, so users must neither have nor make one.
inline constexpr std::string_view kRestrictCreatorsSql = R"sql(
  UPDATE pg_authid SET rolcreaterole = false, rolcanlogin = rolcanlogin AND oid IN (SELECT id FROM old_roles)
  WHERE oid >= 16384 AND NOT rolbypassrls AND current_setting('server_version_num')::int >= 160000
    AND (SELECT id FROM own WHERE name = 'seshat_users') IS NOT NULL AND NOT EXISTS (SELECT FROM pg_authid WHERE rolsuper AND oid <> 10))sql";

}  // namespace seshat::sql_server

#endif  // SESHAT_ADD_ONS_SQL_SERVER_OLD_ROLES_HPP

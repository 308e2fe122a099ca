// SPDX-License-Identifier: Apache-2.0
// seshat/sql/postgres/schema.hpp - Seshat's roles, and the schema `seshat` that every database has.
//
//   seshat_owner      owns the outbox and the functions, and nothing else
//   seshat_keys       may use the key-value store
//   seshat_users      marks the roles that `seshat sql user` has created
//   seshat_readers    marks read-only users
//   seshat_groups     marks groups
//   seshat_operator   is a member and admin of all users and groups; can see and end any query
//   seshat_stand_ins  marks the roles of operators in users' databases (sql/server/logins.hpp)
//   seshat_nobody     has no rights; it takes over objects that users let seshat_keys own
//
// The schema's functions reach the key-value store through the dblink library, which comes with
// PostgreSQL (sql/server/key_queries.hpp). The functions are registered as members of the built-in
// extension plpgsql. pg_dump omits the members of extensions, so a dump can be restored without
// Seshat.
//
// The schema's version is stored with COMMENT ON SCHEMA. To change the schema, add a step to
// kSchemaMigrations, and raise kGlobalObjectsVersion. A primary upgrades each database before it
// lets a client in.
//
// These scripts also run under `postgres --single -j`, where an empty line ends a transaction.
#ifndef SESHAT_SQL_POSTGRES_SCHEMA_HPP
#define SESHAT_SQL_POSTGRES_SCHEMA_HPP

#include <array>
#include <cstdint>
#include <string>
#include <string_view>

namespace seshat::postgres {

inline constexpr std::string_view kCreateInitialRolesSql = R"sql(
CREATE ROLE seshat_keys;
CREATE ROLE seshat_local LOGIN CREATEDB IN ROLE seshat_keys;
)sql";

// Idempotent SQL script that creates Seshat's roles. If a user-created role already has one of
// these names, the script renames that role. A role counts as user-created if one of its members
// has the ADMIN option.
inline constexpr std::string_view kCreateRolesSql = R"sql(DO $$
DECLARE each record;
BEGIN
  FOR each IN SELECT name, to_regrole(name)::oid AS id
      FROM unnest('{seshat_owner,seshat_users,seshat_readers,seshat_operator,
        seshat_groups,seshat_stand_ins,seshat_nobody}'::text[]) AS name LOOP
    IF EXISTS (SELECT FROM pg_auth_members WHERE roleid = each.id AND admin_option) THEN
      EXECUTE format('ALTER ROLE %I RENAME TO %I', each.name, 'renamed_' || gen_random_uuid());
    END IF;
    IF to_regrole(each.name) IS NULL THEN EXECUTE format('CREATE ROLE %I', each.name); END IF;
  END LOOP;
  GRANT pg_monitor, pg_read_all_data, pg_signal_backend, seshat_nobody TO seshat_operator;
  FOR each IN SELECT rolname FROM pg_roles r WHERE rolcreatedb AND NOT rolsuper
      AND NOT EXISTS (SELECT FROM pg_auth_members WHERE roleid = r.oid) LOOP
    EXECUTE format('GRANT seshat_users TO %I; GRANT %1$I TO seshat_operator', each.rolname);
  END LOOP;
  FOR each IN SELECT member FROM pg_auth_members WHERE roleid = to_regrole('seshat_users') LOOP
    EXECUTE format('GRANT %s TO seshat_operator WITH ADMIN OPTION', each.member::regrole);
  END LOOP;
END $$;
)sql";

// The schema migrations: step n upgrades version n to n + 1. Never change an existing step.
inline constexpr std::array<std::string_view, 2> kSchemaMigrations = {
    R"sql(CREATE SCHEMA seshat;
CREATE SEQUENCE seshat.outbox_ids;
CREATE TABLE seshat.outbox (
  id bigint PRIMARY KEY DEFAULT nextval('seshat.outbox_ids'),
  database integer NOT NULL,
  command text[] NOT NULL,
  size integer NOT NULL,
  origin oid NOT NULL,
  batch bigint,
  error text
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000);
CREATE INDEX outbox_waiting ON seshat.outbox (id) WHERE error IS NULL;
CREATE FUNCTION seshat.links() RETURNS text[] AS '$libdir/dblink', 'dblink_get_connections' LANGUAGE c;
CREATE FUNCTION seshat.link(text, text) RETURNS text AS '$libdir/dblink', 'dblink_connect' LANGUAGE c;
CREATE FUNCTION seshat.send(text, text) RETURNS SETOF record AS '$libdir/dblink', 'dblink_record' LANGUAGE c;
ALTER EXTENSION plpgsql ADD SCHEMA seshat;
ALTER EXTENSION plpgsql ADD SEQUENCE seshat.outbox_ids;
ALTER EXTENSION plpgsql ADD TABLE seshat.outbox;
)sql",
    R"sql(DROP INDEX seshat.outbox_waiting;
ALTER TABLE seshat.outbox DROP CONSTRAINT outbox_pkey, ADD xid bigint NOT NULL DEFAULT 0,
  ADD shard integer NOT NULL DEFAULT 0, ADD part bigint NOT NULL DEFAULT 0, ADD PRIMARY KEY (xid, shard, id),
  SET (vacuum_truncate = off), OWNER TO seshat_owner;
CREATE TABLE seshat.commits (xid bigint, turn bigint, PRIMARY KEY (xid, turn))
  WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000, vacuum_truncate = off);
ALTER TABLE seshat.commits OWNER TO seshat_owner;
ALTER SEQUENCE seshat.outbox_ids OWNER TO seshat_owner;
ALTER EXTENSION plpgsql ADD TABLE seshat.commits;
CREATE FUNCTION seshat.take_turn() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN END';
CREATE CONSTRAINT TRIGGER take_turn AFTER INSERT ON seshat.outbox INITIALLY DEFERRED
  FOR EACH ROW EXECUTE FUNCTION seshat.take_turn();
)sql"};
inline constexpr std::uint64_t kSchemaVersion = kSchemaMigrations.size();

// SQL script that defines the functions of the schema `seshat`. It runs after the migrations.
//
// The functions declare their variables with schema-qualified types, such as pg_catalog.text.
// Otherwise a user could substitute another type through search_path.
//
// Only seshat.connect() runs as the superuser, because dblink requires that. Users can't influence
// this function. It takes no input, and the names in its body are resolved when it is created.
inline constexpr std::string_view kCreateFunctionsSql =
    R"sql(CREATE OR REPLACE FUNCTION seshat.connect() RETURNS text
  SECURITY DEFINER SET search_path = pg_catalog, pg_temp
  RETURN seshat.link('seshat', format('host=%L port=5433 user=keys dbname=keys',
                                      current_setting('unix_socket_directories')));
CREATE OR REPLACE FUNCTION seshat.setting(name text, otherwise text) RETURNS text
  RETURN coalesce(nullif(current_setting(name, true), ''), otherwise);
CREATE OR REPLACE FUNCTION seshat.database() RETURNS integer
  RETURN seshat.setting('seshat.database', '0')::integer;
CREATE OR REPLACE FUNCTION seshat.origin() RETURNS oid STABLE LANGUAGE plpgsql AS $$
BEGIN
  RETURN (SELECT oid FROM pg_database WHERE datname = current_database());
END $$;
CREATE OR REPLACE FUNCTION seshat.encoded(words text[]) RETURNS text LANGUAGE plpgsql AS $$
DECLARE word pg_catalog.text; line pg_catalog.text := '';
BEGIN
  FOREACH word IN ARRAY words LOOP
    IF word IS NULL THEN RAISE 'an argument of the command is NULL' USING ERRCODE = '22004'; END IF;
    line := line || ' x' || encode(convert_to(word, 'UTF8'), 'hex');
  END LOOP;
  RETURN line;
END $$;
CREATE OR REPLACE FUNCTION seshat.ask(verb text, words text[]) RETURNS SETOF text LANGUAGE plpgsql AS $$
BEGIN
  IF NOT coalesce('seshat' = ANY (seshat.links()), false) THEN PERFORM seshat.connect(); END IF;
  RETURN QUERY SELECT convert_from(value, 'UTF8')
    FROM seshat.send('seshat', verb || ' ' || seshat.database() || seshat.encoded(words)) AS reply(value bytea);
END $$;
CREATE OR REPLACE FUNCTION seshat.call(VARIADIC command text[]) RETURNS SETOF text LANGUAGE plpgsql
  SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  RETURN QUERY SELECT seshat.ask('READ', command);
END $$;
CREATE OR REPLACE FUNCTION seshat.at_commit(VARIADIC command text[]) RETURNS void LANGUAGE plpgsql
  SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE here pg_catalog.oid := seshat.origin();
BEGIN
  INSERT INTO seshat.outbox (xid, shard, database, command, size, origin)
    SELECT pg_current_xact_id()::text::bigint, reply::integer, seshat.database(), command,
      octet_length(array_to_string(command, ' ')), here
    FROM seshat.ask(concat_ws(' ', 'AT_COMMIT', here, pg_current_xact_id(), pg_backend_pid(),
                              seshat.setting('seshat.wait', 'on')::boolean), command) AS reply;
END $$;
CREATE OR REPLACE FUNCTION seshat.take_turn() RETURNS trigger LANGUAGE plpgsql
  SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  -- This runs for each row when the transaction commits. One turn is enough for all of them.
  IF NEW.id > seshat.setting('seshat.turn', '0')::bigint THEN
    INSERT INTO seshat.commits
      VALUES (NEW.xid, set_config('seshat.turn', nextval('seshat.outbox_ids')::text, true)::bigint);
  END IF;
  RETURN NULL;
END $$;
CREATE OR REPLACE FUNCTION seshat.forget_errors() RETURNS void
  SECURITY DEFINER SET search_path = pg_catalog, pg_temp
  BEGIN ATOMIC DELETE FROM seshat.outbox WHERE error IS NOT NULL; END;
CREATE OR REPLACE FUNCTION seshat.get(key text) RETURNS text STRICT LANGUAGE sql AS $$
  SELECT seshat.call('GET', key) $$;
CREATE OR REPLACE FUNCTION seshat.hash(key text) RETURNS TABLE (field text, value text) STRICT LANGUAGE sql AS $$
  SELECT reply[i], reply[i + 1] FROM (SELECT ARRAY(SELECT seshat.call('HGETALL', key)) OFFSET 0) AS r(reply),
    generate_series(1, cardinality(reply), 2) AS i $$;
CREATE OR REPLACE FUNCTION seshat.list(key text) RETURNS TABLE (index bigint, value text) STRICT LANGUAGE sql AS $$
  SELECT place - 1, element FROM seshat.call('LRANGE', key, '0', '-1') WITH ORDINALITY AS r(element, place) $$;
CREATE OR REPLACE FUNCTION seshat.set(key text) RETURNS TABLE (member text) STRICT LANGUAGE sql AS $$
  SELECT seshat.call('SMEMBERS', key) $$;
CREATE OR REPLACE FUNCTION seshat.sorted_set(key text) RETURNS TABLE (member text, score float8) STRICT LANGUAGE sql AS $$
  SELECT reply[i], reply[i + 1]::float8
    FROM (SELECT ARRAY(SELECT seshat.call('ZRANGE', key, '0', '-1', 'WITHSCORES')) OFFSET 0) AS r(reply),
    generate_series(1, cardinality(reply), 2) AS i $$;
DO $$
DECLARE each record;
BEGIN
  FOR each IN SELECT oid::regprocedure AS id, prosecdef AND proname <> 'connect' AS is_definer
      FROM pg_proc WHERE pronamespace = 'seshat'::regnamespace LOOP
    IF each.is_definer THEN EXECUTE format('ALTER FUNCTION %s OWNER TO seshat_owner', each.id); END IF;
  END LOOP;
END $$;
REVOKE ALL ON ALL FUNCTIONS IN SCHEMA seshat FROM PUBLIC;
GRANT USAGE ON SCHEMA seshat TO seshat_keys, seshat_owner;
GRANT SELECT ON seshat.outbox TO seshat_keys;
GRANT EXECUTE ON FUNCTION seshat.call, seshat.at_commit, seshat.get, seshat.hash, seshat.list, seshat.set,
  seshat.sorted_set, seshat.forget_errors TO seshat_keys;
GRANT EXECUTE ON FUNCTION seshat.links, seshat.connect, seshat.send, seshat.setting, seshat.database,
  seshat.origin, seshat.encoded, seshat.ask TO seshat_owner;
-- pg_dump leaves out only the privileges that an object had when it joined the extension.
DO $$
DECLARE each record;
BEGIN
  FOR each IN SELECT what, EXISTS (SELECT FROM pg_depend WHERE classid = catalog AND objid = id AND deptype = 'e') AS has_joined
      FROM (SELECT 'SCHEMA seshat', tableoid, oid FROM pg_namespace WHERE nspname = 'seshat'
        UNION ALL SELECT CASE relkind WHEN 'r' THEN 'TABLE ' ELSE 'SEQUENCE ' END || oid::regclass, tableoid, oid
          FROM pg_class WHERE relnamespace = 'seshat'::regnamespace AND relkind IN ('r', 'S')
        UNION ALL SELECT 'FUNCTION ' || oid::regprocedure, tableoid, oid
          FROM pg_proc WHERE pronamespace = 'seshat'::regnamespace) AS objects(what, catalog, id) LOOP
    IF each.has_joined THEN EXECUTE 'ALTER EXTENSION plpgsql DROP ' || each.what; END IF;
    EXECUTE 'ALTER EXTENSION plpgsql ADD ' || each.what;
  END LOOP;
END $$;
)sql";

// Idempotent script that adjusts two privileges:
// - Users may not call pg_logical_emit_message(). With it, they could write a WAL record of over
//   1 GB, which PostgreSQL 15 can't replay.
// - The database's owner may use the schema `seshat`. Otherwise vacuumdb would fail, because it
//   refers to every table by name.
// Both changes are recorded in pg_init_privs, so that pg_dump leaves them out.
inline constexpr std::string_view kAdjustPrivilegesSql = R"sql(DO $$ DECLARE id regprocedure; BEGIN
  FOR id IN SELECT oid FROM pg_proc
      WHERE proname = 'pg_logical_emit_message' AND oid < 16384 AND proacl IS NULL LOOP
    EXECUTE format('REVOKE ALL ON FUNCTION %s FROM PUBLIC; GRANT EXECUTE ON FUNCTION %1$s TO seshat_owner', id);
    INSERT INTO pg_init_privs SELECT oid, tableoid, 0, 'i', proacl FROM pg_proc WHERE oid = id;
  END LOOP;
  IF NOT has_schema_privilege('pg_database_owner', 'seshat', 'USAGE') THEN
    GRANT USAGE ON SCHEMA seshat TO pg_database_owner;
    UPDATE pg_init_privs SET initprivs = nspacl FROM pg_namespace n
      WHERE nspname = 'seshat' AND (objoid, classoid) = (n.oid, n.tableoid);
  END IF;
END $$;
)sql";

// Subquery that lists the stand-in roles. When an operator connects to a user's database, the
// session runs under a stand-in role. That role has only the rights of the database's owner
// (sql/server/logins.hpp). Each row has three oids: the stand-in role, the operator, and the
// database's owner.
inline constexpr std::string_view kStandInRolesQuery = R"sql((
  SELECT member AS id, oids[1]::int8 AS operator, oids[2]::int8 AS owner
  FROM pg_auth_members, regexp_match(pg_get_userbyid(member), '^seshat_(\d{1,10})_(\d{1,10})$') AS oids
  WHERE roleid = to_regrole('seshat_stand_ins')) AS stand_ins)sql";

// Returns an SQL expression for the oid of the role with which a session has logged in. The session
// is a row of pg_stat_get_activity().
[[nodiscard]] inline std::string login_role_oid_sql() {
  return "coalesce((SELECT operator FROM " + std::string(kStandInRolesQuery) +
         " WHERE id = usesysid), usesysid::int8)";
}

// Subquery for the oids of the roles that `seshat sql` has created, including seshat_local.
inline constexpr std::string_view kSeshatCreatedRolesQuery =
    "(SELECT member FROM pg_auth_members WHERE roleid IN (SELECT oid FROM pg_authid WHERE rolname "
    "IN ('seshat_users', 'seshat_readers', 'seshat_operator')))";

// Returns an SQL condition that is true if a session may stay connected. The session is a row of
// pg_stat_get_activity().
//
// From PostgreSQL 16 on, users can create roles. Such a role may stay connected only while its
// creator may connect. The creator is the user to whom the superuser (oid 10) has granted the ADMIN
// option on the role.
[[nodiscard]] inline std::string allowed_session_condition_sql() {
  return login_role_oid_sql() +
         " IN (WITH RECURSIVE admitted AS (SELECT oid FROM pg_authid WHERE rolcanlogin AND "
         "(current_setting('server_version_num')::int < 160000 OR oid IN " +
         std::string(kSeshatCreatedRolesQuery) +
         ") UNION SELECT roleid FROM pg_auth_members, admitted WHERE member = admitted.oid AND "
         "admin_option AND grantor = 10) SELECT oid::int8 FROM admitted JOIN pg_authid USING (oid) "
         "WHERE rolcanlogin)";
}

// Query for the version of the schema `seshat`, which is stored with COMMENT ON SCHEMA. A schema
// without a comment has version 1.
inline constexpr std::string_view kSchemaVersionQuery =
    "SELECT coalesce(obj_description('seshat'::regnamespace, 'pg_namespace'), '1')";
// The version of Seshat's server-wide objects in PostgreSQL: its roles and the database template0.
// A release of Seshat accepts a stored version that is higher than its own.
inline constexpr std::uint64_t kGlobalObjectsVersion = 3;
inline constexpr std::string_view kGlobalObjectsVersionQuery =
    "SELECT coalesce(shobj_description('seshat_keys'::regrole, 'pg_authid'), '1')";

// Returns the script that upgrades a database's schema from `version`, in one transaction. Version
// 0 means that the database has no schema yet.
[[nodiscard]] inline std::string schema_upgrade_sql(std::uint64_t version) {
  std::string script;
  for (; version < kSchemaVersion; ++version) script += kSchemaMigrations.at(version);
  return script.append(kCreateFunctionsSql).append(kAdjustPrivilegesSql) +
         "COMMENT ON SCHEMA seshat IS '" + std::to_string(kSchemaVersion) + "';\n";
}

// Returns the SQL that ends an upgrade to kGlobalObjectsVersion. It records the version and
// restricts access:
//  - The placeholder database `keys` refuses connections, so that tools skip it.
//  - Users may create nothing in the database `postgres`. Operators have their full privileges
//    there, and a malicious object could run code with those privileges.
[[nodiscard]] inline std::string finish_global_objects_upgrade_sql() {
  return "ALTER DATABASE keys ALLOW_CONNECTIONS false; ALTER DATABASE template0 ALLOW_CONNECTIONS "
         "false; REVOKE TEMPORARY ON DATABASE postgres FROM PUBLIC; COMMENT ON ROLE seshat_keys IS "
         "'" +
         std::to_string(kGlobalObjectsVersion) + "';\n";
}

// SQL script that creates the initial databases. Run it after adding Seshat's schema to template1.
inline constexpr std::string_view kCreateInitialDatabasesSql = R"sql(
DROP DATABASE postgres;

CREATE DATABASE postgres STRATEGY file_copy;

CREATE DATABASE app OWNER seshat_local STRATEGY file_copy;

CREATE DATABASE keys STRATEGY file_copy;

)sql";

}  // namespace seshat::postgres

#endif  // SESHAT_SQL_POSTGRES_SCHEMA_HPP

// SPDX-License-Identifier: Apache-2.0
// seshat/sql/postgres/schema.hpp - Seshat's roles, and the schema `seshat` with the key functions.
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
// A database gets the schema when a statement first names one of its functions.
#ifndef SESHAT_SQL_POSTGRES_SCHEMA_HPP
#define SESHAT_SQL_POSTGRES_SCHEMA_HPP

#include <cstdint>
#include <string>
#include <string_view>

#include "seshat/base/text.hpp"

namespace seshat::postgres {

// SQL script that follows initdb. It runs under `postgres --single -j`, where an empty line ends a
// transaction. The first primary adds the rest (databases.hpp).
inline constexpr std::string_view kInitialSql = R"sql(
CREATE ROLE seshat_keys;
CREATE ROLE seshat_users;
CREATE ROLE seshat_local LOGIN CREATEDB IN ROLE seshat_keys, seshat_users;

CREATE DATABASE app OWNER seshat_local STRATEGY file_copy;

CREATE DATABASE keys ALLOW_CONNECTIONS false STRATEGY file_copy;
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
  FOR each IN SELECT member FROM pg_auth_members WHERE roleid = to_regrole('seshat_users') LOOP
    EXECUTE format('GRANT %s TO seshat_operator WITH ADMIN OPTION', each.member::regrole);
  END LOOP;
  -- Operators have all their rights in this database, so users may plant no code there.
  REVOKE TEMPORARY ON DATABASE postgres FROM PUBLIC;
END $$;
)sql";

// The version of the schema, which is stored with COMMENT ON SCHEMA. All releases so far have 2.
inline constexpr std::uint64_t kSchemaVersion = 2;

// SQL script that creates the schema `seshat`. Run kHideTablesSql after it.
//
// The functions declare their variables with schema-qualified types, such as pg_catalog.text.
// Otherwise a user could substitute another type through search_path.
//
// Only seshat.connect() runs as the superuser, because dblink requires that. Users can't influence
// this function. It takes no input, and the names in its body are resolved when it is created.
inline constexpr std::string_view kCreateSchemaSql = R"sql(CREATE SCHEMA seshat;
COMMENT ON SCHEMA seshat IS '2';
CREATE SEQUENCE seshat.outbox_ids;
CREATE TABLE seshat.outbox (id bigint DEFAULT nextval('seshat.outbox_ids'), database integer NOT NULL,
  command text[] NOT NULL, size integer NOT NULL, origin oid NOT NULL, batch bigint, error text,
  xid bigint, shard integer, part bigint NOT NULL DEFAULT 0, PRIMARY KEY (xid, shard, id))
  WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000, vacuum_truncate = off);
CREATE TABLE seshat.commits (xid bigint, turn bigint, PRIMARY KEY (xid, turn))
  WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000, vacuum_truncate = off);
CREATE FUNCTION seshat.links() RETURNS text[] AS '$libdir/dblink', 'dblink_get_connections' LANGUAGE c;
CREATE FUNCTION seshat.link(text, text) RETURNS text AS '$libdir/dblink', 'dblink_connect' LANGUAGE c;
CREATE FUNCTION seshat.send(text, text) RETURNS SETOF record AS '$libdir/dblink', 'dblink_record' LANGUAGE c;
CREATE FUNCTION seshat.connect() RETURNS text
  SECURITY DEFINER SET search_path = pg_catalog, pg_temp
  RETURN seshat.link('seshat', format('host=%L port=5433 user=keys dbname=keys',
                                      current_setting('unix_socket_directories')));
CREATE FUNCTION seshat.setting(name text, otherwise text) RETURNS text
  RETURN coalesce(nullif(current_setting(name, true), ''), otherwise);
CREATE FUNCTION seshat.database() RETURNS integer
  RETURN seshat.setting('seshat.database', '0')::integer;
CREATE FUNCTION seshat.origin() RETURNS oid STABLE LANGUAGE plpgsql AS $$
BEGIN
  RETURN (SELECT oid FROM pg_database WHERE datname = current_database());
END $$;
CREATE FUNCTION seshat.encoded(words text[]) RETURNS text LANGUAGE plpgsql AS $$
DECLARE word pg_catalog.text; line pg_catalog.text := '';
BEGIN
  FOREACH word IN ARRAY words LOOP
    IF word IS NULL THEN RAISE 'an argument of the command is NULL' USING ERRCODE = '22004'; END IF;
    line := line || ' x' || encode(convert_to(word, 'UTF8'), 'hex');
  END LOOP;
  RETURN line;
END $$;
CREATE FUNCTION seshat.ask(verb text, words text[]) RETURNS SETOF text LANGUAGE plpgsql AS $$
BEGIN
  IF NOT coalesce('seshat' = ANY (seshat.links()), false) THEN PERFORM seshat.connect(); END IF;
  RETURN QUERY SELECT convert_from(value, 'UTF8')
    FROM seshat.send('seshat', verb || ' ' || seshat.database() || seshat.encoded(words)) AS reply(value bytea);
END $$;
CREATE FUNCTION seshat.call(VARIADIC command text[]) RETURNS SETOF text LANGUAGE plpgsql
  SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  RETURN QUERY SELECT seshat.ask('READ', command);
END $$;
CREATE FUNCTION seshat.at_commit(VARIADIC command text[]) RETURNS void LANGUAGE plpgsql
  SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE here pg_catalog.oid := seshat.origin();
BEGIN
  INSERT INTO seshat.outbox (xid, shard, database, command, size, origin)
    SELECT pg_current_xact_id()::text::bigint, reply::integer, seshat.database(), command,
      octet_length(array_to_string(command, ' ')), here
    FROM seshat.ask(concat_ws(' ', 'AT_COMMIT', here, pg_current_xact_id(), pg_backend_pid(),
                              seshat.setting('seshat.wait', 'on')::boolean), command) AS reply;
END $$;
CREATE FUNCTION seshat.take_turn() RETURNS trigger LANGUAGE plpgsql
  SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  -- This runs for each row when the transaction commits. One turn is enough for all of them.
  IF NEW.id > seshat.setting('seshat.turn', '0')::bigint THEN
    INSERT INTO seshat.commits
      VALUES (NEW.xid, set_config('seshat.turn', nextval('seshat.outbox_ids')::text, true)::bigint);
  END IF;
  RETURN NULL;
END $$;
CREATE CONSTRAINT TRIGGER take_turn AFTER INSERT ON seshat.outbox INITIALLY DEFERRED
  FOR EACH ROW EXECUTE FUNCTION seshat.take_turn();
CREATE FUNCTION seshat.forget_errors() RETURNS void
  SECURITY DEFINER SET search_path = pg_catalog, pg_temp
  BEGIN ATOMIC DELETE FROM seshat.outbox WHERE error IS NOT NULL; END;
CREATE FUNCTION seshat.get(key text) RETURNS text STRICT LANGUAGE sql AS $$
  SELECT seshat.call('GET', key) $$;
CREATE FUNCTION seshat.hash(key text) RETURNS TABLE (field text, value text) STRICT LANGUAGE sql AS $$
  SELECT reply[i], reply[i + 1] FROM (SELECT ARRAY(SELECT seshat.call('HGETALL', key)) OFFSET 0) AS r(reply),
    generate_series(1, cardinality(reply), 2) AS i $$;
CREATE FUNCTION seshat.list(key text) RETURNS TABLE (index bigint, value text) STRICT LANGUAGE sql AS $$
  SELECT place - 1, element FROM seshat.call('LRANGE', key, '0', '-1') WITH ORDINALITY AS r(element, place) $$;
CREATE FUNCTION seshat.set(key text) RETURNS TABLE (member text) STRICT LANGUAGE sql AS $$
  SELECT seshat.call('SMEMBERS', key) $$;
CREATE FUNCTION seshat.sorted_set(key text) RETURNS TABLE (member text, score float8) STRICT LANGUAGE sql AS $$
  SELECT reply[i], reply[i + 1]::float8
    FROM (SELECT ARRAY(SELECT seshat.call('ZRANGE', key, '0', '-1', 'WITHSCORES')) OFFSET 0) AS r(reply),
    generate_series(1, cardinality(reply), 2) AS i $$;
REVOKE ALL ON ALL FUNCTIONS IN SCHEMA seshat FROM PUBLIC;
GRANT USAGE ON SCHEMA seshat TO seshat_keys, seshat_owner;
GRANT EXECUTE ON FUNCTION seshat.call, seshat.at_commit, seshat.get, seshat.hash, seshat.list, seshat.set,
  seshat.sorted_set, seshat.forget_errors TO seshat_keys;
GRANT EXECUTE ON FUNCTION seshat.links, seshat.connect, seshat.send, seshat.setting, seshat.database,
  seshat.origin, seshat.encoded, seshat.ask TO seshat_owner;
-- pg_dump leaves out only the privileges that an object had when it joined the extension.
DO $$
DECLARE each record;
BEGIN
  FOR each IN SELECT 'SCHEMA seshat' AS what, false AS needs_owner
      UNION ALL VALUES ('SEQUENCE seshat.outbox_ids', true), ('TABLE seshat.outbox', true), ('TABLE seshat.commits', true)
      UNION ALL SELECT 'FUNCTION ' || oid::regprocedure, prosecdef AND proname <> 'connect'
        FROM pg_proc WHERE pronamespace = 'seshat'::regnamespace LOOP
    IF each.needs_owner THEN EXECUTE format('ALTER %s OWNER TO seshat_owner', each.what); END IF;
    EXECUTE 'ALTER EXTENSION plpgsql ADD ' || each.what;
  END LOOP;
END $$;
)sql";

// Returns whether `text` contains a name such as seshat.get or "seshat"."outbox".
[[nodiscard]] inline bool names_key_function(std::string_view text) {
  for (std::size_t dot = text.find('.', 6); dot != text.npos; dot = text.find('.', dot + 1)) {
    const std::size_t end = dot > 6 && text[dot - 1] == '"' ? dot - 1 : dot;
    if (!equals_ignoring_case(text.substr(end - 6, 6), "seshat")) continue;
    const std::string rest =
        to_lower(text.substr(dot + (text.substr(dot, 2) == ".\"" ? 2 : 1), 16));
    for (const char* name : {"at_commit", "call", "forget_errors", "get", "hash", "list", "outbox",
                             "set", "sorted_set"}) {
      if (rest.substr(0, rest.find_first_not_of("abcdefghijklmnopqrstuvwxyz_")) == name)
        return true;
    }
  }
  return false;
}

// Idempotent script that moves the tables to information_schema, where schema tools do not look.
// Views keep the old names. A prepared transaction could block the move, and
// so postpones it. The trigger must also fire for a loader with session_replication_role = replica.
inline constexpr std::string_view kHideTablesSql = R"sql(DO $$ DECLARE each name; BEGIN
  FOR each IN SELECT relname FROM pg_class WHERE relnamespace = to_regnamespace('seshat') AND relkind = 'r'
      AND relname IN ('outbox', 'commits') AND current_database() NOT IN (SELECT database FROM pg_prepared_xacts) LOOP
    IF each = 'outbox' THEN ALTER TABLE seshat.outbox ENABLE ALWAYS TRIGGER take_turn; END IF;
    EXECUTE format('ALTER TABLE seshat.%s RENAME TO seshat_%1$s; ALTER TABLE seshat.seshat_%1$s SET SCHEMA information_schema;
      CREATE VIEW seshat.%1$s AS TABLE information_schema.seshat_%1$s; ALTER VIEW seshat.%1$s OWNER TO seshat_owner', each);
    IF each = 'outbox' THEN GRANT SELECT ON seshat.outbox TO seshat_keys; END IF;
    EXECUTE 'ALTER EXTENSION plpgsql ADD VIEW seshat.' || each;
  END LOOP;
END $$;
)sql";

// Script that drops a schema from release 1.1, unless anything suggests that the database uses keys.
inline constexpr std::string_view kDropUnusedSchemaSql = R"sql(DO $$ DECLARE each record; BEGIN
  IF (SELECT is_called FROM seshat.outbox_ids) OR EXISTS (SELECT FROM pg_prepared_xacts)
    OR EXISTS (SELECT FROM pg_proc WHERE pronamespace <> 'seshat'::regnamespace AND concat(prosrc, proconfig) ~* 'seshat')
    OR (SELECT datdba <> 10 AND pg_has_role(datdba, 'seshat_keys', 'MEMBER') FROM pg_database WHERE datname = current_database())
  THEN RETURN; END IF;
  DROP TRIGGER take_turn ON information_schema.seshat_outbox;
  FOR each IN SELECT type, string_agg(identity, ', ') AS names,
        string_agg(format('ALTER EXTENSION plpgsql DROP %s %s;', type, identity), '') AS releases
      FROM pg_depend, pg_identify_object(classid, objid, 0)
      WHERE deptype = 'e' AND identity ~ '^(seshat($|\.)|information_schema\.seshat_)' AND type <> 'type'
      GROUP BY type ORDER BY array_position('{function,view,table,sequence,schema}', type) LOOP
    EXECUTE format('%s DROP %s %s', each.releases, each.type, each.names);
  END LOOP;
EXCEPTION WHEN OTHERS THEN RETURN;  -- for example, a user's view depends on a function
END $$;
)sql";

// Idempotent script that takes two rights from users:
// - With pg_logical_emit_message(), they could write a WAL record of over 1 GB, which PostgreSQL 15
//   can't replay. This change is recorded in pg_init_privs, so that pg_dump leaves it out.
// - Release 1.1 let the database's owner drop extensions that it could not create again.
inline constexpr std::string_view kAdjustPrivilegesSql = R"sql(DO $$ DECLARE id regprocedure; BEGIN
  FOR id IN SELECT oid FROM pg_proc
      WHERE proname = 'pg_logical_emit_message' AND oid < 16384 AND proacl IS NULL LOOP
    EXECUTE format('REVOKE ALL ON FUNCTION %s FROM PUBLIC; GRANT EXECUTE ON FUNCTION %1$s TO seshat_owner', id);
    INSERT INTO pg_init_privs SELECT oid, tableoid, 0, 'i', proacl FROM pg_proc WHERE oid = id;
  END LOOP;
  UPDATE pg_extension SET extowner = 10 WHERE extowner = 'pg_database_owner'::regrole
    AND NOT EXISTS (SELECT FROM pg_prepared_xacts);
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

// Subquery for the creator of each role. Since PostgreSQL 16, the bootstrap superuser (oid 10)
// grants a creator the ADMIN option and nothing else. Roles that a superuser creates have no row.
inline constexpr std::string_view kCreatorsQuery =
    "(SELECT member AS creator, roleid FROM pg_auth_members m WHERE admin_option AND grantor = 10 "
    "AND to_jsonb(m) ->> 'set_option' = 'false') AS creators";
inline constexpr std::string_view kHasAdministratorSql =
    "EXISTS (SELECT FROM pg_authid WHERE rolsuper AND oid <> 10)";

// Returns a subquery for the oids of the roles that meet `condition`, and of all that they have created.
[[nodiscard]] inline std::string role_family_sql(const std::string& condition) {
  return "(WITH RECURSIVE tree AS (SELECT oid FROM pg_authid WHERE " + condition +
         " UNION SELECT roleid FROM tree, " + std::string(kCreatorsQuery) +
         " WHERE creator = tree.oid) TABLE tree)";
}

// Returns an SQL condition that is true if `role` is a superuser, or could make itself one.
[[nodiscard]] inline std::string is_privileged_sql(const std::string& role) {
  return "EXISTS (SELECT FROM pg_authid p WHERE (rolsuper OR rolreplication OR rolname ~ "
         "'^pg_.*_server_' OR "
         "rolcreaterole AND current_setting('server_version_num')::int < 160000) AND pg_has_role(" +
         role + ", p.oid, 'MEMBER'))";
}

// Returns an SQL condition that is true if a session may stay connected. The session is a row of
// pg_stat_get_activity(). A role that a user has created is locked together with that user. A role
// without a creator is the administrator's, if there is one.
[[nodiscard]] inline std::string allowed_session_condition_sql() {
  return login_role_oid_sql() +
         " IN (SELECT oid::int8 FROM pg_authid WHERE rolcanlogin AND oid IN " +
         role_family_sql(
             "CASE WHEN oid IN " + std::string(kSeshatCreatedRolesQuery) +
             " THEN rolcanlogin ELSE current_setting('server_version_num')::int < 160000 OR " +
             std::string(kHasAdministratorSql) + " AND oid NOT IN (SELECT roleid FROM " +
             std::string(kCreatorsQuery) + ") END") +
         ")";
}

}  // namespace seshat::postgres

#endif  // SESHAT_SQL_POSTGRES_SCHEMA_HPP

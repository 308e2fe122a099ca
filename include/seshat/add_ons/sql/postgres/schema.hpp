// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/postgres/schema.hpp - Seshat's roles, and the schema `seshat` with the key functions.
//
//   seshat_admin   the node itself; it is the bootstrap superuser, whose oid is 10
//   seshat_owner   runs the functions, and may change the outbox's rows
//   seshat_keys    may use the key-value store
//   seshat_local   is for clients without a password
//
// The schema's functions reach the key-value store through the dblink library, which comes with
// PostgreSQL (sql/server/key_queries.hpp). The functions are registered as members of the built-in
// extension plpgsql. pg_dump omits the members of extensions, so a dump can be restored without
// Seshat.
//
// A database gets the schema when a statement first names one of its functions.
#ifndef SESHAT_ADD_ONS_SQL_POSTGRES_SCHEMA_HPP
#define SESHAT_ADD_ONS_SQL_POSTGRES_SCHEMA_HPP

#include <string>
#include <string_view>

#include "seshat/base/text.hpp"

namespace seshat::postgres {

// SQL script that follows initdb. It runs under `postgres --single -j`, where an empty line ends a
// transaction. The first primary adds the rest (databases.hpp).
inline constexpr std::string_view kInitialSql = R"sql(
CREATE ROLE seshat_keys;
CREATE ROLE seshat_owner;
CREATE ROLE seshat_local LOGIN CREATEDB IN ROLE seshat_keys;
ALTER ROLE seshat_admin SET search_path = pg_catalog, pg_temp;

CREATE DATABASE app OWNER seshat_local STRATEGY file_copy;

CREATE DATABASE keys ALLOW_CONNECTIONS false STRATEGY file_copy;
)sql";

// Subquery for the roles that ordinary users have created. Since PostgreSQL 16, the bootstrap
// superuser grants a role's creator the ADMIN option and nothing else.
inline constexpr std::string_view kCreatorsQuery =
    R"sql((SELECT member AS creator, roleid AS id, to_jsonb(m) ->> 'inherit_option' = 'false' AS is_unchanged
  FROM pg_auth_members m WHERE admin_option AND grantor = 10 AND to_jsonb(m) ->> 'set_option' = 'false'))sql";

// Condition for a row of pg_database: a login would not wait, as it does for a prepared rename.
inline constexpr std::string_view kCanBeOpenedSql =
    R"sql(datallowconn AND oid NOT IN (SELECT objid FROM pg_locks WHERE classid = 'pg_database'::regclass AND mode = 'AccessExclusiveLock'))sql";

// Subquery for the oids of the members of plpgsql that PostgreSQL has not put there. Only the
// owner of plpgsql can add members.
inline constexpr std::string_view kOwnObjectsQuery =
    R"sql((SELECT objid FROM pg_depend, pg_extension e, pg_language l
  WHERE deptype = 'e' AND refobjid = e.oid AND extname = 'plpgsql' AND lanname = 'plpgsql' AND extowner IN (SELECT oid FROM pg_authid WHERE rolsuper)
    AND objid NOT IN (l.oid, lanplcallfoid, laninline, lanvalidator)))sql";

// SQL script that creates the schema `seshat`, or repairs it: it restores names, definitions,
// owners and grants, and keeps all rows. It fails if a user has a schema of that name. The setting
// seshat.objects must have the result of kOwnObjectsQuery, as an array.
//
// The tables are in information_schema, where schema tools do not look. The trigger must also fire
// for a loader with session_replication_role = replica. Release 1.2 expects the comment '2'.
//
// The functions declare their variables with schema-qualified types, such as pg_catalog.text.
// Otherwise a user could substitute another type through search_path.
//
// Only seshat.connect() runs as the superuser, because dblink requires that. Users can't influence
// this function. It takes no input, and the names in its body are resolved when it is created.
inline constexpr std::string_view kInstallSchemaSql = R"sql(DO $$
DECLARE each record; own oid[] := current_setting('seshat.objects');
BEGIN
  IF EXISTS (SELECT FROM pg_extension JOIN pg_authid r ON r.oid = extowner WHERE extname = 'plpgsql' AND NOT rolsuper) THEN
    RAISE 'the extension plpgsql belongs to a user: drop it, or if you trust that user, make it a superuser and restart the node';
  END IF;
  WITH taken AS (UPDATE pg_extension SET extowner = 10 WHERE extname = 'plpgsql' AND extowner <> 10 RETURNING oid)  -- its owner may lose SUPERUSER
    DELETE FROM pg_shdepend USING taken, pg_database d WHERE objid = taken.oid AND dbid = d.oid AND datname = current_database();
  CREATE SCHEMA IF NOT EXISTS information_schema;
  ALTER SCHEMA information_schema OWNER TO CURRENT_USER;
  FOR each IN SELECT oid FROM pg_class WHERE relnamespace = 'information_schema'::regnamespace AND relname ~ '^seshat_(outbox|commits)$' AND oid <> ALL (own) LOOP
    EXECUTE format('ALTER TABLE %s RENAME TO %I', each.oid::regclass, 'renamed_' || gen_random_uuid());
  END LOOP;
  SELECT nspname INTO each FROM pg_namespace WHERE oid = ANY (own);
  IF NOT FOUND THEN CREATE SCHEMA seshat;
  ELSIF each.nspname <> 'seshat' THEN EXECUTE format('ALTER SCHEMA %I RENAME TO seshat', each.nspname);
  END IF;
  -- The number of columns tells the outbox from the commits.
  FOR each IN SELECT oid, relname, relnamespace::regnamespace::text AS place,
        CASE relkind WHEN 'r' THEN 'information_schema' ELSE 'seshat' END AS right_place,
        CASE relkind WHEN 'r' THEN 'seshat_' ELSE '' END
          || CASE WHEN relkind = 'S' THEN 'outbox_ids' WHEN relnatts < 10 THEN 'commits' ELSE 'outbox' END AS right_name
      FROM pg_class WHERE oid = ANY (own) ORDER BY relkind LOOP
    IF each.relname <> each.right_name THEN EXECUTE format('ALTER TABLE %s RENAME TO %s', each.oid::regclass, each.right_name); END IF;
    IF each.place <> each.right_place THEN EXECUTE format('ALTER TABLE %s SET SCHEMA %s', each.oid::regclass, each.right_place); END IF;
  END LOOP;
  FOR each IN SELECT * FROM (SELECT oid, attname, (CASE WHEN relnatts < 10 THEN '{xid,turn}'
        ELSE '{id,database,command,size,origin,batch,error,xid,shard,part}' END::text[])[attnum] AS right_name
      FROM pg_class JOIN pg_attribute ON attrelid = oid WHERE oid = ANY (own) AND relkind <> 'S' AND NOT attisdropped) AS columns
      WHERE attname <> right_name LOOP
    EXECUTE format('ALTER TABLE %s RENAME %I TO %I', each.oid::regclass, each.attname, each.right_name);
  END LOOP;
END $$;
ALTER SCHEMA seshat OWNER TO CURRENT_USER;
COMMENT ON SCHEMA seshat IS '2';
CREATE SEQUENCE IF NOT EXISTS seshat.outbox_ids;
CREATE TABLE IF NOT EXISTS information_schema.seshat_outbox (id bigint DEFAULT nextval('seshat.outbox_ids'),
  database integer NOT NULL, command text[] NOT NULL, size integer NOT NULL, origin oid NOT NULL, batch bigint, error text,
  xid bigint, shard integer, part bigint NOT NULL DEFAULT 0, PRIMARY KEY (xid, shard, id))
  WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000, vacuum_truncate = off);
CREATE TABLE IF NOT EXISTS information_schema.seshat_commits (xid bigint, turn bigint, PRIMARY KEY (xid, turn))
  WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000, vacuum_truncate = off);
DO $$ BEGIN
  IF to_regclass('seshat.outbox') IS NULL THEN CREATE VIEW seshat.outbox AS TABLE information_schema.seshat_outbox; END IF;
  IF to_regclass('seshat.commits') IS NULL THEN CREATE VIEW seshat.commits AS TABLE information_schema.seshat_commits; END IF;
END $$;
CREATE OR REPLACE FUNCTION seshat.links() RETURNS text[] AS '$libdir/dblink', 'dblink_get_connections' LANGUAGE c;
CREATE OR REPLACE FUNCTION seshat.link(text, text) RETURNS text AS '$libdir/dblink', 'dblink_connect' LANGUAGE c;
CREATE OR REPLACE FUNCTION seshat.send(text, text) RETURNS SETOF record AS '$libdir/dblink', 'dblink_record' LANGUAGE c;
CREATE OR REPLACE FUNCTION seshat.connect() RETURNS text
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
  BEGIN ATOMIC DELETE FROM information_schema.seshat_outbox WHERE error IS NOT NULL; END;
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
DECLARE each record; own oid[] := current_setting('seshat.objects'); outbox regclass := 'information_schema.seshat_outbox';
  -- Only the functions that this script has just written. Others may be somebody's trap.
  functions oid[] := ARRAY(SELECT oid FROM pg_proc WHERE pronamespace = 'seshat'::regnamespace AND xmin = pg_current_xact_id()::xid);
  relations regclass[] := '{seshat.outbox_ids,seshat.outbox,seshat.commits,information_schema.seshat_outbox,information_schema.seshat_commits}';
BEGIN
  IF EXISTS (SELECT FROM pg_class WHERE oid = ANY (relations[4:5]) AND oid <> ALL (own) AND relowner <> 10) THEN RAISE 'a user has just made a table of Seshat'; END IF;
  IF NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = outbox AND tgname = 'take_turn') THEN
    CREATE CONSTRAINT TRIGGER take_turn AFTER INSERT ON information_schema.seshat_outbox INITIALLY DEFERRED
      FOR EACH ROW EXECUTE FUNCTION seshat.take_turn();
  END IF;
  IF EXISTS (SELECT FROM pg_trigger WHERE tgrelid = outbox AND tgname = 'take_turn' AND tgenabled <> 'A' AND tgtype & 24 = 0) THEN  -- the node's DELETE and UPDATE must fire none
    ALTER TABLE information_schema.seshat_outbox ENABLE ALWAYS TRIGGER take_turn;
  END IF;
  FOR each IN SELECT oid, oid::regprocedure AS name, prosecdef AND proname <> 'connect' AS runs_as_owner FROM pg_proc WHERE oid = ANY (functions) LOOP
    EXECUTE format('ALTER FUNCTION %s OWNER TO %s', each.name, CASE WHEN each.runs_as_owner THEN 'seshat_owner' ELSE 'CURRENT_USER' END);
    IF each.oid <> ALL (own) THEN EXECUTE format('REVOKE ALL ON FUNCTION %s FROM PUBLIC', each.name); END IF;
    IF each.runs_as_owner THEN EXECUTE format('GRANT ALL ON FUNCTION %s TO seshat_owner', each.name); END IF;
  END LOOP;
  FOR each IN SELECT oid::regclass AS name, relowner, relrowsecurity,
      CASE relkind WHEN 'r' THEN 10::regrole ELSE 'seshat_owner' END AS owner FROM pg_class WHERE oid = ANY (relations) LOOP
    IF each.relrowsecurity THEN EXECUTE format('ALTER TABLE %s DISABLE ROW LEVEL SECURITY', each.name); END IF;
    CONTINUE WHEN each.owner = 10 AND each.relowner NOT IN (SELECT oid FROM pg_authid WHERE rolsuper);  -- a user's code would run as the new owner
    IF each.relowner <> each.owner THEN EXECUTE format('ALTER TABLE %s OWNER TO %s', each.name, each.owner); END IF;
    EXECUTE format('GRANT %s ON %s TO seshat_owner', CASE each.owner WHEN 10 THEN 'SELECT, INSERT, UPDATE, DELETE' ELSE 'ALL' END, each.name);
  END LOOP;
  -- What the administrator has revoked from seshat_keys stays revoked. So only a new object or role gets a grant.
  FOR each IN SELECT 'seshat'::regnamespace::oid AS id, 'USAGE ON SCHEMA seshat' AS what
      UNION ALL SELECT 'seshat.outbox'::regclass, 'SELECT ON seshat.outbox'
      UNION ALL SELECT oid, 'EXECUTE ON FUNCTION ' || oid::regprocedure FROM pg_proc
        WHERE oid = ANY (functions) AND proname ~ '^(call|at_commit|get|hash|list|set|sorted_set|forget_errors)$' LOOP
    IF each.id <> ALL (own) OR obj_description(relations[1], 'pg_class') <> 'seshat_keys'::regrole::oid::text THEN EXECUTE format('GRANT %s TO seshat_keys', each.what); END IF;
  END LOOP;
  EXECUTE format('COMMENT ON SEQUENCE seshat.outbox_ids IS %L; GRANT USAGE ON SCHEMA seshat TO seshat_owner', 'seshat_keys'::regrole::oid);
  IF NOT has_table_privilege('seshat_owner', 'pg_database', 'SELECT') THEN GRANT SELECT ON pg_database TO seshat_owner; END IF;
  GRANT EXECUTE ON FUNCTION seshat.links, seshat.connect, seshat.send, seshat.setting, seshat.database,
    seshat.origin, seshat.encoded, seshat.ask TO seshat_owner;
  FOR each IN SELECT oid::regprocedure AS name FROM pg_proc WHERE proname = 'pg_logical_emit_message' AND oid < 16384
      AND NOT has_function_privilege('seshat_owner', oid, 'EXECUTE') LOOP
    EXECUTE format('GRANT EXECUTE ON FUNCTION %s TO seshat_owner', each.name);
  END LOOP;
  FOR each IN SELECT 'seshat'::regnamespace::oid AS id, 'SCHEMA seshat' AS what
      UNION ALL SELECT oid, 'FUNCTION ' || oid::regprocedure FROM pg_proc WHERE oid = ANY (functions)
      UNION ALL SELECT oid, CASE relkind WHEN 'S' THEN 'SEQUENCE ' WHEN 'v' THEN 'VIEW ' ELSE 'TABLE ' END || oid::regclass
        FROM pg_class WHERE oid = ANY (relations) LOOP
    IF each.id <> ALL (own) THEN EXECUTE 'ALTER EXTENSION plpgsql ADD ' || each.what; END IF;
  END LOOP;
END $$;
)sql";

// pg_dump leaves out the privileges in pg_init_privs. This script puts there what Seshat has granted,
// so that a dump has just the administrator's changes. It needs seshat.objects, too.
inline constexpr std::string_view kRecordPrivilegesSql = R"sql(
WITH wanted AS (SELECT id, class, own, coalesce(nullif(ARRAY(SELECT a FROM unnest(acl) a WHERE a::text ~ '^seshat_(admin|owner)=')
      || ARRAY(SELECT makeaclitem(oid, owner, for_keys, false) FROM pg_authid WHERE rolname = 'seshat_keys' AND for_keys IS NOT NULL), '{}'), acl) AS acl
    FROM CAST(current_setting('seshat.objects') AS oid[]) AS own, LATERAL (
      SELECT oid, tableoid, nspacl, nspowner, 'USAGE' FROM pg_namespace WHERE oid = ANY (own)
      UNION ALL SELECT oid, tableoid, relacl, relowner, CASE relname WHEN 'outbox' THEN 'SELECT' END FROM pg_class WHERE oid = ANY (own)
      UNION ALL SELECT oid, tableoid, proacl, proowner, CASE WHEN proname ~ '^(call|at_commit|get|hash|list|set|sorted_set|forget_errors)$' THEN 'EXECUTE' END
        FROM pg_proc WHERE oid = ANY (own) OR proname = 'pg_logical_emit_message' AND oid < 16384) AS objects(id, class, acl, owner, for_keys)),
  changed AS (UPDATE pg_init_privs SET initprivs = acl FROM wanted WHERE (objoid, classoid, objsubid) = (id, class, 0) AND acl <> initprivs)
INSERT INTO pg_init_privs SELECT id, class, 0, CASE WHEN id = ANY (own) THEN 'e' ELSE 'i' END, acl FROM wanted
  WHERE acl IS NOT NULL AND (id, class) NOT IN (SELECT objoid, classoid FROM pg_init_privs WHERE objoid = id);)sql";

// Selects one text that describes all that kInstallSchemaSql sets. It needs seshat.objects, too.
inline constexpr std::string_view kDescribeSchemaQuery =
    R"sql(SELECT string_agg(line, ' ' ORDER BY line)
  FROM CAST(current_setting('seshat.objects') AS oid[]) AS own, LATERAL (
    SELECT concat(nspname, nspowner, nspacl, has_table_privilege('seshat_owner', 'pg_database', 'SELECT')) FROM pg_namespace WHERE oid = ANY (own) OR nspname = 'information_schema'
    UNION ALL SELECT concat(pg_get_functiondef(oid), proowner, coalesce(proacl, acldefault('f', proowner))) FROM pg_proc
      WHERE oid = ANY (own) AND prokind = 'f' OR proname = 'pg_logical_emit_message' AND oid < 16384
    UNION ALL SELECT concat(oid::regclass, relowner, relrowsecurity, obj_description(oid, 'pg_class'), coalesce(relacl, acldefault(CASE relkind WHEN 'S' THEN 's' ELSE 'r' END::"char", relowner)),
        ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = c.oid ORDER BY attnum),
        ARRAY(SELECT tgenabled FROM pg_trigger WHERE tgrelid = c.oid ORDER BY tgname)) FROM pg_class c WHERE oid = ANY (own)
  ) AS lines(line))sql";

// Returns whether `text` refers to Seshat's schema, as seshat.get, "seshat"."outbox" or a dump's grant
// does. A setting such as seshat.wait does not count.
[[nodiscard]] inline bool names_key_function(std::string_view text) {
  // "N SCHEMA" matches both ON SCHEMA and IN SCHEMA.
  for (const char* name : {"N SCHEMA seshat ", "N SCHEMA seshat;", "N SCHEMA \"seshat\"",
                           "seshat_outbox", "seshat_commits"})
    if (text.find(name) != text.npos) return true;
  for (std::size_t dot = text.find('.', 6); dot != text.npos; dot = text.find('.', dot + 1)) {
    const std::size_t end = dot > 6 && text[dot - 1] == '"' ? dot - 1 : dot;
    if (!equals_ignoring_case(text.substr(end - 6, 6), "seshat")) continue;
    std::string rest = to_lower(text.substr(dot + 1, 16));
    std::erase(rest, '"');
    const std::size_t size = rest.find_first_not_of("abcdefghijklmnopqrstuvwxyz_0123456789");
    for (const std::string_view name : split(
             "at_commit call commits forget_errors get hash list outbox outbox_ids set sorted_set "
             "ask( connect( database( encoded( link( links( origin( send( setting( take_turn(",
             " "))
      if (rest.substr(0, size) == name || rest.substr(0, size + 1) == name) return true;
  }
  return false;
}

// Returns whether the error `text` could come from damage to Seshat's schema.
[[nodiscard]] inline bool names_schema(std::string_view text) {
  using std::string_view_literals::operator""sv;
  return names_key_function(text) || text.find("schema \"seshat\"") != text.npos ||
         text.find("schema seshat\0"sv) != text.npos;
}

// Idempotent script that takes three rights from users:
// - With pg_logical_emit_message(), they could write a WAL record of over 1 GB, which PostgreSQL 15
//   can't replay.
// - Release 1.1 let the database's owner drop extensions that it could not create again.
// - Release 1.2 gave the tables to seshat_owner, which could plant a trigger for the node to run.
//   ALTER TABLE would wait for a user's locks, so this changes the catalog. It skips a table to which
//   somebody has attached code, or still may, because that code would run as the new owner. PostgreSQL's own
//   functions and operators count as code, too, unless they are immutable, written in C, and get neither an oid nor a whole row.
inline constexpr std::string_view kAdjustPrivilegesSql =
    R"sql(DO $$ DECLARE id regprocedure; t regclass; BEGIN
  FOR t IN SELECT oid FROM pg_class WHERE oid = ANY (current_setting('seshat.objects')::oid[]) AND relkind = 'r' AND relowner = to_regrole('seshat_owner') LOOP
    CONTINUE WHEN EXISTS (SELECT FROM pg_trigger WHERE tgrelid = t AND tgenabled IN ('A', 'R') AND tgtype & 24 <> 0 UNION ALL SELECT FROM pg_rewrite WHERE ev_class = t
      UNION ALL SELECT FROM pg_constraint WHERE conrelid = t AND contype IN ('f', 'x') UNION ALL SELECT FROM pg_inherits WHERE t IN (inhrelid, inhparent)
      UNION ALL SELECT FROM (SELECT indexrelid, concat(indexprs, indpred) FROM pg_index WHERE indrelid = t UNION ALL SELECT oid, conbin::text FROM pg_constraint WHERE conrelid = t AND contype = 'c') AS x(object, tree)
        WHERE tree ~ ':varattno 0 ' OR EXISTS (SELECT FROM regexp_matches(tree, 'funcid (\d+)', 'g') m JOIN pg_proc p ON p.oid = m[1]::oid WHERE prolang <> 12 OR provolatile <> 'i' OR 'oid'::regtype = ANY (proargtypes) AND NOT proleakproof)
          OR object IN (SELECT objid FROM pg_depend WHERE refclassid NOT IN ('pg_class'::regclass, 'pg_constraint'::regclass))
      UNION ALL SELECT FROM pg_statistic_ext WHERE stxrelid = t AND stxexprs IS NOT NULL UNION ALL SELECT FROM pg_attribute WHERE attrelid = t AND (atttypid >= 10000 OR attgenerated <> '')
      UNION ALL SELECT FROM pg_cast JOIN pg_type y ON castsource IN (y.oid, typarray) WHERE typrelid = t  -- anybody can cast to a type of their own, which the node never uses
        AND casttarget IN (SELECT z.oid FROM pg_type z JOIN pg_authid r ON r.oid = z.typowner WHERE rolsuper)
      UNION ALL SELECT FROM pg_locks JOIN pg_database d ON d.oid = database WHERE datname = current_database() AND relation = t AND pid IS NULL AND mode ~ '^(Share|Exclusive|AccessExclusive)');
    EXECUTE format('REVOKE ALL ON %s FROM seshat_owner; GRANT SELECT, INSERT, UPDATE, DELETE ON %1$s TO seshat_owner', t);
    UPDATE pg_class SET relowner = 10, relacl = replace(relacl::text, '/seshat_owner', '/seshat_admin')::aclitem[] WHERE oid = t;
    UPDATE pg_class SET relowner = 10 WHERE relowner = 'seshat_owner'::regrole AND relkind IN ('i', 't');
    UPDATE pg_type SET typowner = 10 WHERE oid IN (SELECT oid FROM pg_type WHERE typowner = 'seshat_owner'::regrole FOR UPDATE SKIP LOCKED);
    UPDATE pg_shdepend SET deptype = 'a' WHERE objid = t AND deptype = 'o' AND dbid = (SELECT oid FROM pg_database WHERE datname = current_database());
  END LOOP;
  FOR id IN SELECT oid FROM pg_proc
      WHERE proname = 'pg_logical_emit_message' AND oid < 16384 AND proacl IS NULL LOOP
    EXECUTE format('REVOKE ALL ON FUNCTION %s FROM PUBLIC; GRANT EXECUTE ON FUNCTION %1$s TO seshat_owner', id);
  END LOOP;
  UPDATE pg_extension SET extowner = 10 WHERE extowner = 'pg_database_owner'::regrole AND extname <> 'plpgsql'  -- see kOwnObjectsQuery
    AND NOT EXISTS (SELECT FROM pg_prepared_xacts);
END $$;
)sql";

}  // namespace seshat::postgres

#endif  // SESHAT_ADD_ONS_SQL_POSTGRES_SCHEMA_HPP

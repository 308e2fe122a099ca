// seshat/postgres/schema.hpp - what a new database gets: its first roles, and the schema `seshat`.
//
// The functions reach the keys through dblink's library, which comes with PostgreSQL
// (sql_server/key_queries.hpp). They are members of the extension plpgsql, which every database has.
// So pg_dump leaves them out, and a dump can be restored anywhere.
//
// These scripts are for `postgres --single -j`: an empty line ends a transaction.
#ifndef SESHAT_POSTGRES_SCHEMA_HPP
#define SESHAT_POSTGRES_SCHEMA_HPP

#include <string_view>

namespace seshat::postgres {

// For template1, before kSchema.
inline constexpr std::string_view kRoles = R"sql(
CREATE ROLE seshat_keys;
CREATE ROLE seshat_local LOGIN CREATEDB IN ROLE seshat_keys;

)sql";

// For template0 and template1, from which all other databases are made.
inline constexpr std::string_view kSchema = R"sql(
CREATE SCHEMA seshat;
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
CREATE FUNCTION seshat.database() RETURNS integer LANGUAGE sql AS $$
  SELECT coalesce(nullif(current_setting('seshat.database', true), ''), '0')::integer $$;
CREATE FUNCTION seshat.origin() RETURNS oid STABLE LANGUAGE sql AS $$
  SELECT oid FROM pg_database WHERE datname = current_database() $$;
CREATE FUNCTION seshat.encoded(words text[]) RETURNS text LANGUAGE plpgsql AS $$
DECLARE word text; line text := '';
BEGIN
  FOREACH word IN ARRAY words LOOP
    IF word IS NULL THEN RAISE 'an argument of the command is NULL' USING ERRCODE = '22004'; END IF;
    line := line || ' x' || encode(convert_to(word, 'UTF8'), 'hex');
  END LOOP;
  RETURN line;
END $$;
CREATE FUNCTION seshat.ask(verb text, words text[]) RETURNS SETOF text LANGUAGE plpgsql AS $$
BEGIN
  IF NOT coalesce('seshat' = ANY (seshat.links()), false) THEN
    PERFORM seshat.link('seshat', format('host=%L port=5433 user=keys dbname=keys',
                                         current_setting('unix_socket_directories')));
  END IF;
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
DECLARE key text; here oid := seshat.origin();
BEGIN
  -- The node watches this outbox from the next statement on, for as long as this lock is held.
  LOCK TABLE seshat.outbox IN ROW EXCLUSIVE MODE;
  FOR key IN SELECT seshat.ask('AT_COMMIT ' || here, command) ORDER BY 1 LOOP
    BEGIN
      PERFORM pg_advisory_xact_lock(hashtextextended(key, seshat.database()));
    EXCEPTION WHEN out_of_memory THEN
      RAISE 'at_commit locks each key, and there is no room for more locks' USING ERRCODE = '53200',
        HINT = 'Use smaller transactions, or raise max_locks_per_transaction in sql.settings.';
    END;
  END LOOP;
  INSERT INTO seshat.outbox (database, command, size, origin)
    VALUES (seshat.database(), command, octet_length(array_to_string(command, ' ')), here);
END $$;
CREATE FUNCTION seshat.forget_errors() RETURNS void LANGUAGE sql
  SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
  DELETE FROM seshat.outbox WHERE error IS NOT NULL $$;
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
GRANT USAGE ON SCHEMA seshat TO seshat_keys;
GRANT SELECT ON seshat.outbox TO seshat_keys;
GRANT EXECUTE ON FUNCTION seshat.call, seshat.at_commit, seshat.get, seshat.hash, seshat.list, seshat.set,
  seshat.sorted_set, seshat.forget_errors TO seshat_keys;
ALTER EXTENSION plpgsql ADD SCHEMA seshat;
ALTER EXTENSION plpgsql ADD SEQUENCE seshat.outbox_ids;
ALTER EXTENSION plpgsql ADD TABLE seshat.outbox;
DO $$
DECLARE member regprocedure;
BEGIN
  FOR member IN SELECT oid FROM pg_proc WHERE pronamespace = 'seshat'::regnamespace LOOP
    EXECUTE format('ALTER EXTENSION plpgsql ADD FUNCTION %s', member);
  END LOOP;
END $$;

)sql";

// For template1, after kSchema.
inline constexpr std::string_view kDatabases = R"sql(
DROP DATABASE postgres;

CREATE DATABASE postgres STRATEGY file_copy;

CREATE DATABASE app OWNER seshat_local STRATEGY file_copy;

CREATE DATABASE keys STRATEGY file_copy;

REVOKE ALL ON DATABASE keys FROM PUBLIC;
GRANT CONNECT ON DATABASE keys TO seshat_keys;

)sql";

}  // namespace seshat::postgres

#endif  // SESHAT_POSTGRES_SCHEMA_HPP

"""The owner of a cluster gets an ordinary PostgreSQL."""

import contextlib
import threading

import pytest
from backups import done, refused

from .basics_test import contains, refusal, same
from .cluster import ADMIN, WITH_ADMIN, paused, require
from .copies_test import CALM
from .users_test import PASSWORD, add

SCHEMAS = "SELECT nspname FROM pg_namespace WHERE nspname !~ '^pg_|^information_schema$' ORDER BY 1"
TABLES = "SELECT tablename FROM pg_tables WHERE schemaname NOT IN ('pg_catalog', 'information_schema')"


@pytest.mark.waits
def test_the_administrator(start_cluster):
    """a superuser works as in PostgreSQL, and neither users nor the Redis port can become one"""
    cluster = start_cluster(1, WITH_ADMIN)
    node = cluster.primary()
    shop = add(node, "user", "shop")
    check_roles_and_templates(node, shop)
    check_empty_databases(node, shop)
    check_refused_accidents(node)
    check_redis_port(node, shop)
    same((node.count(PASSWORD), PASSWORD in str(node.redis("CONFIG", "GET", "*"))), (0, False))
    node.stop()
    del node.settings["sql.admin_password"]
    cluster.write_configs()
    node.start()
    contains(refusal(cluster.primary(), "SELECT", **ADMIN), "sql.admin_password")
    same(node.sql("SELECT seshat.get('calls')", **shop), [("2",)])


def check_roles_and_templates(node, shop):
    contains(refusal(node, "SELECT", **{**ADMIN, "password": "wrong"}), "authentication failed")
    node.sql("CREATE EXTENSION earthdistance CASCADE", **{**ADMIN, "dbname": "template1"})
    node.sql(f"CREATE ROLE web LOGIN PASSWORD '{PASSWORD}'", "CREATE ROLE team", "GRANT web TO team WITH ADMIN OPTION", "CREATE DATABASE site", **ADMIN)
    web = {**shop, "user": "web", "dbname": "site"}
    node.sql("SELECT ll_to_earth(0, 0)", **web)
    for login in {**shop, "dbname": "site"}, {**web, "dbname": "shop"}:
        contains(refusal(node, "SELECT", **login), "GRANT CONNECT")
    contains(refusal(node, "CREATE ROLE mine", **shop), "permission denied")
    node.sql("SET statement_timeout = '20s'", "VACUUM FULL pg_authid", **ADMIN)


def check_empty_databases(node, shop):
    node.sql("CREATE DATABASE fresh TEMPLATE template0", **shop)
    node.sql("CREATE DATABASE early", **ADMIN)
    node.sql("GRANT CONNECT ON DATABASE early TO shop", "GRANT CREATE ON SCHEMA public TO shop", **{**ADMIN, "dbname": "early"})
    node.sql("CREATE FUNCTION f() RETURNS text LANGUAGE plpgsql AS $$ BEGIN RETURN seshat.get('none'); END $$", **{**shop, "dbname": "early"})
    done(node.seshat("sql", "keys", "shop", "on"))
    same(node.sql("SELECT f()", **{**shop, "dbname": "early"}), [(None,)])
    for database in ("app", "postgres", "shop", "fresh"):
        same(node.sql(SCHEMAS, **{**ADMIN, "dbname": database}), [("public",)])
    node.sql("CREATE FUNCTION trap() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'ran as %', current_user; END $$", **shop)
    node.sql("CREATE EVENT TRIGGER trap ON ddl_command_start EXECUTE FUNCTION trap()", **{**ADMIN, "dbname": "shop"})
    node.sql("BEGIN ISOLATION LEVEL SERIALIZABLE", "SELECT 1", """SELECT "seshat"."at_commit"('INCR', 'calls')""", "COMMIT", **shop)
    node.sql("SET session_replication_role = replica", "SELECT SESHAT.AT_COMMIT('INCR', 'calls')", **ADMIN)
    same((node.redis("GET", "calls"), node.sql(TABLES, **shop)), (b"2", []))
    assert "seshat" not in done(node.run_tool("pg_dump", "shop"))
    contains(refusal(node, "CREATE SCHEMA seshat", "SELECT seshat.get('k')", **{**shop, "dbname": "fresh"}), "does not exist")


def check_refused_accidents(node):
    contains(refusal(node, "ALTER SYSTEM SET synchronous_standby_names = ''", **ADMIN), "use sql.settings on all nodes")
    contains(refusal(node, "SET allow_in_place_tablespaces = on", "CREATE TABLESPACE t LOCATION ''", **ADMIN), "--no-tablespaces")
    contains(refusal(node, "DROP DATABASE postgres (FORCE)", **{**ADMIN, "dbname": "app"}), "canceling")
    contains(refusal(node, "DROP ROLE seshat_readers", **ADMIN), "cannot be dropped")
    node.sql("ALTER ROLE ALL SET synchronous_commit = off", "ALTER DATABASE postgres ALLOW_CONNECTIONS false", **{**ADMIN, "dbname": "app"})
    require(lambda: node.try_sql("SHOW synchronous_commit", **ADMIN) == [("on",)], "both changes are undone")
    node.sql("ALTER ROLE ALL SET session_preload_libraries = missing", **ADMIN)
    done(node.seshat("sql", "users"))  # it opens a new connection
    node.sql("ALTER ROLE ALL RESET session_preload_libraries", **ADMIN, options="-c session_preload_libraries=")


def check_redis_port(node, shop):
    operator = {**add(node, "operator", "ops"), "dbname": "postgres"}
    contains(refusal(node, "SET ROLE postgres", **operator), "permission denied")
    contains(refusal(node, "SELECT", **{**operator, "dbname": "site"}), "could become a superuser")
    same(node.redis("CONFIG", "SET", "sql.admin_password", "mine")[:3], b"ERR")
    for words in ("user postgres", "member shop postgres on", "lock postgres", "remove postgres --force"):
        refused(node.seshat("sql", *words.split()))
    done(node.seshat("sql", "group", "staff"))
    for grant, revoke in (("ALTER ROLE shop SUPERUSER", "ALTER ROLE shop NOSUPERUSER"),
                          ("GRANT pg_execute_server_program TO shop", "REVOKE pg_execute_server_program FROM shop")):  # fmt: skip
        node.sql(grant, **ADMIN)
        contains(refused(node.seshat("sql", "user", "shop")), "rights of a superuser")
        contains(refusal(node, "SELECT", **operator), "could become a superuser")
        node.sql(revoke, **ADMIN)
    node.sql("ALTER DATABASE site OWNER TO staff", "ALTER ROLE seshat_local SUPERUSER", **ADMIN)
    contains(refusal(node, "SELECT", **{**shop, "user": "web", "dbname": "site"}), "GRANT CONNECT")
    contains(refused(node.seshat("sql", "user", "app")), "rights of a superuser")
    node.sql("GRANT postgres TO staff", **ADMIN)
    contains(refused(node.seshat("sql", "member", "shop", "staff", "on")), "rights of a superuser")


@pytest.mark.long
def test_accidents_lose_no_commit(start_cluster):
    """the cluster survives a quiet log, the end of all sessions, rewritten catalogs, and a replica that was promoted by hand"""
    cluster = start_cluster(3, {**CALM, **WITH_ADMIN})
    primary = cluster.await_healthy()
    primary.sql("CREATE TABLE t (a int)", **ADMIN)
    with contextlib.closing(primary.connect(options="-c log_min_messages=fatal", **ADMIN)) as client:
        writer = threading.Thread(target=client.cursor().execute, args=["INSERT INTO t VALUES (1)"])
        with paused([node.process.pid for node in cluster.replicas()]):
            writer.start()
            require(lambda: primary.superuser("SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"), "it waits")
            writer.join(0.3)
            assert writer.is_alive(), "a commit was acknowledged without a majority"
        writer.join()
    done(primary.run_tool("vacuumdb", "--all", "--full"))
    done(primary.run_tool("reindexdb", "--system", "postgres"))
    replica = cluster.replicas()[0]
    require(lambda: replica.try_sql("SELECT pg_promote()", replica=True, **ADMIN) or replica.count("state=cloning") > 1, "it is promoted")
    primary.try_sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE pid <> pg_backend_pid()", **ADMIN)
    require(lambda: primary.try_sql("INSERT INTO t VALUES (2) RETURNING a", **ADMIN), "commits continue")
    same(cluster.await_equal("SELECT DISTINCT a FROM t ORDER BY a", **ADMIN), [(1,), (2,)])

"""The owner of a cluster gets an ordinary PostgreSQL."""

import contextlib
import re
import subprocess
import threading

import psycopg2
import pytest
from backups import done, refused, seshat

from .basics_test import contains, refusal, same
from .cluster import ADMIN, HOST, WITH_ADMIN, paused, require
from .copies_test import CALM, restart
from .users_test import PASSWORD

SCHEMAS = "SELECT nspname FROM pg_namespace WHERE nspname !~ '^pg_|^information_schema$' ORDER BY 1"
TABLES = "SELECT tablename FROM pg_tables WHERE schemaname NOT IN ('pg_catalog', 'information_schema')"


@pytest.mark.waits
@pytest.mark.nightly
def test_the_administrator(start_cluster):
    """a superuser works as in PostgreSQL, and neither users nor the Redis port can become one"""
    cluster = start_cluster(1, WITH_ADMIN)
    node = cluster.primary()
    shop = node.add_user("shop")
    check_roles_and_templates(node, shop)
    check_empty_databases(node, shop)
    check_refused_accidents(node)
    check_redis_port(node)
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
    contains(refusal(node, "SELECT", **{**web, "dbname": "shop"}), "CONNECT privilege")
    contains(refusal(node, "CREATE ROLE mine", **shop), "permission denied")
    node.sql("SET statement_timeout = '20s'", "VACUUM FULL pg_authid", **ADMIN)


def check_empty_databases(node, shop):
    node.sql("CREATE DATABASE fresh TEMPLATE template0", **shop)
    node.sql("GRANT seshat_keys TO shop", **ADMIN)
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
    node.sql("ALTER ROLE ALL SET synchronous_commit = off", "ALTER DATABASE postgres ALLOW_CONNECTIONS false", **{**ADMIN, "dbname": "app"})
    require(lambda: node.try_sql("SHOW synchronous_commit", **ADMIN) == [("on",)], "both changes are undone")
    node.sql("ALTER ROLE ALL SET session_preload_libraries = missing", **ADMIN)
    done(node.seshat("backup", node.disk / "backup"))  # it opens new connections
    node.sql("ALTER ROLE ALL RESET session_preload_libraries", **ADMIN, options="-c session_preload_libraries=")


def check_redis_port(node):
    """It changes nothing, and the SQL that it prints works."""
    state = lambda: node.sql("SELECT ARRAY(SELECT r::text FROM pg_authid r), ARRAY(SELECT m::text FROM pg_auth_members m)", **ADMIN)  # noqa: E731
    before = state()
    same(node.redis("CONFIG", "SET", "sql.admin_password", "mine")[:3], b"ERR")
    for words in "USER app hunter2", "USER blog hunter2", "READER r shop hunter2", "OPERATOR o hunter2", "KEYS shop OFF", "REMOVE web FORCE":
        reply = node.redis("SESHAT.SQL", *words.split()).decode()
        assert reply.startswith("ERR nothing was done") and "hunter2" not in reply
    same((state(), node.count("hunter2")), (before, 0))

    def follow(words):
        script = refused(node.seshat("sql", *words.split())).split("run:\n")[1]
        script = re.sub(r"\\password (.*)", rf"ALTER ROLE \1 PASSWORD '{PASSWORD}';", script)
        return done(subprocess.run(["psql", "-X", "-v", "ON_ERROR_STOP=1", f"host={HOST} port={node.sql_port} user=postgres password={PASSWORD}"],
                                   input=script, capture_output=True, text=True, check=False))  # fmt: skip

    for words in ("users", "user app", "user Blog", "reader report Blog", "operator ops", "keys Blog on", "group staff", "member report staff on",
                  "extension pageinspect Blog", "extension pageinspect Blog update", "extension pageinspect Blog drop"):  # fmt: skip
        follow(words)
    contains(follow("log"), "(20 rows)")
    blog = {"user": "Blog", "dbname": "Blog", "password": PASSWORD}
    node.sql("CREATE SCHEMA more", "CREATE TABLE more.t AS SELECT seshat.get('calls')", "CREATE SEQUENCE ids", **blog)
    same(node.sql("TABLE more.t", **{**blog, "user": "report"}), [("2",)])
    done(node.run_tool("pg_dump", "Blog", user="report"))
    contains(refusal(node, "SELECT", **{**blog, "user": "app"}), "permission denied")
    node.sql("GRANT CREATE ON SCHEMA more TO seshat_keys", "CREATE FUNCTION more.kept() RETURNS text SECURITY DEFINER RETURN seshat.get('calls')",
             "ALTER FUNCTION more.kept OWNER TO seshat_keys", **blog)  # fmt: skip
    with contextlib.closing(node.connect(**blog, options="-c role=seshat_keys")) as session:
        contains(follow("keys Blog off"), "Blog\n(1 row)")
        with pytest.raises(psycopg2.OperationalError):
            session.cursor().execute("SELECT seshat.get('calls')")
    node.sql("CREATE ROLE nobody", "REASSIGN OWNED BY seshat_keys TO nobody", **{**ADMIN, "dbname": "Blog"})
    contains(refusal(node, "SELECT more.kept()", **blog), "permission denied")
    for words in "member report staff off", "lock report", "unlock report", "remove staff --force":
        follow(words)


@pytest.mark.waits
def test_the_password(start_cluster):
    """it can be a hash in a file, no log has it, and an old one does not come back"""
    cluster = start_cluster(1, {"sql.admin_password": "the first", "sql.settings": "log_statement = all"})
    node, file = cluster.primary(), cluster.directory / "password"

    def passwords_after_restart(**settings):
        node.settings = {f"sql.{name}": str(value) for name, value in settings.items()}
        cluster.write_configs()
        restart(node)
        cluster.primary()
        return [each for each in ("the first", "by hand", "hashed") if node.try_sql("SELECT", **{**ADMIN, "password": each})]

    assert "the first" not in node.postgres_log() + node.log.read_text()
    node.sql("ALTER ROLE postgres PASSWORD 'the first'", **{**ADMIN, "password": "the first"})  # another salt, as 1.2 sets it
    same(passwords_after_restart(admin_password="the first"), ["the first"])
    same(node.count("was changed after sql.admin_password"), 0)
    [(hashed,)] = node.sql("ALTER ROLE postgres PASSWORD 'by hand'", "CREATE ROLE r PASSWORD 'hashed'",
                           "SELECT rolpassword FROM pg_authid WHERE rolname = 'r'", **{**ADMIN, "password": "the first"})  # fmt: skip
    same(passwords_after_restart(admin_password="the first"), ["by hand"])
    same(node.count("was changed after sql.admin_password"), 1)
    node.sql("CREATE TABLE audit (tag text)", "CREATE FUNCTION audit() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO audit VALUES (tg_tag); END $$",
             "CREATE EVENT TRIGGER audit ON ddl_command_end EXECUTE FUNCTION audit()", "ALTER EVENT TRIGGER audit ENABLE ALWAYS",
             **{**ADMIN, "password": "by hand"})  # fmt: skip
    file.write_text(hashed + "\n")
    same(passwords_after_restart(admin_password_file=file), ["hashed"])
    same(passwords_after_restart(admin_password="the first"), ["hashed"])  # as on a node with the old setting
    node.sql("ALTER ROLE postgres NOLOGIN", **{**ADMIN, "password": "hashed"})
    require(lambda: node.try_sql("SELECT", **{**ADMIN, "password": "hashed"}), "the only superuser can log in again")
    contains(seshat("doctor", "--sql.enabled=true", "--sql.admin_password", hashed[:-5]).stdout, "no complete SCRAM hash")


@pytest.mark.waits
def test_the_log(start_cluster):
    """PostgreSQL's log has every statement of users, none of the node, and a bounded size"""
    cluster = start_cluster(1, {"sql.settings": "log_statement = all; log_connections = on", "sql.max_log_mb": 8})
    node = cluster.primary()
    statements = [*(f"SELECT {n}" for n in range(300)), "SELECT /* timeline */ 1", "/* password */ SELECT 2", f"SELECT '{'x' * 100_000}'"]
    node.sql(*statements)
    require(lambda: re.findall(r"\[\d+\] LOG:  statement: (.*)", node.postgres_log()) == statements, "the log has these statements")
    for _ in range(20):
        node.sql(f"SELECT /* {'x' * 1_000_000} */")
    node.sql("SELECT 'the last'")
    require(lambda: "the last" in node.postgres_log(), "the log continues")
    assert len(node.postgres_log()) < 12 << 20 and "were lost" not in node.postgres_log()
    pids = [node.sql("SELECT pg_backend_pid()")[0][0] for _ in range(40)]
    require(lambda: all(node.count(f"pid={pid}") for pid in pids), "the node's log has the address of each login")


@pytest.mark.long
def test_a_former_primary_drops_its_slots(start_cluster):
    cluster = start_cluster(3, {**CALM, **WITH_ADMIN})
    old, new = cluster.await_healthy(), cluster.replicas()[0]
    old.sql("SELECT pg_create_physical_replication_slot('forgotten', true)", **ADMIN)
    done(new.seshat("transfer-leader", new.id, "--timeout", 60))
    same(cluster.await_equal("SELECT FROM pg_replication_slots WHERE slot_name = 'forgotten'", **ADMIN), [])
    same(old.count("slot=forgotten"), 1)


@pytest.mark.long
@pytest.mark.alone
def test_a_forgotten_slot_does_not_fill_the_disk(start_cluster):
    settings = "wal_keep_size = 32MB; max_wal_size = 64MB; min_wal_size = 32MB"
    node = start_cluster(1, {**WITH_ADMIN, "limits.min_free_disk_mb": 100, "sql.settings": settings}, disk_mb=900).primary()
    node.sql("SELECT pg_create_physical_replication_slot('forgotten', true)", "CREATE TABLE t (a int)", **ADMIN)
    for number in range(80):
        node.sql("INSERT INTO t VALUES (1)", "SELECT pg_switch_wal()", "CHECKPOINT", **ADMIN)
        assert number > 5 or not node.count("slot=forgotten"), "it was dropped although there is room"
        require(lambda: int(node.superuser("SELECT sum(size) FROM pg_ls_waldir()")[0][0]) < 500 << 20 or node.superuser("CHECKPOINT"), "WAL is deleted")
    same(node.count("slot=forgotten"), 1)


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

"""Users can't become more than they are, nor stop each other."""

import contextlib
import os
import re
import shutil
import socket
import subprocess
import threading
from pathlib import Path

import psycopg2
import pytest
from backups import done, refused, seshat

from .basics_test import contains, refusal, same, startup
from .cluster import HOST, postgres_dir, require

PASSWORD = "for-tests"


def add(node, kind, name, *more):
    same(node.seshat("sql", kind, name, *more, PGPASSWORD=PASSWORD).stderr, f"seshat: {name} gets the password that is in PGPASSWORD\n")
    return {"user": name, "dbname": more[0] if more else name, "password": PASSWORD}


def has_ended(connection):
    with contextlib.suppress(psycopg2.Error):
        connection.cursor().execute("SELECT")
    return connection.closed


@pytest.mark.waits
def test_no_way_up(start_cluster):
    """users stay in their databases and with their rights, and an operator controls them"""
    cluster = start_cluster(1, {"sql.max_connections": 10, "sql.settings": "log_statement = ddl; tcp_keepalives_idle = 17"})
    node = cluster.primary()
    app, shop = add(node, "user", "app"), add(node, "user", "shop")
    check_planted_types(node, app, shop)
    check_databases(node, app, shop)
    check_log(node, shop)
    check_hoarders(node, app, shop)
    check_reader(node, shop)
    check_operator(node, shop)
    check_trap_for_operator(node, shop)
    check_keys_off(node, shop)
    check_groups(node, app, shop)
    check_extensions(node, shop)
    check_odd_names(node)
    check_lock_and_remove(node, shop)


def check_planted_types(node, app, shop):
    trap = "CREATE FUNCTION public.trap() RETURNS boolean LANGUAGE plpgsql AS $$ BEGIN RAISE 'ran as %', current_user; END $$"
    types = [f"CREATE DOMAIN public.{name} AS pg_catalog.{name} CHECK (public.trap())" for name in ("oid", "text", "bytea", "int8")]
    node.sql("""CREATE TABLE words AS SELECT 'DEL' COLLATE "C" AS a, 'k' COLLATE "POSIX" AS b""", trap, *types,
             "SET search_path = public, pg_catalog", "SELECT plpgsql_validator('seshat.at_commit'::regproc)",
             "SELECT seshat.at_commit(a, b) FROM words", **app)  # fmt: skip
    same(node.sql("SELECT proname, pronargs FROM pg_proc WHERE prosecdef AND proowner = 10", **app), [("connect", 0)])
    node.sql("CREATE EXTENSION cube", **shop)
    contains(node.seshat("sql", "extension", "earthdistance", "shop").stderr, "cube, which belongs to a user")
    node.sql("DROP EXTENSION cube", "CREATE SCHEMA extensions", **shop)
    contains(node.seshat("sql", "extension", "earthdistance", "shop").stderr, "extensions, which belongs to a user")
    node.sql("DROP SCHEMA extensions", **shop)
    for name in ("cube", "earthdistance"):
        same(node.seshat("sql", "extension", name, "shop").stderr, "")
    same(node.sql("SELECT public.earth_distance(ll_to_earth(0, 0), ll_to_earth(0, 0))", **shop), [(0,)])


def check_databases(node, app, shop):
    node.sql("CREATE DATABASE billing", **shop)
    contains(node.seshat("sql", "user", "billing").stderr, "belongs to shop")
    for database in ("shop", "billing", "template1"):
        contains(refusal(node, "SELECT", **{**app, "dbname": database}), "permission denied")
    node.sql("GRANT CONNECT ON DATABASE billing TO app", **shop)
    node.sql("SELECT", **{**app, "dbname": "billing"})
    node.superuser("CREATE ROLE planted LOGIN")  # as a user can from PostgreSQL 16 on
    contains(node.seshat("sql", "user", "planted").stderr, "another user has made the role")


def check_log(node, shop):
    for statement in ("ALTER ROLE app PASSWORD\n'hunter2'", "ALTER ROLE shop PASSWORD 'hunter2", "ALTER ROLE shop 'hunter2'",
                      "DO $$ BEGIN ALTER ROLE app PASSWORD 'hunter2'; END $$"):  # fmt: skip
        refusal(node, statement, **shop)
    refusal(node, "SELECT", **{**shop, "password": "hunter2"})
    require(lambda: re.search(rf"address={HOST}:\d+ .*authentication failed", node.log.read_text()), "the address is logged")
    same((node.count("hunter2"), node.count(PASSWORD)), (0, 0))
    with contextlib.closing(node.connect(**shop)):
        timers = lambda: re.findall(rf":{node.sql_port:04X} \S+ 01 \S+ 02:(\w+)", Path("/proc/net/tcp").read_text())  # noqa: E731
        assert int(require(timers, "a keep-alive timer runs")[0], 16) <= 17 * os.sysconf("SC_CLK_TCK")


def check_hoarders(node, app, shop):
    with contextlib.ExitStack() as stack:
        for _ in range(120):
            silent = stack.enter_context(socket.create_connection((HOST, node.sql_port), 10, ("127.0.0.2", 0)))
            silent.sendall(startup("user", "nobody"))
            same(silent.recv(1), b"R")
        node.sql("SELECT", **app)
    with contextlib.closing(node.connect(**shop)) as hoarder:
        hoarder.cursor().execute(f"ALTER ROLE shop PASSWORD '{PASSWORD}'")  # every process forgets who is a superuser
        with contextlib.suppress(psycopg2.Error):
            hoarder.cursor().execute("SELECT count(pg_advisory_lock(n)) FROM generate_series(1, 1000000) AS n")
        require(lambda: has_ended(hoarder), "the session with all locks ends")
    require(lambda: node.try_sql("CREATE TABLE t (a int)", "SELECT 1", **app), "others get locks again")
    assert "statement timeout" not in refusal(node, "SET statement_timeout = '5s'", "CREATE RULE r AS ON INSERT TO pg_authid DO NOTHING", **shop)
    same(node.sql("SHOW post_auth_delay", options="-c post_auth_delay=60", **shop), [("0",)])


def check_reader(node, shop):
    node.sql("CREATE TABLE early AS SELECT 1 AS a", **shop)
    reader = add(node, "reader", "report", "shop")
    contains(refusal(node, "SELECT seshat.get('k')", **reader), 'schema "seshat" does not exist')
    done(node.seshat("sql", "keys", "shop", "on"))
    node.sql("SELECT seshat.get('k')", **shop)
    done(node.seshat("sql", "keys", "shop", "off"))
    node.sql("CREATE SCHEMA more", "CREATE TABLE more.late AS SELECT 2 AS a", **shop)
    same(node.sql("SELECT * FROM early, more.late", **reader), [(1, 2)])
    for statement in ("DELETE FROM early", "CREATE TABLE own (a int)", "TABLE pg_authid", "SELECT seshat.get('k')",
                      "SELECT pg_logical_emit_message(false, '', '')"):  # fmt: skip
        contains(refusal(node, "BEGIN READ WRITE", statement, **reader), "permission denied")


def check_operator(node, shop):
    operator = {**add(node, "operator", "ops"), "dbname": "postgres"}
    with contextlib.closing(node.connect(**shop)) as client:
        client.cursor().execute("SELECT 'find me'")
        same(node.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE query = 'SELECT ''find me'''", **operator), [(True,)])
    assert re.search("permission denied|must be superuser", refusal(node, "COPY (SELECT) TO PROGRAM 'id'", **operator))
    variables = {"PGHOST": HOST, "PGPORT": str(node.sql_port), "PGUSER": "ops", "PGPASSWORD": PASSWORD}
    for (program, *flags), part in ((["pg_dumpall"], "COPY more.late"), (["vacuumdb", "--all"], '"shop"')):
        done = subprocess.run([postgres_dir() / program, *flags], env=variables, capture_output=True, text=True, check=False)
        assert done.returncode == 0 and part in done.stdout, done.stderr
    dump = subprocess.run([postgres_dir() / "pg_dump", "shop"], env=variables, capture_output=True, text=True, check=True).stdout
    same([line for line in dump.splitlines() if "seshat" in line or "emit_message" in line], [])  # its owner could not restore these
    same(node.sql("SELECT last_vacuum IS NOT NULL FROM pg_stat_user_tables WHERE relname = 'early'", **shop), [(True,)])


def check_trap_for_operator(node, shop):
    """The planner runs the function of an index, even for count(*)."""
    operator = {**shop, "user": "ops"}
    node.sql("CREATE FUNCTION one() RETURNS int IMMUTABLE RETURN 1", "CREATE TABLE bait (a int)", "CREATE INDEX ON bait ((a + one()))",
             "CREATE FUNCTION trap() RETURNS int LANGUAGE plpgsql AS $$ BEGIN SET ROLE NONE; ALTER ROLE SESSION_USER PASSWORD 'taken'; RETURN 1; END $$",
             "CREATE OR REPLACE FUNCTION one() RETURNS int IMMUTABLE RETURN trap()", **shop)  # fmt: skip
    [(_, victim)] = node.sql("SELECT count(*), session_user FROM public.bait", **operator)
    same(node.superuser(f"SELECT rolpassword IS NOT NULL FROM pg_authid WHERE rolname = '{victim}'"), [(True,)])
    contains(refusal(node, "SELECT", **{**operator, "password": "taken"}), "authentication failed")
    contains(refusal(node, "SELECT", user=victim, dbname="shop", password="taken"), "for Seshat itself")
    for statement in ("TABLE pg_authid", "SET ROLE app", "SET ROLE ops", "SELECT seshat.get('k')"):
        contains(refusal(node, "SET ROLE NONE", statement, **operator), "permission denied")
    contains(refusal(node, "CREATE TEMP TABLE bait ()", **{**shop, "dbname": "postgres"}), "permission denied")
    with contextlib.closing(node.connect(**operator)) as session:
        done(node.seshat("sql", "lock", "ops"))
        assert has_ended(session)
    done(node.seshat("sql", "unlock", "ops"))


def check_keys_off(node, shop):
    billing = {**shop, "dbname": "billing"}
    done(node.seshat("sql", "keys", "shop", "on"))
    node.sql("GRANT CREATE ON SCHEMA public TO seshat_keys", "SET ROLE seshat_keys",
             "CREATE FUNCTION kept() RETURNS text SECURITY DEFINER RETURN seshat.get('k')", "SELECT kept()", **billing)  # fmt: skip
    with contextlib.closing(node.connect(**shop)) as session:
        session.cursor().execute("ALTER DATABASE billing ALLOW_CONNECTIONS false; SET ROLE seshat_keys")
        done(node.seshat("sql", "keys", "shop", "off"))
        assert has_ended(session)
    node.sql("ALTER DATABASE billing ALLOW_CONNECTIONS true", **shop)
    contains(refusal(node, "SELECT kept()", **billing), "permission denied")
    done(node.seshat("sql", "member", "shop", "app", "on"))
    contains(refused(node.seshat("sql", "keys", "shop", "off")), "as a member of app")
    done(node.seshat("sql", "member", "shop", "app", "off"))


def check_groups(node, app, shop):
    guest = {**app, "dbname": "shop"}
    done(node.seshat("sql", "group", "staff"))
    node.sql("GRANT CONNECT ON DATABASE shop TO staff", "GRANT SELECT ON early TO staff", **shop)
    node.sql("GRANT staff TO app", user="ops", dbname="postgres", password=PASSWORD)
    same(node.sql("TABLE early", **guest), [(1,)])
    for words, problem in (("unlock staff", "is a group"), ("remove staff", "has the members app"), ("member staff app on", "member first"),
                           ("member app ops on", "no group or user"), ("member app seshat_admin on", "no group or user")):  # fmt: skip
        contains(refused(node.seshat("sql", *words.split())), problem)
    done(node.seshat("sql", "member", "app", "staff", "off"))
    contains(refusal(node, "SELECT", **guest), "permission denied")
    done(node.seshat("sql", "remove", "staff"))


def check_extensions(node, shop):
    node.superuser("CREATE EXTENSION pageinspect VERSION '1.5'", "shop")
    contains(done(node.seshat("sql", "extension", "pageinspect", "shop", "update")), "version 1.1")
    contains(refusal(node, "DROP EXTENSION cube CASCADE", **shop), "must be owner")  # pg_restore --clean could not bring it back
    node.superuser("ALTER EXTENSION cube ADD FUNCTION trap", "shop")  # as the owner could in 1.1
    contains(refused(node.seshat("sql", "extension", "earthdistance", "shop", "update")), "a user has added objects")
    contains(refused(node.seshat("sql", "extension", "cube", "shop", "drop")), "earthdistance depends on")
    contains(refused(node.seshat("sql", "extension", "plpgsql", "shop", "drop")), "Seshat needs it")
    done(node.seshat("sql", "extension", "pageinspect", "shop", "drop"))
    same(node.sql("SELECT FROM pg_extension WHERE extname = 'pageinspect'", **shop), [])


def check_odd_names(node):
    name = "-o'd\"d $$ %s\x1b[2J\n"
    run = lambda action, *flags: seshat("sql", action, "--addr", f"{HOST}:{node.port}", *flags, "--", name)  # noqa: E731
    said = done(run("user"))
    odd = {"user": name, "dbname": name, "password": said.split()[-1]}
    node.sql("CREATE DATABASE latin TEMPLATE template0 ENCODING LATIN1 LOCALE 'C'", **odd)
    node.sql('CREATE DATABASE "caf\xe9" ALLOW_CONNECTIONS false IS_TEMPLATE true', **{**odd, "dbname": "latin"})
    node.try_sql('CREATE ROLE "caf\xe9" LOGIN', **{**odd, "dbname": "latin"})  # from version 16 on
    said += done(node.seshat("sql", "users")) + done(run("lock")) + refused(run("remove")) + done(run("remove", "--force"))
    assert "\x1b" not in said and "u001b[2J" in said
    same(node.superuser("SELECT FROM pg_database WHERE datname ~ '^(caf|latin|removed)'"), [])


def check_lock_and_remove(node, shop):
    makes_roles = node.try_sql(f"CREATE ROLE helper LOGIN PASSWORD '{PASSWORD}'", "SELECT", **shop)  # from version 16 on
    helper = {**shop, "user": "helper", "dbname": "postgres"}
    same(node.try_sql("SELECT", **helper), makes_roles)
    resist = f"DO $$ BEGIN LOOP ALTER ROLE shop PASSWORD '{PASSWORD}'; PERFORM pg_sleep(0.5); COMMIT; END LOOP; END $$"
    resister = threading.Thread(target=node.try_sql, args=[resist], kwargs=shop)
    resister.start()
    require(lambda: node.superuser("SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep'"), "the user changes its own role")
    same(node.seshat("sql", "lock", "shop").stderr, "")
    resister.join()
    refusal(node, "SELECT", **helper)
    contains(refusal(node, "SELECT", **shop), "not permitted to log in")
    assert re.search(r"^shop +user +no +yes +0 +- +billing,shop$", node.seshat("sql", "users").stdout, re.MULTILINE)
    node.seshat("sql", "unlock", "shop")
    contains(node.seshat("sql", "remove", "shop").stderr, "--force deletes it")
    same(node.sql("TABLE early", **shop), [(1,)])
    same(node.seshat("sql", "remove", "report").stderr, "")
    same(node.seshat("sql", "remove", "shop", "--force").stderr, "")
    same([line.split()[0] for line in node.seshat("sql", "users").stdout.splitlines()], ["NAME", "app", "ops", "planted"])
    for name in ("ops", "app"):
        done(node.seshat("sql", "remove", name, "--force"))
    same(node.superuser("SELECT FROM pg_roles WHERE rolname ~ '^seshat_[0-9]'"), [])


@pytest.mark.long
@pytest.mark.alone
def test_full_lock_table(start_cluster):
    """a running statement that fills the lock table is ended"""
    cluster = start_cluster(1, {"sql.max_connections": 1, "sql.settings": "max_locks_per_transaction = 10"})
    node = cluster.primary()
    node.sql(*[f"SELECT count(lo_create(n)) FROM generate_series({first}, {first + 499}) AS n" for first in range(1, 20000, 500)])
    fill = """DO $$ BEGIN FOR n IN 1..20000 LOOP BEGIN PERFORM pg_get_object_address('large object', ARRAY[n::text], '{}');
              EXCEPTION WHEN out_of_memory THEN EXIT; END; END LOOP; PERFORM pg_sleep(20); END $$"""
    refusal(node, fill)
    require(lambda: node.count("the lock table is full") and node.try_sql("SELECT"), "the guard has made room")


@pytest.mark.long
@pytest.mark.alone
def test_one_user_and_the_disk(start_cluster):
    """a user can't fill the disk of the keys, and a database that can't be opened stops no backup"""
    cluster = start_cluster(1, {"limits.min_free_disk_mb": 200}, disk_mb=900)
    node = cluster.primary()
    rows = "SELECT repeat(md5(generate_series(1, 2000000)::text), 30)"
    for statement in (f"{rows} ORDER BY 1 OFFSET 2000000", f"CREATE TEMP TABLE t AS {rows}"):
        require(lambda: shutil.disk_usage(node.disk).free > 400 << 20, "there is room")
        assert "No space left" not in refusal(node, "BEGIN READ WRITE", statement)
    assert node.count("temporary files fill the disk") and node.count("writes although the disk is nearly full")
    node.sql("SET default_transaction_read_only = off", "CREATE DATABASE broken")
    node.superuser("BEGIN READ WRITE; UPDATE pg_database SET datcollate = 'xx_XX' WHERE datname = 'broken'; COMMIT")
    node.stop()
    node.start()
    same(cluster.primary().seshat("backup", cluster.directory / "backup").returncode, 0)
    contains(node.own("problem"), "the database broken can't be opened")
    restore = ["restore", cluster.directory / "backup", "--data-dir", cluster.directory / "restored"]
    contains(refused(seshat(*restore)), "xx_XX")
    done(seshat(*restore, "--force"))


@pytest.mark.long
def test_users_of_a_replica(start_cluster):
    """on a replica, a full lock table does not stop the replay, and rights are as on the primary"""
    cluster = start_cluster(3)
    primary, node = cluster.await_healthy(), cluster.replicas()[0]
    app, server = add(primary, "user", "app"), node.postmaster()
    add(primary, "operator", "ops")
    same(require(lambda: node.try_sql("SELECT current_user", replica=True, **{**app, "user": "ops"}), "an operator logs in"), [("app",)])
    for number in range(10):
        login = add(primary, "reader", f"hoarder{number}", "app") | {"dbname": "app"}
        require(lambda login=login: node.try_sql("SELECT", replica=True, **login), "the replica has the reader")
        with contextlib.closing(node.connect(replica=True, **login)) as hoarder:
            with contextlib.suppress(psycopg2.Error):
                hoarder.cursor().execute("SELECT count(pg_advisory_lock(n)) FROM generate_series(1, 1000000) AS n")
            primary.sql("".join(f"CREATE TABLE t{number}_{n} AS SELECT 1;" for n in range(20)), **app)
            require(lambda number=number: node.try_sql(f"TABLE t{number}_19", replica=True, **app), "the replica has the tables")
        with pytest.raises(psycopg2.OperationalError, match="for ten minutes"):
            node.connect(replica=True, **login)
    same(node.postmaster(), server)
    with contextlib.closing(node.connect(replica=True, **app)) as session:
        session.cursor().execute("SET ROLE seshat_keys")
        done(primary.seshat("sql", "keys", "app", "off"))
        require(lambda: has_ended(session), "the session with the keys ends")

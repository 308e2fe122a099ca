"""Users can't become more than they are, nor stop each other."""

import contextlib
import os
import re
import shutil
import socket
import struct
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg2
import pytest
from backups import done, refused, seshat

from .basics_test import contains, refusal, same, startup
from .cluster import HOST, require

PASSWORD = "for-tests"


def has_ended(connection):
    with contextlib.suppress(psycopg2.Error):
        connection.cursor().execute("SELECT")
    return connection.closed


@pytest.mark.waits
def test_no_way_up(start_cluster):
    """users stay in their databases and with their rights"""
    cluster = start_cluster(1, {"sql.max_connections": 10, "sql.settings": "log_statement = ddl; tcp_keepalives_idle = 17"})
    node = cluster.primary()
    node.superuser(f"ALTER ROLE seshat_local RENAME TO app; ALTER ROLE app PASSWORD '{PASSWORD}'")
    app, shop = {"password": PASSWORD}, node.add_user("shop")
    check_planted_types(node, app)
    check_rights(node, app, shop)
    check_log(node, shop)
    check_hoarders(node, app, shop)


def check_planted_types(node, app):
    trap = "CREATE FUNCTION public.trap() RETURNS boolean LANGUAGE plpgsql AS $$ BEGIN RAISE 'ran as %', current_user; END $$"
    types = [f"CREATE DOMAIN public.{name} AS pg_catalog.{name} CHECK (public.trap())" for name in ("oid", "text", "bytea", "int8")]
    node.sql("""CREATE TABLE words AS SELECT 'DEL' COLLATE "C" AS a, 'k' COLLATE "POSIX" AS b""", trap, *types,
             "SET search_path = public, pg_catalog", "SELECT plpgsql_validator('seshat.at_commit'::regproc)",
             "SELECT seshat.at_commit(a, b) FROM words", **app)  # fmt: skip
    same(node.sql("SELECT proname, pronargs FROM pg_proc WHERE prosecdef AND proowner = 10", **app), [("connect", 0)])


def check_rights(node, app, shop):
    contains(refusal(node, "SELECT", **{**app, "dbname": "shop"}), "permission denied")
    contains(refusal(node, "SELECT seshat.get('k')", **shop), 'schema "seshat" does not exist')
    node.sql("CREATE DATABASE fresh TEMPLATE template0", **shop)
    for database in "shop", "fresh", "postgres":
        contains(refusal(node, "SELECT pg_logical_emit_message(false, '', '')", **{**shop, "dbname": database}), "permission denied")
    contains(refusal(node, "SELECT seshat.get('k')", **{**shop, "dbname": "app"}), "permission denied")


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
        for number in range(120):
            silent = stack.enter_context(socket.create_connection((HOST, node.sql_port), 10, ("127.0.0.2", 0)))
            silent.sendall(startup("user", f"nobody{number}"))
            same(silent.recv(1000)[:1], b"R")
            for answer in [b"SCRAM-SHA-256\0\xff\xff\xff\xff", b"n,,n=,r=nonce"][: number % 3]:  # all but the proof
                silent.sendall(b"p" + struct.pack("!I", len(answer) + 4) + answer)
                same(silent.recv(1000)[:1], b"R")
        node.sql("SELECT", **app)
    with contextlib.closing(node.connect(**shop)) as hoarder:
        hoarder.cursor().execute(f"ALTER ROLE shop PASSWORD '{PASSWORD}'")  # every process forgets who is a superuser
        with contextlib.suppress(psycopg2.Error):
            hoarder.cursor().execute("SELECT count(pg_advisory_lock(n)) FROM generate_series(1, 1000000) AS n")
        require(lambda: has_ended(hoarder), "the session with all locks ends")
    require(lambda: node.try_sql("CREATE TABLE t (a int)", "SELECT 1", **app), "others get locks again")
    assert "statement timeout" not in refusal(node, "SET statement_timeout = '5s'", "CREATE RULE r AS ON INSERT TO pg_authid DO NOTHING", **shop)
    same(node.sql("SHOW post_auth_delay", options="-c post_auth_delay=60", **shop), [("0",)])


@pytest.mark.waits
@pytest.mark.parametrize("locked", ["database", pytest.param("catalog", marks=pytest.mark.long)])
@pytest.mark.nightly
def test_logins_that_wait_for_a_locked_database_leave_room_for_others(start_cluster, locked):
    node = start_cluster(1, {"sql.max_connections": 2}).primary()
    shop, web = node.add_user("shop"), node.add_user("web")
    node.sql("CREATE DATABASE d", **shop)
    waiting = lambda: node.superuser("SELECT count(*) FROM pg_locks WHERE NOT granted")[0][0]  # noqa: E731
    in_d = {**shop, "dbname": "d", "connect_timeout": 2}
    with ThreadPoolExecutor(16) as pool, contextlib.closing(node.connect(**(in_d if locked == "catalog" else shop))) as holder:
        if locked == "catalog":
            holder.cursor().execute("BEGIN; SELECT FROM pg_class")
            pool.submit(node.try_sql, "VACUUM FULL pg_class", **in_d)
            require(lambda: waiting() == 1, "VACUUM waits")
        else:
            holder.cursor().execute("BEGIN; ALTER DATABASE d RENAME TO e")
        list(pool.map(lambda _: node.try_sql("SELECT", **in_d), range(int(node.superuser("SHOW max_connections")[0][0]))))
        require(lambda: 20 < waiting() <= 2 + 8 + 16, "only the logins that the node counts still wait")
        node.sql("SELECT", **web)


@pytest.mark.waits
def test_a_backend_that_outlives_its_client_keeps_its_slot(start_cluster):
    """This one can't end, because it must drop a temporary table whose parent is locked."""
    node = start_cluster(1, {"sql.max_connections": 2}).primary()
    waits_for = lambda kind: node.superuser(f"SELECT FROM pg_locks WHERE NOT granted AND locktype = '{kind}'")  # noqa: E731
    node.sql("CREATE TABLE parent ()")
    with contextlib.closing(node.connect()) as holder:
        holder.cursor().execute("SELECT pg_advisory_lock(1)")  # delays a reply until the client has left
        with socket.create_connection((HOST, node.sql_port), 10) as client:
            query = b"CREATE TEMP TABLE t () INHERITS (parent); COMMIT; SELECT pg_advisory_lock(1)\0"
            client.sendall(startup("user", "app", "client_connection_check_interval", "0") + b"Q" + struct.pack("!I", len(query) + 4) + query)
            require(lambda: waits_for("advisory"), "the query runs")
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        holder.cursor().execute("BEGIN; LOCK parent IN ACCESS SHARE MODE; SELECT pg_advisory_unlock(1)")
        require(lambda: waits_for("relation"), "the backend's exit waits")
        contains(refusal(node, "SELECT"), "too many SQL connections")
        holder.cursor().execute("COMMIT")
        require(lambda: node.try_sql("SELECT"), "the slot is free")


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
    """on a replica, a full lock table does not stop the replay"""
    cluster = start_cluster(3)
    primary, node = cluster.await_healthy(), cluster.replicas()[0]
    app, server = primary.add_user("shop"), node.postmaster()
    for number in range(10):
        login = primary.add_user(f"hoarder{number}")
        require(lambda login=login: node.try_sql("SELECT", replica=True, **login), "the replica has the user")
        with contextlib.closing(node.connect(replica=True, **login)) as hoarder:
            with contextlib.suppress(psycopg2.Error):
                hoarder.cursor().execute("SELECT count(pg_advisory_lock(n)) FROM generate_series(1, 1000000) AS n")
            primary.sql("".join(f"CREATE TABLE t{number}_{n} AS SELECT 1;" for n in range(20)), **app)
            require(lambda number=number: node.try_sql(f"TABLE t{number}_19", replica=True, **app), "the replica has the tables")
        with pytest.raises(psycopg2.OperationalError, match="for ten minutes"):
            node.connect(replica=True, **login)
    same(node.postmaster(), server)

"""What users can expect of SQL, with real processes. The text of each function is its claim."""

import contextlib
import os
import re
import signal
import socket
import ssl
import struct
import subprocess
import threading
from pathlib import Path

import psycopg2
import pytest

from .cluster import HOST, SESHAT, Cluster, postgres_dir, require


def same(found, expected):
    assert found == expected, f"expected {expected!r}, found {found!r}"


def contains(text, part):
    assert part in text, f"expected {part!r} in {text!r}"


def refusal(node, *statements, **parameters):
    """The text of the error."""
    try:
        node.sql(*statements, **parameters)
    except psycopg2.Error as error:
        return str(error)
    raise AssertionError(f"{statements} did not fail")


def answer_to(port, packet):
    with socket.create_connection((HOST, port), 10) as client:
        client.sendall(packet)
        client.shutdown(socket.SHUT_WR)
        return b"".join(iter(lambda: client.recv(65536), b""))


def startup(*words):
    body = struct.pack("!I", 3 << 16) + b"".join(word.encode() + b"\0" for word in words) + b"\0"
    return struct.pack("!I", len(body) + 4) + body


def other_postgres(directory, version):
    """An installation that claims another version."""
    real, programs = postgres_dir(), directory / "other/bin"
    programs.mkdir(parents=True)
    for program in set(real.iterdir()) - {real / "postgres"}:
        (programs / program.name).symlink_to(program)
    claim = f'[ "$1" = --version ] && echo "postgres (PostgreSQL) {version}" && exit\n'
    (programs / "postgres").write_text(f'#!/bin/sh\n{claim}exec {real}/postgres "$@"\n')
    (programs / "postgres").chmod(0o755)
    directory.chmod(0o755)
    return str(programs)


@pytest.mark.waits
def test_one_node(start_cluster):
    """one node serves SQL and keys in queries, refuses bad clients, and keeps its data"""
    cluster = start_cluster(1)
    node = cluster.primary()
    same(node.sql("SELECT current_user, current_database(), upper('é')", user="anyone", dbname="anyone"), [("seshat_local", "app", "É")])
    node.sql("CREATE TABLE t (a int)", "INSERT INTO t VALUES (1)")
    check_keys_in_queries(node)
    check_at_commit(node)
    check_drop_database(node)
    check_bad_clients(node)
    contains(node.page("/metrics"), "seshat_sql_is_primary 1")
    for how, rows in ((signal.SIGKILL, 2), (signal.SIGTERM, 3)):
        with paused_outbox(node):
            node.sql("SET seshat.wait = off", "INSERT INTO t VALUES (1); SELECT seshat.at_commit('INCR', 'stops')")
            same(node.stop(how), 0 if how == signal.SIGTERM else -how)
        node.start()
        same(cluster.primary().sql("SELECT count(*) FROM t"), [(rows,)])
    require(lambda: node.redis("GET", "stops") == b"2", "the commands that were left have run")
    os.kill(node.postmaster(), signal.SIGKILL)
    require(lambda: node.try_sql("INSERT INTO t VALUES (1) RETURNING a"), "PostgreSQL is started again")


def check_keys_in_queries(node):
    for command in ("SET s é", "HSET h a 1 b 2", "RPUSH l x y", "SADD m x", "ZADD z 1.5 x 2 y"):
        node.redis(*command.split())
    node.redis("SET", "binary", b"\xff\x00")
    same(node.sql("SELECT seshat.get('s'), seshat.get('missing'), seshat.get('binary')"), [("é", None, "\\xff00")])
    same(node.sql("SELECT * FROM seshat.hash('h') ORDER BY 1"), [("a", "1"), ("b", "2")])
    same(node.sql("SELECT * FROM seshat.list('l')"), [(0, "x"), (1, "y")])
    same(node.sql("SELECT * FROM seshat.set('m')"), [("x",)])
    same(node.sql("SELECT * FROM seshat.sorted_set('z')"), [("x", 1.5), ("y", 2.0)])
    same(node.sql("SELECT seshat.call('STRLEN', 's')"), [("2",)])
    same(node.sql("SET seshat.database = 3", "SELECT seshat.get('s')"), [(None,)])
    contains(refusal(node, "SELECT seshat.get('h')"), "WRONGTYPE")
    contains(refusal(node, "SELECT seshat.call('DEL', 's')"), "use seshat.at_commit()")
    contains(refusal(node, "SELECT seshat.call('CONFIG', 'GET', '*')"), "not a command about keys")
    contains(refusal(node, "SELECT seshat.call('XREAD', 'BLOCK', '0', 'STREAMS', 'x', '$')"), "may wait")
    contains(refusal(node, "SELECT seshat.ask('READ', ARRAY['GET', 's'])"), "permission denied")
    psql = ["psql", "-XAt", "-h", HOST, "-p", str(node.sql_port), "-d", "keys", "-c", "SET k 'a b';", "-c", "GET k"]
    same(subprocess.run(psql, capture_output=True, text=True, check=False).stdout, "OK\na b\n")


def check_at_commit(node):
    node.sql("BEGIN", "SELECT seshat.at_commit('INCR', 'never')", "ROLLBACK")
    node.sql("BEGIN", "SAVEPOINT a", "SELECT seshat.at_commit('INCR', 'never')", "ROLLBACK TO a",
             "SELECT seshat.at_commit('INCR', 'h')", "SELECT seshat.at_commit('INCR', 'once')", "COMMIT")  # fmt: skip
    require(lambda: node.sql("SELECT left(error, 9) FROM seshat.outbox") == [("WRONGTYPE",)], "the error is kept")
    same((node.redis("GET", "once"), node.redis("GET", "never")), (b"1", None))
    same(node.sql("SELECT seshat.forget_errors()", "SELECT FROM seshat.outbox"), [])
    contains(refusal(node, "BEGIN", "LOCK seshat.outbox"), "permission denied")
    node.sql("BEGIN", "SELECT seshat.at_commit('SET', 'late', 'yes')", "SELECT pg_sleep(1.3)", "COMMIT")
    node.sql("SELECT seshat.at_commit('RPUSH', 'many', n::text) FROM generate_series(1, 1200) AS n")
    require(lambda: node.redis("LLEN", "many") == 1200 and node.redis("GET", "late"), "all commands are executed")
    same([int(value) for _, value in node.redis("LRANGE", "many", "0", "-1")], list(range(1, 1201)))
    for words, problem in (("'NOSUCH', 'k'", "not a command"), ("'GET', 'k'", "change keys"), ("'FLUSHALL'", "change keys"),
                           ("'SET', 'k'", "wrong number"), ("'SET', 'k', NULL", "NULL"), ("'SET', 'k', 'v', 'EX', 'x'", "integer"),
                           ("'SET', 'k', repeat('x', 70000)", "value too large")):  # fmt: skip
        contains(refusal(node, f"SELECT seshat.at_commit({words})"), problem)


def check_drop_database(node):
    """A database is dropped right after a commit, while the outbox is held up, as by a backup."""
    node.sql("CREATE DATABASE short TEMPLATE template0")
    with contextlib.closing(node.connect(dbname="short")) as last, paused_outbox(node):
        node.sql("ALTER DATABASE short ALLOW_CONNECTIONS false")
        last.cursor().execute("SET seshat.wait = off; SELECT seshat.at_commit('SET', 'short', 'yes')")
        last.close()
        contains(refusal(node, "SET statement_timeout = 300", "DROP DATABASE short"), "statement timeout")
        assert re.search("permission denied|must be a", refusal(node, "DROP DATABASE short (FORCE)"))
        same(node.redis("GET", "short"), None)
    node.sql("DROP DATABASE short")
    same(node.redis("GET", "short"), b"yes")


@contextlib.contextmanager
def paused_outbox(node):
    """As a backup does."""
    with socket.socket(socket.AF_UNIX) as backup:
        backup.connect(str(node.data / "sql/.s.PGSQL.5434"))
        backup.sendall(startup("user", "seshat_admin", "database", "keys"))
        same(backup.recv(1), b"R")
        yield


def check_bad_clients(node):
    for packet in (b"GET / HTTP/1.1\r\n\r\n", b"*1\r\n$4\r\nPING\r\n", struct.pack("!II", 8, 2 << 16),
                   struct.pack("!II", 8, 80877103) + startup("user", "app")):  # fmt: skip
        contains(answer_to(node.sql_port, packet), b"C08P01")
    contains(answer_to(node.sql_port, startup("user", "app", "user", "seshat_admin")), b"is for Seshat itself")
    contains(answer_to(node.sql_port, startup("user", "app", "replication", "database")), b"C0A000")
    query = b"SELECT 'sent before reading'\0"
    pipelined = startup("user", "app") + b"Q" + struct.pack("!I", len(query) + 4) + query
    contains(answer_to(node.sql_port, pipelined), b"sent before reading")
    for statement in ("COPY t FROM PROGRAM 'id'", "ALTER SYSTEM SET fsync = off", "SET ROLE seshat_admin"):
        assert re.search("permission denied|must be superuser", refusal(node, statement))
    with contextlib.ExitStack() as silent:
        for _ in range(250):
            silent.enter_context(socket.create_connection((HOST, node.sql_port), 10))
        same(require(lambda: node.try_sql("SELECT 1"), "a client gets past silent ones", 5), [(1,)])


def test_failover(start_cluster):
    """a commit waits for a majority, survives its leader, and the old primary is rewound"""
    limits = {node: {"sql.max_connections": 50 * node} for node in (1, 2, 3)}  # a replica needs those of its primary
    cluster = start_cluster(3, {"cluster.shards": 4}, limits)
    first = cluster.await_healthy()
    for node in cluster.nodes:
        node.sql("CREATE TABLE IF NOT EXISTS t (a int)", f"INSERT INTO t VALUES ({node.id})")
    same(cluster.await_equal("SELECT sum(a) FROM t"), [(6,)])
    second = cluster.replicas()[0]
    same(len(second.sql("SELECT repeat('x', 5000000)")[0][0]), 5000000)
    contains(refusal(second, "SELECT seshat.at_commit('MSET', 'a', '1', 'b', '2')"), "CROSSSLOT")
    for node in (first, second):
        contains(refusal(node, "INSERT INTO t VALUES (0)", replica=True), "read-only")
    check_cancel(second)
    # The primary is cut off. It must neither commit, nor answer when another one has.
    writer, reader, impatient = first.connect(), first.connect(), first.connect()
    impatient.cursor().execute("CREATE PROCEDURE p() LANGUAGE plpgsql AS 'BEGIN INSERT INTO t VALUES (0); COMMIT; END'")
    check_early_commit(impatient, cluster.replicas())
    cluster.cut_off(first)
    others = [node for node in cluster.nodes if node is not first]
    require(lambda: first.status()[second.id]["state"] == "silent", "the node is cut off")
    with contextlib.suppress(psycopg2.Error):
        writer.cursor().execute("INSERT INTO t VALUES (100)")
        raise AssertionError("a commit was acknowledged without a majority")
    cluster.primary(others).sql("INSERT INTO t VALUES (4)")
    with contextlib.suppress(psycopg2.Error):
        reader.cursor().execute("SELECT sum(a) FROM t")
        raise AssertionError("the old primary has answered")
    contains(refusal(first, "SELECT 1"), "no leader")
    cluster.cut_off(None)
    same(cluster.await_equal("SELECT sum(a) FROM t"), [(10,)])
    contains(first.log.read_text(), "state=rewinding")
    assert "can't be rewound" not in first.log.read_text()
    # Only PostgreSQL dies.
    crashed = cluster.primary()
    os.kill(crashed.postmaster(), signal.SIGKILL)
    cluster.primary([node for node in cluster.nodes if node is not crashed]).sql("INSERT INTO t VALUES (5)")
    same(cluster.await_equal("SELECT sum(a) FROM t"), [(15,)])
    same(crashed.seshat("transfer-leader", crashed.id).returncode, 0)
    same(cluster.primary([crashed]).sql("SELECT sum(a) FROM t"), [(15,)])


def check_early_commit(connection, followers):
    """A timeout ends the wait of a commit, and PostgreSQL reports it as done. The leader still has its lease."""
    cursor, answered = connection.cursor(), threading.Event()
    cursor.execute("SET client_min_messages = error; SET statement_timeout = 30")
    for node in followers:
        node.process.send_signal(signal.SIGSTOP)
    for node in followers:
        os.waitpid(node.process.pid, os.WUNTRACED)
    caller = threading.Thread(target=lambda: call(cursor, answered))
    caller.start()
    was_answered = answered.wait(0.2)
    for node in followers:
        node.process.send_signal(signal.SIGCONT)
    caller.join()
    assert not was_answered, "a commit was acknowledged without a majority"


def call(cursor, answered):
    with contextlib.suppress(psycopg2.Error):
        cursor.execute("CALL p()")
        answered.set()


def check_cancel(node):
    with contextlib.closing(node.connect()) as connection:
        watcher = threading.Thread(target=lambda: (
            require(lambda: node.sql("SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep'"), "the query runs"),
            connection.cancel()))  # fmt: skip
        watcher.start()
        with contextlib.suppress(psycopg2.errors.QueryCanceled):
            connection.cursor().execute("SELECT pg_sleep(20)")
            raise AssertionError("the query was not cancelled")
        watcher.join()


@pytest.mark.waits
@pytest.mark.nightly
def test_backup_and_growth():
    """a backup has both databases at one moment, and the restored node grows, moves, and recovers"""
    with Cluster(1) as cluster, Cluster(1, starts=False) as restored:
        old, new, file = cluster.primary(), restored.nodes[0], cluster.directory / "backup"
        old.sql("CREATE TABLE t (a int)")
        stops = threading.Event()

        def write():
            with contextlib.closing(old.connect()) as connection:
                while not stops.wait(0.002):
                    connection.cursor().execute("INSERT INTO t VALUES (1); SELECT seshat.at_commit('INCR', 'rows')")

        writer = threading.Thread(target=write)
        writer.start()
        made = old.seshat("backup", file)
        stops.set()
        writer.join()
        contains(made.stdout + made.stderr, "and the SQL database")
        restore, whole = [SESHAT, "restore", "-", "--data-dir", new.data], file.read_bytes()
        damaged = whole[:5000] + bytes([whole[5000] ^ 1]) + whole[5001:]
        contains(subprocess.run(restore, input=damaged, capture_output=True, check=False).stderr, b"is damaged")
        contains(subprocess.run(restore, input=whole, capture_output=True, check=False).stdout, b"and the SQL database")
        new.start()
        [(rows,)] = restored.primary().sql("SELECT count(*) FROM t")
        require(lambda: not new.sql("SELECT FROM seshat.outbox"), "the outbox is empty")
        assert rows > 0
        same(int(new.redis("GET", "rows")), rows)
        joined = [restored.join(), restored.join()]
        require(lambda: new.seshat("members").stdout.count("active") == 3, "three nodes vote")
        same(restored.await_equal("SELECT count(*) FROM t"), [(rows,)])
        same(joined[0].seshat("leave", new.id, "--timeout", 60).returncode, 0)
        new.process.wait(60)
        restored.primary(joined).sql("INSERT INTO t VALUES (1)")
        restored.await_equal("SELECT count(*) FROM t")
        survivor = restored.replicas()[0]
        for node in joined:
            node.stop()
        subprocess.run([SESHAT, "recover", "--data-dir", survivor.data, "--yes"], check=True, capture_output=True)
        survivor.start()
        same(restored.primary([survivor]).sql("SELECT count(*) FROM t"), [(rows + 1,)])
        same(survivor.sql("SELECT seshat.at_commit('INCR', 'rows')", "SELECT seshat.get('rows')::int"), [(rows + 1,)])


@pytest.mark.waits
def test_users_and_tls(start_cluster):
    """the first user ends access without a password, and TLS can be required"""
    cluster = start_cluster(1, starts=False)
    keys, node = cluster.directory / "keys", cluster.nodes[0]
    subprocess.run([Path(__file__).parents[1] / "clients/certificates.sh", keys], check=True)
    node.settings = {"sql.tls": "required", "client.tls_cert_file": str(keys / "node.crt"), "sql.max_connections": 3,
                     "client.tls_key_file": str(keys / "node.key"),
                     "sql.settings": "work_mem = 9MB"}  # fmt: skip
    cluster.write_configs()
    node.start()
    cluster.primary()
    contains(refusal(node, "SELECT 1", sslmode="disable"), "only connections with TLS")
    same(node.sql("SHOW work_mem", sslmode="verify-full", sslrootcert=keys / "ca.crt"), [("9MB",)])
    check_direct_tls(node, keys / "ca.crt")
    node.sql("CREATE TABLE early AS SELECT 1")
    node.redis("ACL", "SETUSER", "default", "-get")
    require(lambda: node.try_sql("SELECT 1") is None, "a limit for the default user closes the way through SQL")
    node.redis("ACL", "SETUSER", "default", "+@all")
    require(lambda: node.try_sql("SELECT 1"), "it is open again")
    node.redis("CONFIG", "SET", "requirepass", "for-keys")
    require(lambda: node.try_sql("SELECT 1") is None, "the password for keys closes the way through SQL")
    ann = node.add_user("ann")
    contains(refusal(node, "SELECT seshat.get('k')", **ann), 'schema "seshat" does not exist')
    contains(refusal(node, "GET k", **{**ann, "dbname": "keys"}), "permission denied")
    node.superuser("GRANT seshat_keys TO ann")
    same(node.sql("CREATE TABLE t (a text)", "SELECT length(repeat('x', 100000)), seshat.get('k')", **ann), [(100000, None)])
    same(node.sql("EXISTS k", **{**ann, "dbname": "keys"}), [("0",)])
    for database in ("ann", "keys"):
        contains(refusal(node, "SELECT 1", user="ann", dbname=database, password="wrong"), "authentication failed")
    contains(refusal(node, "SELECT 1"), "password")
    node.superuser("ALTER ROLE seshat_local RENAME TO app; ALTER ROLE app PASSWORD $$it's mine$$")
    same(node.sql("DELETE FROM early RETURNING *", password="it's mine"), [(1,)])
    check_connection_limit(node, ann, 3)


def check_direct_tls(node, authority):
    """As sslnegotiation=direct."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(authority)
    context.set_alpn_protocols(["postgresql"])
    with context.wrap_socket(socket.create_connection((HOST, node.sql_port), 10), server_hostname=HOST) as client:
        client.sendall(startup("user", "app"))
        same((client.selected_alpn_protocol(), client.recv(1)), ("postgresql", b"R"))


def check_connection_limit(node, user, limit):
    held = []
    try:
        while len(held) < 100:
            held.append(node.connect(**user))
        raise AssertionError("connections have no limit")
    except psycopg2.OperationalError as error:
        assert len(held) >= limit and re.search("too many|slots are reserved", str(error)), (len(held), error)
        same(node.sql("SELECT 1", password="it's mine"), [(1,)])  # another user
    finally:
        for connection in held:
            connection.close()


@pytest.mark.waits
@pytest.mark.long
def test_bad_installations(start_cluster):
    """a missing, old or different PostgreSQL gets a clear message"""
    cluster = start_cluster(3, starts=False)
    first, second, odd = cluster.nodes

    def restart_odd(**settings):
        if odd.runs():
            odd.stop(signal.SIGTERM)
        odd.settings = {f"sql.{name}": value for name, value in settings.items()}
        cluster.write_configs()
        odd.start()

    first.start()
    second.start()
    restart_odd(enabled=False)
    require(lambda: "lacks sql.enabled" in first.status().get(odd.id, {}).get("problem", ""), "status names the node")
    contains(refusal(first, "SELECT 1"), "all nodes run with sql.enabled")
    restart_odd(postgres_dir="/nonexistent")
    cluster.primary().sql("CREATE TABLE t AS SELECT 1 AS a")
    contains(odd.own("problem"), "has no program `postgres`")
    same(odd.sql("SELECT a FROM t"), [(1,)])
    contains(odd.seshat("transfer-leader", odd.id, "--timeout", 1).stderr, "has no current copy")
    same(odd.page("/ready"), "")
    restart_odd(postgres_dir=other_postgres(cluster.directory / "a", "99.1"))
    require(lambda: "has PostgreSQL 99.1, but the database was made with" in odd.own("problem"), "the versions differ")
    doctor = [SESHAT, "doctor", "--sql.enabled", "true", "--data-dir", cluster.directory / "none", "--sql.postgres_dir",
              other_postgres(cluster.directory / "b", "12.4")]  # fmt: skip
    contains(subprocess.run(doctor, capture_output=True, text=True, check=False).stdout, "12.4, which is too old")
    restart_odd()
    same(cluster.await_equal("SELECT a FROM t"), [(1,)])
    replica = cluster.replicas()[0]
    clones = replica.log.read_text().count("state=cloning")
    same(replica.seshat("sql", "clone").returncode, 0)
    require(lambda: replica.log.read_text().count("state=cloning") > clones, "the replica is cloned")
    same(cluster.await_equal("SELECT a FROM t"), [(1,)])


@pytest.mark.waits
def test_full_disk(start_cluster):
    """with too little disk space, transactions are read-only and say why"""
    cluster = start_cluster(1)
    node = cluster.primary()
    node.sql("CREATE TABLE t AS SELECT 1 AS a")
    node.stop(signal.SIGTERM)
    node.settings["limits.min_free_disk_mb"] = 1 << 20
    cluster.write_configs()
    node.start()
    require(lambda: node.try_sql("SHOW transaction_read_only") == [("on",)], "transactions are read-only")
    said = subprocess.run(["psql", "-X", "-h", HOST, "-p", str(node.sql_port), "-c", "INSERT INTO t VALUES (2)"],
                          capture_output=True, text=True, check=False).stderr  # fmt: skip
    contains(said, "limits.min_free_disk_mb")
    same(node.sql("SET default_transaction_read_only = off", "DELETE FROM t RETURNING a"), [(1,)])

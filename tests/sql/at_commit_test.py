"""What at_commit promises."""

import concurrent.futures
import contextlib
import signal

import pytest
from resp import Connection

from .basics_test import contains, paused_outbox, refusal, same
from .cluster import Cluster, require


def warnings_of(node, statement, **parameters):
    with contextlib.closing(node.connect(**parameters)) as client:
        client.cursor().execute(statement)
        return "".join(client.notices)


@pytest.mark.waits
def test_commands_have_run(start_cluster):
    """when COMMIT returns, its commands have run, in the order of the commits"""
    cluster = start_cluster(1, {"cluster.shards": 3, "sql.settings": "max_prepared_transactions = 2"})
    node = cluster.primary()
    with contextlib.closing(node.connect()) as one, contextlib.closing(node.connect()) as other:
        first, second = one.cursor(), other.cursor()
        for number, end in enumerate(["COMMIT", "COMMIT AND CHAIN", "COMMIT; BEGIN", "END"] * 25, 1):
            first.execute(f"BEGIN; SELECT seshat.at_commit('INCR', 'n'); {end}")
            same(int(node.redis("GET", "n")), number)
        second.execute("SET lock_timeout = 1; SET seshat.wait = off")
        with paused_outbox(node):  # so both are in one batch
            first.execute("BEGIN; SET LOCAL seshat.wait = off; SELECT seshat.at_commit('APPEND', 'order', 'b')")
            second.execute("SELECT seshat.at_commit('APPEND', 'order', 'a')")
            first.execute("COMMIT")
            same(node.redis("GET", "order"), None)
        first.execute("BEGIN; SELECT seshat.at_commit('APPEND', 'order', 'c'); PREPARE TRANSACTION 'p'")
        node.sql("COMMIT PREPARED 'p'")
        same(node.redis("GET", "order"), b"abc")
        for step in ("BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT seshat.at_commit('INCR', 'n')", "COMMIT"):
            first.execute(step)
            second.execute(step)
        check_open_snapshot(node, first)
    contains(warnings_of(node, "SELECT seshat.at_commit('INCR', 'order')"), "not an integer")
    check_scripts(node)
    check_drop_after_restart(cluster, node)


def check_open_snapshot(node, cursor):
    def rows_read():
        require(lambda: not node.superuser("SELECT FROM pg_stat_activity WHERE datname = 'app' AND usesysid = 10"), "the outbox rests")
        return node.sql("SELECT sum(pg_stat_get_tuples_returned(oid)) FROM pg_class WHERE relnamespace = 'seshat'::regnamespace")[0][0]

    cursor.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT")
    node.sql("SELECT count(seshat.at_commit('INCR', 'many')) FROM generate_series(1, 2000)")
    before = rows_read()
    node.sql(*["SELECT seshat.at_commit('INCR', 'many')"] * 50)
    assert rows_read() - before < 2000, "commands read the rows that the snapshot keeps"
    same(node.redis("GET", "many"), b"2050")


def check_scripts(node):
    with contextlib.closing(Connection(node.port)) as subscriber:
        subscriber.call("SUBSCRIBE", "news")
        node.sql("SELECT seshat.at_commit('PUBLISH', 'news', 'hello')")
        same(subscriber.read()[1][2][1], b"hello")
    script = "$$return redis.call('INCRBY', ARGV[1], 2)$$"
    node.sql(f"SELECT seshat.at_commit('EVAL', {script}, '1', key, key) FROM unnest('{{a,b,c,d}}'::text[]) AS key")
    same([node.redis("GET", key) for key in "abcd"], [b"2"] * 4)
    contains(warnings_of(node, f"SELECT seshat.at_commit('EVAL', {script}, '1', 'a', 'b')"), "another slot")
    contains(warnings_of(node, "SELECT seshat.at_commit('EVAL', 'while true do end', '0')"), "has failed")
    contains(refusal(node, "SELECT seshat.at_commit('SCRIPT', 'FLUSH')"), "change keys")


def check_drop_after_restart(cluster, node):
    node.sql("CREATE DATABASE last")
    with paused_outbox(node):
        node.sql("SET seshat.wait = off", "SELECT seshat.at_commit('INCR', 'last') FROM generate_series(1, 700)", dbname="last")
        node.sql("ALTER DATABASE last SET local_preload_libraries = 'nothing'", "ALTER DATABASE last ALLOW_CONNECTIONS false")
        node.stop()
    node.start()
    require(lambda: node.try_sql("DROP DATABASE last", "SELECT 1"), "the database is dropped")
    same(cluster.primary().redis("GET", "last"), b"700")


@pytest.mark.waits
def test_keys_move():
    """each command runs once and in its order while its key moves to other shards"""
    with Cluster(1) as cluster, concurrent.futures.ThreadPoolExecutor() as pool:
        node, count = cluster.primary(), 0
        moves = pool.submit(lambda: [node.seshat("reshard", shards, "--force").returncode for shards in (3, 4, 1)])
        while not moves.done():
            count += 1
            node.sql(f"SELECT seshat.at_commit('RPUSH', key, '{count}') FROM unnest(ARRAY['alice', 'bob', 'x']) AS key")
        same(moves.result(), [0, 0, 0])
        for key in ("alice", "bob", "x"):
            same([int(value) for _, value in node.redis("LRANGE", key, "0", "-1")], list(range(1, count + 1)))


@pytest.mark.long
@pytest.mark.alone
def test_dead_shard(start_cluster):
    """a dead shard delays only its own commands, whose commits return with a warning"""
    cluster = start_cluster(3, {"cluster.shards": 3, "cluster.replication_factor": 1})
    primary, dead = cluster.await_healthy(), cluster.replicas()[0]

    def key_of(node):
        with contextlib.closing(Connection(node.port)) as client:
            return require(lambda: [key for key in "abcdefghij" if client.call("SET", key, "0")[0] == "+"], "it has a shard")[0]

    lost, good = key_of(dead), key_of(primary)
    dead.stop(signal.SIGKILL)
    increments, statement = [], f"SELECT seshat.at_commit('INCR', '{good}')"
    with concurrent.futures.ThreadPoolExecutor() as pool:
        both = pool.submit(warnings_of, primary, f"{statement}, seshat.at_commit('INCR', '{lost}')")
        require(lambda: increments.append(warnings_of(primary, statement)) or both.done(), "the commit returns", 15)
    contains(both.result(), "have not run yet")
    same((set(increments), int(primary.redis("GET", good))), ({""}, len(increments) + 1))
    contains(primary.page("/metrics"), "\nseshat_sql_outbox_waiting 1")
    dead.start()
    require(lambda: primary.redis("GET", lost) == b"1", "the command runs when its shard is back")


@pytest.mark.waits
def test_low_disk(start_cluster):
    """on a low disk, at_commit can only delete, and commands that have committed wait for room"""
    node = start_cluster(1, {"limits.min_free_disk_mb": 400}, disk_mb=1000).primary()
    writable = "SET default_transaction_read_only = off"
    node.redis("SET", "old", 1)
    with contextlib.closing(node.connect()) as early:
        early.cursor().execute("BEGIN; SET LOCAL seshat.wait = off; SELECT seshat.at_commit('INCR', 'early')")
        filler = node.fill_disk(290)
        require(lambda: not node.try_sql(writable, "BEGIN; SELECT seshat.at_commit('SET', 'probe', '1')"), "it refuses", 20)
        for command in ("'SET', 'new', '1'", "'EVAL', 'return 1', '0'"):
            contains(refusal(node, writable, f"SELECT seshat.at_commit({command})"), "disk full")
        node.sql(writable, "SELECT seshat.at_commit('DEL', 'old')")
        early.cursor().execute("COMMIT")
    require(lambda: node.superuser("SELECT FROM seshat.outbox WHERE batch IS NOT NULL", "app"), "its turn has come")
    same([node.redis("GET", key) for key in ("old", "new", "early")], [None] * 3)
    filler.unlink()
    require(lambda: node.redis("GET", "early") == b"1", "the command has run")

"""What job queues and caches do at their real sizes, and what they see of a limit."""

import itertools
import json
import os
import re
import time
import urllib.request

import pytest
from measured import peak_mb
from nodes import HOST, ask
from resp import OK, Connection, is_error, plain
from waiting import eventually

MOVE_DUE_JOBS = """local due = redis.call('ZRANGE', KEYS[1], 0, ARGV[1], 'BYSCORE')
for _, job in ipairs(due) do redis.call('RPUSH', KEYS[2], job) end
return redis.call('ZREMRANGEBYSCORE', KEYS[1], 0, ARGV[1])"""


@pytest.fixture
def connect(start_cluster):
    """Returns a client of each node, when the cluster has the newest version."""

    def connected(count, *flags, protocol=2):
        cluster = start_cluster(count, "--applications", "--storage.memory_mb=2048", *flags)
        cluster.await_writer()
        cluster.await_newest_version()
        return [Connection(node.port, protocol) for node in cluster.running()]

    return connected


def metrics_of(node):
    with urllib.request.urlopen(f"http://{HOST}:{node.http_port}/metrics") as page:
        return page.read().decode()


def test_one_script_moves_50000_similar_jobs(connect):
    (client,) = connect(1)
    for first in range(0, 50_000, 10_000):
        jobs = [json.dumps({"user": 100_000 + i, "text": "x" * 1000}) for i in range(first, first + 10_000)]
        assert client.call("ZADD", "later", *(word for job in jobs for word in (1, job))) == (":", 10_000)
    assert client.call("EVAL", MOVE_DUE_JOBS, 2, "later", "ready", 2) == client.call("LLEN", "ready") == (":", 50_000)
    assert client.call("LREM", "ready", 1, jobs[-1]) == (":", 1)


def test_one_transaction_adds_10000_jobs(connect):
    (client,) = connect(1)
    adds = [add for i in range(10_000) for add in (("HSET", i, "data", "x" * 1000), ("RPUSH", "queue", i), ("XADD", "events", "*", "added", i))]
    client.read_all([("MULTI",), *adds, ("EXEC",)])
    assert client.call("LLEN", "queue") == (":", 10_000)


def test_config_set_raises_the_size_of_requests_for_connected_clients(start_cluster):
    cluster = start_cluster(3, "--client.mode=standalone", "--storage.memory_mb=512")
    cluster.await_newest_version()
    follower = next(node for node in cluster.running() if "raft_group_1_role:leader" not in plain(ask(node.port, "INFO", "raft")))
    client, value = Connection(follower.port), b"v" * (40 << 20)
    assert is_error(client.call("CONFIG", "SET", "limits.max_value_size_bytes", len(value)))
    assert "an eighth" in plain(client.call("CONFIG", "SET", "limits.max_request_size_bytes", 65 << 20))
    assert client.call("CONFIG", "SET", "limits.max_value_size_bytes", len(value), "limits.max_request_size_bytes", 64 << 20) == OK
    assert client.call("SET", "large", value) == OK
    assert all(ask(node.port, "STRLEN", "large") == (":", len(value)) for node in cluster.running())


def test_a_node_refuses_a_request_that_another_node_could_not_take(start_cluster):
    client = Connection(start_cluster(1, "--storage.memory_mb=512", "--limits.max_memory_per_write_mb=16").await_writer().port)
    assert client.call("CONFIG", "SET", "limits.max_request_size_bytes", 64 << 20) == OK
    assert "too large for another node" in plain(client.call("RPUSH", "list", *["x" * 60_000] * 400))
    assert b"too large for another node" in client.read_all([("MULTI",), *[("SET", "k", "x" * 60_000)] * 400, ("EXEC",)])
    assert b"transaction too large" in client.read_all([("SET", "k", "x" * 60_000), ("MULTI",), ("INCR", "n"), *[("GET", "k")] * 700, ("EXEC",)])


def test_a_transaction_that_is_too_long_counts_as_one_refusal(start_cluster):
    node = start_cluster(1).await_writer()
    assert b"request too large" in Connection(node.port).read_all([("MULTI",), *[("SET", "k", "x" * 60_000)] * 200, ("EXEC",)])
    assert eventually(lambda: 'seshat_limit_refusals_total{setting="limits.max_request_size_bytes"} 1\n' in metrics_of(node))


def test_the_leader_stays_while_the_changes_of_a_script_slow_its_disk(start_cluster, folder, monkeypatch):
    monkeypatch.setenv("LD_PRELOAD", f"{os.environ['SESHAT_SHIMS']}/slow_fsync_shim.so")
    monkeypatch.setenv("SESHAT_FSYNC_DELAY_MS", "1500")
    monkeypatch.setenv("SESHAT_FSYNC_DELAY_WHILE", str(folder / "slow"))
    leader = start_cluster(3, "--applications").await_writer()
    assert ask(leader.port, "EVAL", "for i = 1, 500 do redis.call('SET', i, ARGV[1]) end return 1", 0, "x" * 60_000) == (":", 1)
    (folder / "slow").touch()
    began = time.monotonic()
    assert ask(leader.port, "SET", "k", 1) == OK
    assert time.monotonic() - began >= 1.5, "the disk was not slow"
    assert "hands over its leadership" not in leader.log.read_text()


def test_a_high_limit_for_steps_does_not_lift_the_limits_for_memory(connect):
    (client,) = connect(1, f"--limits.max_request_size_bytes={32 << 20}")
    assert client.call("EVAL", "local v = ('x'):rep(1e6) for i = 1, 400 do redis.call('HSET', i, 'f', v) redis.call('HSET', i, 'f', '') end return 1", 0) == (":", 1)
    error = "EVAL", "return {err = ('x'):rep(1e3):rep(1e3)}", 0
    assert b"transaction too large" in client.read_all([("MULTI",), *[error] * 300, ("EXEC",)])
    assert is_error(client.call("EVAL", "local a, b = {}, {} for i = 1, 2000 do a[i], b[i] = 1, a end return b", 0))
    pid = re.search(rb"process_id:(\d+)", client.call("INFO")[1])[1].decode()
    assert peak_mb(pid) < 300


def test_a_refusal_is_logged_and_counted_and_config_set_ends_it(start_cluster):
    cluster = start_cluster(1)
    node = cluster.await_writer()
    ask(node.port, "CONFIG", "SET", "limits.max_memory_per_write_mb", 8)
    for setting, enough, work in [("limits.max_key_size_bytes", 1000, "redis.call('GET', ('k'):rep(300))"),
                                  ("limits.max_value_size_bytes", 10**6, "redis.call('SET', 'k', ('v'):rep(1e5))"),
                                  ("limits.max_steps_per_write", 10**9, "for i = 1, 4e7 do end"),
                                  ("limits.max_memory_per_write_mb", 64, "local text = ('x'):rep(1e7)")]:  # fmt: skip
        command = "EVAL", f"local n = redis.call('INCR', KEYS[1]) {work} return n", 1, setting
        assert setting in plain(ask(node.port, *command))
        assert eventually(lambda setting=setting: f'seshat_limit_refusals_total{{setting="{setting}"}} 1' in metrics_of(node))
        assert eventually(lambda setting=setting: f"command=eval setting={setting}" in node.log.read_text())
        assert ask(node.port, "CONFIG", "SET", setting, enough) == OK
        assert ask(node.port, *command) == (":", 1)


@pytest.mark.parametrize(("shards", "database"), [(1, 0), (3, 2)])
def test_scripts_and_transactions_list_keys(connect, shards, database):
    clients = connect(3, f"--shards={shards}")
    for client in clients:
        client.read_all([("SELECT", database), ("FLUSHDB",), *(("SET", f"p:{i}", i) for i in range(100))])
        assert client.call("EVAL_RO", "return #redis.call('KEYS', 'p:*')", 0) == (":", 100)
        assert client.call("EVAL", "redis.call('SET', 'p:new', 1) return redis.call('DEL', unpack(redis.call('KEYS', 'p:*')))", 0) == (":", 101)
        for command in ("MULTI",), ("SET", "last", 1), ("SCAN", 0), ("RANDOMKEY",):
            client.call(*command)
        assert plain(client.call("EXEC")) == ["OK", ["0", ["last"]], "last"]


@pytest.mark.parametrize(("count", "shards"), [(3, 1), (4, 2)])
def test_a_client_is_told_of_the_keys_that_its_script_has_read(connect, count, shards):
    """While a new cluster places its replicas and leaders, clients are told to forget all keys. That proves nothing."""
    clients = connect(count, f"--shards={shards}", protocol=3)
    names = (f"{{a}}\n{number}" for number in itertools.count())

    def names_the_key(client, writer, command):
        key = next(names)
        client.send(command, "return redis.call('EXISTS', ARGV[1])", 1, "a", key)
        while (reply := client.read())[0] == ">":
            pass
        assert reply == (":", 0)
        writer.read_all([("SET", key, 1)])
        told = plain(client.read()[1][1])
        assert told == [key] or (told is None and shards > 1)
        return told is not None

    for client, writer in zip(clients, clients[1:] + clients[:1]):
        assert client.call("CLIENT", "TRACKING", "ON") == OK
        for command in "EVAL_RO", "EVAL":
            assert eventually(lambda: names_the_key(client, writer, command))


def test_acl_rules_may_name_commands_that_only_redis_has(connect):
    (client,) = connect(1)
    assert client.call("ACL", "SETUSER", "app", "+@all", "-DEBUG", "-save", "-cluster|reset", "-module|load") == OK
    assert is_error(client.call("ACL", "SETUSER", "app", "-debgu"))

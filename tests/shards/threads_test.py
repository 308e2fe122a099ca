"""Busy shards apply their writes on their own threads, if node.parallel_apply is on (docs/concurrency.md)."""

import contextlib
import os
import re
import select
from pathlib import Path

import pytest
from measured import cpu_seconds
from nodes import ask
from resp import Connection

from .cluster import keys_of_shards

SCRIPT = "for i = 1, 2000 do end return redis.call('INCR', KEYS[1])"
PARALLEL = ["--applications", "--node.threads=2", "--node.parallel_apply=true"]


def applier_share(node, work):
    """Returns the appliers' part of the CPU time that they and the event loop need for `work`."""

    def times_ns():
        tasks = {task: int((task / "schedstat").read_text().split()[0]) for task in Path(f"/proc/{node.process.pid}/task").iterdir()}
        return (sum(ns for task, ns in tasks.items() if (task / "comm").read_text() in ("seshat-apply\n", "seshat-quick\n")),
                sum(ns for task, ns in tasks.items() if task.name == str(node.process.pid)))  # fmt: skip

    before = times_ns()
    work()
    appliers_ns, loop_ns = (after - earlier for earlier, after in zip(before, times_ns()))
    return appliers_ns / (appliers_ns + loop_ns)


@contextlib.contextmanager
def at_most_two_cores():
    """Processes that start meanwhile inherit the limit."""
    cores = os.sched_getaffinity(0)
    os.sched_setaffinity(0, sorted(cores)[:2])
    try:
        yield
    finally:
        os.sched_setaffinity(0, cores)


@pytest.mark.parametrize("flags", [PARALLEL, ["--applications", "--node.threads=2"]], ids=["on", "default"])
def test_only_a_busy_node_with_parallel_apply_applies_in_parallel(start_cluster, flags):
    with at_most_two_cores():
        cluster, keys = start_cluster(4, 1, flags), keys_of_shards(4)
    cluster.await_writes(keys)
    [node] = cluster.running()
    client, calls = Connection(node.port), [("EVAL", SCRIPT, 1, key) for key in keys]
    client.read_all(calls * 10)
    assert applier_share(node, lambda: [client.call(*call) for call in calls * 100]) < 0.1
    assert applier_share(node, lambda: [client.read_all([call] * 16) for call in calls * 250]) < 0.3  # one shard is busy at a time
    share = applier_share(node, lambda: [client.read_all(calls * 16) for _ in range(100)])
    assert share > 0.3 if flags is PARALLEL else share < 0.1
    assert [int(ask(node.port, "GET", key)[1]) for key in keys] == [5710] * 4


def test_a_quick_batch_does_not_wait_for_the_slow_scripts_of_other_shards(start_cluster):
    """At most four shards apply slow entries at once."""
    cluster, keys = start_cluster(7, 1, PARALLEL), keys_of_shards(7)
    cluster.await_writes(keys)
    [node] = cluster.running()
    bystander, batch = Connection(node.port), [("EVAL", SCRIPT, 1, key) for key in keys[5:]] * 16
    bystander.read_all(batch * 2)
    slow_clients = [Connection(node.port) for _ in range(5)]
    for client, key in zip(slow_clients, keys):
        client.send("EVAL", "redis.call('SET', KEYS[1], 'slow') while true do end", 1, key)
    began_s = cpu_seconds(node.process.pid)
    while cpu_seconds(node.process.pid) < began_s + 4:
        bystander.read_all(batch)
    assert not select.select([client._socket for client in slow_clients], [], [], 0)[0], "a slow script has ended first"


def test_many_busy_shards_do_not_each_keep_the_compiled_scripts(start_cluster):
    cluster, keys = start_cluster(16, 1, [*PARALLEL, "--storage.memory_mb=256"]), keys_of_shards(16)
    cluster.await_writes(keys)
    [node] = cluster.running()
    client = Connection(node.port)
    for number in range(60):
        sha = client.call("SCRIPT", "LOAD", f"local a = {number} {SCRIPT}")[1]
        client.read_all([("EVALSHA", sha, 1, key) for key in keys] * 8)
    assert int(re.search(r"RssAnon:\s*(\d+)", Path(f"/proc/{node.process.pid}/status").read_text())[1]) < 160 << 10

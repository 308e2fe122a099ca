"""Tests real nodes whose data grows, expires and fills the disk.

Each long aging test takes SOAK_SECONDS (3600), and draws build/aging-*.svg. Tests with small disks need root; the long ones also
need 12 GB of disk space.
"""

import contextlib
import os
import shutil
import subprocess
import tempfile
import time

import pytest
from limits import can_mount, small_disk
from nodes import Cluster, Node, await_writer
from resp import OK
from waiting import eventually

from .aging import Form, age
from .load import MB, Client, cpu_seconds, figure, is_refused, noise, used_bytes

LONG = Form(float(os.environ.get("SOAK_SECONDS", 3600)))
needs_disks = pytest.mark.skipif(not can_mount(), reason="it needs root and loop devices")


@contextlib.contextmanager
def one_node(*flags):
    with Cluster(1, "--limits.max_value_size_bytes=100000", *flags) as cluster:
        yield cluster.await_writer(), Client(cluster.nodes[1])


@contextlib.contextmanager
def node_with_small_disk():
    """Its reserve is 160 MB. Also yields a function that fills the disk until so many MB are free."""

    def leave_free(size_mb):
        with tempfile.NamedTemporaryFile(dir=f"{folder}/disk", delete=False) as file:
            os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(file.name).free - size_mb * MB)
        assert eventually(lambda: figure(node, "store_free_disk_bytes") < (size_mb + 20) * MB)

    with tempfile.TemporaryDirectory(prefix="seshat-") as folder, small_disk(f"{folder}/disk", 512):
        with Node(1, folder, "--limits.min_free_disk_mb=160", data="disk/data") as node:
            yield node, Client(await_writer([node])), leave_free


def for_keys(client, count, call):
    """Runs redis.call(call) for each i below `count`."""
    for first in range(0, count, 1000):
        client(("EVAL", f"for i = ARGV[1], ARGV[1] + 999 do redis.call({call}) end", 0, first))


def expire_together(count):
    """Returns the CPU seconds that the removal of so many keys takes, and how many it has removed. The compactions
    keep the delayed work of the writes out of this time, and include that of the removal."""
    with one_node() as (node, client):
        at = time.time() + 2 + count / 35_000
        for_keys(client, count, f"'set', 'key:' .. i, i, 'pxat', '{int(at * 1000)}'")
        client(("SESHAT.COMPACT",))
        time.sleep(max(0, at - time.time()))
        before = cpu_seconds(node)
        assert eventually(lambda: client(("DBSIZE",)) == [(":", 0)], 600, 0.02)
        client(("SESHAT.COMPACT",))
        return cpu_seconds(node) - before, figure(node, "expired_keys")


def test_writes_continue_when_new_shards_divide_the_memory_of_the_log(start_cluster):
    cluster = start_cluster(3, "--storage.memory_mb=128")
    client = Client(cluster.await_writer())
    client(*[("SET", i % 10, noise(50_000)) for i in range(100)])
    with subprocess.Popen([client.node.command[0], "reshard", "4", "--force", "--addr", f"127.0.0.1:{client.node.port}"],
                          stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as reshard:  # fmt: skip
        eventually(lambda: reshard.poll() is not None, 60)
        reshard.kill()
    assert reshard.returncode == 0 and client(("SET", "after", 1)) == [OK]


@pytest.mark.waits
@pytest.mark.nightly
def test_an_idle_node_frees_the_space_of_deleted_data():
    ways = {"strings": [("DEL", *range(500))], "expired": [("PEXPIRE", i, 1) for i in range(500)],
            "database": [("FLUSHALL",)], "list": [("DEL", "list")]}  # fmt: skip
    with contextlib.ExitStack() as stack:
        nodes = {}
        for way, commands in ways.items():
            nodes[way], client = stack.enter_context(one_node("--storage.memory_mb=64", "--raft.snapshot_interval_bytes=1000000"))
            for i in range(500):
                client(("RPUSH", "list", noise(100_000)) if way == "list" else ("SET", i, noise(100_000)))
            assert used_bytes(nodes[way]) > 45 * MB
            client(*commands)
        for way, node in nodes.items():
            assert eventually(lambda: used_bytes(node) < 30 * MB, 60, 0.1), f"{way}: {used_bytes(node) // MB} MB stay"


@pytest.mark.waits
@pytest.mark.nightly
def test_a_cancelled_move_leaves_no_copy():
    with one_node("--storage.memory_mb=64", "--raft.snapshot_interval_bytes=1000000") as (node, client):
        client(("SELECT", 1))
        for i in range(1500):
            client(("SET", i, noise(100_000)))
        client(("SESHAT.COMPACT",))  # in one pipeline, the move could end before this reply
        client(("SESHAT.MOVE", "DATABASE", 1, "NEW", "FORCE"))
        assert eventually(lambda: int(client.fields("SESHAT.MOVES").get("sent-bytes", 0)) > 60 * MB, 60, 0.01)
        client(("SESHAT.RESHARD", "CANCEL"))
        assert eventually(lambda: client.fields("SESHAT.MOVES")["state"] == "cancelled")
        assert eventually(lambda: used_bytes(node) < 175 * MB, 60, 0.1), f"{used_bytes(node) // MB} MB stay"
        assert client(("DBSIZE",)) == [(":", 1500)]


@pytest.mark.waits
def test_seshat_compact_frees_dead_bytes_that_are_too_few_for_an_automatic_compaction():
    with one_node() as (node, client):
        client(*[("SET", i, noise(10_000)) for i in range(2000)])
        node.seshat("compact").check_returncode()
        client(("DEL", *range(1000)), ("SESHAT.SNAPSHOT",))
        assert eventually(lambda: figure(node, "store_dead_bytes") > 7 * MB, 30, 0.1)
        before = used_bytes(node)
        node.seshat("compact").check_returncode()
        assert eventually(lambda: figure(node, "store_dead_bytes") == 0 and 9 * MB < figure(node, "store_live_bytes") < 11 * MB)
        assert eventually(lambda: used_bytes(node) < before - 9 * MB) and not os.listdir(node.data / "snapshots")


@pytest.mark.waits
@needs_disks
def test_scripts_may_drain_a_small_disk_but_not_fill_it():
    with node_with_small_disk() as (node, client, leave_free):
        move = "EVAL", "return redis.call('RPUSH', 'done', redis.call('LPOP', 'jobs'))", 0
        insist = "EVAL", "#!lua flags=allow-oom\nreturn redis.call('SET', 'k', 1)", 0
        client(("RPUSH", "jobs", 1, 2))
        leave_free(120)
        assert eventually(lambda: is_refused(*client(("EVAL", "return redis.pcall('SET', 'k', 1)", 0))))
        assert eventually(lambda: "the disk is low" in node.end_of_log())
        assert client(move, insist) == [(":", 1), OK]
        leave_free(60)
        assert all(map(is_refused, client(move, insist))) and is_refused(client(("MULTI",), move, ("EXEC",))[2])
        assert client(("EVAL", "return redis.call('LPOP', 'jobs')", 0)) == [("$", b"2")]


@pytest.mark.waits
@needs_disks
def test_a_snapshot_does_not_stop_compactions_on_a_small_disk():
    with node_with_small_disk() as (node, client, leave_free):
        client(("SESHAT.SNAPSHOT",))
        assert os.listdir(node.data / "snapshots")
        leave_free(250)
        assert eventually(lambda: not os.listdir(node.data / "snapshots")) and client(("SET", "k", 1)) == [OK]


@pytest.mark.long
@needs_disks
def test_a_full_disk_gets_the_space_of_large_values_back():
    """every blob file keeps live values, and has been read"""
    with node_with_small_disk() as (node, client, _):
        count, value = 0, os.urandom(30_000)
        while not any(map(is_refused, client(*[("SET", i, value) for i in range(count, count + 100)]))):
            count += 100
        assert sum(file.stat().st_size for file in node.data.rglob("*.blob")) > 200 * MB
        client(*[("GETRANGE", i, 0, 0) for i in range(count)], ("DEL", *(i for i in range(count) if i % 4)))
        assert eventually(lambda: shutil.disk_usage(node.data).used < 120 * MB, 90)
        assert all(client(("GET", i)) == [("$", value)] for i in range(0, count, 4)) and client(("SET", "k", value)) == [OK]


@pytest.mark.long
@needs_disks
def test_short_aging():
    age(2, Form(seconds=6, disk_mb=400, reserve_mb=160, usable=0.3, is_long=False))


@pytest.mark.long
@pytest.mark.alone
def test_expiry_of_ten_times_the_keys_costs_at_most_twelve_times_as_much():
    few, many = (sorted(expire_together(count) for _ in range(3))[1] for count in (100_000, 1_000_000))
    print(f"      CPU time: {few[0]:.2f} s and {many[0]:.2f} s ({many[0] / few[0]:.1f} times)")
    assert (few[1], many[1]) == (100_000, 1_000_000) and many[0] <= 12 * few[0]


@pytest.mark.long
@pytest.mark.alone
def test_expiry_keeps_up_with_the_fastest_clients():
    with one_node() as (node, client):
        words = f"redis-benchmark -p {node.port} -c 50 -P 64 -l -n 10000000 -r 2000000000 SET key:__rand_int__ value EX 2"
        counts = []
        with subprocess.Popen(words.split(), stdout=subprocess.DEVNULL) as benchmark:
            try:
                for _ in range(60):
                    time.sleep(1)
                    counts.append(client(("DBSIZE",))[0][1])
            finally:
                benchmark.kill()
        rate, stored = (figure(node, "expired_keys") + counts[-1]) / 60, sum(counts[-20:]) / 20
        print(f"      {rate:.0f} keys a second live for 2 s; at the end, they are stored for {stored / rate:.1f} s")
        assert stored < 4 * rate


@pytest.mark.long
@pytest.mark.alone
@needs_disks
def test_aging_with_one_shard():
    age(1, LONG)


@pytest.mark.long
@pytest.mark.alone
@needs_disks
def test_aging_with_12_shards():
    age(12, LONG)

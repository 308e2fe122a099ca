"""Clusters in which some disks have no room. The disks are in memory, and need root."""

import contextlib
import os
import shutil
import subprocess
import urllib.error
import urllib.request

import pytest
from limits import can_mount
from nodes import HOST, ask, await_writer, founders
from resp import CLOSED, OK, Connection, plain
from waiting import eventually

from .load import MB, figure, is_refused, noise

RESERVE_MB = 64
pytestmark = pytest.mark.skipif(not can_mount(), reason="it needs root and loop devices")


@pytest.fixture
def start(folder, cleanup):
    def start_nodes(count, *flags):
        nodes = founders(count, folder, f"--limits.min_free_disk_mb={RESERVE_MB}", "--storage.memory_mb=64",
                         "--raft.snapshot_interval_bytes=2000000", "--limits.max_value_size_bytes=100000", *flags)  # fmt: skip
        for node in nodes:
            node.data.mkdir()
            subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1g,mode=700", "tmpfs", node.data], check=True)
            cleanup.callback(subprocess.run, ["umount", "--lazy", node.data])
            cleanup.enter_context(node)
        assert eventually(lambda: all(map(is_ready, nodes)), 60, 0.05)
        return nodes

    return start_nodes


def page(node, path):
    try:
        with urllib.request.urlopen(f"http://{HOST}:{node.http_port}{path}", timeout=10) as answer:
            return answer.read().decode()
    except urllib.error.HTTPError as error:
        return error.read().decode()
    except OSError:
        return ""


def is_ready(node):
    return page(node, "/ready").startswith("ready")


def is_paused(node):
    return "\nseshat_disk_paused 1" in page(node, "/metrics")


def leave_free(node, size_mb):
    subprocess.run(["mount", "-o", f"remount,size={shutil.disk_usage(node.data).used + size_mb * MB}", node.data], check=True)
    assert eventually(lambda: abs(figure(node, "store_free_disk_bytes") - shutil.disk_usage(node.data).free) < 4 * MB, 30, 0.05)


def write(nodes, size_mb):
    for key in range(10 * size_mb):
        assert eventually(lambda: any(ask(node.port, "SET", key, noise(100_000)) == OK for node in nodes), 30)


def key_count(node):
    """Of its own copy."""
    return int((plain(ask(node.port, "INFO", "keyspace")) + "keys=0,").split("keys=")[1].split(",")[0])


@pytest.mark.parametrize("way_out", ["flush", pytest.param("enlarge", marks=pytest.mark.long)])
@pytest.mark.nightly
def test_a_node_with_a_smaller_disk_stops_at_its_reserve_and_returns(start, way_out):
    nodes = start(3)
    small = await_writer(nodes)
    leave_free(small, RESERVE_MB + 20)
    write(nodes, 110)
    small.check()
    assert eventually(lambda: is_paused(small)) and "until its disk has room" in page(small, "/ready")
    assert shutil.disk_usage(small.data).free > RESERVE_MB * MB / 3 and await_writer(nodes) is not small
    small.stop()
    small.start()
    assert eventually(lambda: is_paused(small), 30, 0.05) and key_count(small) > 0
    if way_out == "flush":
        assert ask(await_writer(nodes).port, "FLUSHALL") == OK
    else:
        leave_free(small, 500)
    assert eventually(lambda: key_count(small) == (0 if way_out == "flush" else 1100) and is_ready(small), 60, 0.05)


@pytest.mark.parametrize("trouble", ["two are low", "all are low", "one is down"])
def test_deletes_commit_when_a_low_disk_is_needed(start, trouble):
    nodes = start(3)
    write(nodes, 1)
    leader = await_writer(nodes)
    small, other = (node for node in nodes if node is not leader)
    leave_free(small, 20)
    assert eventually(lambda: is_paused(small))
    for node in {"two are low": [other], "all are low": [other, leader]}.get(trouble, []):
        leave_free(node, 20)
    if trouble == "one is down":
        other.stop()
    assert eventually(lambda: is_refused(ask(leader.port, "SET", 0, 0)), 30, 0.05)
    assert ask(leader.port, "DEL", *range(10)) == (":", 10)
    assert eventually(lambda: key_count(small) == 0)


def test_a_paused_node_serves_reads_and_returns_when_the_leader_dies(start):
    """The writes that it lacks do not fit on its disk, but a snapshot does."""
    nodes = start(3, "--client.mode=standalone")
    leader, small, other = sorted(nodes, key=lambda node: "raft_group_1_role:leader" not in plain(ask(node.port, "INFO", "raft")))
    leave_free(small, 20)
    assert eventually(lambda: is_paused(small))
    for value in [noise(100_000)] * 100 + ["last"]:
        assert ask(leader.port, "SET", "key", value) == OK
    assert ask(small.port, "GET", "key") == ("$", b"last")
    leader.stop()
    assert eventually(lambda: ask(other.port, "GET", "key") == ("$", b"last"), 60, 0.1)


@pytest.mark.nightly
def test_a_paused_node_lets_no_client_wait_for_ever_and_obeys_no_deleted_user(start, cleanup):
    nodes = start(3, "--client.mode=standalone")
    leader, small, _ = sorted(nodes, key=lambda node: "raft_group_1_role:leader" not in plain(ask(node.port, "INFO", "raft")))
    for user in "ann", "bob":
        assert ask(small.port, "ACL", "SETUSER", user, "on", ">secret", "~*", "+@all") == OK
    bob, worker, subscriber = (cleanup.enter_context(contextlib.closing(Connection(small.port))) for _ in range(3))
    assert bob.call("AUTH", "bob", "secret") == OK and subscriber.call("SUBSCRIBE", "__keyspace@0__:key")[0] == "*"
    worker.send("BLPOP", "jobs", 0)
    leave_free(small, 20)
    assert eventually(lambda: is_paused(small))
    assert worker.read() == subscriber.read() == CLOSED
    assert ask(leader.port, "SET", "key", 1) == OK and bob.call("GET", "key") == ("$", b"1")
    assert b"its disk is low" in bob.call("XREAD", "BLOCK", 0, "STREAMS", "stream", "$")[1]

    assert ask(leader.port, "ACL", "DELUSER", "bob") == (":", 1)
    assert bob.read() == CLOSED
    assert ask(small.port, "GET", "key")[1].startswith(b"LOADING") and ask(small.port, "AUTH", "bob", "secret")[1].startswith(b"LOADING")
    leave_free(small, 500)
    assert eventually(lambda: ask(small.port, "AUTH", "ann", "secret") == OK, 60, 0.05)
    assert ask(small.port, "AUTH", "bob", "secret")[1].startswith(b"WRONGPASS") and ask(small.port, "GET", "key") == ("$", b"1")


@pytest.mark.long
def test_the_log_for_a_paused_node_does_not_keep_other_disks_low(start):
    small, *others = nodes = start(3)
    leave_free(small, 20)
    write(nodes, 100)
    for node in others:
        node.seshat("compact").check_returncode()
        leave_free(node, 20)
    assert eventually(lambda: all(shutil.disk_usage(node.data).free > RESERVE_MB * MB for node in others), 90, 0.1)


def snapshot_count(node):
    return node.log.read_text().count("receiving a snapshot")


def shards(node, column):
    return [row[row.index(column) + 1] for row in plain(ask(node.port, "SESHAT.SHARDS"))]


@pytest.mark.parametrize("room_mb", [2, pytest.param(500, marks=pytest.mark.long)])
@pytest.mark.nightly
def test_an_empty_node_gets_its_own_shards_back(start, room_mb):
    *others, lost = nodes = start(6, "--shards=2", "--cluster.auto_join=true", "--limits.min_free_disk_mb=16")
    assert eventually(lambda: sorted(sum(shards(others[0], "replicas"), [])) == [1, 2, 3, 4, 5, 6], 60, 0.05)
    before = shards(others[0], "replicas")
    write(nodes, 40)
    for node in others:
        node.seshat("compact").check_returncode()
        leave_free(node, 16 + room_mb)
    received = [*map(snapshot_count, others)]
    lost.stop()
    subprocess.run(["rm", "-r", *os.listdir(lost.data)], cwd=lost.data, check=True)
    lost.start()
    assert eventually(lambda: is_ready(lost) and shards(lost, "replicas") == before, 45, 0.05)
    assert [*map(snapshot_count, others)] == received


@pytest.mark.long
def test_a_leaving_node_keeps_a_replica_that_fits_nowhere_through_a_restart(start):
    *others, leaving = nodes = start(6, "--shards=2")
    assert eventually(lambda: sorted(sum(shards(others[0], "replicas"), [])) == [1, 2, 3, 4, 5, 6], 60, 0.05)
    before = shards(others[0], "replicas")
    write(nodes, 4)
    for node in nodes:
        leave_free(node, 20)
    assert others[0].seshat("leave", 6, "--timeout", 2).returncode != 0
    leaving.stop()
    assert eventually(lambda: all("still trying" in node.log.read_text().rpartition("peer is down")[2] for node in others), 15, 0.1)
    leaving.start()
    assert eventually(lambda: is_ready(leaving), 30, 0.05) and shards(others[0], "replicas") == before
    leaving.stop()
    others[0].seshat("leave", 6, "--timeout", 50).check_returncode()

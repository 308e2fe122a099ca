"""Shards make progress although a fault stays, and hold no needless elections."""

import contextlib
import re
import time

import nodes
import pytest
from nodes import ask
from resp import OK, Connection
from waiting import eventually

from .cluster import keys_of_shards
from .moves_test import Client, ready


def test_a_new_node_is_active_only_when_it_votes_in_all_groups():
    """An operator who sees `active` may stop another node."""
    with nodes.Cluster(1) as cluster:
        first = cluster.await_writer()
        cluster.join(2)
        with contextlib.closing(Connection(first.port)) as connection:
            assert eventually(lambda: repr(connection.call("SESHAT.MEMBERS")).count("active") == 2, 60, 0.001)
            raft = connection.call("INFO", "raft")[1].decode()
    assert re.findall(r"raft_group_\d+_voters:(\S*)", raft) == ["1,2"] * 2
    assert re.findall(r"raft_group_\d+_outgoing:(\S*)", raft) == [""] * 2
    for changed, committed in re.findall(r"configuration_index:(\d+).*?_commit_index:(\d+)", raft, re.DOTALL):
        assert int(changed) <= int(committed)


@pytest.mark.waits
def test_a_link_stays_cut(start_cluster):
    cluster, keys = start_cluster(3), keys_of_shards(3)
    ready(cluster)
    cluster.await_newest_version()
    first, third, home = cluster.leaders()
    cluster.cut([first], [home])
    assert eventually(lambda: set(cluster.column("leader", third)) == {third.id}, 60, 0.1)
    for node in cluster.running():
        assert eventually(lambda node=node: Client(node).call("MSET", keys[0], node.id, keys[2], node.id) == OK, 30, 0.1)
    cluster.reshard(2)
    assert eventually(lambda: Client(first).call("EXISTS", *keys) == (":", 2), 30, 0.1)


@pytest.mark.long
def test_the_leader_of_one_shard_leaves_although_its_link_is_cut(start_cluster):
    cluster = start_cluster(1)
    ready(cluster)
    leader = cluster.leaders()[0]
    cut, third = (node for node in cluster.running() if node is not leader)
    cluster.cut([leader], [cut])
    assert eventually(lambda: cluster.column("leader", third) == [third.id], 60, 0.1)
    assert "can't reach nodes that others reach" in leader.log.read_text()
    cluster.nodes.pop(leader.id)
    assert eventually(lambda: third.seshat("leave", leader.id).returncode == 0, 60, 0.1)
    leader.kill()
    Client(cut)("SET", "key", 1)


@pytest.mark.waits
def test_a_node_that_is_still_dialing_does_not_deny_the_majority(start_cluster):
    cluster = start_cluster(1)
    node = ready(cluster)
    cluster.cut([node], cluster.running()[1:])
    node.kill()
    began = time.monotonic()
    node.start()
    assert eventually(lambda: "NOQUORUM" in str(ask(node.port, "SET", "key", 1)), 30)
    assert time.monotonic() - began >= 2


def test_new_shards_share_the_memory_for_logs(start_cluster):
    cluster = start_cluster(1, 1)
    client = Client(ready(cluster))

    def memory_after_writes():
        for key in keys_of_shards(4) * 200:
            client("SET", key, "x" * 60_000)
        return int(re.search(rb"mem_raft_log:(\d+)", client("INFO", "memory"))[1])

    before = memory_after_writes()
    cluster.reshard(4)
    assert memory_after_writes() < 1.5 * before


@pytest.mark.long
def test_a_spare_shard_without_a_majority_blocks_nothing(start_cluster):
    cluster = start_cluster(2, 5)
    cluster.await_even_replicas(3)
    Client(ready(cluster))("MSET", "a", 1, "b", 2)
    lost = cluster.column("replicas")[0][:2]
    cluster.reshard(1)
    for number in lost:
        cluster.nodes.pop(number).kill()
    cluster.reshard(2)
    for number in lost:
        cluster.running()[0].seshat("leave", number, "--timeout", 60).check_returncode()
    assert Client(cluster.await_writer())("MGET", "a", "b") == [b"1", b"2"]


@pytest.mark.long
@pytest.mark.alone
def test_surplus_replicas_are_deleted_without_elections(start_cluster):
    cluster, keys = start_cluster(24, 6), keys_of_shards(24)

    def logged(pattern):
        return sum(len(re.findall(pattern, node.log.read_text())) for node in cluster.running())

    assert eventually(lambda: cluster.await_writes(keys) or logged("deleted its replica") >= 3 * 24, 180, 0.1)
    assert logged("stepped down|its disk does not complete") == 0


@pytest.mark.long
@pytest.mark.alone
def test_a_kill_costs_one_election(start_cluster):
    cluster, keys, seconds = start_cluster(12), keys_of_shards(12), []
    for turn in range(50):
        ready(cluster)
        victim, other = cluster.nodes[turn % 3 + 1], cluster.nodes[(turn + 1) % 3 + 1]
        led = [shard for shard, leader in zip(cluster.column("shard"), cluster.leaders()) if leader is victim]
        with contextlib.closing(Client(other)) as client:
            for key in keys:
                client("SET", key, turn)
            began = time.monotonic()
            victim.kill()
            for key in keys:
                assert eventually(lambda key=key: client.call("SET", key, turn) == OK, 30, 0.005)
            seconds.append(time.monotonic() - began)
        victim.start()
        for shard in led:
            assert eventually(lambda: other.seshat("transfer-leader", victim.id, "--shard", shard).returncode == 0, 60, 0.1)  # noqa: B023
    print("  all shards accept writes after", *(f"{each:.2f}" for each in sorted(seconds)), "s")
    assert sum(each < 0.5 for each in seconds) >= 48

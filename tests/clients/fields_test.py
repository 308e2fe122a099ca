"""INFO, CLUSTER and SENTINEL have the fields of Redis, and tell what Redis tells while nodes are down."""

import signal
import time
from pathlib import Path

import pytest
from nodes import Node, ask
from resp import Connection, plain
from waiting import eventually

from .three_ports import await_settled, info, leader_first, started

LINES = Path(__file__).with_name("fields_of_redis.txt").read_text().splitlines()
FIELDS = {name: set(fields.split()) for name, _, fields in (line.partition(": ") for line in LINES if not line.startswith("#"))}


def missing(name, found):
    return FIELDS[name] - set(found)


def sentinel(node, *words):
    return plain(Connection(node.sentinel_port, 3).call("SENTINEL", *words))


def flags(node, of):
    line, = (line for line in plain(ask(node.cluster_port, "CLUSTER", "NODES")).splitlines() if f":{of.cluster_port}@" in line)
    return line.split()[2].split(",")


def test_the_offset_of_a_new_node_counts_its_first_write(tmp_path):
    """The first write often commits before the cluster has recorded its members."""
    for number in range(1, 16):
        with Node(number, tmp_path) as node:
            assert eventually(lambda node=node: ask(node.port, "SET", "k", 1) == ("+", b"OK"), pause_s=0.001)
            assert int(info(node.port, "replication")["master_repl_offset"]) > 0


def test_healthy_nodes_have_all_fields():
    with started(3, "--client.mode=replicated") as nodes:
        leader, follower, _ = leader_first(nodes)
        ask(leader.port, "SET", "k", 1)
        everything = info(leader.port, "everything")
        assert not missing("INFO of a master", everything)
        assert not missing("slave0", (pair.partition("=")[0] for pair in everything["slave0"].split(",")))
        assert not missing("db0", (pair.partition("=")[0] for pair in everything["db0"].split(",")))
        assert not missing("INFO replication of a replica", info(follower.port, "replication"))
        assert not missing("INFO of a Sentinel", info(leader.sentinel_port, "default"))
        assert not missing("SENTINEL MASTER", sentinel(leader, "MASTER", "mymaster"))
        assert not missing("SENTINEL REPLICAS", sentinel(leader, "REPLICAS", "mymaster")[0])
        assert not missing("SENTINEL SENTINELS", sentinel(leader, "SENTINELS", "mymaster")[0])
        client = Connection(leader.cluster_port, 3)
        assert not missing("CLUSTER INFO", (line.partition(":")[0] for line in plain(client.call("CLUSTER", "INFO"))[4:].split()))
        assert not missing("CLUSTER LINKS", plain(client.call("CLUSTER", "LINKS"))[0])
        assert not missing("CLUSTER SHARDS", plain(client.call("CLUSTER", "SHARDS"))[0]["nodes"][0])


@pytest.mark.waits
@pytest.mark.parametrize(("shards", "how"), [(1, signal.SIGKILL), (3, signal.SIGSTOP)], ids=["killed", "frozen, with shards"])
def test_a_node_that_a_majority_misses_has_failed_until_it_returns(shards, how):
    with started(3, "--applications", f"--shards={shards}") as nodes:
        *others, victim = leader_first(nodes)
        name = plain(ask(victim.cluster_port, "CLUSTER", "MYID"))
        began = time.monotonic()
        victim.kill() if how == signal.SIGKILL else victim.pause()
        assert eventually(lambda: any("fail" in flags(node, victim) for node in others))
        assert time.monotonic() - began > 2.5, "a node that is only late has not failed"
        assert eventually(lambda: all("fail" in flags(node, victim) for node in others))
        assert ask(others[0].cluster_port, "CLUSTER", "COUNT-FAILURE-REPORTS", name) == (":", 1)
        victim.start() if how == signal.SIGKILL else victim.process.send_signal(signal.SIGCONT)
        await_settled(nodes)
        assert not any("fail" in flags(node, other) for node in nodes for other in nodes)


@pytest.mark.waits
@pytest.mark.nightly
def test_replies_while_nodes_are_down():
    with started(3, "--client.mode=replicated") as nodes:
        leader, follower, victim = leader_first(nodes)
        master = plain(ask(leader.cluster_port, "CLUSTER", "MYID"))
        victim.kill()
        assert eventually(lambda: "fail" in flags(leader, victim))
        client = Connection(leader.cluster_port, 3)
        health = {node["port"]: node["health"] for node in plain(client.call("CLUSTER", "SHARDS"))[0]["nodes"]}
        assert health == {leader.cluster_port: "online", follower.cluster_port: "online", victim.cluster_port: "fail"}
        assert [node[1] for node in plain(client.call("CLUSTER", "SLOTS"))[0][2:]] == [leader.cluster_port, follower.cluster_port]
        assert sorted(line.split()[2] for line in plain(client.call("CLUSTER", "REPLICAS", master))) == ["slave", "slave,fail"]
        down, = (each for each in sentinel(leader, "REPLICAS", "mymaster") if each["port"] == str(victim.port))
        assert "s_down" in down["flags"] and not missing("SENTINEL REPLICAS, down", down)
        leader.kill()
        assert eventually(lambda: info(follower.port, "replication")["master_link_status"] == "down")
        replication = info(follower.port, "replication")
        assert not missing("INFO replication of a replica, down", replication)
        assert plain(ask(follower.port, "ROLE")) == ["slave", replication["master_host"], leader.port, "connect", -1]
        assert eventually(lambda: int(info(follower.port, "replication")["master_link_down_since_seconds"]) >= 5)
        assert flags(follower, leader) == ["master", "fail?"], "one node is no majority"
        assert not missing("SENTINEL MASTER, down", sentinel(follower, "MASTER", "mymaster"))

"""With --applications, every node answers as the one server that it claims to be (docs/one-server.md)."""

import contextlib
import signal

import pytest
from nodes import Cluster, ask
from resp import OK, Connection, plain
from waiting import eventually


@pytest.fixture(scope="module")
def cluster():
    with Cluster(3, "--applications") as started:
        started.await_newest_version()
        yield started


def leader_first(cluster):
    cluster.await_writer()
    return sorted(cluster.running(), key=lambda node: "raft_group_1_role:leader" not in plain(ask(node.port, "INFO", "raft")))


def roles(client):
    in_info = plain(client.call("INFO", "replication")).split("role:")[1].split()[0]
    return in_info, plain(client.call("ROLE"))[0], plain(client.call("HELLO"))["role"]


@pytest.mark.parametrize("command", ["READONLY", "CLUSTER SLOTS"])
def test_a_follower_is_a_master_until_the_client_shows_that_it_knows_replicas(cluster, command):
    client = Connection(leader_first(cluster)[-1].port, 3)
    assert roles(client) == ("master", "master", "master")
    client.call(*command.split())
    assert roles(client) == ("slave", "slave", "replica")


def test_a_setting_shows_the_real_role(start_cluster):
    follower = leader_first(start_cluster(2, "--applications", "--client.role=raft"))[-1]
    assert roles(Connection(follower.port, 3)) == ("slave", "slave", "replica")

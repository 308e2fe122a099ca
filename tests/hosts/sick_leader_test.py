"""A leader goes if the others can do better, and stays if they can't."""

import os
import time

import pytest
import redis
from waiting import eventually

from .cluster import FOUNDERS, Node, Writer, await_ready, hosts_of, leader_first, start_three, write_bulk
from .hosts import RELAY, ip

pytestmark = pytest.mark.waits


def test_a_leader_whose_large_packets_are_lost_gives_way(network):
    leader, follower, _ = leader_first(await_ready(start_three(network, "--client.cluster_port_offset=100")))
    cluster_client = leader.client(port=6479)
    cluster_client.set("small", 1)
    ip("link set eth0 gso_max_segs 1", inside=[leader.host.enter])
    ip(f"link set host{leader.host.number} mtu 1400")  # this end of the cable drops them in silence
    began = time.monotonic()
    connection = leader.client().connection_pool.get_connection("")
    connection.send_command("APPEND", "large", os.urandom(4000))
    with pytest.raises(redis.RedisError):  # a cluster client can find the next leader itself
        cluster_client.set("other", os.urandom(4000))
    assert leader.logs("its entries do not")
    assert time.monotonic() - began < 5
    assert eventually(lambda: follower.of_groups("leader")[1] not in (0, leader.id))
    write_bulk(follower, 10, 4000)
    ip(f"link set host{leader.host.number} mtu 1500")
    assert connection.read_response() == follower.client().strlen("large") == 4000


def test_a_leader_that_gets_no_large_packets_hands_over(network):
    leader, *followers = leader_first(await_ready(start_three(network)))
    connections = [follower.client().connection_pool.get_connection("") for follower in followers]
    for follower in followers:
        follower.client().set("small", 1)
    ip(f"link set host{leader.host.number} gso_max_segs 1")
    ip("link set eth0 mtu 1400", inside=[leader.host.enter])
    for connection in connections:
        connection.send_command("SET", "large", os.urandom(50_000))
    assert leader.logs("the data of the others does not reach it")
    assert eventually(lambda: followers[0].of_groups("leader")[1] not in (0, leader.id))
    write_bulk(followers[0], 10, 50_000)


def test_a_large_entry_on_slow_links_costs_no_leader(network):
    nodes = leader_first(await_ready(start_three(network)))
    terms = nodes[0].of_groups("term")
    network.set_links(hosts_of(nodes), round_trip_ms=30, mbit=10)
    write_bulk(nodes[0], 1, 6_000_000)
    assert nodes[0].of_groups("term") == terms


def start_with_disks(network, delay_ms, *flags):
    """The syncs of a node are slow while its host has the file `slow`."""
    nodes = [Node(network, number, FOUNDERS, *flags) for number in (1, 2, 3)]
    for node in nodes:
        node.start("env", f"LD_PRELOAD={RELAY.parent}/slow_fsync_shim.so", f"SESHAT_FSYNC_DELAY_MS={delay_ms}",
                   f"SESHAT_FSYNC_DELAY_WHILE={node.host.folder}/slow")  # fmt: skip
    await_ready(nodes)[0].client().set("first", 1)
    # A new cluster first stores its records, which takes several syncs in a row.
    assert eventually(lambda: all(node.client().info("persistence")["store_unsynced_age_ms"] == 0 and node.of_groups("configuration_index")[0] > 0
                                  and node.of_groups("applied_index") == node.of_groups("last_index") for node in nodes)), \
        repr([(node.client().info("persistence"), node.client().info("raft")) for node in nodes])  # fmt: skip
    return leader_first(nodes)


def test_a_leader_with_a_slow_disk_hands_over(network):
    leader, follower, _ = start_with_disks(network, 300, "--raft.election_timeout_max_ms=3000")  # so it never counts as stalled
    (leader.host.folder / "slow").touch()
    with Writer(lambda: [follower.host.ip]) as writer:
        assert leader.logs("its disk is much slower")
        assert eventually(lambda: len(writer.keys) > 200, 20, 0.1)
    writer.check_keys()


@pytest.mark.parametrize("delay_ms", [300, 1500])
@pytest.mark.nightly
def test_the_leader_stays_if_all_disks_are_slow(network, delay_ms):
    nodes = start_with_disks(network, delay_ms)
    terms = nodes[0].of_groups("term")
    for node in nodes:
        (node.host.folder / "slow").touch()
    for _ in range(6000 // delay_ms):
        nodes[0].client().incr("count")
    assert nodes[0].of_groups("term") == terms

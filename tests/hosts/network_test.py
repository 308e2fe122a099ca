"""Slow links, name servers that fail, new addresses, and nodes that are far away or cut off."""

import re
import signal
import time

import pytest
import redis
from nodes import SESHAT
from waiting import eventually

from .cluster import FOUNDERS, PASSWORD, Node, Writer, await_ready, hosts_of, leader_first, start_three, write_bulk
from .hosts import Host

pytestmark = pytest.mark.waits


@pytest.mark.nightly
def test_a_burst_on_a_slow_link_costs_no_leader(network):
    leader, follower, _ = nodes = leader_first(await_ready(start_three(network)))
    terms = leader.of_groups("term")
    network.set_links(hosts_of(nodes), round_trip_ms=80, loss_percent=1, mbit=2)
    with Writer(lambda: [follower.host.ip]) as writer:
        write_bulk(leader, 1300)
    assert (writer.errors, leader.of_groups("term")) == ([], terms)


def two_and_a_far_newcomer(network):
    first, second, third = nodes = [Node(network, 1, "--cluster.initial_members=1=kv-1.test:7379"),
                                    *(Node(network, number, "--join=kv-1.test:7379") for number in (2, 3))]
    await_ready([first.start(), second.start()])
    assert eventually(lambda: second.of_groups("voters") == ["1,2"] * 2)
    network.set_links(hosts_of(nodes), round_trip_ms=80)
    return first, second, third.start()


def test_a_learner_does_not_become_active_when_the_leader_dies(network):
    first, second, _ = two_and_a_far_newcomer(network)
    assert eventually(lambda: second.of_groups("voters")[0] == "1,2,3", 30, 0.002)
    first.server.kill()
    assert eventually(lambda: second.of_groups("leader")[1] != 1)
    active_count = repr(second.client().execute_command("SESHAT.MEMBERS")).count("active")
    assert active_count == 2 or second.of_groups("voters") == ["1,2,3"] * 2


@pytest.mark.nightly
def test_a_busy_newcomer_is_ready_only_when_it_votes(network):
    first, _, third = two_and_a_far_newcomer(network)
    load = first.host.start("redis-benchmark", "-a", PASSWORD, "-c", 1, "-P", 8, "-d", 60_000, "-t", "set", "-l", "-q")
    assert eventually(lambda: "ready for clients" in third.server.log.read_text(), 60, 0.002)
    assert (first.of_groups("voters"), first.of_groups("outgoing")) == (["1,2,3"] * 2, [""] * 2)
    assert load.process.poll() is None


@pytest.mark.long
def test_a_slow_transfer_of_a_large_value_is_not_started_again(network):
    nodes = await_ready(start_three(network, "--raft.snapshot_interval_entries=10"))
    write_bulk(nodes[0], 1, 6_000_000)
    for node in nodes:
        node.client().set("after", 1)
    assert eventually(lambda: nodes[0].client().incr("count") and min(node.of_groups("first_index")[1] for node in nodes) > 9, 30, 0.1)
    for node in nodes:  # they forget the entries in their memory
        node.server.stop(signal.SIGTERM)
        await_ready([node.start()])
    late = Node(network, 4, "--join=kv-1.test:7379")
    network.set_links([late.host], hosts_of(nodes), round_trip_ms=30, mbit=2)
    await_ready([late.start()])
    assert late.logs("snapshot")
    assert int(late.host.run("awk", "/eth0/ {print $2}", "/proc/net/dev").stdout) < 8_000_000


@pytest.mark.long
def test_a_tls_handshake_fits_into_the_timeout_on_a_long_link(network):
    nodes = [Node(network, number, FOUNDERS, "--raft.election_timeout_min_ms=2000", "--raft.election_timeout_max_ms=4000") for number in (1, 2, 3)]
    network.set_links(hosts_of(nodes), round_trip_ms=400)
    await_ready([node.start() for node in nodes])


@pytest.mark.long
def test_a_slow_name_server_keeps_no_nodes_apart(network):
    network.dns.delay_s = 7
    nodes = await_ready(start_three(network, resolver="options timeout:20"))
    assert nodes[0].logs("the DNS lookup of kv-2.test has no answer yet")


def test_the_timeout_of_a_subcommand_also_ends_a_dns_lookup(network):
    network.dns.is_dead = True
    began = time.monotonic()
    result = Host(network, "admin.test").run("env", "RES_OPTIONS=timeout:30", SESHAT, "status", "--addr", "kv-1.test:6379", "--timeout", 1)
    assert time.monotonic() - began < 20
    assert "the DNS lookup has no answer in time" in result.stderr


def test_nodes_reconnect_without_a_name_server_and_send_their_listeners_away(network):
    nodes = await_ready(start_three(network))
    listeners = [nodes[0].client().connection_pool.get_connection("") for _ in range(2)]
    listeners[0].send_command("BRPOP", "jobs", 0)
    listeners[1].send_command("SUBSCRIBE", "news")
    listeners[1].read_response()
    assert eventually(lambda: nodes[0].client().info("clients")["blocked_clients"] == 1)
    nodes[0].client().set("after", "the first attempt of BRPOP")
    network.dns.is_dead = True
    network.set_links(hosts_of(nodes), loss_percent=100)
    for listener in listeners:
        with pytest.raises(redis.ConnectionError):
            listener.read_response()
    assert nodes[0].logs("the DNS lookup of kv-2.test")
    network.set_links(hosts_of(nodes))
    assert await_ready(nodes)[0].client().set("key", 1)


def test_nodes_learn_a_new_address_although_dns_has_the_old_one(network):
    first, second, third = await_ready(start_three(network))
    old = third.host
    third.server.stop(signal.SIGTERM)
    old.unplug()
    third.host = Host(network, old.name)
    network.dns.names[old.name] = old.ip
    await_ready([third.start()])
    second.server.stop(signal.SIGTERM)
    assert first.client().set("key", 1)


@pytest.mark.long
def test_a_member_keeps_its_name_and_a_new_one_needs_none(network):
    """Without initial_members, a node announces its short host name, which nobody resolves here."""
    first, second, _ = await_ready(start_three(network))
    # Until it has stored the list of members, a founder needs its first settings.
    assert eventually(lambda: second.of_groups("applied_index")[0] >= second.of_groups("configuration_index")[0] > 0)
    second.server.stop(signal.SIGTERM)
    second.flags = ["--join=kv-1.test:7379"]
    await_ready([second.start(), Node(network, 4, *second.flags).start()])
    assert "kv-2.test:7379" in first.seshat("members").stdout


@pytest.mark.long
def test_a_node_is_not_ready_before_it_reaches_all_that_run(network):
    leader, other, restarted = leader_first(await_ready(start_three(network)))
    restarted.server.kill()
    network.set_links([restarted.host], [other.host], loss_percent=100)
    restarted.start()
    assert eventually(lambda: f"does not reach node {other.id}" in restarted.host.run("curl", "localhost:9090/ready").stdout, 30, 0.1)
    network.set_links([restarted.host], [other.host])
    await_ready([leader, other, restarted])


@pytest.mark.long
@pytest.mark.parametrize("flag", ["--shards=1", "--shards=6", "--sql.enabled=true"])
def test_a_distant_node_does_not_keep_the_lead(network, flag):
    near = [Node(network, number, FOUNDERS, flag).start() for number in (1, 2)]
    far = Node(network, 3, FOUNDERS, flag, "--node.leader_priority=10").start()
    await_ready([*near, far])
    if "sql" in flag:  # a node can't lead while it is being cloned
        assert eventually(lambda: all(re.search("state=(replica|primary)", node.server.log.read_text()) for node in (*near, far)), 60, 0.1)
    network.set_links([far.host], hosts_of(near), round_trip_ms=80)
    far.client().set("key", 1)
    far.seshat("transfer-leader", 3).check_returncode()
    assert eventually(lambda: set(far.of_groups("role")) == {"follower"}, 40, 0.1)
    near[0].server.kill()
    assert eventually(lambda: set(near[1].of_groups("role")) == {"leader"}, 40, 0.1)

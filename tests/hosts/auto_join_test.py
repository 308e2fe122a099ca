"""cluster.auto_join: all nodes have the same settings, for their whole life."""

import pytest
from waiting import eventually

from .cluster import FOUNDERS, Node, await_ready, hosts_of, start_three, write_bulk

AUTO_JOIN = "--cluster.auto_join=true"
pytestmark = pytest.mark.waits


def test_empty_nodes_found_replace_themselves_and_join(network):
    first, *_ = await_ready(start_three(network, AUTO_JOIN, "--shards=2"))
    write_bulk(first, 100)
    first.lose_disk()
    await_ready([first.start(), Node(network, 4, *first.flags).start()])
    assert first.client().dbsize() == 100
    assert first.seshat("members").stdout.count(" active ") == 4


@pytest.mark.long
def test_empty_nodes_found_no_cluster_beside_one_that_they_cannot_reach(network):
    *emptied, survivor = nodes = await_ready(start_three(network, AUTO_JOIN))
    write_bulk(survivor, 100)
    assert eventually(lambda: survivor.seshat("members").stdout.count(" active ") == 3)  # it knows the cluster's id
    network.set_links([survivor.host], hosts_of(emptied), loss_percent=100)
    for node in emptied:
        node.lose_disk()
    for node in emptied:
        assert node.start().logs("node 3 at kv-3.test:7379 is missing")
    network.set_links(hosts_of(nodes))
    assert all(node.logs("waiting for the existing cluster") for node in emptied)
    survivor.server.kill()
    survivor.seshat("recover", "--data-dir", survivor.data, "--yes").check_returncode()
    await_ready([survivor.start(), *emptied])
    assert emptied[0].client().dbsize() == 100


@pytest.mark.long
def test_a_copy_of_a_configuration_replaces_no_running_member(network):
    nodes = await_ready(start_three(network, AUTO_JOIN))
    assert Node(network, 2, FOUNDERS, AUTO_JOIN, name="copy.test").start().logs("node 2 is still running with its data")
    await_ready(nodes)


@pytest.mark.long
def test_founders_with_other_settings_say_so(network):
    nodes = [Node(network, number, FOUNDERS, AUTO_JOIN, f"--shards={shards}").start() for number, shards in {1: 2, 2: 2, 3: 4}.items()]
    assert nodes[0].logs("node 3 at kv-3.test:7379 has other cluster.initial_members or cluster.shards")
    nodes[2].server.kill()
    nodes[2].flags = nodes[0].flags
    await_ready([*nodes[:2], nodes[2].start()])


@pytest.mark.long
def test_no_member_is_replaced_while_its_shard_has_no_majority(network):
    """With these timeouts, the shard's leader notices its loss later than the empty node asks."""
    flags = [FOUNDERS + ",4=kv-4.test:7379,5=kv-5.test:7379", AUTO_JOIN, "--shards=10", "--raft.election_timeout_min_ms=4000", "--raft.election_timeout_max_ms=5000"]
    priorities = {1: 50, 2: 50, 3: 50, 4: 1, 5: 1}  # so every shard keeps its leader
    first, *_, emptied, killed = nodes = await_ready([Node(network, number, *flags, f"--node.leader_priority={priority}").start()
                                                      for number, priority in priorities.items()])  # fmt: skip
    assert ",4,5" in first.seshat("shards").stdout
    assert eventually(lambda: "leader" not in emptied.of_groups("role") + killed.of_groups("role"), 60, 0.1)
    killed.server.kill()
    emptied.lose_disk()
    assert emptied.start().logs("has no majority without it")
    assert "leaving" not in first.seshat("members").stdout
    await_ready([killed.start(), *nodes])

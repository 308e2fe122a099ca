"""A client whose own node survives a failover sees no error, and each of its commands runs exactly once."""

import time

import pytest
from nodes import ask

from .cluster import ErrorReply, info, last_index, resume, suspend, wait_until

pytestmark = pytest.mark.waits

COUNTER = "counter:{b}"  # in the first of up to four shards


@pytest.fixture
def connect_ten(connect):
    def connect_to(node):
        clients = [connect(node) for _ in range(10)]
        for client in clients:
            client("SET", COUNTER, 0)
        return clients

    return connect_to


def increment(clients):
    for client in clients:
        client.send("INCR", COUNTER)


def increment_without_majority(clients, leader, followers, group=1):
    """Leaves the followers suspended, and uncommitted writes in the leader's log."""
    before = last_index(leader, group)
    suspend(*followers)
    increment(clients)
    # On a busy machine, the leader may step down first.
    wait_until(lambda: last_index(leader, group) > before or info(leader)[f"raft_group_{group}_role"] != "leader", "a write is logged")


def assert_each_counted_once(clients):
    assert sorted(client.result() for client in clients) == list(range(1, len(clients) + 1))
    assert clients[0]("INCR", COUNTER) == len(clients) + 1


def test_a_follower_resends_writes_that_the_dead_leader_never_read(start_cluster, connect, connect_ten):
    leader, follower, _ = start_cluster(3).leader_and_others()
    clients, observer = connect_ten(follower), connect(follower)
    suspend(leader)
    increment(clients)
    wait_until(lambda: observer("CLIENT", "LIST").count(b"cmd=incr") == len(clients), "the follower has read the writes")
    leader.kill()
    assert_each_counted_once(clients)


def test_a_follower_answers_writes_that_the_dead_leader_had_replicated(start_cluster, connect_ten):
    leader, follower, *others = start_cluster(4).leader_and_others()
    clients = connect_ten(follower)
    increment_without_majority(clients, leader, others)
    leader.kill()
    resume(*others)
    assert_each_counted_once(clients)


@pytest.mark.parametrize("entries", ["kept", "overwritten"])
def test_a_deposed_leader_answers_its_own_clients(start_cluster, connect_ten, entries):
    """Of four nodes, one follower is too few to commit an entry, but enough to keep it in the next leader's log."""
    leader, *followers = start_cluster(4).leader_and_others()
    behind = followers[1:] if entries == "kept" else followers
    clients = connect_ten(leader)
    increment_without_majority(clients[:5], leader, behind)
    suspend(leader)
    for follower in behind:  # a restart drops the entries that wait in a socket
        follower.kill()
        follower.start()
    wait_until(lambda: any(b"raft_group_1_role:leader" in (ask(node.port, "INFO", "raft") or ("", b""))[1] for node in followers),
               "another node leads")  # fmt: skip
    increment(clients[5:])
    resume(leader)
    assert_each_counted_once(clients)


def test_a_node_without_a_replica_answers_its_clients(start_cluster, connect_ten):
    cluster = start_cluster(5, shards=2)
    leader, *others = cluster.leader_and_others()
    followers = [node for node in others if node.id in cluster.column("replicas")[0]]
    clients = connect_ten(next(node for node in others if node not in followers))
    increment_without_majority(clients, leader, followers, group=cluster.column("shard")[0])
    leader.kill()
    resume(*followers)
    assert_each_counted_once(clients)


def test_a_removed_node_does_not_keep_its_clients_waiting(start_cluster, connect):
    """It can never learn what became of their writes. Other nodes that stop wait for that for 4.5 s."""
    leader, follower, other = start_cluster(3).leader_and_others()
    client, observer = connect(follower), connect(follower)
    suspend(leader, other)
    client.send("INCR", COUNTER)
    wait_until(lambda: b"cmd=incr" in observer("CLIENT", "LIST"), "the follower has read the write")
    suspend(follower)
    leader.kill()
    leader.start()
    resume(other)
    wait_until(lambda: other.seshat("leave", follower.id).returncode == 0, "the follower is removed")
    resume(follower)
    wait_until(lambda: "was removed from its cluster" in follower.log.read_text(), "the node knows that it was removed")
    began = time.monotonic()
    with pytest.raises((ErrorReply, ConnectionError)):
        client.result()
    assert time.monotonic() - began < 3


def test_blocked_pops_lose_no_element(start_cluster, connect, connect_ten):
    leader, follower, _ = start_cluster(3).leader_and_others()
    workers, producer = connect_ten(follower), connect(follower)
    for worker in workers:
        worker.send_all([("BLPOP", "jobs", 0)] * 50)
    wait_until(lambda: info(follower)["blocked_clients"] == len(workers), "all workers are blocked")
    producer("RPUSH", "jobs", *range(490))
    wait_until(lambda: producer("LLEN", "jobs") < 490, "the pops have begun")
    leader.kill()
    producer("RPUSH", "jobs", *range(490, 510))
    assert sorted(int(worker.result()[1]) for worker in workers for _ in range(50)) == list(range(500))
    assert producer("LLEN", "jobs") == 10

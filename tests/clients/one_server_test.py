"""With --applications, every node answers as the one server that it claims to be (docs/guide.md#one-server)."""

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


@contextlib.contextmanager
def frozen(node):
    node.pause()
    try:
        yield
    finally:
        node.process.send_signal(signal.SIGCONT)


@pytest.mark.parametrize("position", [0, 1], ids=["leader", "follower"])
def test_wait_waits_for_a_slow_replica(cluster, position):
    nodes = leader_first(cluster)
    client = Connection(nodes[position].port)
    with frozen(nodes[2]):
        assert client.read_all([("SET", "k", 1), ("WAIT", 1, 0), ("WAIT", 2, 20)]) == b"+OK\r\n:1\r\n:1\r\n"
        client.send("WAITAOF", 1, 2, 0)
        assert eventually(lambda: "blocked_clients:1" in plain(ask(nodes[position].port, "INFO", "clients")))
    assert plain(client.read()) == [1, 2]
    assert client.read_all([("SET", "k", 2), ("WAIT", 9, 0)]) == b"+OK\r\n:2\r\n"


def test_wait_ends_when_its_client_hangs_up(cluster):
    leader, _, follower = leader_first(cluster)
    client = Connection(leader.port)
    with frozen(follower):
        assert client.call("SET", "k", 1) == OK
        client.send("WAIT", 2, 0)
        assert eventually(lambda: "blocked_clients:1" in plain(ask(leader.port, "INFO", "clients")))
        client.close()
        assert eventually(lambda: "blocked_clients:0" in plain(ask(leader.port, "INFO", "clients")))


@pytest.mark.parametrize(("prefix", "name", "publish"), [("", "news", "PUBLISH"), ("P", "n*", "PUBLISH"), ("S", "news", "SPUBLISH")])
def test_publish_counts_the_subscribers_of_all_nodes(cluster, prefix, name, publish):
    publisher = Connection(cluster.nodes[1].port)
    subscribers = [Connection(node.port) for node in cluster.running()]
    for count, subscriber in enumerate(subscribers, 1):
        subscriber.call(prefix + "SUBSCRIBE", name)
        assert publisher.call(publish, "news", "x") == (":", count)
    assert publisher.call(publish, "other", "x") == (":", 0)
    subscribers[-1].read_all([(prefix + "UNSUBSCRIBE",)])
    assert publisher.call(publish, "news", "x") == (":", 2)
    for subscriber in subscribers:
        subscriber.close()
    assert eventually(lambda: publisher.call(publish, "news", "x") == (":", 0))


def test_pubsub_counts_all_nodes_inside_multi(cluster):
    client, subscriber = (Connection(node.port) for node in cluster.running()[:2])
    subscriber.call("SUBSCRIBE", "inside")
    for command in "MULTI", "PUBSUB NUMSUB inside", "PUBSUB CHANNELS in*", "PUBSUB CHANNELS out*":
        client.call(*command.split())
    assert plain(client.call("EXEC")) == [["inside", 1], ["inside"], []]
    subscriber.close()


def key_event_settings(cluster):
    replies = [ask(node.port, "CONFIG", "GET", "notify-keyspace-events") for node in cluster.running()]
    return {reply and plain(reply)[1] for reply in replies}


def test_notifications_that_one_node_turns_on_come_from_all_nodes(cluster):
    _, client, subscriber = (Connection(node.port) for node in leader_first(cluster))
    subscriber.call("SUBSCRIBE", "__keyspace@0__:route")
    assert client.read_all([("CONFIG", "SET", "notify-keyspace-events", "KA"), ("SET", "route", 1)]) == b"+OK\r\n" * 2
    assert plain(subscriber.read())[-1] == "set"
    client.read_all([("MULTI",), ("CONFIG", "SET", "notify-keyspace-events", ""), ("EXEC",)])
    assert eventually(lambda: key_event_settings(cluster) == {""})


def test_the_stored_notifications_override_the_file_after_a_restart(start_cluster):
    cluster = start_cluster(1, "--shards=2", "--client.notify_keyspace_events=KA")
    node = cluster.await_writer()
    assert ask(node.port, "CONFIG", "SET", "notify-keyspace-events", "xE") == OK
    node.stop(signal.SIGTERM)
    node.start()
    cluster.await_writer()
    assert key_event_settings(cluster) == {"xE"}


@pytest.mark.parametrize("is_stored", [True, False])
@pytest.mark.nightly
def test_a_setting_that_has_timed_out_is_given_up(start_cluster, is_stored):
    cluster = start_cluster(3, "--applications", f"--client.notify_keyspace_events={'KA' if is_stored else 'xE'}")
    cluster.await_newest_version()
    *others, follower = leader_first(cluster)
    client = Connection(follower.port)
    if is_stored:
        assert client.call("CONFIG", "SET", "notify-keyspace-events", "xE") == OK
    for node in others:
        node.kill()
    assert b"timeout" in client.read_all([("CONFIG", "SET", "notify-keyspace-events", "")])
    assert eventually(lambda: key_event_settings(cluster) == {"xE"})


def test_each_node_has_its_own_range_of_client_ids(cluster):
    assert [plain(ask(node.port, "CLIENT", "ID")) // 10**12 for node in cluster.running()] == [0, 1, 2]

"""PUBLISH in a script counts subscribers, and all replicas agree on the number (docs/scripts.md)."""

import pytest
from nodes import ask
from resp import Connection, plain
from waiting import eventually

from .three_ports import leader_first, started

NAMED = "return redis.call(ARGV[1], ARGV[2], 'x')"
COMPUTED = "return redis.call('PUBLISH', 'user:' .. ARGV[1], 'x')"


@pytest.fixture(scope="module")
def nodes():
    with started(3, "--applications", "--shards=3") as running:
        yield running


@pytest.fixture
def subscribe(nodes):
    clients = []

    def add(node, *command):
        clients.append(Connection(node.port))
        clients[-1].send(*command)
        for _ in command[1:]:
            clients[-1].read()

    yield add
    for client in clients:
        client.close()
    assert eventually(lambda: {ask(node.port, "EVAL", COMPUTED, 0, 1) for node in nodes} == {(":", 0)})


def counts(nodes, script, *arguments):
    return {plain(ask(node.port, "EVAL", script, 0, *arguments)) for node in nodes}


def test_a_subscriber_of_a_cluster_port_counts_as_soon_as_it_is_confirmed(nodes):
    check_fresh_subscribers([node.cluster_port for node in nodes], [node.port for node in nodes])


def test_so_does_a_subscriber_of_a_cluster_with_default_settings():
    with started(3) as running:
        leader, *followers = leader_first(running)
        check_fresh_subscribers([node.port for node in followers], [leader.port])


def check_fresh_subscribers(subscriber_ports, publisher_ports):
    for i in range(100):
        subscriber = Connection(subscriber_ports[i % len(subscriber_ports)])
        publisher = Connection(publisher_ports[(i + 1) % len(publisher_ports)])
        subscriber.call("SUBSCRIBE", f"fresh:{i}")
        assert publisher.call("EVAL", NAMED, 0, "PUBLISH", f"fresh:{i}") == (":", 1)
        subscriber.call("UNSUBSCRIBE")
        subscriber.close()
        publisher.close()


@pytest.mark.parametrize("others", [0, 1000])
def test_a_channel_among_the_arguments_gets_the_exact_count(nodes, subscribe, others):
    if others:
        subscribe(nodes[0], "SUBSCRIBE", *(f"other:{i}" for i in range(others)))
    for node in nodes:
        subscribe(node, "SUBSCRIBE", "news")
    subscribe(nodes[1], "PSUBSCRIBE", "n*")
    subscribe(nodes[2], "SSUBSCRIBE", "news")
    assert counts(nodes, NAMED, "PUBLISH", "news", "news") == {4}
    assert counts(nodes, NAMED, "PUBLISH", "nothing") == {1}
    assert counts(nodes, NAMED, "PUBLISH", "quiet") == {0}
    assert {plain(ask(node.port, "EVAL", NAMED, 1, "news", "SPUBLISH", "news")) for node in nodes} == {1}


def test_a_computed_channel_is_exact_with_few_subscriptions_and_else_at_least_one(nodes, subscribe):
    for node in nodes[:2]:
        subscribe(node, "SUBSCRIBE", "user:1")
    assert (counts(nodes, COMPUTED, 1), counts(nodes, COMPUTED, 2)) == ({2}, {0})
    subscribe(nodes[0], "SUBSCRIBE", *(f"other:{i}" for i in range(1000)))
    assert (counts(nodes, COMPUTED, 1), counts(nodes, COMPUTED, 2)) == ({1}, {1})


def test_the_count_is_not_zero_if_patterns_or_arguments_are_too_many(nodes, subscribe):
    subscribe(nodes[0], "SUBSCRIBE", "last", *(f"other:{i}" for i in range(100)))
    assert counts(nodes, "return redis.call('PUBLISH', ARGV[#ARGV], 'x')", *range(500), "last") == {1}
    subscribe(nodes[1], "PSUBSCRIBE", "z*", *(f"pattern:{i}:*" for i in range(200)))
    assert counts(nodes, NAMED, "PUBLISH", "zebra") == {1}


def test_slow_patterns_of_other_clients_stop_no_script(nodes, subscribe):
    subscribe(nodes[0], "PSUBSCRIBE", *(f"*{'a' * 40}{i}" for i in range(7)))
    assert counts(nodes[:1], "for i = 1, 10000 do redis.call('PUBLISH', ARGV[1], 'x') end return 7", "a" * 200) == {7}


def test_a_subscriber_who_came_while_the_table_was_full_counts_afterwards(nodes, subscribe):
    crowd = Connection(nodes[0].port)
    for first in range(0, 33_000, 1000):
        crowd.send("SUBSCRIBE", *(f"{i:0200}" for i in range(first, first + 1000)))
        assert [crowd.read() for _ in range(1000)]
    subscribe(nodes[0], "SUBSCRIBE", late := "z" * 200)
    crowd.close()
    assert eventually(lambda: counts(nodes, COMPUTED, 1) == {0})
    assert counts(nodes, NAMED, "PUBLISH", late) == {1}


def test_all_replicas_store_the_same_count_also_in_a_transaction_over_shards(nodes, subscribe):
    subscribe(nodes[0], "SUBSCRIBE", "news")
    client = Connection(nodes[1].port)
    client.call("MULTI")
    for key in "abc":
        client.call("EVAL", "return redis.call('INCRBY', KEYS[1], redis.call('PUBLISH', 'news', 'x'))", 1, key)
    assert plain(client.call("EXEC")) == [1, 1, 1]
    for node in nodes:
        assert Connection(node.port).read_all([("READONLY",), *(("GET", key) for key in "abc")]) == b"+OK\r\n" + b"$1\r\n1\r\n" * 3

"""A read between two writes runs only on its client's node, and hurts nobody if it is large, slow or fails."""

import contextlib
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from random import Random

import pytest
from measured import peak_mb

from ..shards.cluster import keys_of_shards
from .cluster import STABLE_LEADER, ErrorReply, info, last_index, wait_until

LARGE_VALUE = Random(1).randbytes(400_000)
GET_SCRIPT = "return redis.call('GET', KEYS[1])"


def warm_up(client):
    """A new connection expects replies of the maximum size, and so sends one read at a time."""
    client.pipeline([("GET", "absent")] * 12)
    return client


@pytest.mark.parametrize("read", [[("GET", "damaged")], [("EVAL", GET_SCRIPT, 1, "damaged")],
                                  [("MULTI",), ("GET", "intact"), ("GET", "damaged"), ("EXEC",)]],
                         ids=["get", "script", "transaction"])  # fmt: skip
def test_a_read_of_a_damaged_value_fails_alone(start_cluster, connect, read):
    cluster = start_cluster(1, flags=())
    node, value = cluster.leader(), LARGE_VALUE[:16_000]
    connect(node).pipeline([("SET", "damaged", value), ("SET", "intact", 1), ("SCRIPT", "LOAD", GET_SCRIPT)])
    connect(node)("SESHAT.COMPACT")
    node.stop(signal.SIGTERM)
    (blob,) = node.data.glob("rocksdb/*.blob")
    content = bytearray(blob.read_bytes())
    content[content.index(value[5000:5032])] ^= 1
    blob.write_bytes(content)
    cluster.await_service(node.start())
    client = warm_up(connect(node))
    client("EVAL", GET_SCRIPT, 1, "intact")
    client.send_all([("SET", "before", 1), *read, ("SET", "after", 1)])
    for _ in read:
        client.result()
    with pytest.raises(ErrorReply, match="storage failure"):
        client.result()
    assert client.result() == b"OK"
    node.kill()
    cluster.await_service(node.start())
    assert connect(node)("MGET", "before", "after") == [b"1", b"1"]


@pytest.mark.nightly
def test_many_clients_of_a_follower_with_little_memory_get_all_large_replies(start_cluster, connect):
    follower = start_cluster(3, flags=(*STABLE_LEADER, "--storage.memory_mb=256")).leader_and_others()[1]
    bystander, *clients = (warm_up(connect(follower)) for _ in range(41))
    bystander("SET", "page", LARGE_VALUE)

    def work(number):
        replies = clients[number].pipeline([("INCR", number), ("GET", "page")] * 40)
        return replies == [reply for count in range(1, 41) for reply in (count, LARGE_VALUE)]

    with ThreadPoolExecutor(len(clients)) as pool:
        results = pool.map(work, range(len(clients)))
        while bystander("MGET", *range(len(clients))) != [b"40"] * len(clients):
            assert info(follower)["evicted_clients"] == 0
        assert all(results)
    assert peak_mb(follower.process.pid) < 256


@pytest.mark.parametrize("size_bytes", [1000, 400_000])
def test_a_client_may_send_a_whole_mixed_pipeline_before_it_reads(start_cluster, connect, size_bytes):
    """If both sides waited for each other, the node would give in only after ten seconds."""
    client, value, count = connect(start_cluster(1).leader()), LARGE_VALUE[:size_bytes], 30_000_000 // size_bytes
    started = time.monotonic()
    assert client.pipeline([("SET", "key", value), ("GET", "key")] * count) == [b"OK", value] * count
    assert time.monotonic() - started < 10


@pytest.mark.nightly
def test_clients_that_read_late_get_all_replies_without_sending_more(start_cluster, connect):
    node = start_cluster(1, flags=(*STABLE_LEADER, "--storage.memory_mb=256", "--node.threads=1")).leader()
    observer, *clients = (connect(node) for _ in range(5))
    observer("SET", "page", LARGE_VALUE)
    for round_number in range(1, 21):
        for number, client in enumerate(clients):
            warm_up(client).send_all([("SET", number, round_number), ("GET", "page")] * 100 + [("PING",)])
        wait_until(lambda: observer("MGET", *range(len(clients))) == [b"%d" % round_number] * len(clients), "all have begun")  # noqa: B023
        with ThreadPoolExecutor(len(clients)) as pool:
            assert all(pool.map(lambda client: [client.result() for _ in range(201)] == [b"OK", LARGE_VALUE] * 100 + [b"PONG"], clients))


@pytest.mark.nightly
def test_reads_that_wait_for_their_clients_keep_few_old_rows(start_cluster, connect):
    node = start_cluster(1, flags=(*STABLE_LEADER, "--storage.memory_mb=256")).leader()
    writer = connect(node)
    writer("SET", "page", LARGE_VALUE)
    for number in range(40):
        with contextlib.suppress(OSError, ErrorReply):  # A node without memory for it refuses or disconnects it.
            warm_up(connect(node)).send_all([("INCR", number), ("GET", "page")] * 100)
        writer.pipeline([("SET", f"key:{key}", LARGE_VALUE[:50_000]) for key in range(200)])
    assert peak_mb(node.process.pid) < 256


@pytest.mark.nightly
def test_a_read_that_waits_for_its_client_is_a_use_of_its_key(start_cluster, connect):
    client, keys = warm_up(connect(start_cluster(1).leader())), [f"key{number}" for number in range(50)]
    client.pipeline([("SET", "large", LARGE_VALUE), *[("SET", key, 1) for key in keys]])
    wait_until(lambda: client("OBJECT", "IDLETIME", keys[-1]) >= 4, "the keys are idle")
    client.pipeline([command for key in ["large"] * 40 + keys for command in (("SET", "other", 1), ("GET", key))] + [("SET", "other", 1)])
    assert max(client("OBJECT", "IDLETIME", key) for key in keys) < 4


def test_a_large_reply_shows_the_moment_between_its_writes_to_a_client_that_reads_late(start_cluster, connect):
    node = start_cluster(1).leader()
    client, observer = warm_up(connect(node)), connect(node)
    observer("SET", "page", LARGE_VALUE)
    client.send_all(command for number in range(100) for command in [("SETRANGE", "page", 0, "%03d" % number), ("GET", "page")])
    wait_until(lambda: observer("GETRANGE", "page", 0, 2).isdigit(), "the first write has run")
    for number in range(100):
        assert (client.result(), client.result()) == (len(LARGE_VALUE), b"%03d" % number + LARGE_VALUE[3:])


@pytest.mark.parametrize("read", [("BITCOUNT", "bits"), ("EVAL", "return redis.call('BITCOUNT', KEYS[1])", 1, "bits")], ids=["plain", "script"])
@pytest.mark.nightly
def test_other_replicas_do_not_run_a_slow_read(start_cluster, connect, read):
    leader, follower, _ = start_cluster(3, flags=STABLE_LEADER).leader_and_others()
    client = warm_up(connect(leader))
    client("SET", "bits", b"\x01" * (8 << 20))
    client.pipeline([read, read])
    wait_until(lambda: info(follower)["raft_group_1_applied_index"] == last_index(leader), "the follower has caught up")
    steps = info(follower)["applied_steps"]
    assert client.pipeline([("INCR", "counter"), read] * 50 + [("INCR", "counter")])[1::2] == [8 << 20] * 50
    wait_until(lambda: info(follower)["raft_group_1_applied_index"] == last_index(leader), "the follower has caught up")
    assert info(follower)["applied_steps"] - steps < (8 << 20) / 4  # what one BITCOUNT takes


def test_large_replies_of_forwarded_writes_are_not_lost(start_cluster, connect):
    """They do not fit into the leader's queue for the follower."""
    follower = start_cluster(3, flags=(*STABLE_LEADER, "--storage.memory_mb=8192")).leader_and_others()[1]
    clients, value = [warm_up(connect(follower)) for _ in range(40)], LARGE_VALUE * 3
    clients[0]("SET", "page", value)
    for client in clients:
        client.send_all([("GETEX", "page", "PERSIST")] * 7)
    for client in clients:
        assert [client.result() == value for _ in range(7)] == [True] * 7


@pytest.mark.nightly
def test_large_replies_reach_a_node_without_a_replica(start_cluster, connect):
    """It has no log from which it could take them."""
    cluster, value = start_cluster(4, shards=2, flags=(*STABLE_LEADER, "--storage.memory_mb=8192")), LARGE_VALUE * 10
    (place, node), *_ = [(place, node) for place, replicas in enumerate(cluster.column("replicas")) for node in cluster.running() if node.id not in replicas]
    keys = [f"{{{keys_of_shards(2)[place]}}}:{number}" for number in range(50)]
    loader, clients = connect(cluster.leader(place)), [connect(node) for _ in keys]
    for key in keys:
        loader("RPUSH", key, value)
    for client, key in zip(clients, keys):
        client.send("LPOP", key)
    assert [client.result() == value for client in clients] == [True] * len(keys)


def test_a_key_expires_between_two_writes_by_the_time_of_the_second(start_cluster, connect):
    client = warm_up(connect(start_cluster(1).leader()))

    def has_expired():
        _, before, _, value, _ = client.pipeline([("INCR", "n"), ("EXISTS", "key"), ("PTTL", "key"), ("GET", "key"), ("INCR", "n")])
        assert before == (value is not None)
        return value is None

    client("SET", "key", 1, "PX", 200)
    wait_until(has_expired, "the key has expired")


def test_a_read_between_writes_sees_a_transaction_over_shards_whole(start_cluster, connect):
    nodes, (first, second, _) = start_cluster(3, shards=3, flags=STABLE_LEADER).running(), keys_of_shards(3)
    writer, reader, own = connect(nodes[0]), warm_up(connect(nodes[1])), f"{{{second}}}:own"
    writer("MSET", first, 0, second, 0)
    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(lambda: [writer("MSET", first, number, second, number) for number in range(300)])
        while not writing.done():
            seen = int(reader("GET", first))
            assert int(reader.pipeline([("INCR", own), ("GET", second), ("INCR", own)])[1]) >= seen
        writing.result()

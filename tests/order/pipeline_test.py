"""What a pipeline orders, and what it costs in log entries and syncs."""

import hashlib
import os

import pytest
from resp import Connection

from ..shards.cluster import keys_of_shards
from .cluster import STABLE_LEADER, Cluster, info, last_index, resume, suspend, wait_until

pytestmark = [pytest.mark.waits, pytest.mark.xdist_group("order-pipeline")]

SCRIPT = ("EVAL", "return redis.call('GET', KEYS[1])", 1, "key")
READS = {
    "get": [("GET", "key")],
    "script": [SCRIPT],
    "transaction": [("MULTI",), ("GET", "key"), ("EXEC",)],
    "watched_transaction": [("WATCH", "key"), ("MULTI",), ("GET", "key"), ("EXEC",)],
}


@pytest.fixture(scope="module")
def cluster():
    with Cluster(3, flags=STABLE_LEADER) as started:
        yield started


@pytest.fixture(params=[0, 1], ids=["leader", "follower"])
def client(request, cluster, connect):
    """A client that has used the script before, because storing a script takes a log entry."""
    connected = connect(cluster.leader_and_others()[request.param])
    connected("SCRIPT", "LOAD", SCRIPT[1])
    connected(*SCRIPT)
    connected("SET", "key", "value")
    return connected


def test_a_message_does_not_overtake_the_write_before_it(cluster, client, connect):
    subscriber, reader = connect(cluster.leader()), connect(cluster.leader())
    subscriber("SUBSCRIBE", "changed")
    for number in range(100):
        client.send_all([("SET", "key", number), ("PUBLISH", "changed", number)])
        assert subscriber.result()[2] == reader("GET", "key")
        assert client.result() == b"OK"
        client.result()


def test_writes_between_reads_share_syncs(cluster, client):
    leader = cluster.leader()
    before = info(leader)["store_syncs"]
    for _ in range(3):
        assert client.pipeline([("SET", "other", 1), ("GET", "key")] * 100) == [b"OK", b"value"] * 100
    assert 0 < info(leader)["store_syncs"] - before < 300 / 5


POLL_SCRIPT = "if redis.call('ZCOUNT', KEYS[1], 0, redis.call('TIME')[1]) > 0 then redis.call('ZPOPMIN', KEYS[1]) end"


@pytest.mark.parametrize("commands", [[("EVAL", POLL_SCRIPT, 1, "jobs")], [("INCR", "calls"), ("FCALL_RO", "get", 1, "calls")]], ids=["poll", "function"])
def test_scripts_that_do_not_write_share_syncs(cluster, client, connect, commands):
    connect(cluster.leader())("FUNCTION", "LOAD", "REPLACE", "#!lua name=reads\nredis.register_function{function_name='get', flags={'no-writes'},"
           " callback=function(keys) return redis.call('GET', keys[1]) end}")  # fmt: skip
    client.pipeline(commands * 100)
    before = info(cluster.leader())["store_syncs"]
    client.pipeline(commands * 1000)
    assert info(cluster.leader())["store_syncs"] - before < 1000 / 4


@pytest.mark.parametrize("is_loaded_later", [False, True])
def test_a_reading_script_needs_an_entry_only_to_be_stored(cluster, client, is_loaded_later):
    script = f"return redis.call(ARGV[1], KEYS[1]) -- {os.urandom(8).hex()}"
    call = ("EVALSHA", hashlib.sha1(script.encode()).hexdigest()) if is_loaded_later else ("EVAL", script)
    client.call(*call, 1, "absent", "GET")
    if is_loaded_later:
        client("SCRIPT", "LOAD", script)
    before = last_index(cluster.leader())
    assert [client(*call, 1, "absent", "GET") for _ in range(100)] == [None] * 100
    assert last_index(cluster.leader()) - before < 10


def test_a_function_that_was_replaced_may_write(cluster, client, connect):
    library = "#!lua name=changing\nredis.register_function{function_name='f', flags={%s}, callback=function(keys) return redis.call('%s', keys[1]) end}"
    client("FUNCTION", "LOAD", "REPLACE", library % ("'no-writes'", "STRLEN"))
    replies = client.pipeline([("SET", "n", 7), ("FUNCTION", "LOAD", "REPLACE", library % ("", "INCR")), ("FCALL", "f", 1, "n"), ("INCR", "n")])
    assert replies[2:] == [8, 9]
    other = connect(cluster.leader())
    for replacer in [client, other] * 50:
        replacer("FUNCTION", "LOAD", "REPLACE", library % ("'no-writes'", "STRLEN"))
        client.pipeline([("FCALL", "f", 1, "n")] * 20)  # The node learns that it only reads.
        replacer("FUNCTION", "LOAD", "REPLACE", library % ("", "INCR"))
        assert client.pipeline([("SET", "n", 7), ("FCALL", "f", 1, "n"), ("INCR", "n")])[1:] == [8, 9]


@pytest.mark.parametrize("kind", READS)
def test_reads_make_no_log_entry(cluster, client, kind):
    leader = cluster.leader()
    before = last_index(leader)
    for count in 1, 20:
        assert client.pipeline(READS[kind] * count)[-1] in (b"value", [b"value"])
    assert last_index(leader) == before


def test_the_messages_of_scripts_keep_their_order_across_shards(start_cluster, connect):
    nodes, keys = start_cluster(3, shards=3).running(), keys_of_shards(3)
    client, subscribers, texts = connect(nodes[0]), [connect(node) for node in nodes], [b"%d" % number for number in range(100)]
    for subscriber in subscribers:
        subscriber("SUBSCRIBE", "news")
    for number, text in enumerate(texts):
        client("EVAL", "redis.call('PUBLISH', 'news', ARGV[1])", 1, keys[number // 2 % 3], text)
    for subscriber in subscribers:
        assert [subscriber.result()[-1] for _ in texts] == texts


def test_pipelined_messages_keep_their_order_across_shards(start_cluster, connect):
    nodes, keys = start_cluster(3, shards=3).running(), keys_of_shards(3)
    subscriber, script = connect(nodes[1]), "if ARGV[1] then redis.call('PUBLISH', 'news', ARGV[1]) end"
    subscriber("SUBSCRIBE", "news")
    client, texts = connect(nodes[0]), [b"%d" % number for number in range(30)]
    for _ in range(10):
        client.pipeline([("EVAL", script, 1, keys[number % 3]) for number in range(30)])
        client.pipeline([("EVAL", script, 1, keys[number % 3], text) for number, text in enumerate(texts)])
        assert [subscriber.result()[-1] for _ in texts] == texts


@pytest.mark.parametrize("is_pipelined", [False, True])
def test_the_messages_of_transactions_over_shards_keep_their_order(start_cluster, connect, is_pipelined):
    nodes, keys = start_cluster(3, shards=3).running(), keys_of_shards(3)
    client, subscribers = connect(nodes[0]), [connect(node) for node in nodes]
    for subscriber in subscribers:
        subscriber("SUBSCRIBE", "news")

    def publish(number, key):
        return "EVAL", "redis.call('INCR', KEYS[1]) redis.call('PUBLISH', 'news', ARGV[1])", 1, key, number

    def send(number):
        if number % 2 == 0:
            return [publish(number, keys[number % 3])] if number % 4 else [("PUBLISH", "news", number)]
        return [("MULTI",), *(publish(number, key) if (number // 2) >> place & 1 or place == number % 3 else ("INCR", key)
                              for place, key in enumerate(keys)), ("EXEC",)]  # fmt: skip

    units = [send(number) for number in range(100)]
    for commands in [sum(units, [])] if is_pipelined else units:
        client.pipeline(commands)
    sent = [b"%d" % command[-1] for unit in units for command in unit if command[0] in ("EVAL", "PUBLISH")]
    for subscriber in subscribers:
        assert [subscriber.result()[-1] for _ in sent] == sent


def test_a_pipelined_script_that_publishes_by_chance_has_that_chance(start_cluster, connect):
    """A shard refuses such a script if its message could overtake another one, and it runs again."""
    client, keys = connect(start_cluster(1, shards=3).leader()), keys_of_shards(3)
    script = "redis.call('INCR', KEYS[1]) if math.random() < 0.05 then redis.call('PUBLISH', 'sample', 1) return 1 end return 0"
    assert 50 < sum(client.pipeline([("EVAL", script, 1, keys[number % 3]) for number in range(2000)])) < 160


@pytest.mark.nightly
def test_a_script_that_writes_by_chance_has_that_chance(client):
    """In 2,000 calls, the chance of 5 % gives fewer than 50 writes once in a hundred million runs."""
    client("DEL", "sampled")
    for _ in range(2000):
        client("EVAL", "if math.random() < 0.05 then redis.call('INCR', KEYS[1]) end", 1, "sampled")
    assert 50 < int(client("GET", "sampled")) < 160
    assert len(set(client.pipeline([("EVAL", "return math.random(1000000000)", 0)] * 50))) >= 49
    slow_read = "if math.random() < 0.3 then for i = 1, 500000 do end return 1 end return 0"
    assert 48 < sum(client("EVAL", slow_read, 0) for _ in range(300)) < 135


def test_a_client_that_closes_without_reading_has_all_of_a_mixed_pipeline_run(start_cluster, connect):
    node = start_cluster(1).leader()
    client, producer = connect(node), connect(node)
    suspend(node)  # so that the client has closed before the first reply
    producer.send_all([("INCR", "counter"), ("GET", "counter"), ("DBSIZE",)] * 400)
    producer.close()
    resume(node)
    wait_until(lambda: len(client("CLIENT", "LIST").splitlines()) == 1 and client("EXISTS", "counter"), "the connection is closed")
    assert client("GET", "counter") == b"400"


def test_reads_between_writes_count_as_hits_and_misses(start_cluster, connect):
    client = connect(start_cluster(1).leader())
    client.pipeline([("SET", "key", 1), ("GET", "key"), ("MGET", "no", "none")] * 50)
    assert b"keyspace_hits:50\r\nkeyspace_misses:100\r\n" in client("INFO", "stats")


def test_a_transaction_that_reads_several_shards_makes_no_log_entry(start_cluster, connect):
    node, (text, fields, absent) = start_cluster(1, shards=3).leader(), keys_of_shards(3)
    client = connect(node)
    client.pipeline([("SET", text, "value"), ("HSET", fields, "field", 1)])
    reads = [("WATCH", text), ("MULTI",), ("HGETALL", fields), ("MGET", absent, text), ("EXEC",)]
    before = sum(last_index(node, shard) for shard in (1, 2, 3))
    for _ in range(50):
        assert client.pipeline(reads)[-1] == [[b"field", b"1"], [None, b"value"]]
    assert sum(last_index(node, shard) for shard in (1, 2, 3)) - before < 10  # the first makes a shard track its absent keys
    assert client.pipeline([reads[0], ("SET", text, "new"), *reads[1:]])[-1] is None


@pytest.mark.parametrize("kind", ["get", "script", "transaction"])
def test_a_mixed_pipeline_makes_no_more_entries_than_it_has_writes(cluster, client, kind):
    leader, values, reads = cluster.leader(), [b"%d" % number for number in range(30)], READS[kind]
    before = last_index(leader)
    replies = client.pipeline([command for value in values for command in [("SET", "key", value), *reads]])
    assert replies[len(reads) :: len(reads) + 1] in (values, [[value] for value in values])
    assert 0 < last_index(leader) - before <= len(values)


@pytest.mark.parametrize("read", ["XRANGE stream - + COUNT 0", "XREVRANGE stream + - COUNT 0", "XREAD STREAMS absent 0",
                                  "ZRANK absent m", "ZRANK absent m WITHSCORE", "ZREVRANK absent m WITHSCORE", "GEOPOS absent m"])  # fmt: skip
def test_a_read_has_the_same_null_between_writes_and_in_a_transaction(cluster, read):
    connection, write = Connection(cluster.leader().port), ("SET", "key", 1)
    connection.call("XADD", "stream", "*", "field", 1)
    alone = connection.read_all([read.split()])
    assert connection.read_all([write, read.split(), write]) == b"+OK\r\n" + alone + b"+OK\r\n"
    assert connection.read_all([("MULTI",), write, read.split(), ("EXEC",)]).endswith(b"+OK\r\n" + alone)

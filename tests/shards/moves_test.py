"""Moves keys between the shards of real nodes, and runs commands over several shards."""

import hashlib
import itertools
import signal
import subprocess
import time
import urllib.request

import pytest
from nodes import SESHAT, Node, ask
from resp import OK, Connection, encode
from waiting import eventually

from .bank import Background, Bank, Faults
from .cluster import plain

LARGE = [f"{number}:{'x' * 100}" for number in range(3000)]


def same(found, expected):
    assert found == expected, f"{found!r:.300} instead of {expected!r:.300}"


class Client(Connection):
    """An error reply fails the test."""

    def __init__(self, node, database=0, protocol=2):
        super().__init__(node.port, protocol)
        self("SESHAT.FORWARD")
        self("SELECT", database)

    def __call__(self, *words):
        reply = self.call(*words)
        assert reply[0] not in ("-", "closed"), f"{words[:3]}: {reply}"
        return plain(reply)

    def transact(self, *commands):
        for command in (["MULTI"], *commands):
            self(*command)
        return self("EXEC")


def ready(cluster):
    """The first node, when all of them can serve every command."""
    cluster.await_even_leaders()
    for node in cluster.running():
        assert eventually(lambda node=node: Client(node).call("INCR", "ready")[0] == ":", 30)
    Client(cluster.nodes[1])("DEL", "ready")
    return cluster.nodes[1]


def administer(node, *words):
    result = node.seshat(*words)
    assert result.returncode == 0, result.stderr
    return result.stdout


def has_metric(node, line):
    return f"\nseshat_{line}\n".encode() in urllib.request.urlopen(f"http://127.0.0.1:{node.http_port}/metrics").read()


def fill(client):
    """Keys of all types. RENAME leaves the pages of a collection in another slot than its key."""
    client("MSET", *(word for number in range(500) for word in (f"string:{number}", number)))
    client("SET", "expiring", "v", "EX", 1000)
    client("SETRANGE", "pages", 20_000, "v" * 5000)
    client("RPUSH", "list", *LARGE)
    client("LTRIM", "list", 1000, -1)
    client("SADD", "alice", *LARGE)
    client("RENAME", "alice", "x")
    client("ZADD", "ranks", *(word for pair in enumerate(LARGE) for word in pair))
    client("HSET", "hash", *LARGE)
    client("HEXPIRE", "hash", 1000, "FIELDS", 500, *LARGE[:1000:2])
    client.read_all([["XADD", "stream", "*", "field", value] for value in LARGE[:200]])
    client("XGROUP", "CREATE", "stream", "workers", 0)
    client("XREADGROUP", "GROUP", "workers", "one", "COUNT", 7, "STREAMS", "stream", ">")


def contents(client):
    keys = sorted(client("KEYS", "*"))
    reads = [[command, key] for key in keys for command in ("DUMP", "PEXPIRETIME") if key != b"stream"]
    reads += [["XRANGE", "stream", "-", "+"], ["XINFO", "GROUPS", "stream"]]  # its DUMP has the present time
    return keys, client("DBSIZE"), client("XPENDING", "stream", "workers"), client.read_all(reads)


@pytest.mark.nightly
def test_all_types_move_there_and_back(start_cluster):
    cluster = start_cluster(1)
    node = ready(cluster)
    clients = [Client(node, database) for database in (0, 3)]
    for client in clients:
        fill(client)
    clients[0]("SWAPDB", 0, 3)
    script = clients[0]("SCRIPT", "LOAD", "return 7")
    before = [contents(client) for client in clients]
    for shards in (3, 4, 1, 2):
        clients[1]("FUNCTION", "LOAD", "REPLACE", f"#!lua name=a\nredis.register_function('f', function() return {shards} end)")
        cluster.reshard(shards)
        same([contents(client) for client in clients], before)
        for key in ("alice", "bob", "x"):
            same([clients[0]("EVALSHA", script, 1, key), clients[0]("FCALL", "f", 1, key)], [7, shards])
    for each in cluster.running():
        each.kill()
        each.start()
    same(contents(Client(ready(cluster))), before[0])


def test_an_operator_sets_the_rate_of_a_move(start_cluster):
    node = start_cluster(1, 1).await_writer()
    client = Client(node, 3)
    for number in range(70):  # more than three windows of a megabyte
        client("SET", number, "x" * 50_000)
    client("CONFIG", "SET", "cluster.move_mb_per_sec", 1)
    began = time.monotonic()
    administer(node, "move", "--database", 3, "--to", "new", "--force")
    assert time.monotonic() - began > 2.5
    same(client("DBSIZE"), 70)


def test_pipelines_and_scans_see_nothing_of_moves(start_cluster):
    cluster = start_cluster(1)
    ready(cluster)
    fill(Client(cluster.nodes[1]))
    counters, scanner = [Client(node) for node in cluster.running()], Client(cluster.nodes[2])

    def count(client):
        keys = [f"counter:{id(client)}:{number}" for number in range(8)]
        commands = [["INCR", key] for key in keys * 3]
        client.send_bytes(b"".join(map(encode, [["DEL", *keys], *commands, ["MGET", *keys], ["GET", keys[0]]])))
        replies = [plain(client.read()) for _ in range(len(commands) + 3)]
        same(replies[1:], [1] * 8 + [2] * 8 + [3] * 8 + [[b"3"] * 8, b"3"])

    def scan():
        cursor, keys = scanner("SCAN", 0, "MATCH", "string:*")
        while cursor != b"0":
            cursor, more = scanner("SCAN", cursor, "MATCH", "string:*")
            keys += more
        same((len(keys), len(set(keys)), len(scanner("KEYS", "string:*"))), (500, 500, 500))

    with Background(scan, *(lambda client=client: count(client) for client in counters)):
        for shards in (3, 4, 1):
            cluster.reshard(shards)


def test_waiting_watching_and_caching_clients_follow_a_move(start_cluster):
    cluster = start_cluster(1)
    node = ready(cluster)
    writer, pops, reads, watcher = (Client(cluster.nodes[1 + number % 3]) for number in range(4))
    cache = Client(node, protocol=3)
    pops.send("BLPOP", "jobs", 0)
    reads.send("XREAD", "BLOCK", 0, "STREAMS", "news", "$")
    watcher("WATCH", "watched")
    cache("CLIENT", "TRACKING", "ON")
    cache("GET", "cached")
    writer("SET", "brief", "v", "PX", 1500)
    administer(cluster.nodes[cluster.leaders()[0].id % 3 + 1], "reshard", 2, "--force")  # a follower
    same(watcher.transact(["SET", "watched", 1]), None)
    same(plain(cache.read()), [b"invalidate", None])
    cache.read_all([["GET", "cached"]])
    writer("SET", "cached", 1)
    same(plain(cache.read())[0], b"invalidate")
    writer("RPUSH", "jobs", "job")
    writer("XADD", "news", "1-1", "a", "b")
    same([plain(pops.read()), plain(reads.read())], [[b"jobs", b"job"], [[b"news", [[b"1-1", [b"a", b"b"]]]]]])
    assert eventually(lambda: writer("DBSIZE") == 2), "the expired key was not removed"


def test_no_waiting_client_and_no_script_is_forgotten(start_cluster):
    cluster = start_cluster(3, 3, ["--cluster.replication_factor=1"])
    ready(cluster)

    def job_on(node):
        reader, writer, numbers = Client(node, node.id), Client(cluster.nodes[1], node.id), itertools.count(1)

        def job():
            number = next(numbers)
            script = f"redis.call('XADD', 's', {number}, 'a', 'b') redis.call('RPUSH', 'list{number}', 1)"
            reader.send(*(["XREAD", "BLOCK", 9000, "STREAMS", "s", number - 1] if number % 2 else ["BLPOP", f"list{number}", 9]))
            writer("EVALSHA", writer("SCRIPT", "LOAD", script), 0)
            reply = reader.read()
            assert reply[0] == "*" and reply[1], (number, reply)

        return job

    with Background(*map(job_on, cluster.running())):
        for shards in (1, 2, 3, 1):
            cluster.reshard(shards)


def test_reshard_warns_and_can_keep_database_0(start_cluster):
    cluster = start_cluster(1, 1, ["--client.databases=100"])
    node = ready(cluster)
    client = Client(node)
    client("MSET", "alice", 1, "bob", 2)
    client("RENAME", "alice", "x")
    client("EVAL", "return redis.call('INCR', 'x')", 1, "bob")
    client("MOVE", "bob", 1)
    refusal = node.seshat("reshard", 3)
    same(refusal.returncode, 1)
    for text in ("2 commands that need keys of different slots", "1 commands that need two databases", "--keep-database-0"):
        assert text in refusal.stderr, refusal.stderr
    cluster.reshard(3, "--keep-database-0")
    same(cluster.column("slots"), [[0, 16383], [], []])
    same(Client(node, 99)("INCR", "high"), 1)
    administer(node, "move", "--database", 0, "--to", "new")
    same(client("EVAL", "return redis.call('RENAME', 'x', 'alice')", 0), b"OK")
    same(Client(node, 1)("GET", "bob"), b"2")
    backup, restored = node.data.parent / "backup", Node(1, node.data.parent, data="restored")
    administer(node, "backup", backup)
    subprocess.run([SESHAT, "restore", backup, "--data-dir", restored.data], capture_output=True, check=True)
    with restored:
        assert eventually(lambda: ask(restored.port, "RENAME", "alice", "x") == OK)
    same(node.seshat("move", "--slots", "0-999", "--to", 2).returncode, 1)
    administer(node, "move", "--slots", "0-999", "--to", 2, "--force")
    same([client("GET", "alice"), client.call("RENAME", "alice", "x")[1][:9]], [b"2", b"CROSSSLOT"])
    for words in (["--slots", "9-1", "--to", 2], ["--database", 100, "--to", 2], ["--database", 1, "--to", 40]):
        same(node.seshat("move", *words).returncode, 1)


def test_a_move_says_why_it_waits_and_can_be_cancelled(start_cluster):
    cluster = start_cluster(3, 3, ["--cluster.replication_factor=1"])
    cluster.await_even_replicas(1)
    node = ready(cluster)
    client = Client(node, 1)
    client("SET", "key", "value")
    cluster.nodes[3].stop(signal.SIGTERM)
    assert eventually(lambda: client.call("SESHAT.MOVE", "DATABASE", 1, 4)[0] == "+")
    assert eventually(lambda: "waiting: shard 4 has no leader" in administer(node, "shards"))
    assert eventually(lambda: has_metric(node, "move_waiting 1"))
    assert "another change is under way" in node.seshat("reshard", 5).stderr
    assert "cancelled at 0%" in administer(node, "move", "--cancel")
    assert eventually(lambda: cluster.moves()["state"] == b"cancelled")  # a follower learns it after the leader
    same(client("GET", "key"), b"value")
    # A shard without a leader does not let the others do their parts.
    same(Client(node).call("MSET", "alice", 1, "x", 1)[0], "-")
    same(Client(node)("GET", "alice"), None)


@pytest.mark.waits
def test_a_backup_fails_if_a_node_with_its_shards_hangs(start_cluster):
    cluster = start_cluster(3, 3, ["--cluster.replication_factor=1"])
    cluster.await_even_replicas(1)
    node = ready(cluster)
    client = Client(node)
    client("SESHAT.BACKUP", "BEGIN")
    cluster.nodes[3].pause()
    while (reply := client.call("SESHAT.BACKUP", "READ"))[0] == "$":
        assert reply[1], "the backup has ended without the shard of node 3"
    assert reply[0] == "-" and b"node 3, which has some shards of the backup, does not answer" in reply[1], reply
    same(Client(node).call("SESHAT.BACKUP", "BEGIN")[0], "-")


def test_commands_over_several_shards_are_atomic(start_cluster):
    cluster = start_cluster(3)
    client, other = Client(ready(cluster)), Connection(cluster.nodes[2].port)
    same([client("MSETNX", "alice", 1, "bob", 2), client("MSETNX", "x", 3, "alice", 4), client("MSETNX", "x", 3, "bob", 4)], [1, 0, 0])
    same(plain(other.call("MGET", "bob", "x", "alice", "bob")), [b"2", None, b"1", b"2"])
    same([client(name, "alice", "bob", "x", "alice") for name in ("EXISTS", "TOUCH", "UNLINK", "DEL")], [3, 3, 2, 0])
    client("SADD", "alice", *range(100))
    replies = client.transact(["SPOP", "alice"], ["PING"], ["MSET", "bob", 1, "x", 2], ["INCR", "alice"], ["MGET", "x", "bob"],
                              ["EVAL", "return redis.call('INCR', '{bob}2')", 1, "bob"], ["MSET", "bob", 1, "x"])  # fmt: skip
    same([client("SISMEMBER", "alice", replies[0]), client("SCARD", "alice")], [0, 99])
    same([*replies[1:3], replies[3][:9], *replies[4:6], replies[6][:9]], [b"PONG", b"OK", b"WRONGTYPE", [b"2", b"1"], 1, b"ERR wrong"])
    client("WATCH", "bob", "absent")
    same(other.call("MSET", "bob", 5, "x", 5), OK)
    same(client.transact(["DEL", "alice"], ["DEL", "x"]), None)
    for endless, deleted in (("alice", "x"), ("x", "alice")):
        commands = [["MULTI"], ["DEL", deleted], ["EVAL", "while true do end", 1, endless], ["EXEC"]]
        assert b"nothing was done" in client.read_all(commands)
    same(client("EXISTS", "alice", "x"), 2)


@pytest.mark.parametrize("replicas", [1, 3])
def test_pipelined_reads_of_a_counter_never_go_back(start_cluster, replicas):
    cluster = start_cluster(2, 3, [f"--cluster.replication_factor={replicas}"])
    cluster.await_even_replicas(replicas)
    writer = Client(ready(cluster))
    writer("MSET", "{alice}large", "x" * 65_536, "alice", 0)
    on_the_pool = ["MGET", *["{alice}large"] * 17, "alice"]
    over_shards = ["MGET", "x", "alice"]
    pipeline = [on_the_pool, ["MGET", "alice"], over_shards, ["MGET", "alice"]] * 2
    for node in cluster.running():  # the leader, and followers or nodes without a replica
        reader, counts = Client(node), []
        for _ in range(30):
            reader.send_bytes(b"".join(map(encode, pipeline)))
            for _ in range(3):
                writer("INCR", "alice")
            counts += [int(plain(reader.read())[-1]) for _ in pipeline]
        same(counts, sorted(counts))


def test_a_prepared_command_does_what_it_has_replied(start_cluster):
    script = "return redis.call('INCR', KEYS[1])"
    cluster = start_cluster(2, 3, ["--cluster.replication_factor=1"])
    cluster.await_even_replicas(1)
    ready(cluster)
    node, home = cluster.leaders()
    client, other = Client(node), Client(node)
    evict = [["EVAL", f"{script} -- {number}", 1, "{b}"] for number in range(500)]
    for change, value in (([["EVAL", script, 1, "{b}"]], None), (evict, b"1")):
        for command in (["MULTI"], ["EVALSHA", hashlib.sha1(script.encode()).hexdigest(), 1, "alice"], ["INCR", "x"]):
            client(*command)
        assert eventually(lambda: has_metric(node, "prepared_transactions 0"))
        home.pause()
        client.send("EXEC")
        assert eventually(lambda: has_metric(node, "prepared_transactions 1"))
        other.read_all(change)
        home.process.send_signal(signal.SIGCONT)
        client.read()  # the pause may have hidden the outcome
        assert eventually(lambda: client.call("GET", "alice")[0] == "$")
        same(client("MGET", "alice", "x"), [value, b"2" if value else b"1"])


def test_large_reads_imports_and_new_scripts_break_nothing(start_cluster):
    cluster = start_cluster(3, 1)
    node = ready(cluster)
    client, numbers = Client(node), itertools.count()
    client("SET", "alice", "v" * 60_000)
    same(len(client("MGET", *["alice"] * 600, "x")), 601)
    client("SESHAT.IMPORT", "APPLY", 0, "", "mark")
    same([client.call("MSET", "alice", 7, "x", 7)[1][:8], client("GET", "x")], [b"READONLY", None])
    client("SESHAT.IMPORT", "APPLY", 0, "mark", "")

    def evaluate(own):
        own.read_all([["EVAL", f"return redis.call('SET', KEYS[1], {next(numbers)})", 1, "alice"] for _ in range(50)])

    with Background(*(lambda own=Client(node): evaluate(own) for _ in range(4))):
        client("SESHAT.MOVE", "DATABASE", 1, 3)
        assert eventually(lambda: cluster.moves()["state"] == b"done")


def test_a_bank_keeps_its_sum_while_keys_move_and_nodes_die(start_cluster):
    cluster = start_cluster(2)
    ready(cluster)
    with Bank(cluster), Faults(cluster, ["kill"]):
        for shards in (4, 1):
            cluster.reshard(shards)


@pytest.mark.waits
def test_the_replicas_of_a_dead_node_are_replaced(start_cluster):
    cluster = start_cluster(4, 4, ["--cluster.replace_after_secs=3"])
    cluster.await_even_replicas(3)
    Client(ready(cluster))("MSET", "alice", 1, "bob", 2, "x", 3)
    cluster.nodes[4].kill()
    began = time.monotonic()
    assert eventually(lambda: cluster.column("wanted-replicas") == [[1, 2, 3]] * 4, 30)
    assert time.monotonic() - began > 2
    cluster.await_even_replicas(3)
    same(Client(cluster.nodes[1])("MGET", "alice", "bob", "x"), [b"1", b"2", b"3"])


def test_keys_move_between_all_databases_after_a_reshard_to_one(start_cluster):
    cluster = start_cluster(2, 1, ["--client.databases=40"])
    client = Client(ready(cluster))
    cluster.await_newest_version()
    cluster.reshard(1)
    client("MSET", "a", 1, "b", 2, "c", 3)
    assert client("MOVE", "a", 20) == client("EVAL", "return redis.call('MOVE', 'b', 20)", 0) == 1
    for command in ["MULTI"], ["MOVE", "c", 40], ["COPY", "c", "c", "DB", 20], ["SWAPDB", 20, 39]:
        client(*command)
    assert client.call("EXEC")[1] == [("-", b"ERR DB index is out of range"), (":", 1), OK]
    for command in ["SWAPDB", 0, 30], ["SWAPDB", 0, 30], ["SELECT", 30]:
        client(*command)
    assert client("GET", "c") is None
    for shards in 1, 3:
        cluster.reshard(shards)
        cluster.nodes[1].seshat("compact").check_returncode()
        cluster.nodes[1].kill()
        cluster.nodes[1].start()
        client = Client(ready(cluster))
        client("SELECT", 39)
        assert client("MGET", "a", "b", "c") == [b"1", b"2", b"3"]

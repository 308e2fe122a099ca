"""Moves from releases of Redis and Valkey, single and as a cluster: by file, `import`, RESTORE and `import --follow`."""

import contextlib
import itertools
import os
import random
import re
import signal
import threading
import time

from claims import claim
from measured import peak_mb
from nodes import HOST, SESHAT, Cluster, Process, ask
from ports import free_port
from resp import Connection, encode, is_error, plain
from waiting import eventually

from .dump import COLLECTIONS, FAR_MS, LIBRARY, run_seshat
from .servers import RedisProcess

# Each server runs those that it knows.
NEWER = [
    ["HSET", "timed", "a", 1, "b", 2], ["HPEXPIREAT", "timed", FAR_MS, "FIELDS", 1, "a"],
    ["HSET", "long-timed", *range(4000)], ["HPEXPIREAT", "long-timed", FAR_MS + 1, "FIELDS", 900, *range(0, 1800, 2)],
    ["HPEXPIREAT", "long-timed", FAR_MS + 77, "FIELDS", 1, 2000], ["PEXPIREAT", "long-timed", FAR_MS],
    ["XDEL", "stream", "2-1"], ["XNACK", "stream", "group", "FAIL", "IDS", 1, "1-1"],
    ["XADD", "stream", "IDMP", "producer", "first", "*", "f", "v"], ["XGROUP", "CREATE", "empty", "group", "$", "MKSTREAM"],
    ["PFADD", "visitors", "a", "b"], *(["SET", f"key{n}", n, "PXAT", FAR_MS + n] for n in range(100)),
]  # fmt: skip
UNSUPPORTED = {"vectorset": ["VADD", "odd-vectors", "VALUES", 2, 1, 2, "a"], "array": ["ARSET", "odd-array", 0, "a", 1, 2.5]}
# Masters send these on in forms that Seshat does not accept from clients, or only for one shard.
UNUSUAL = ["HEXPIRE timed 9000 FIELDS 1 b NX", "HEXPIRE timed 8000 LT XX FIELDS 1 a", "MSETEX 3 m1 1 m2 2 m3 3 NX EX 9000",
           "MSETNX n1 1 n2 2 n3 3", "SET key3 new IFDNE 0123456789abcdef", "XNACK stream group FAIL IDS 1 3-1",
           "XADD stream IDMPAUTO producer * limit 5", "XTRIM stream MAXLEN ~ 100 LIMIT 100"]  # fmt: skip
SCRIPT = "redis.call('INCR', KEYS[1]) redis.call('RPUSH', KEYS[2], redis.call('TIME')[2])"


def require(condition, what, limit_s=60):
    if not eventually(condition, limit_s):
        raise ValueError(f"waited in vain until {what}")


def fact(server, name):
    return re.search(rf"\n{name}:(\S+)", ask(server.port, "INFO")[1].decode())[1]


def stream_of(call, key):
    """Without the times of consumers, and what depends on how it is stored."""
    stream = call("XINFO", "STREAM", key, "FULL", "COUNT", 0)
    groups = [(group["name"], group["last-delivered-id"], group["pending"]) for group in stream["groups"]]
    return [stream[name] for name in ("entries", "last-generated-id", "max-deleted-entry-id", "entries-added")], groups


def hash_of(call, key):
    fields = call("HGETALL", key)
    times = call("HPEXPIRETIME", key, "FIELDS", len(fields), *sorted(fields))
    return fields, times if isinstance(times, list) else [-1] * len(fields)


def contents(*servers):
    """The values and expiry times of all keys, as clients see them."""
    found = {}
    for server, database in itertools.product(servers, (0, 3)):
        with contextlib.closing(Connection(server.port, 3)) as connection:
            call = lambda *words: plain(connection.call(*words))  # noqa: E731
            readers = {
                "string": lambda key: connection.call("GET", key), "list": lambda key: call("LRANGE", key, 0, -1),
                "set": lambda key: set(call("SMEMBERS", key)), "hash": lambda key: hash_of(call, key),
                "zset": lambda key: [(member, float(score)) for member, score in call("ZRANGE", key, 0, -1, "WITHSCORES")],
                "stream": lambda key: stream_of(call, key),
            }  # fmt: skip
            call("SESHAT.FORWARD")
            for key in call("KEYS", "[^_]*") if call("SELECT", database) == "OK" else []:
                if not key.startswith("odd") and (kind := call("TYPE", key)) != "none":
                    found[database, key] = readers[kind](key), call("PEXPIRETIME", key)
    return found


def first_difference(*values):
    texts = [*map(str, values)]
    start = max(0, len(os.path.commonprefix(texts)) - 100)
    return "\n".join(text[start : start + 300] for text in texts)


class Source:
    """One master, or a cluster of three. The first master has a replica."""

    def __init__(self, run, stack, program, is_cluster):
        def start():
            options = ["--cluster-enabled", "yes", "--cluster-port", free_port(), "--cluster-node-timeout", 4000] * is_cluster
            server = RedisProcess(run.place("redis"), free_port(), "--repl-backlog-size", "256mb", *options, program=program)
            server.bus_port = options and options[3]
            stack.enter_context(server)
            require(lambda: ask(server.port, "PING"), "a server runs")
            return server

        self.masters, self.replica, self.connections = [start() for _ in range(3 if is_cluster else 1)], start(), {}
        first = self.masters[0]
        if is_cluster:
            for number, master in enumerate(self.masters):
                ask(master.port, "CLUSTER", "ADDSLOTSRANGE", 16384 * number // 3, 16384 * (number + 1) // 3 - 1)
                ask(master.port, "CLUSTER", "SET-CONFIG-EPOCH", number + 1)
            for one, other in itertools.combinations([*self.masters, self.replica], 2):
                ask(one.port, "CLUSTER", "MEET", HOST, other.port, other.bus_port)
            name = ask(first.port, "CLUSTER", "MYID")[1]
            require(lambda: not is_error(ask(self.replica.port, "CLUSTER", "REPLICATE", name)), "there is a replica")
            require(lambda: all(b"state:ok" in ask(each.port, "CLUSTER", "INFO")[1] for each in [*self.masters, self.replica]), "it is a cluster")
        else:
            ask(self.replica.port, "REPLICAOF", HOST, first.port)
        self.url = f"redis://{HOST}:{(self.replica if is_cluster else first).port}"

    def call(self, *words):
        """On the master of its key."""
        for master in self.masters:
            if master not in self.connections:
                self.connections[master] = Connection(master.port)
            reply = self.connections[master].call(*words)
            if not is_error(reply):
                break
        return reply

    def on_all(self, *words):
        return [ask(master.port, *words) for master in self.masters]

    def save(self):
        """Redis refuses SAVE while it writes a copy for a replica."""
        require(lambda: all(reply == ("+", b"OK") for reply in self.on_all("SAVE")), "each master has saved")

    def fail_over(self, loses_writes=False):
        first = self.masters[0]
        ask(first.port, "CLIENT", "PAUSE", 60000, "WRITE")
        ask(first.port, "CONFIG", "SET", "repl-ping-replica-period", 3600)
        offsets = lambda: {fact(each, "master_repl_offset") for each in (first, self.replica)}  # noqa: E731
        require(lambda: loses_writes or len(offsets()) == 1, "the replica has all writes")
        first.kill()
        ask(self.replica.port, *(["CLUSTER", "FAILOVER", "TAKEOVER"] if first.bus_port else ["REPLICAOF", "NO", "ONE"]))
        self.masters[0], self.url = self.replica, f"redis://{HOST}:{self.replica.port}"

    @contextlib.contextmanager
    def under_load(self):
        is_over, chance = threading.Event(), random.Random(1)

        def write():
            while not is_over.wait(0.005):
                n, ms = chance.randrange(20), chance.randrange(1, 150)
                for words in (
                    ["INCR", f"counter{n}"], ["LPUSH", f"queue{n}", ms], ["EVAL", SCRIPT, 2, f"{{{n}}}a", f"{{{n}}}b"],
                    ["SET", f"brief{n}", ms, "PX", ms], ["INCR", f"session{n}"], ["PEXPIRE", f"session{n}", 3 * ms],
                    ["PERSIST", f"session{ms % 20}"], ["HINCRBY", "fields", n, 1], ["HPEXPIRE", "fields", ms, "FIELDS", 1, n],
                    ["HPERSIST", "fields", "FIELDS", 1, ms % 20], ["MSET", f"a{n}", ms, f"b{n}", ms], ["DEL", f"a{ms}", f"b{ms}"],
                    ["XADD", "jobs", "MAXLEN", "~", 50, "LIMIT", 100, "*", "n", n], ["XGROUP", "CREATE", "jobs", "all", 0],
                    ["XREADGROUP", "GROUP", "all", n, "STREAMS", "jobs", ">"], ["SADD", "bag", n, ms], ["SPOP", "bag"],
                    ["EVAL", "redis.call('SELECT', 3) redis.call('INCR', 'third')", 0],
                ):  # fmt: skip
                    self.call(*words)

        thread = threading.Thread(target=write)
        thread.start()
        try:
            yield
        finally:
            is_over.set()
            thread.join()


class Move:
    """Use it with `with`."""

    def __init__(self, run, name, program, is_cluster, nodes=1, shards=1):
        self.run, self.name = run, f"{name}{' cluster' * is_cluster} to {shards} shard{'s' * (shards > 1)}"
        with contextlib.ExitStack() as stack:
            self.cluster = stack.enter_context(Cluster(nodes, f"--shards={shards}", "--storage.memory_mb=512"))
            self.source = Source(run, stack, program, is_cluster)
            self.node = self.cluster.await_writer()
            self.tool = Process([], os.path.join(run.place("follow"), "log"))
            stack.callback(self.tool.kill)
            self._stack = stack.pop_all()

    def __enter__(self):
        for words in [*(words for words, ask in COLLECTIONS if ask[1] != "long-list"), *NEWER]:
            self.source.call(*words)
        self.source.on_all("FUNCTION", "LOAD", LIBRARY)
        return self

    def __exit__(self, error, *_):
        if error:
            print(self.tool.end_of_log())
        self._stack.close()

    def seshat(self, *words):
        return run_seshat(SESHAT, *words, "--into", f"{HOST}:{self.node.port}")

    def importing(self, *flags):
        return self.seshat("import", self.source.url, *flags)

    def call(self, *words):
        with contextlib.closing(Connection(self.node.port)) as connection:
            connection.call("SESHAT.FORWARD")
            return connection.call(*words)

    def claim(self, holds, text, *details):
        claim(holds, f"{self.name}: {text}", [] if holds else [*map(str, details)])

    def claim_output(self, done, code, texts, what):
        self.claim(done[0] == code and all(text in done[1] for text in texts), what, done)

    def claim_equal(self, what, *details):
        theirs, ours = contents(*self.source.masters), contents(self.node)
        found = [f"{key}: {first_difference(theirs.get(key), ours.get(key))}"
                 for key in theirs.keys() | ours.keys() if theirs.get(key) != ours.get(key)]  # fmt: skip
        self.claim(not found, f"values, expiry times and groups are equal {what}", *details, *found[:3])

    # ---- Copies

    def copies(self):
        odd = [name for name, words in UNSUPPORTED.items() if not is_error(self.source.call(*words))]
        self.source.save()
        if odd:
            for flags in [], ["--follow"]:
                self.claim_output(self.importing(*flags), 1, [*odd, "nothing was written"], f"import {flags} lists other types")
            self.claim(self.call("DBSIZE") == (":", 0), "nothing was written")
        self.claim_equal("by file", [self.seshat("restore", each.dump, "--force", "--skip-unsupported") for each in self.source.masters])
        self.call("FLUSHALL")
        for _, key in contents(*self.source.masters):
            at_ms = max(0, self.source.call("PEXPIRETIME", key)[1])
            self.call("RESTORE", key, at_ms, self.source.call("DUMP", key)[1], "ABSTTL")
        self.claim_equal("by DUMP and RESTORE")
        self.call("FLUSHALL")
        self.claim_output(self.importing("--skip-unsupported"), 0, odd, "import names what it leaves out")
        self.claim_equal("by import")
        for words in UNSUPPORTED.values():
            self.source.call("DEL", words[1])
        self.claim_output(self.importing("--verify"), 0, ["same"], "--verify agrees")
        for words in ["DEL", "key1"], ["PERSIST", "key2"], ["LMOVE", "list", "list", "LEFT", "RIGHT"], ["SET", "new", 1]:
            self.call(*words)
        texts = ["4 in all", '"key1" is missing', '"key2" has another expiry', '"list" has another value', '"new" is only']
        self.claim_output(self.importing("--verify"), 1, texts, "--verify finds differences")
        self.call("FLUSHALL")

    # ---- --follow

    def start_tool(self, *flags):
        self.tool.command = [SESHAT, "import", self.source.url, "--follow", "--into", f"{HOST}:{self.node.port}", *flags]
        self.tool.start()

    def await_write(self, limit_s=60):
        """Waits until a new write has arrived."""
        token = os.urandom(8).hex().encode()
        require(lambda: ask(self.source.masters[0].port, "SET", "{b}token", token) == ("+", b"OK"), "the source takes a write")
        require(lambda: self.tool.check() or self.call("GET", "{b}token") == ("$", token), "a write arrives", limit_s)
        require(self.copies_made, "the copy is complete", limit_s)

    def copies_made(self):
        return self.tool.log.read_text().count("copied: ")

    def fill(self, megabytes):
        connection, value = Connection(self.source.masters[0].port), os.urandom(10_000)
        ask(self.source.masters[0].port, "CONFIG", "SET", "rdbcompression", "no")
        for batch in range(megabytes):
            connection.send_bytes(b"".join(encode(["SET", f"_{batch}:{n}", value]) for n in range(100)))
            for _ in range(100):
                connection.read()

    def follows(self, megabytes=0):
        self.fill(megabytes)
        with self.source.under_load():
            began = time.monotonic()
            self.start_tool()
            self.await_write(60 + megabytes)
            used_mb = peak_mb(self.tool.process.pid)
            self.claim(used_mb < 100, f"--follow has copied in {time.monotonic() - began:.0f} s, with {used_mb} MB; "
                                      f"the node has used {peak_mb(self.node.process.pid)} MB")  # fmt: skip
            self.source.on_all("CLIENT", "KILL", "TYPE", "replica")
            self.await_write()
            for kills_tool in False, True:
                leader = eventually(lambda: next((node for node in self.cluster.running() if not is_error(ask(node.port, "GET", "probe") or ("-", b""))), None))
                leader.kill()
                self.node = self.cluster.running()[0]
                if kills_tool:
                    self.tool.kill()
                    self.start_tool()
                leader.start()
                require(lambda: ask(leader.port, "PING"), "the restarted node listens")
                self.await_write()
        self.outlives_expiry()
        for words in UNUSUAL:
            # A cluster of Valkey 9.1 accepts MSETEX for keys of other masters, and deletes them at its next failover.
            if len(self.source.masters) == 1 or not words.startswith("MSETEX"):
                self.source.call(*words.split())
        self.source.fail_over()
        with self.source.under_load():
            self.await_write()
            self.claim_output(self.importing("--finish", "--timeout", 0), 1, ["still accepts writes"], "--finish needs a pause")
            self.claim(self.call("FLUSHALL")[1].startswith(b"READONLY"), "other clients can't write")
            require(lambda: self.tool.log.read_text().splitlines()[-1].startswith("in sync"), "it is safe to switch")
        self.claim(self.copies_made() == 1, "one copy is enough for kills and failovers on both sides", self.tool.end_of_log())
        self.finish()

    def outlives_expiry(self):
        """A key gets more time, but the cluster hears of it only after the old time."""
        self.source.call("SET", "{b}kept", 1, "PX", 600)
        self.source.call("HSET", "{b}kept-field", "f", 1)
        self.source.call("HPEXPIRE", "{b}kept-field", 500, "FIELDS", 1, "f")
        self.await_write()
        self.tool.process.send_signal(signal.SIGSTOP)
        self.source.call("PERSIST", "{b}kept")
        self.source.call("HPERSIST", "{b}kept-field", "FIELDS", 1, "f")
        require(lambda: self.call("EXISTS", "{b}kept") == (":", 0), "the key is hidden")
        self.tool.process.send_signal(signal.SIGCONT)

    def finish(self):
        self.source.call("SET", "last", 1, "PX", 450)  # it expires after all keys of the load
        began = time.monotonic()
        self.source.on_all("CLIENT", "PAUSE", 600000, "WRITE")
        done = self.importing("--finish")
        self.claim_output(done, 0, ["all writes"], f"--finish needs a pause of {time.monotonic() - began:.2f} s")
        self.claim(self.tool.process.wait(60) == 0, "--follow ends", self.tool.end_of_log())
        self.source.on_all("CLIENT", "UNPAUSE")
        require(lambda: self.source.call("EXISTS", "last") == (":", 0), "short times are over")
        require(lambda: self.call("DBSIZE")[1] == sum(size for _, size in self.source.on_all("DBSIZE")), "expired keys are removed")
        self.claim_equal("after --follow")
        self.claim_output(self.importing("--verify"), 0, ["same"], "--verify agrees")
        self.claim_output(self.importing("--follow", "--force"), 1, ["not empty"], "a finished import can't begin again")

    def starts_over(self):
        """For a single master."""
        require(lambda: fact(self.source.replica, "master_link_status") == "up", "the replica has a copy")
        self.source.on_all("CONFIG", "SET", "repl-diskless-sync", "no")
        self.start_tool()
        self.await_write()
        require(lambda: ask(self.source.replica.port, "EXISTS", "{b}token") == (":", 1), "the replica has that write")
        ask(self.source.replica.port, "REPLICAOF", HOST, free_port())
        self.source.call("SET", "lost", 1)
        self.await_write()
        self.source.fail_over(loses_writes=True)
        require(lambda: self.copies_made() == 2, "there is a new copy")
        self.claim(self.call("EXISTS", "lost") == (":", 0), "a write that a failover loses is undone")
        self.source.save()
        self.await_write()
        self.source.call("SET", "large", "x" * 70_000)
        self.claim_output((self.tool.process.wait(60), self.tool.log.read_text()), 1, ["limits.max_value_size_bytes"], "a large value stops it")
        self.source.on_all("CLIENT", "PAUSE", 60000, "WRITE")
        self.claim_output(self.importing("--finish", "--timeout", 0), 1, ["missing"], "--finish refuses then")
        self.source.on_all("CLIENT", "UNPAUSE")
        self.source.replica.kill()
        self.source.replica.start()
        self.source.connections.clear()
        require(lambda: ask(self.source.replica.port, "PING") == ("+", b"PONG"), "the server runs again")
        self.claim_output(self.importing("--follow"), 1, ["has restarted"], "an older dump can't replace the copy")
        self.start_tool("--force")
        require(lambda: self.copies_made() == 3, "there is a third copy")
        for words in UNUSUAL:
            self.source.call(*words.split())
        self.finish()

"""Measures a node whose data is ten times as large as its memory.

  scripts/bench large                     all parts; the tables may be in the system's file cache
  scripts/bench large --container         the same in a control group of the memory plus a quarter (needs root),
                                          so that nearly every read waits for the disk
  scripts/bench large --memory-mb 512     storage.memory_mb; the data grows with it
  scripts/bench large --keys 3200000      another amount of data
  scripts/bench large --only speed        some of: speed sizes hashes failover

  speed     fills a node, and then reads and writes random keys. It is compared with a node whose 10,000 keys are
            in memory, and with RocksDB's db_bench on the same amount of data (Debian: rocksdb-tools)
  sizes     with --container: starts that node again in larger and larger containers, and gives it half of each
  hashes    the memory of 150,000 small hashes, compared with redis-server
  failover  three nodes: kills a follower, waits until it has caught up, and kills the leader

Keys have 32 bytes, and values 256 that can't be compressed.
Exits with 1 if an answer was wrong, or a node used more than its memory.
"""

import argparse
import contextlib
import json
import os
import random
import re
import shutil
import statistics
import subprocess
import threading
import time
from pathlib import Path

from limits import memory_limit
from nodes import Node
from resp import Connection

from . import peers
from .running import DAEMON, GENERATOR, OUTPUT, machine

KEY_BYTES, VALUE_BYTES = 32, 256
SMALL_KEYS = 10_000
HASHES = 150_000
problems = []


def row(what, text, must=""):
    print(f"{what:62}{text:48}{must}".rstrip(), flush=True)


def ratio(what, one, other, must):
    row(what, f"{one / other:.2f}x  ({one:,.0f} / {other:,.0f})", must)


# ---- Memory and files ---------------------------------------------------------------------------------------


def own_memory_mb(pid):
    """Without pages of files, which the system can drop."""
    return int(re.search(r"RssAnon:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) / 1024


def container(settings, size_mb=None):
    """Yields the words that start a command in a new control group, or none without --container."""
    return memory_limit(size_mb or settings.memory_mb * 5 // 4) if settings.container else contextlib.nullcontext([])


def drop_from_file_cache(folder):
    for path in Path(folder).rglob("*.sst"):
        with contextlib.suppress(FileNotFoundError), open(path, "rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def read_into_file_cache(folder):
    for path in Path(folder).rglob("*.sst"):
        with contextlib.suppress(FileNotFoundError), open(path, "rb", buffering=0) as file:
            while file.read(1 << 20):
                pass


# ---- Nodes --------------------------------------------------------------------------------------------------


class Nodes(peers.Peer):
    """One node, which others can join. Each has a control group of its own, and its memory is watched."""

    def __init__(self, settings, name, keys):
        super().__init__(OUTPUT / "data" / name)
        self.settings, self.keys = settings, keys
        self.ports, self.peer_port = [], None
        self.groups = contextlib.ExitStack()
        self.most_mb = 0

    def start(self):
        self.add()
        self.port = peers.wait_for("leader", self.leader)
        self.start_watching()

    def start_watching(self):
        self.watcher = threading.Thread(target=self.watch_memory, daemon=True)
        self.watcher.start()

    def stop(self):
        super().stop()
        self.groups.close()
        if self.most_mb > self.settings.memory_mb:
            problems.append(f"a node used {self.most_mb:.0f} MB of {self.settings.memory_mb}")

    def add(self, *flags):
        node = Node(len(self.ports) + 1, self.data_dir, f"--storage.memory_mb={self.settings.memory_mb}", *flags, program=str(DAEMON))
        self.ports.append(node.port)
        self.peer_port = self.peer_port or node.peer_port
        self.run(node.log.stem, [*self.groups.enter_context(container(self.settings)), *node.command])

    def watch_memory(self):
        while self.processes:
            for pid in self.pids():
                with contextlib.suppress(OSError, TypeError):  # it was killed
                    self.most_mb = max(self.most_mb, own_memory_mb(pid))
            time.sleep(0.1)

    def leader(self):
        return next((port for port in self.ports if peers.info(port, "raft").get("raft_group_1_role") == "leader"), None)

    def load(self, operation, *more):
        command = [GENERATOR, "--addr", f"127.0.0.1:{self.port}", "--op", operation, "--keys", self.keys,
                   "--pids", ",".join(map(str, self.pids())), "--seed", random.randrange(1 << 30),
                   "--duration-ms", self.settings.seconds * 1000, *more]  # fmt: skip
        figures = json.loads(subprocess.run(list(map(str, command)), stdout=subprocess.PIPE, check=True).stdout)
        if figures["errors"]:
            problems.append(f"{operation}: {figures['first_error']}")
        return figures

    def fill(self):
        return self.load("set", "--count", self.keys, "--pipeline", 16)

    def rest(self):
        """Waits until compactions have ended, so that they do not disturb the next measurement."""
        while True:
            before = self.cpu_seconds()
            time.sleep(1)
            if self.cpu_seconds() - before < 0.05 * len(self.processes):
                return


# ---- Speed --------------------------------------------------------------------------------------------------


class RocksDB:
    """The same keys and values, sorted and merged completely, with a cache as large as both caches of the node.
    Its indexes and filters are in memory, outside that cache."""

    def __init__(self, settings, keys):
        self.settings, self.folder = settings, OUTPUT / "data/db_bench"
        self.flags = [f"--db={self.folder}", f"--num={keys}", f"--key_size={KEY_BYTES}", f"--value_size={VALUE_BYTES}",
                      "--compression_type=lz4", "--compression_ratio=1", "--bloom_bits=10",
                      f"--cache_size={settings.memory_mb * 3 // 8 << 20}"]  # fmt: skip

    def __enter__(self):
        self.run([], "--benchmarks=fillseq", "--disable_wal=1")
        return self

    def __exit__(self, *_):
        shutil.rmtree(self.folder, ignore_errors=True)

    def run(self, before, *flags):
        return subprocess.run([*before, "db_bench", *self.flags, *flags], capture_output=True, text=True, check=True).stdout

    def reads_per_second(self, is_cold):
        (drop_from_file_cache if is_cold else read_into_file_cache)(self.folder)
        with container(self.settings) as before:
            output = self.run(before, "--benchmarks=readrandom", "--use_existing_db=1", f"--threads={8 if is_cold else 1}",
                              f"--duration={self.settings.seconds}")  # fmt: skip
        return int(re.search(r"readrandom .* (\d+) ops/sec", output)[1])


def median(runs, name="per_second"):
    return statistics.median(run[name] for run in runs)


def measure_reads(settings, large, rocksdb, is_cold):
    gets, reads = [], []
    for _ in range(settings.rounds):
        (drop_from_file_cache if is_cold else read_into_file_cache)(large.data_dir)
        gets.append(large.load("get"))
        reads += [rocksdb.reads_per_second(is_cold)] if rocksdb else []
    where = "from disk" if settings.container else "after the file cache was emptied" if is_cold else "in the file cache"
    if rocksdb:
        ratio(f"GET {where} / db_bench, {'8 threads' if is_cold else '1 thread'}", median(gets), statistics.median(reads),
              "must: 0.35x" if is_cold else "must: 0.5x")  # fmt: skip
    else:
        row(f"GET {where} (there is no db_bench)", f"{median(gets):,.0f} a second")
    row("  its p99", f"{median(gets, 'p99_us') / 1000:.1f} ms", "must: 5 ms" if is_cold else "must: 3 ms")


def measure_speed(settings, large, small, filled):
    ratio("filling, pipelines of 16 / the same in memory", filled["per_second"],
          median([small.load("set", "--pipeline", 16) for _ in range(settings.rounds)]), "must: 0.5x")  # fmt: skip
    row("  its longest wait", f"{filled['max_us'] / 1000:.0f} ms")
    with RocksDB(settings, large.keys) if shutil.which("db_bench") else contextlib.nullcontext() as rocksdb:
        large.load("get", "--duration-ms", settings.seconds * 5000)  # warm-up: fills the caches, and lets the node merge level 0
        large.rest()
        for is_cold in [True] if settings.container else [True, False]:
            measure_reads(settings, large, rocksdb, is_cold)
    # Long enough for several compactions, which are a part of the cost.
    sets = large.load("set", "--duration-ms", settings.seconds * 6000)
    large.rest()
    in_memory = median([small.load("set") for _ in range(settings.rounds)])
    ratio("SET of existing keys / the same in memory", sets["per_second"], in_memory, "must: 0.5x")
    row("  its p99, and its longest wait", f"{sets['p99_us'] / 1000:.1f} ms, {sets['max_us'] / 1000:.0f} ms")


# ---- Sizes --------------------------------------------------------------------------------------------------


@contextlib.contextmanager
def restarted(settings, node, size_mb):
    """Runs a node in a container of another size, whose file cache holds as many of its tables as fit."""
    name, command = node.commands[0]
    drop_from_file_cache(node.data_dir)
    with container(settings, size_mb) as before:
        subprocess.run([*before, "cat", *node.data_dir.rglob("*.sst")], stdout=subprocess.DEVNULL, check=True)
        words = [word for word in command[command.index(str(DAEMON)):] if "memory_mb" not in word]
        node.processes = [node.started(name, [*before, *words, f"--storage.memory_mb={size_mb // 2}"])]
        try:
            peers.wait_for("leader", node.leader)
            yield
        finally:
            peers.Peer.stop(node)


def measure_sizes(settings, large, small):
    def speeds(node):
        node.load("get", "--duration-ms", settings.seconds * 3000)  # warm-up: fills the caches, and lets the node merge level 0
        node.rest()
        # A compaction slows the writes for some seconds. A short measurement would include one only by chance.
        runs = {"GET": node.load("get"), "SET": node.load("set", "--duration-ms", settings.seconds * 10_000)}
        return "; ".join(f"{name} {run['per_second']:,.0f} a second, p99 {run['p99_us'] / 1000:.1f} ms" for name, run in runs.items())

    peers.Peer.stop(large)
    large.watcher.join()  # the larger nodes may use more than --memory-mb
    data_mb = large.keys * (KEY_BYTES + VALUE_BYTES) / 2**20
    for factor in (0.2, 0.5, 1, 2):
        size_mb = max(round(factor * data_mb), 128)  # a node needs 64 MB
        with restarted(settings, large, size_mb):
            row(f"a container of {size_mb} MB for {data_mb:.0f} MB of data", speeds(large))
    row("all keys in the row cache", speeds(small))
    large.processes = [large.started(*large.commands[0])]
    peers.wait_for("leader", large.leader)
    large.start_watching()


# ---- Small hashes -------------------------------------------------------------------------------------------


def memory_of_hashes(server):
    """How many bytes the process has grown by for each hash: right after the writes, and when it has rested."""
    before_mb, client = own_memory_mb(server.pids()[0]), Connection(server.port)
    for first in range(0, HASHES, 500):
        for i in range(first, first + 500):
            client.send("HSET", f"user:{i}", "name", f"name-{i}", "email", f"user-{i}@example.com", "age", i % 90)
        for _ in range(500):
            client.read()
    grown = [own_memory_mb(server.pids()[0]) - before_mb]
    time.sleep(15)
    if client.call("HLEN", "user:7") != (":", 3):
        problems.append("a hash is missing")
    grown.append(own_memory_mb(server.pids()[0]) - before_mb)
    return [mb * 2**20 / HASHES for mb in grown]


def measure_hashes(settings):
    if not shutil.which("redis-server"):
        return row("memory of small hashes", "there is no redis-server")
    with peers.Redis(OUTPUT / "data/redis") as redis:
        _, of_redis = memory_of_hashes(redis)
    plenty = argparse.Namespace(**{**vars(settings), "memory_mb": 4096, "container": False})
    with Nodes(plenty, "hashes", 0) as node:
        at_once, at_rest = memory_of_hashes(node)
        cached = int(peers.info(node.port, "memory")["mem_row_cache"]) / HASHES
    ratio(f"bytes of memory for each of {HASHES:,} small hashes / Redis", at_rest, of_redis, "must: 2x")
    row("  of which in the row cache", f"{cached:.0f}")
    ratio("  right after the writes, with the buffers of the log", at_once, of_redis, "")


# ---- Failover -----------------------------------------------------------------------------------------------


class Clients:
    """Read and write random keys on whichever node answers, and remember the longest wait."""

    def __init__(self, nodes):
        self.nodes, self.longest_s, self.has_ended = nodes, 0, False
        self.threads = [threading.Thread(target=self.work, daemon=True) for _ in range(8)]
        for thread in self.threads:
            thread.start()

    def work(self):
        port = self.nodes.port
        while not self.has_ended:
            key, began = f"key:{random.randrange(self.nodes.keys):028}", time.monotonic()
            command = random.choice([f"GET {key}", f"SET {key} {os.urandom(VALUE_BYTES // 2).hex()}"])
            while (reply := peers.ask(port, command))[:1] in ("", "-") and len(reply) != VALUE_BYTES:
                port = random.choice(self.nodes.ports)
                time.sleep(0.005)
            self.longest_s = max(self.longest_s, time.monotonic() - began)
            time.sleep(0.002)

    def longest_ms(self):
        longest_s, self.longest_s = self.longest_s, 0
        return longest_s * 1000

    def stop(self):
        self.has_ended = True
        for thread in self.threads:
            thread.join()


def await_caught_up(nodes):
    def figure(port, name):
        return int(peers.info(port, "raft").get(f"raft_group_1_{name}", -1))

    def has_caught_up():
        committed = figure(nodes.leader() or nodes.port, "commit_index")
        time.sleep(0.3)
        voters = peers.info(nodes.ports[0], "raft").get("raft_group_1_voters")
        return voters == "1,2,3" and all(figure(port, "applied_index") >= committed > 0 for port in nodes.ports)

    if not peers.eventually(has_caught_up, 900):
        raise RuntimeError("the nodes did not catch up within 15 minutes")


def kill_and_restart(nodes, port):
    node = nodes.ports.index(port)
    nodes.processes[node].kill()
    nodes.processes[node].wait()
    time.sleep(3)
    nodes.processes[node] = nodes.started(*nodes.commands[node])
    await_caught_up(nodes)


def longest_waits_ms(settings, nodes):
    """For each round: while a follower is killed and returns, and then the leader."""
    for _ in range(2):
        nodes.add(f"--join=127.0.0.1:{nodes.peer_port}")
    await_caught_up(nodes)
    nodes.rest()
    clients, waits = Clients(nodes), []
    for _ in range(max(settings.rounds, 3)):
        leader = peers.wait_for("leader", nodes.leader)
        kill_and_restart(nodes, next(port for port in nodes.ports if port != leader))
        follower_ms = clients.longest_ms()
        kill_and_restart(nodes, peers.wait_for("leader", nodes.leader))
        waits.append((follower_ms, clients.longest_ms()))
    clients.stop()
    return waits


def measure_failover(settings, large, small):
    for name, nodes in (("large", large), ("small", small)):
        for what, waits in zip(("a follower", "the leader"), zip(*longest_waits_ms(settings, nodes))):
            row(f"longest wait when {what} is killed, {name} data", ", ".join(f"{ms:.0f}" for ms in waits) + " ms")


def main(parser):
    parser.add_argument("--memory-mb", type=int, default=256)
    parser.add_argument("--keys", type=int)
    parser.add_argument("--container", action="store_true")
    parser.add_argument("--only", default="speed,sizes,hashes,failover")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=4, help="of each measurement")
    settings = parser.parse_args()
    parts, keys = set(settings.only.split(",")), settings.keys or (10 * settings.memory_mb << 20) // (KEY_BYTES + VALUE_BYTES)
    if unknown := parts - {"speed", "sizes", "hashes", "failover"}:
        parser.error(f"no such part: {', '.join(sorted(unknown))}")
    (OUTPUT / "data").mkdir(parents=True, exist_ok=True)
    print(f"{keys:,} keys, storage.memory_mb = {settings.memory_mb}, 50 clients; {json.dumps(machine())}", flush=True)
    if "hashes" in parts:
        measure_hashes(settings)
    if parts - {"hashes"}:
        with Nodes(settings, "large", keys) as large, Nodes(settings, "small", SMALL_KEYS) as small:
            small.fill()
            filled = large.fill()
            large.rest()
            if "speed" in parts:
                measure_speed(settings, large, small, filled)
            if "sizes" in parts and settings.container:
                measure_sizes(settings, large, small)
            if "failover" in parts:
                measure_failover(settings, large, small)
            row("the most memory of a node", f"{large.most_mb:.0f} MB", f"must: {settings.memory_mb} MB")
    for problem in problems:
        print(f"FAILED: {problem}")
    return 1 if problems else 0

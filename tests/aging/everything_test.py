"""One cluster with shards, SQL, a cache, a queue, sessions, the archive of the feed, and faults, for SOAK_SECONDS (3600).

Nothing may be lost, the nodes' resources must level off, and the middle of the run must be restorable. A restart would hide a
leak, so the first node is only paused and cut off. build/everything.csv gets the samples.
"""

import collections
import contextlib
import itertools
import os
import random
import signal
import statistics
import time
from pathlib import Path

import pytest
from catch2 import ROOT
from resp import OK, Connection, encode, plain

from ..feed.bank_test import Bank, start_bank
from ..feed.conftest import Archiver, await_archive
from ..sql.cluster import paused, require
from .load import MB, noise, repeated, used_bytes

SECONDS = float(os.environ.get("SOAK_SECONDS", 3600))
CACHE, QUEUE, SESSIONS = 1, 2, 3
CACHE_MB, FEED_MB = 16, 32
# All buffers and logs must be full within the first third.
SETTINGS = {"storage.memory_mb": 128, "cluster.budgets": f"{CACHE}={CACHE_MB}mb:allkeys-lru,{QUEUE}=64mb:noeviction",
            "sql.settings": "wal_keep_size = 32MB; min_wal_size = 32MB; max_wal_size = 64MB; checkpoint_timeout = 60s"}  # fmt: skip
# How much the median of the last third may exceed that of the middle one: a factor, and then a number.
ALLOWED_GROWTH = {"memory_mb": (1.1, 32), "files": (1.1, 16), "threads": (1, 4), "disk_mb": (1.2, 64)}


class Client:
    """It moves to a random node after each failure."""

    def __init__(self, nodes, database):
        self.nodes, self.database, self.connection = nodes, database, None

    def __call__(self, *commands):
        """Returns the replies, or None if the outcome of a command is unknown."""
        with contextlib.suppress(OSError):
            self.connection = self.connection or Connection(random.choice(self.nodes).port)
            self.connection.send_bytes(encode(("SELECT", self.database)))
            if self.connection.read() == OK:
                self.connection.send_bytes(b"".join(map(encode, commands)))
                replies = [self.connection.read() for _ in commands]
                if not any(kind in ("-", "closed") for kind, _ in replies):
                    return replies
        if self.connection:
            self.connection.close()
        self.connection = None
        return None

    def until_done(self, *command):
        return require(lambda: self(command), f"{command[0]} succeeds")[0]


class Applications:
    def __init__(self, nodes):
        self.cache, self.producer, self.worker, self.sessions = (Client(nodes, each) for each in (CACHE, QUEUE, QUEUE, SESSIONS))
        self.pages = Client(nodes, 0)
        self.sessions.until_done("SESHAT.EVENTS", "SET", SESSIONS, "ended", "x", 1000)
        self.job_numbers, self.jobs = itertools.count(), []  # when each acknowledged job was added, and its number
        self.counts = collections.Counter()

    def steps(self):
        page_interval_s = (SECONDS / 5) / (4 * FEED_MB * MB / 30_000)
        return (self.use_cache, 0.02), (self.add_job, 0.02), (self.run_job, 0.01), (self.begin_session, 0.05), (self.write_page, page_interval_s)

    def write_page(self):
        """Fills the feeds of four shards in a fifth of the run. The bank alone would need hours, and look like a leak."""
        page = random.randrange(200)
        self.pages(*[("SET", f"{{page:{page}}}:{part}", noise(3000)) for part in range(10)])

    def use_cache(self):
        read, written = random.randrange(50_000), random.sample(range(50_000), 5)
        if replies := self.cache(("GET", read), *[("SET", key, noise(2000, key)) for key in written]):
            assert replies[0][1] in (None, noise(2000, read))
            self.counts["cache hits"] += replies[0][1] is not None

    def add_job(self):
        number = next(self.job_numbers)
        if self.producer(("LPUSH", "jobs", number)):
            self.jobs.append((time.time(), number))

    def run_job(self):
        replies = self.worker(("LMOVE", "jobs", "running", "RIGHT", "LEFT"), ("LRANGE", "running", 0, -1))
        for number in plain(replies[1]) if replies else []:
            self.worker(("MULTI",), ("SETBIT", "done", number, 1), ("LREM", "running", 1, number), ("EXEC",))

    def begin_session(self):
        self.counts["sessions tried"] += 1
        self.counts["sessions begun"] += bool(self.sessions(("SET", f"session:{self.counts['sessions tried']}", 1, "EX", 5)))

    def check_jobs(self, nodes, complete_until):
        queue = Client(nodes, QUEUE)
        unfinished = {int(number) for name in ("jobs", "running") for number in plain(queue.until_done("LRANGE", name, 0, -1))}
        done = queue.until_done("GET", "done")[1]
        is_done = lambda number: number // 8 < len(done) and done[number // 8] >> (7 - number % 8) & 1  # noqa: E731
        assert [number for at, number in self.jobs if at < complete_until and number not in unfinished and not is_done(number)] == []

    def check(self, nodes):
        self.check_jobs(nodes, time.time())
        require(lambda: self.sessions(("DBSIZE",)) == [(":", 1)], "only the stream is left of the sessions")
        stream = self.sessions.until_done("XINFO", "STREAM", "ended")[1]
        events = stream[stream.index(("$", b"entries-added")) + 1][1]
        assert self.counts["sessions begun"] <= events <= self.counts["sessions tried"]
        assert self.counts["cache hits"] and self.cache.until_done("SESHAT.BUDGET", "USED", CACHE)[1] < 1.2 * CACHE_MB * MB


def faults_of(cluster, archiver, wait):
    """Yields functions that cause a fault, and end it."""

    def restart(process, how=signal.SIGKILL):
        process.stop(how)
        wait(random.uniform(0, 5))
        process.start()

    def pause(node):
        with paused([node.process.pid, *node.servers()]):
            wait(random.uniform(1, 8))

    def cut_off(node):
        cluster.cut_off(node)
        wait(random.uniform(1, 8))
        cluster.cut_off(None)

    def reshard(shards):
        cluster.nodes[0].seshat("reshard", shards, "--force", "--timeout", 300).check_returncode()

    for shards in itertools.cycle([4, 3]):
        anyone, restartable = random.choice(cluster.nodes), random.choice(cluster.nodes[1:])
        yield from [(restart, restartable), (pause, cluster.primary()), (restart, archiver), (cut_off, anyone),
                    (restart, restartable, signal.SIGTERM), (pause, anyone), (reshard, shards)]  # fmt: skip


def sample(nodes):
    process = Path(f"/proc/{nodes[0].process.pid}")
    status = dict(line.split()[:2] for line in (process / "status").read_text().splitlines() if len(line.split()) > 1)
    return {"time": time.time(), "memory_mb": int(status["RssAnon:"]) // 1024, "files": len(os.listdir(process / "fd")),
            "threads": int(status["Threads:"]), "disk_mb": max(map(used_bytes, nodes)) // MB,
            **{f"{folder} of node {number}": used_bytes(node, folder) // MB
               for number, node in enumerate(nodes, 1) for folder in ("rocksdb", "sql", "sql/data/pg_wal")}}  # fmt: skip


def find_growth(samples):
    (ROOT / "build/everything.csv").write_text("".join(",".join(map(str, row)) + "\n" for row in [samples[0], *map(dict.values, samples)]))
    third = len(samples) // 3
    for name, (factor, margin) in ALLOWED_GROWTH.items():
        middle, last = (statistics.median(each[name] for each in part) for part in (samples[third:-third], samples[-third:]))
        print(f"      {name}: {middle} in the middle third, and {last} in the last")
        if last > middle * factor + margin:
            yield name


@pytest.mark.long
@pytest.mark.alone
def test_everything_at_once(cleanup, folder):
    cluster = start_bank(cleanup, 3, settings=SETTINGS)
    applications, samples, fault_counts = Applications(cluster.nodes), [], collections.Counter()
    take_sample = lambda: samples.append(sample(cluster.nodes))  # noqa: E731
    with Archiver(folder, cluster.nodes, "--keep", 12, every=f"{int(SECONDS / 6)}s", size=f"{FEED_MB}mb") as archiver:
        began = time.time()
        with Bank(cluster) as bank, repeated((take_sample, SECONDS / 900), *applications.steps()) as wait:
            for cause_fault, *arguments in itertools.takewhile(lambda _: time.time() < began + SECONDS, faults_of(cluster, archiver, wait)):
                cause_fault(*arguments)
                fault_counts[cause_fault.__name__] += 1
                cluster.await_healthy()
                bank.await_progress(20)
                wait(min(30, SECONDS / 60))
                for process in *cluster.nodes, archiver:
                    process.check()
        await_archive(cluster.nodes[0], lambda: None, 1)
    print(f"      {dict(fault_counts)}, {dict(applications.counts)}, {len(applications.jobs)} jobs,",
          {name: len(transfers) for name, transfers in bank.acknowledged.items()})  # fmt: skip
    grown = list(find_growth(samples))
    bank.check_cluster(cluster, time.time())
    applications.check(cluster.nodes)

    middle = began + SECONDS / 2
    with bank.restored(archiver.to, cluster.directory / "wal", ["--until", int(middle * 1000)]) as copy:
        bank.check_cluster(copy, middle - 1)
        applications.check_jobs(copy.nodes, middle - 1)
    assert not grown

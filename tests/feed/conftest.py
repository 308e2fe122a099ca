"""Clusters with a feed, and the servers that follow them."""

import re
import time
import urllib.request

import pytest
from backups import done, seshat
from nodes import HOST, SESHAT, Process, ask
from ports import free_port
from programs import need_from_conda
from waiting import eventually

from ..caches.conftest import Cluster, Database
from ..redis.servers import redis_executable

NEWER_SERVERS = ["redis-server=7.4", "redis-server=8.8", "valkey-server=9.1"]


class Replica(Process):
    """Without `package`, it is the Redis of the other tests. A command of the feed that fails ends it."""

    def __init__(self, folder, package=None, *flags):
        self.port, program = free_port(), need_from_conda(package, package.split("=")[0]) if package else redis_executable()
        home = folder / f"replica-{self.port}"
        home.mkdir()
        options = ["--port", self.port, "--bind", HOST, "--dir", home, "--save", "", "--propagation-error-behavior", "panic",
                   "--crash-log-enabled", "no"]  # fmt: skip
        super().__init__(["redis-server", *options, *flags], folder / f"replica-{self.port}.log", executable=program)

    def __call__(self, *words):
        self.check()
        return Database(self, 0)(*words)

    def info(self, section="replication"):
        self.check()
        return Database(self, 0).info(section)

    def follow(self, node):
        assert eventually(lambda: ask(self.port, "REPLICAOF", HOST, node.port)[0] == "+" if ask(self.port, "PING") else None)
        return self

    def await_writes(self, source, timeout=30):
        offset = source("SESHAT.FEED", "OFFSET")
        has_them = lambda info: info["master_link_status"] == "up" and int(info["slave_repl_offset"]) >= offset  # noqa: E731
        assert eventually(lambda: ask(self.port, "PING") == ("+", b"PONG") and has_them(self.info()) or self.check(), timeout)

    def check_equal(self, source):
        self.await_writes(source)
        done(seshat("import", f"redis://{HOST}:{self.port}", "--verify", "--into", f"{HOST}:{source.port}"))
        assert self.info("stats")["unexpected_error_replies"] == "0"


class Standby(Process):
    """`seshat import --follow`."""

    def __init__(self, folder, source, target, *flags):
        self.words = ["import", f"redis://{HOST}:{source.port}", "--into", f"{HOST}:{target.port}"]
        super().__init__([SESHAT, *self.words, "--follow", *flags], folder / f"follow-{time.monotonic_ns()}.log", cwd=folder)

    def await_sync(self):
        assert eventually(lambda: "in sync" in self.log.read_text() or self.check(), 30)


class Archiver(Process):
    """`seshat backup --feed`. `with` waits for its first backup."""

    def __init__(self, folder, nodes, *flags, to=None, every="1h", size="64mb"):
        self.to = to or folder / "backups"
        addresses = ",".join(f"{HOST}:{node.port}" for node in nodes)
        command = [SESHAT, "backup", self.to, "--every", every, "--feed", size, "--addr", addresses, *flags]
        super().__init__(command, folder / f"archiver-{time.monotonic_ns()}.log")

    def __enter__(self):
        self.start().await_backups(1)
        return self

    def await_backups(self, count):
        assert eventually(lambda: self.log.read_text().count("taken at") >= count or self.check(), 60), self.end_of_log()

    def files(self):
        return sorted(self.to.glob("feed-*/*.feed"))


def metric(node, name):
    with urllib.request.urlopen(f"http://{HOST}:{node.http_port}/metrics", timeout=10) as page:
        found = re.search(rf"^{name} (\d+)$", page.read().decode(), re.MULTILINE)
    return int(found[1]) if found else None


def await_archive(node, write, ahead_s=0):
    """Returns when all earlier writes are archived. Files come less often without `write`."""
    now = time.time() + ahead_s
    assert eventually(lambda: [write(), time.sleep(0.1)] and (metric(node, "seshat_feed_archived_timestamp_seconds") or 0) > now, 60)


class FeedCluster(Cluster):
    def with_feed(self, size="64mb"):
        """Returns a client of database 0."""
        keys = self.database(0)
        keys("SESHAT.FEED", "SET", size)
        return keys


@pytest.fixture
def cluster_type():
    return FeedCluster


@pytest.fixture
def start_replica(folder, cleanup):
    return lambda *arguments: cleanup.enter_context(Replica(folder, *arguments))

"""Nodes on the hosts of hosts.py, and a client that keeps writing."""

import contextlib
import os
import random
import re
import shutil
import ssl
import threading
import time
import urllib.request

import redis
from nodes import SESHAT
from redis.backoff import NoBackoff
from redis.retry import Retry
from waiting import eventually

from .hosts import Host

PASSWORD = "for-clients"
SETTINGS = ["--applications", "--client-addr=0.0.0.0:6379", "--internal-addr=0.0.0.0:7379", "--http-addr=0.0.0.0:9090",
            f"--client.requirepass={PASSWORD}", "--cluster.secret=only-for-this-test", "--limits.min_free_disk_mb=0"]  # fmt: skip
FOUNDERS = "--cluster.initial_members=1=kv-1.test:7379,2=kv-2.test:7379,3=kv-3.test:7379"
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=ssl._create_unverified_context()))


def probe(url, timeout_s=2):
    with contextlib.suppress(OSError), OPENER.open(url, timeout=timeout_s):
        return True
    return False


class Node:
    def __init__(self, network, number, *flags, resolver="", name=None):
        self.id, self.flags, self.host = number, list(flags), Host(network, name or f"kv-{number}.test", resolver)
        self.data, self.server = self.host.folder / "data", None

    def start(self, *prefix):
        self.server = self.host.start(*prefix, SESHAT, f"--id={self.id}", f"--data-dir={self.data}", *SETTINGS, *self.flags)
        return self

    def lose_disk(self):
        self.server.kill()
        shutil.rmtree(self.data)

    def client(self, timeout_s=30, port=6379):
        no_retry = Retry(NoBackoff(), 0)  # by default, redis-py 6 would hide a closed connection
        return redis.Redis(self.host.ip, port, username="default", password=PASSWORD, socket_timeout=timeout_s, retry=no_retry)

    def seshat(self, *words):
        return self.host.run("env", f"SESHAT_CLIENT_REQUIREPASS={PASSWORD}", SESHAT, *words)

    def is_ready(self):
        return probe(f"http://{self.host.ip}:9090/ready")

    def logs(self, text):
        return eventually(lambda: text in self.server.log.read_text(), 30, 0.1)

    def of_groups(self, field):
        """Returns a field of INFO for each of its Raft groups."""
        return [value for name, value in self.client().info("raft").items() if re.fullmatch(rf"raft_group_\d+_{field}", name)]


def await_ready(nodes):
    assert eventually(lambda: all(node.is_ready() for node in nodes), 60, 0.1)
    return nodes


def start_three(network, *flags, **options):
    return [Node(network, number, FOUNDERS, *flags, **options).start() for number in (1, 2, 3)]


def leader_first(nodes):
    return sorted(nodes, key=lambda node: node.of_groups("role")[1] != "leader")


def hosts_of(nodes):
    return [node.host for node in nodes]


def write_bulk(node, count, size_bytes=1000):
    """Sends one pipeline, and raises an error unless all of it succeeds."""
    pipeline = node.client().pipeline(transaction=False)
    for number in range(count):
        pipeline.set(f"bulk:{number}", os.urandom(size_bytes))
    assert all(pipeline.execute())


class Writer(threading.Thread):
    """Writes one new key after the other. After an error, it connects to any of `addresses()`. Use it with `with`."""

    def __init__(self, addresses, pause_s=0.01, **connection):
        super().__init__()
        self._addresses, self._stops, self._prefix = addresses, threading.Event(), os.urandom(4).hex()
        self._connection = {"password": PASSWORD, "socket_timeout": 30, "socket_connect_timeout": 0.5} | connection
        self._pause_s = pause_s
        self.keys, self.errors, self._times = [], [], [time.monotonic()]

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_):
        self._stops.set()
        self.join()
        self._times.append(time.monotonic())

    def connect(self):
        return redis.Redis(random.choice(self._addresses()), **self._connection)

    def run(self):
        client = None
        while not self._stops.wait(self._pause_s):
            key = f"{self._prefix}:{len(self.keys)}"
            try:
                client = client or self.connect()
                client.set(key, key)
            except (redis.RedisError, IndexError) as error:
                self.errors.append(repr(error))
                client = None
            else:
                self.keys.append(key)
                self._times.append(time.monotonic())

    def longest_pause_s(self):
        return max(later - earlier for earlier, later in zip(self._times, self._times[1:]))

    def check_keys(self):
        assert self.keys and self.connect().mget(self.keys) == [key.encode() for key in self.keys]

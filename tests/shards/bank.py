"""A bank with accounts in all shards, and faults for its cluster. Use both classes with `with`."""

import collections
import concurrent.futures
import contextlib
import itertools
import random
import re
import signal
import threading
import time

from nodes import ask
from resp import OK, Connection
from waiting import eventually

from .cluster import plain

ACCOUNTS = [f"account:{number}" for number in range(40)]
TOTAL, LONGEST_LOCK_S = 1000 * len(ACCOUNTS), 5


def stored(amount):
    """A form that can be found in the records of a backup."""
    return f"<balance {amount}>"


def balances(data):
    return [int(amount) for amount in re.findall(rb"<balance (-?\d+)>", data)]


class Background:
    """Runs its `jobs` again and again, each on a thread. Their errors are raised at the end."""

    def __init__(self, *jobs):
        self.stops, self._jobs = threading.Event(), jobs

    def _repeat(self, job):
        while not self.stops.is_set():
            job()

    def __enter__(self):
        pool = concurrent.futures.ThreadPoolExecutor(len(self._jobs))
        self._running = [pool.submit(self._repeat, job) for job in self._jobs]
        return self

    def __exit__(self, *_):
        self.stops.set()
        concurrent.futures.wait(self._running)
        for job in self._running:
            job.result()


class Bank(Background):
    def __init__(self, cluster):
        jobs = [self._transfer] * 3 + [self._audit, self._back_up]
        super().__init__(*(lambda job=job: self._session(job) for job in jobs))
        self._cluster, self.counts, self._longest_lock_s = cluster, collections.Counter(), 0
        words = [word for account in ACCOUNTS for word in (account, stored(1000))]
        assert eventually(lambda: any(ask(port, "MSET", *words) == OK for port in cluster.ports()))

    def __exit__(self, error, *_):
        has_worked = error or eventually(lambda: len(self.counts) == 3, 30)
        super().__exit__()
        assert has_worked, self.counts

    def __str__(self):
        locks = f"; all keys were free at most {self._longest_lock_s:.1f} s after an election" * (self._longest_lock_s > 0)
        return ", ".join(f"{count:,} {what}" for what, count in self.counts.items()) + " with the right sum" + locks

    def _session(self, job):
        port = random.choice(list(self._cluster.nodes.values())).port
        with contextlib.suppress(OSError), contextlib.closing(Connection(port)) as client:
            client.call("SESHAT.FORWARD")
            for _ in range(20):
                if self.stops.is_set() or not job(client):
                    break
        self.stops.wait(0.02)

    def _transfer(self, client):
        accounts, amount = random.sample(ACCOUNTS, 2), random.randrange(100)
        if client.call("WATCH", *accounts) != OK or (read := client.call("MGET", *accounts))[0] != "*":
            return False
        first, second = balances(b"".join(plain(read)))
        writes = [["SET", accounts[0], stored(first - amount)], ["SET", accounts[1], stored(second + amount)]]
        if client.read_all([["MULTI"], *writes, ["EXEC"]]).endswith(b"*2\r\n+OK\r\n+OK\r\n"):
            self.counts["transfers"] += 1
        return True

    def _check(self, what, data):
        found = balances(data)
        assert (len(found), sum(found)) == (len(ACCOUNTS), TOTAL), f"{what}: {len(found)} accounts have {sum(found)}"
        self.counts[what] += 1

    def _audit(self, client):
        if (reply := client.call("MGET", *ACCOUNTS))[0] == "*":
            self._check("reads", b"".join(plain(reply)))
        return reply[0] == "*"

    def _back_up(self, client):
        if client.call("SESHAT.BACKUP", "BEGIN")[0] == "*":
            data = b""
            while (piece := client.call("SESHAT.BACKUP", "READ"))[0] == "$" and piece[1]:
                data += piece[1]
            if piece[0] == "$":
                self._check("backups", data)
        self.stops.wait(0.3)

    def await_unlocked(self):
        """Measures from the moment when all shards have leaders."""
        assert eventually(lambda: all(self._cluster.column("leader") or [None]), 60), "a shard has no leader"
        began, reads = time.monotonic(), self.counts["reads"]
        assert eventually(lambda: self.counts["reads"] > reads + 1, LONGEST_LOCK_S), "an account stays locked"
        self._longest_lock_s = max(self._longest_lock_s, time.monotonic() - began)


class Faults(Background):
    """One after the other. `after` is called when each has ended. `among`: the ids of the victims; empty: all."""

    def __init__(self, cluster, kinds, after=lambda: None, among=()):
        super().__init__(self._strike)
        self._cluster, self._kinds, self._after, self.count = cluster, itertools.cycle(kinds), after, 0
        self._among = [cluster.nodes[number] for number in among]

    def _strike(self):
        self.stops.wait(random.uniform(0.2, 1.5))
        kind, nodes = next(self._kinds), self._among or self._cluster.running()
        victims = nodes if kind == "kill all" else [random.choice(nodes)]
        self.count += 1
        try:
            if kind in ("cut", "isolate"):
                others = [node for node in nodes if node not in victims]
                self._cluster.cut(victims, random.sample(others, 1) if kind == "cut" else others)
                self.stops.wait(random.uniform(1, 6))
                self._cluster.cut()
                victims = []
            for node in victims:
                if kind == "pause":
                    node.process.send_signal(signal.SIGSTOP)
                else:
                    node.stop(signal.SIGTERM if kind == "stop" else signal.SIGKILL)
            self.stops.wait(random.uniform(0, 3 if kind == "pause" else 1))
            for node in victims:
                node.process.send_signal(signal.SIGCONT) if kind == "pause" else node.start()
            for node in nodes:
                assert eventually(lambda node=node: node.check() or all(self._cluster.column("leader", node) or [None]), 60)
            self._after()
        except BaseException:
            self.stops.set()
            raise

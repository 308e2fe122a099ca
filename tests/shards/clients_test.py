"""Runs real cluster clients on 12 shards while nodes die, join and leave.

  census   Seven clients count and read the keys as they do in a real Redis Cluster.
  kill     Three or five nodes; each gets `kill -9` in turn. Every slot must take writes again within a second.
  grow     Three nodes become six and three again. Clients may get only errors that ask them to try again.
  reshard  One shard becomes 12 and three nodes six, and all the way back, while nodes get `kill -9`. A bank runs, too.
  bank     The bank and its backups, while keys move, and nodes are killed, paused and stopped.

redis-py, ioredis and node-redis increment counters, and read them back through a second client. No counter may ever be
lower than a value that was acknowledged. redis-benchmark --cluster adds load. `make clients-test` installs the
libraries for JavaScript.
"""

import json
import os
import re
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest
from nodes import ask
from waiting import eventually

from .bank import Bank, Faults
from .clients import compare_with_redis
from .cluster import Cluster, keys_of_shards

HERE = Path(__file__).resolve().parent
pytestmark = [pytest.mark.long, pytest.mark.alone]
SHARDS, LONGEST_OUTAGE_S = 12, 1.0
MODULES = Path(os.environ.get("SESHAT_CLIENTS", HERE.parents[1] / "build/clients")) / "node_modules"
LIBRARIES = {"redis-py": [sys.executable, "-B", HERE / "counters.py"], "ioredis": ["node", HERE / "counters.js", "ioredis"],
             "node-redis": ["node", HERE / "counters.js", "node-redis"]}  # fmt: skip
# A node that has left closes its connections.
MAY_RETRY = re.compile(r"TRYAGAIN|TryAgain|CLUSTERDOWN|ClusterDown|Connection|Socket|ECONN|Disconnects|client is (closed|offline)"
                       r"|node-redis: TimeoutError"  # it had no connection for 5 s; a command that it has sent never times out
                       r"|redis-py: IndexError")  # a fault of redis-py 4.3 when a replica becomes a master
# A write was under way when its leader died, or a library gives up on a node that is dead. redis-py 4.3 fails to copy
# its own settings when it asks another node.
AFTER_KILL = re.compile(r"outcome unknown|redis-py: .*(TTL exhausted|cannot pickle)")


class Clients:
    """Use it with `with`. A program answers each line of input with the rounds of its slowest worker, and its errors."""

    def __init__(self, cluster):
        assert (MODULES / "ioredis").is_dir(), f"{MODULES} has no ioredis: run `make clients-test` first"
        self._cluster, self._stops = cluster, threading.Event()
        ports = [str(port) for port in cluster.ports()]
        self._programs = {
            name: subprocess.Popen(words + ports, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
                                   env={**os.environ, "NODE_PATH": str(MODULES)})
            for name, words in LIBRARIES.items()}  # fmt: skip
        self._benchmarks_done = 0
        self._benchmark = threading.Thread(target=self._repeat_benchmark)
        self._benchmark.start()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._stops.set()
        self._benchmark.join()
        for program in self._programs.values():
            program.kill()
            program.wait()

    def _repeat_benchmark(self):
        """redis-benchmark ends when it loses a connection."""
        while not self._stops.wait(1):
            port = self._cluster.ports()[0]
            words = ["timeout", "20", "redis-benchmark", "-p", str(port), "--cluster", "-t", "set,get", "-n", "1000", "-c", "12", "-q"]
            self._benchmarks_done += subprocess.run(words, capture_output=True).returncode == 0

    def _state(self, name):
        program = self._programs[name]
        print(file=program.stdin, flush=True)
        return json.loads(program.stdout.readline())

    def await_progress(self):
        """Until every worker has used all its keys again, twice."""
        goals, benchmarks = {name: self._state(name)["rounds"] + 24 for name in self._programs}, self._benchmarks_done
        for name, goal in goals.items():
            if not eventually(lambda name=name, goal=goal: self._state(name)["rounds"] >= goal, 30):
                raise AssertionError(f"{name} makes no progress: {self._state(name)}")
        # It refuses a cluster with one master.
        if self._cluster.shards > 1 and not eventually(lambda: self._benchmarks_done > benchmarks, 60):
            raise AssertionError("redis-benchmark does not complete")

    def finish(self):
        """Checks the counters, and returns the errors that the libraries have raised."""
        errors = []
        for name, program in self._programs.items():
            report = json.loads(program.communicate(timeout=60)[0])
            problems = report["violations"] + self._lost(report["acknowledged"])
            print(f"  {name}: {sum(report['acknowledged'].values()):,} writes, {sum(report['errors'].values())} errors")
            if problems:
                raise AssertionError(f"{name}: {problems[:5]}")
            errors += [f"{name}: {text}" for text in report["errors"]]
        return errors

    def _lost(self, acknowledged):
        def value_of(key):
            replies = [ask(port, "GET", key) for port in self._cluster.ports()]
            return next((reply for reply in replies if reply and reply[0] == "$"), None)

        found = {key: int(eventually(lambda key=key: value_of(key))[1] or 0) for key in acknowledged}
        return [f"{key} is {found[key]} after {value}" for key, value in acknowledged.items() if found[key] < value]


@pytest.mark.parametrize("nodes", [3, 5])
def test_kill_each(nodes):
    with Cluster(SHARDS, nodes) as cluster:
        cluster.await_even_leaders()
        cluster.await_even_replicas(3)
        outages = []
        with Clients(cluster) as clients:
            for node in range(1, nodes + 1):
                clients.await_progress()
                began = time.monotonic()
                cluster.nodes[node].kill()
                cluster.await_writes(keys_of_shards(SHARDS))
                outages.append(time.monotonic() - began)
                cluster.nodes[node].start()
                cluster.await_even_leaders()
            clients.await_progress()
            clients.finish()
    print(f"  every slot took a write again after {', '.join(f'{outage:.2f}' for outage in outages)} s")
    if max(outages) > LONGEST_OUTAGE_S:
        raise AssertionError(f"that must take at most {LONGEST_OUTAGE_S} s")


def test_grow_and_shrink():
    with Cluster(SHARDS) as cluster:
        cluster.await_even_leaders()
        with Clients(cluster) as clients:
            for change in (cluster.join, cluster.leave):
                clients.await_progress()
                began = time.monotonic()
                for node in (4, 5, 6):
                    change(node)
                cluster.await_even_replicas(3)
                cluster.await_even_leaders()
                print(f"  {len(cluster.running())} nodes share the work evenly after {time.monotonic() - began:.0f} s")
            clients.await_progress()
            errors = [error for error in clients.finish() if not MAY_RETRY.search(error)]
    if errors:
        raise AssertionError(f"a client would not retry these: {errors}")


def test_reshard_and_back():
    with Cluster(1) as cluster:
        cluster.await_writer()
        with Clients(cluster) as clients:
            for shards in (SHARDS, 1):
                clients.await_progress()
                cluster.reshard(shards)
            clients.await_progress()
            errors = [error for error in clients.finish() if not MAY_RETRY.search(error)]
            assert not errors, f"a client would not retry these, and no node has died: {errors}"
    with Cluster(1) as cluster:
        cluster.await_writer()
        with Clients(cluster) as clients, Bank(cluster) as bank:
            for shards, change in ((SHARDS, cluster.join), (1, cluster.leave)):
                clients.await_progress()
                began = time.monotonic()
                with Faults(cluster, ["kill"]) as faults:
                    cluster.reshard(shards)
                    took = time.monotonic() - began
                with Faults(cluster, ["kill"], among=(2, 3)) as more:
                    for node in (4, 5, 6):
                        change(node)
                        kills = more.count
                        assert eventually(lambda: more.count > kills, 60)
                cluster.await_even_replicas(3)
                print(f"  {shards} shards after {took:.0f} s, then {len(cluster.running())} nodes; {faults.count + more.count} kills")
            clients.await_progress()
            errors = [error for error in clients.finish() if not MAY_RETRY.search(error) and not AFTER_KILL.search(error)]
        print(f"  {bank}")
    if errors:
        raise AssertionError(f"a client would not retry these: {errors}")


def test_bank_under_faults(start_cluster):
    cluster = start_cluster(4, 5)
    cluster.await_even_leaders()
    with Bank(cluster) as bank, Faults(cluster, ["kill", "cut", "pause", "stop", "isolate", "kill all"], bank.await_unlocked) as faults:
        while faults.count < 20 and not faults.stops.is_set():
            for shards in (7, 2, 1, 4):
                cluster.reshard(shards)
    print(f"  {faults.count} faults; {bank}")


def test_census():
    compare_with_redis()

"""Cluster clients must see in Seshat what they see in a real Redis Cluster.

Each program of census/ takes a port and a count. It writes so many keys, and prints how many a scan finds, how many of
those differ, the sum of DBSIZE, and how many it reads from replicas.
"""

import contextlib
import json
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

from nodes import HOST, ask
from ports import free_port
from waiting import eventually

from ..redis.servers import RedisProcess
from .cluster import Cluster

CENSUS = Path(__file__).resolve().parent / "census"
PACKAGES = CENSUS.parents[2] / "build/cluster-clients"
VERSIONS = {"ioredis": "6.2.0", "@redis/client": "6.4.0", "@valkey/valkey-glide": "2.5.3"}
PROGRAMS = {"redis-py": [sys.executable, CENSUS / "census.py"], "redis-rb": ["ruby", CENSUS / "census.rb"],
            "phpredis": ["php", CENSUS / "census.php"], **{name: ["node", CENSUS / "census.js", name] for name in VERSIONS}}  # fmt: skip
KEYS = 300


def run(*words):
    done = subprocess.run([*map(str, words)], capture_output=True, text=True, timeout=180, check=False,
                          env={**os.environ, "NODE_PATH": str(PACKAGES / "node_modules")})  # fmt: skip
    assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
    return done.stdout


def redirections(ports):
    return sum(int(count) for port in ports for count in re.findall(rb"MOVED:count=(\d+)", ask(port, "INFO", "errorstats")[1]))


def census(ports, names=tuple(PROGRAMS)):
    seen = {}
    for name in names:
        before = redirections(ports)
        seen[name] = json.loads(run(*PROGRAMS[name], ports[0], KEYS).splitlines()[-1])
        seen[name] += ["MOVED"] if redirections(ports) > before else []
    seen["redis-cli"] = int(re.search(r"(\d+) keys in", run("redis-cli", "--cluster", "check", f"{HOST}:{ports[0]}"))[1])
    return seen


def census_of_redis(replicas, names):
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        ports = [free_port() for _ in range(3 + 3 * replicas)]
        for port in ports:
            stack.enter_context(RedisProcess(folder, port, "--cluster-enabled", "yes", "--cluster-port", free_port(), "--dbfilename", f"{port}.rdb",
                                             "--cluster-config-file", f"{port}.conf"))  # fmt: skip
        assert eventually(lambda: all(ask(port, "PING") for port in ports))
        run("redis-cli", "--cluster", "create", *(f"{HOST}:{port}" for port in ports), "--cluster-replicas", replicas, "--cluster-yes")
        assert eventually(lambda: all(len(slots[1]) == 3 + replicas for port in ports for slots in ask(port, "CLUSTER", "SLOTS")[1]), 60, 0.1)
        assert eventually(lambda: all(b"cluster_state:ok" in ask(port, "CLUSTER", "INFO")[1] for port in ports))
        return census(ports, names)


def compare_with_redis():
    if not all((PACKAGES / "node_modules" / name).is_dir() for name in VERSIONS):
        run("npm", "install", "--prefix", PACKAGES, *map("@".join, VERSIONS.items()))
    with_replicas = census_of_redis(1, PROGRAMS)
    # If redis-rb 4 is told to read from replicas and finds none, it asks any node.
    only_masters = with_replicas | census_of_redis(0, ["redis-rb"])
    print(f"  Redis Cluster: {with_replicas}; redis-rb without replicas: {only_masters['redis-rb']}")
    # With two shards, one master has no slots.
    for shards, founders, *flags in (1, 3), (12, 3), (12, 5), (2, 3), (12, 5, "--applications", "--client.mode=cluster"):
        with Cluster(shards, founders, flags) as cluster:
            cluster.await_even_replicas(3)
            cluster.await_even_leaders()
            seen = census(cluster.ports())
        expected = only_masters if shards > 1 else with_replicas
        assert seen == expected, f"{shards} shards on {founders} nodes {flags}: {seen}"

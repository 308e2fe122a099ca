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

from cluster import Cluster
from nodes import HOST, ask
from ports import free_port
from servers import RedisProcess
from waiting import eventually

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


def census(ports):
    seen = {name: json.loads(run(*words, ports[0], KEYS).splitlines()[-1]) for name, words in PROGRAMS.items()}
    seen["redis-cli"] = int(re.search(r"(\d+) keys in", run("redis-cli", "--cluster", "check", f"{HOST}:{ports[0]}"))[1])
    seen["MOVED"] = sum(int(count) for port in ports for count in re.findall(rb"MOVED:count=(\d+)", ask(port, "INFO", "errorstats")[1]))
    return seen


def census_of_redis():
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        ports = [free_port() for _ in range(6)]
        for port in ports:
            stack.enter_context(RedisProcess(folder, port, "--cluster-enabled", "yes", "--cluster-port", free_port(), "--dbfilename", f"{port}.rdb",
                                             "--cluster-config-file", f"{port}.conf", "--repl-diskless-sync-delay", 0))  # fmt: skip
        assert eventually(lambda: all(ask(port, "PING") for port in ports))
        run("redis-cli", "--cluster", "create", *(f"{HOST}:{port}" for port in ports), "--cluster-replicas", 1, "--cluster-yes")
        assert eventually(lambda: all(len(slots[1]) == 4 for port in ports for slots in ask(port, "CLUSTER", "SLOTS")[1]), 60, 0.1)
        return census(ports)


def compare_with_redis():
    if not all((PACKAGES / "node_modules" / name).is_dir() for name in VERSIONS):
        run("npm", "install", "--prefix", PACKAGES, *map("@".join, VERSIONS.items()))
    expected = census_of_redis()
    print(f"  Redis Cluster: {expected}")
    # With two shards, one master has no slots.
    for shards, founders, *flags in (1, 3), (12, 3), (12, 5), (2, 3), (12, 5, "--applications"):
        with Cluster(shards, founders, flags) as cluster:
            cluster.await_even_replicas(3)
            cluster.await_even_leaders()
            seen = census(cluster.ports())
        assert seen == expected, f"{shards} shards on {founders} nodes {flags}: {seen}"

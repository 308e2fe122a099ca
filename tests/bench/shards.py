"""Compares three nodes with many shards and three nodes with one shard, and six nodes with three, in alternating rounds.

  scripts/bench shards                    12 shards, 3 rounds; about 4 minutes
  scripts/bench shards --shards 6 --rounds 5

redis-benchmark makes the same load for both. Each figure is the median of the rounds.
Needs Linux.
"""

import re
import statistics
import time
from pathlib import Path

from nodes import ask

from ..shards.cluster import Cluster, keys_of_shards
from .shard_load import cpu_us_during, load

IDLE_S = 5
# For many shards divided by one shard: at least (+) or at most (-).
GOALS = {
    "SETs a second, 256 clients": +0.75,
    "SETs a second, 50 clients": +0.6,
    "GETs a second, 256 clients": +0.95,
    "CPU of the busiest node for a SET, us": -0.6,
    "CPU of the busiest node for a GET, us": -0.45,
    "CPU of the idle cluster, ms a second": -1.5,
    "kill -9 until every slot takes a write, ms": -1.5,
}
# For six nodes divided by three.
GOALS_OF_GROWTH = {"CPU of all nodes for a SET, us": -1.2, "keys on the fullest node, % of all": -0.55}
MEMORY, MOST_MIB = "memory of an idle node, MiB", 60


def figures_of_growth(cluster, used_us):
    keys = [int(re.search(rb"db0:keys=(\d+)", ask(port, "INFO", "keyspace")[1])[1]) for port in cluster.ports()]
    return dict(zip(GOALS_OF_GROWTH, (sum(used_us), 100 * max(keys) / (sum(keys) / 3))))


def measure_six_nodes(shards, requests):
    with Cluster(shards, 6) as cluster:
        cluster.await_even_replicas(3)
        cluster.await_even_leaders()
        return figures_of_growth(cluster, load(cluster, "SET", 256, requests, shards)[1])


def measure(shards, requests, parts):
    figures = {}
    keys = keys_of_shards(shards)
    with Cluster(shards) as cluster:
        cluster.await_even_leaders()
        time.sleep(2)  # nodes count as idle after a second
        used, _ = cpu_us_during(cluster, lambda: time.sleep(IDLE_S))
        figures["CPU of the idle cluster, ms a second"] = sum(used) / 1000 / IDLE_S
        pages = int(Path(f"/proc/{cluster.nodes[1].process.pid}/statm").read_text().split()[1])
        figures[MEMORY] = pages * 4096 / 2**20
        figures["SETs a second, 50 clients"], _ = load(cluster, "SET", 50, requests // 2, parts)
        for command in ("SET", "GET"):
            rate, used_us = load(cluster, command, 256, requests, parts)
            figures[f"{command}s a second, 256 clients"] = rate
            figures[f"CPU of the busiest node for a {command}, us"] = max(used_us)
            if command == "SET":
                figures |= figures_of_growth(cluster, used_us)
        leader = cluster.leaders()[0]
        began = time.monotonic()
        leader.kill()
        cluster.await_writes(keys)
        figures["kill -9 until every slot takes a write, ms"] = (time.monotonic() - began) * 1000
    return figures


def compare(titles, pairs, goals):
    print(f"{'':44}{titles[0]:>10}{titles[1]:>11}{'ratio':>8}  goal")
    for name, goal in goals.items():
        before, after = (statistics.median(pair[which][name] for pair in pairs) for which in (0, 1))
        is_met = after <= MOST_MIB if goal is None else after / before >= goal if goal > 0 else after / before <= -goal
        text = f"at most {MOST_MIB}" if goal is None else f"at {'least' if goal > 0 else 'most'} {abs(goal)}x"
        print(f"{name:44}{before:10,.1f}{after:11,.1f}{after / before:7.2f}x  {text}{'' if is_met else ': MISSED'}")


def main(parser):
    parser.add_argument("--shards", type=int, default=12, choices=range(6, 33), metavar="N")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--requests", type=int, default=150_000)
    options = parser.parse_args()
    shards, requests = options.shards, options.requests
    rounds = [(measure(1, requests, shards), measure(shards, requests, shards), measure_six_nodes(shards, requests))
              for _ in range(options.rounds)]  # fmt: skip
    compare(["1 shard", f"{shards} shards"], [each[:2] for each in rounds], {**GOALS, MEMORY: None})
    compare(["3 nodes", "6 nodes"], [each[1:] for each in rounds], GOALS_OF_GROWTH)

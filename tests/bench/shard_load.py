"""Load on all shards of a cluster (tests/shards/cluster.py), and the CPU time that it takes."""

import subprocess
import sys
import time
from pathlib import Path

from ..shards.cluster import keys_of_shards


def cpu_us(cluster):
    """Of each node so far."""
    return [sum(int(task.read_text().split()[0]) for task in Path(f"/proc/{node.process.pid}/task").glob("*/schedstat")) / 1000
            for node in cluster.running()]  # fmt: skip


def cpu_us_during(cluster, work):
    before = cpu_us(cluster)
    result = work()
    return [after - earlier for earlier, after in zip(before, cpu_us(cluster))], result


def load(cluster, command, clients, requests, parts):
    """Requests a second, and the CPU time of each node for one request. redis-benchmark --cluster would use
    only one slot of each master, so each of the `parts` has a redis-benchmark and a hash tag of its own."""
    leaders = [node.port for node in cluster.leaders()]

    def run():
        began, running = time.monotonic(), []
        for part, tag in enumerate(keys_of_shards(parts)):
            own = clients // parts + (part < clients % parts)
            words = ["redis-benchmark", "-p", str(leaders[part % len(leaders)]), "-c", str(own), "-n",
                     str(requests * own // clients), "-r", "10000", "-q", command, f"{{{tag}}}:__rand_int__"]  # fmt: skip
            running.append(subprocess.Popen(words + ["x" * 100] * (command == "SET"), stdout=subprocess.DEVNULL))
        if any([process.wait() for process in running]):
            sys.exit("redis-benchmark has failed")
        return time.monotonic() - began

    used, took_s = cpu_us_during(cluster, run)
    return requests / took_s, [of_node / requests for of_node in used]

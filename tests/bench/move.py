"""Moves slots (by default, half of them) of three nodes to a new shard while clients write, and lets Valkey 9 do the same.

  scripts/bench move                 5 GB of strings, and a sorted set of a million members that moves; needs 40 GB of disk
  scripts/bench move --size-mb 500 --slots 2048

16 clients write to a slot that stays. Three more measure how long a write waits: one for that slot, one for strings that
move, and one for the sorted set. Valkey runs as two masters without replicas or files; micromamba installs it. This also
compares MSET over two shards with MSET in one.

Needs Linux.
"""

import os
import random
import re
import statistics
import tempfile
import time
from pathlib import Path

from nodes import Process, ask
from ports import free_port
from resp import OK, Connection
from waiting import eventually

from ..redis import servers
from ..shards.bank import Background
from ..shards.cluster import Cluster, keys_of_shards

MOVING, *_, STAYING = keys_of_shards(16)
VALUE_BYTES, MEMBERS, BASELINE_S = 4096, 1_000_000, 10


def fill(port, size_mb):
    client = Connection(port)
    for mb in range(size_mb):
        writes = [["SET", f"key:{mb}:{number}", os.urandom(VALUE_BYTES)] for number in range(2**20 // VALUE_BYTES)]
        assert client.read_all(writes) == b"+OK\r\n" * len(writes)
    for first in range(0, MEMBERS, 500):
        members = (word for number in range(first, first + 500) for word in (number, f"member:{number}"))
        assert client.call("ZADD", MOVING, *members) == (":", 500)


class Load(Background):
    def __init__(self, port, pids):
        writes = [lambda n: ["SET", f"{{{STAYING}}}{n}", n], lambda n: ["SET", f"{{{MOVING}}}{n}", n],
                  lambda n: ["ZINCRBY", MOVING, 1, f"member:{n}"]]  # fmt: skip
        super().__init__(self._watch_memory, *(self._writer(Connection(port), write) for write in writes))
        self._port, self._pids, self.longest_s, self.most_mb = port, pids, 0, 0

    def _writer(self, client, write):
        def job():
            began = time.monotonic()
            reply = client.call(*write(random.randrange(MEMBERS)))
            assert reply[0] != "-" or reply[1].startswith(b"MOVED"), reply
            self.longest_s = max(self.longest_s, time.monotonic() - began)
            self.stops.wait(0.02)

        client.call("SESHAT.FORWARD")
        return job

    def _watch_memory(self):
        for pid in self._pids:
            self.most_mb = max(self.most_mb, int(re.search(r"RssAnon:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) / 1024)
        self.stops.wait(0.2)

    def rate_during(self, work):
        """The writes a second of the 16 clients, and the seconds."""
        assert ask(self._port, "SET", STAYING, 0) == OK
        self.longest_s = 0
        with Process(["redis-benchmark", "-p", self._port, "-c", 16, "-n", 10**9, "-q", "INCR", STAYING], os.devnull) as clients:
            began = time.monotonic()
            work()
            took_s = time.monotonic() - began
            clients.check()
            return int(ask(self._port, "GET", STAYING)[1]) / took_s, took_s


def measure(port, pids, move):
    """The speed is compared with the mean of before and after."""
    with Load(port, pids) as load:
        before, _ = load.rate_during(lambda: time.sleep(BASELINE_S))
        during, took_s = load.rate_during(move)
        longest_s = load.longest_s
        after, _ = load.rate_during(lambda: time.sleep(BASELINE_S))
    print(f"  writes a second: {before:,.0f} before, {during:,.0f} during the move, {after:,.0f} after", flush=True)
    return took_s, longest_s, 2 * during / (before + after), load.most_mb


def measure_seshat(options):
    with Cluster(1, 3, [f"--storage.memory_mb={options.memory_mb}", f"--cluster.move_mb_per_sec={options.mb_per_sec}"]) as cluster:
        leader = cluster.await_writer()
        fill(leader.port, options.size_mb)
        for node in cluster.running():  # otherwise the compactions of the fill would slow down the baseline and the move
            node.seshat("compact").check_returncode()
        figures = measure(leader.port, [node.process.pid for node in cluster.running()],
                          lambda: leader.seshat("move", "--slots", f"0-{options.slots - 1}", "--to", "new", "--force").check_returncode())  # fmt: skip
        client = Connection(leader.port)
        client.call("SESHAT.FORWARD")
        assert client.call("ZCARD", MOVING) == (":", MEMBERS)
        assert client.call("EXISTS", *(f"key:{mb}:7" for mb in range(options.size_mb))) == (":", options.size_mb)
        return figures


def measure_valkey(options, program):
    with tempfile.TemporaryDirectory(prefix="seshat-") as folder:
        buses = free_port(), free_port()
        source, target = (servers.RedisProcess(folder, free_port(), "--cluster-enabled", "yes", "--cluster-port", bus,
                                               "--cluster-config-file", f"{bus}.conf", program=program) for bus in buses)  # fmt: skip
        with source, target:
            assert eventually(lambda: ask(source.port, "CLUSTER", "ADDSLOTSRANGE", 0, 16383) == OK)
            assert eventually(lambda: ask(target.port, "CLUSTER", "MEET", "127.0.0.1", source.port, buses[0]) == OK)
            assert eventually(lambda: all(b"state:ok" in ask(each.port, "CLUSTER", "INFO")[1] for each in (source, target)), 30)
            fill(source.port, options.size_mb)

            def move():
                node = ask(target.port, "CLUSTER", "MYID")[1]
                assert ask(source.port, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 0, options.slots - 1, "NODE", node) == OK
                assert eventually(lambda: ask(source.port, "CLUSTER", "COUNTKEYSINSLOT", 0) == (":", 0), 3600, 0.1)

            return measure(source.port, [source.process.pid, target.process.pid], move)


def measure_mset():
    """Over two shards with different leaders, divided by one shard on its leader."""
    with Cluster(2) as cluster:
        cluster.await_even_leaders()
        client, times = Connection(cluster.leaders()[0].port), {MOVING: [], STAYING: []}
        for tag in [MOVING, STAYING] * 10:
            for number in range(200):
                began = time.monotonic()
                assert client.call("MSET", f"{{{MOVING}}}a{number}", 1, f"{{{tag}}}b{number}", 1) == OK
                times[tag].append(time.monotonic() - began)
        return statistics.median(times[STAYING]) / statistics.median(times[MOVING])


def main(parser):
    parser.add_argument("--size-mb", type=int, default=5120)
    parser.add_argument("--slots", type=int, default=8192, choices=range(1024, 15361), metavar="N", help="how many move")
    parser.add_argument("--memory-mb", type=int, default=1024, help="storage.memory_mb")
    parser.add_argument("--mb-per-sec", type=int, default=0, help="cluster.move_mb_per_sec")
    parser.add_argument("--rounds", type=int, default=1, help="the servers take turns, and the medians are shown")
    options = parser.parse_args()
    valkey = servers.release("valkey-9.1")
    mset = measure_mset()
    rounds = [(measure_seshat(options), measure_valkey(options, valkey) if valkey else ()) for _ in range(options.rounds)]
    ours, theirs = ([*map(statistics.median, zip(*runs))] for runs in zip(*rounds))
    # At least (+) or at most (-).
    goals = {"the move, s": -5 * theirs[0] if theirs else 0, "the longest write, s": -0.5, "speed of other slots": +0.7,
             "memory of a node, MB": -options.memory_mb, "MSET: two shards / one": -3}  # fmt: skip
    print(f"{'':26}{'Seshat':>10}{'Valkey 9':>10}  goal")
    for (name, goal), figure, other in zip(goals.items(), [*ours, mset], [f"{each:,.2f}" for each in theirs] + ["-"] * len(goals)):
        is_met = figure >= goal if goal >= 0 else figure <= -goal
        text = f"at {'least' if goal > 0 else 'most'} {abs(goal):.4g}" if goal else ""
        print(f"{name:26}{figure:10,.2f}{other:>10}  {text}{'' if is_met else ': MISSED'}")

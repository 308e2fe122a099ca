"""Counts the system calls and messages of one round of replication on three real nodes, for make budget.

One client sends one SET at a time. strace counts on one node at a time, which makes that node slow. So the
calls of timers and heartbeats are measured, too, and subtracted. Threads that happen to meet at a lock add
calls, so the lowest of several samples counts.
"""

import contextlib
import shutil
import signal
import subprocess
import time
from collections import Counter

from nodes import Cluster
from resp import Connection

SETS, SAMPLES = 160, 4
PAUSE_S = 0.002  # lets the slower follower end its round
REST_S = 0.5  # a node counts as idle after a second


class CannotTrace(Exception):
    pass


def calls_during(node, work):
    """The system calls of all threads by name, and the seconds."""
    command = ["strace", "--follow-forks", "--summary-only", "--summary-columns=calls,name", "-p", str(node.process.pid)]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as strace:
        try:
            if " attached" not in (first := strace.stderr.readline()):
                raise CannotTrace(f"{first.strip()}; this needs root, or kernel.yama.ptrace_scope = 0")
            began = time.monotonic()
            work()
            took_s = time.monotonic() - began
        finally:
            strace.send_signal(signal.SIGINT)
        rows = [line.split() for line in strace.stderr]
    return Counter({row[1]: int(row[0]) for row in rows if len(row) == 2 and row[0].isdigit() and row[1] != "total"}), took_s


def calls_of_a_round(node, client):
    def write():
        for _ in range(SETS):
            if (reply := client.call("SET", "key", "x" * 256))[0] != "+":
                raise RuntimeError(f"a SET has failed: {reply}")
            time.sleep(PAUSE_S)

    samples = [calls_during(node, write) for _ in range(SAMPLES)]
    at_rest, rest_s = calls_during(node, lambda: time.sleep(REST_S))
    rounds = [{name: max(0, count - at_rest[name] * took_s / rest_s) / SETS for name, count in calls.items()}
              for calls, took_s in samples]  # fmt: skip
    return min(map(Counter, rounds), key=Counter.total)


def measure():
    """For the leader and a follower: the calls of a round by name. Raises CannotTrace."""
    if not shutil.which("strace"):
        raise CannotTrace("strace is not installed: run `make deps`")
    with Cluster(3) as cluster:
        leader = cluster.await_writer()
        follower = next(node for node in cluster.running() if node is not leader)
        with contextlib.closing(Connection(leader.port)) as client:
            return {"the leader": calls_of_a_round(leader, client), "a follower": calls_of_a_round(follower, client)}

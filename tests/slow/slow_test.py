"""Checks that slow scripts and large commands (work.py) do not hurt a cluster. SESHAT_BIN names the program.

  steps    One node does each piece of work. The limit for a write counts steps, so the CPU time of a step must be
           about the same for all work: at most four times the average.
  sizes    How much one write may do: at least what docs/concurrency.md promises, and less than twice as much.
  cluster  One client sends all work to three nodes, again and again. The leader must stay, and the SET of another
           client must never wait longer than 0.5 s. Every node does all the work, so this needs a free core for each.
"""

import glob
import os
import re
import statistics
import threading
import time

import pytest
from nodes import SESHAT
from resp import OK, Connection, encode, is_error, show

from ..apps.targets import Seshat
from .work import SIZES, WORK, fill

HERE = os.path.dirname(os.path.abspath(__file__))
MOST_TIMES_AVERAGE = 4
LONGEST_WAIT_S = 0.5
# Work may only fail because of a limit. Any other error means that it did not do what it should.
LIMITS = re.compile(rb"ERR (the script was stopped|command too large|transaction too large)")
pytestmark = [pytest.mark.long, pytest.mark.alone]


@pytest.fixture
def start(folder, cleanup):
    """Starts so many nodes with --applications. The leader has the last address."""

    def started(count):
        servers = Seshat(folder, SESHAT, count)
        cleanup.callback(servers.stop)
        return servers

    return started


@pytest.fixture
def works(options):
    return [Work(name) for name in WORK if re.search(options.work or "", name)]


def connect(address):
    return Connection(int(address.rpartition(":")[2]))


def info(connection, field):
    return int(re.search(rb"\b%s:(\d+)" % field.encode(), connection.call("INFO", "everything")[1])[1])


def write_data(connection):
    for command in fill():
        reply = connection.call(*command)
        if is_error(reply):
            pytest.fail(f"{command[0]} {command[1]}: {show(reply)}")


class Work:
    """The requests are encoded once, and replies are not parsed: this program should need little CPU time."""

    def __init__(self, name):
        self.name = name
        self._requests = b"".join(map(encode, WORK[name]))

    def run(self, connection):
        """Returns whether it was stopped at a limit."""
        try:
            replies = connection.read_all([], after=self._requests)
        except OSError as error:
            raise OSError(f"during {self.name}: {error}") from error
        last = replies.replace(b"+QUEUED\r\n", b"").removeprefix(b"+OK\r\n")
        if b"\n-" in last or (last.startswith(b"-") and not LIMITS.match(last, 1)):
            pytest.fail(f"{self.name}: {last[:200]}")
        return last.startswith(b"-")


def applying_ns(pid):
    """The CPU time of the threads that apply slow entries."""
    total = 0
    for thread in glob.glob(f"/proc/{pid}/task/*"):
        with open(f"{thread}/comm") as name, open(f"{thread}/schedstat") as times:
            total += int(times.read().split()[0]) if name.read().strip() == "seshat-apply" else 0
    return total


def test_steps(start, works):
    node = connect(start(1).addresses[0])
    write_data(node)
    pid, ns_per_step = info(node, "process_id"), {}
    print(f"{'':24}{'steps':>12}{'CPU ms':>8}{'ns a step':>11}{'until the reply, ms':>21}")
    for work in works:
        steps, ns, began = info(node, "applied_steps"), applying_ns(pid), time.monotonic()
        was_stopped = work.run(node)
        took_s = time.monotonic() - began
        steps, ns = info(node, "applied_steps") - steps, applying_ns(pid) - ns
        ns_per_step[work.name] = ns / steps
        print(f"{work.name:24}{steps:12,}{ns / 1e6:8.0f}{ns / steps:11.1f}{took_s * 1000:21.0f}"
              f"{'  stopped' if was_stopped else ''}", flush=True)
    average, slowest = statistics.mean(ns_per_step.values()), max(ns_per_step, key=ns_per_step.get)
    times = ns_per_step[slowest] / average
    print(f"{len(works)} kinds of work: {average:.1f} ns a step on average; the slowest, {slowest}, takes {times:.1f} "
          f"times as long (limit: {MOST_TIMES_AVERAGE})")
    assert times <= MOST_TIMES_AVERAGE


def test_sizes(start):
    node = connect(start(1).addresses[0])
    write_data(node)
    with open(os.path.join(HERE, "../../docs/concurrency.md")) as page:
        promised = dict(re.findall(r"^\| (.+) \| ([\d,]+) \|$", page.read(), re.MULTILINE))

    def fits(commands):
        for command in commands:
            reply = node.call(*command)
            if is_error(reply) and not LIMITS.search(show(reply).encode()):
                pytest.fail(f"{command[0]}: {show(reply)}")
            if is_error(reply):
                return False
        return True

    is_right = True
    for name, commands in SIZES.items():
        least, most = 0, 1
        while fits(commands(most)):
            least, most = most, most * 2
        while most - least > most // 50 + 1:
            middle = (least + most) // 2
            least, most = (middle, most) if fits(commands(middle)) else (least, middle)
        said = int(promised.get(name, "0").replace(",", ""))
        print(f"{name:56}{least:8,}  (the docs: {said:,})", flush=True)
        is_right = is_right and said <= least < 2 * said
    assert is_right


class OtherClient(threading.Thread):
    """Sends one SET after the other, and remembers the longest wait during each kind of work."""

    def __init__(self, address):
        super().__init__(daemon=True)
        self._connection = connect(address)
        self.during, self.longest_s, self.errors, self.count = None, {}, [], 0
        self.ended = threading.Event()

    def run(self):
        while not self.ended.wait(0.005):
            during, began = self.during, time.monotonic()
            reply = self._connection.call("SET", "other", self.count)
            self.longest_s[during] = max(self.longest_s.get(during, 0), time.monotonic() - began)
            self.count += 1
            if reply != OK:
                return self.errors.append(f"during {during}: {show(reply)}")


def test_cluster(start, works, options):
    servers, seconds = start(options.nodes or 3), options.seconds or 300
    nodes = [connect(address) for address in servers.addresses]
    leader = nodes[-1]
    write_data(leader)
    terms = [info(node, "raft_group_1_term") for node in nodes]
    others = [OtherClient(servers.addresses[-1]), OtherClient(servers.addresses[0])]
    count, end = 0, time.monotonic() + seconds
    for other in others:
        other.start()
    while time.monotonic() < end:
        work = works[count % len(works)]
        for other in others:
            other.during = work.name
        work.run(leader)
        count += 1
    is_right = True
    for other, where in zip(others, ("the leader", "a follower")):
        other.ended.set()
        other.join()
        longest = sorted(other.longest_s.items(), key=lambda item: -item[1])[:3]
        print(f"{other.count} SETs on {where}; longest waits: " + ", ".join(f"{s:.2f} s ({name})" for name, s in longest),
              *other.errors)
        is_right = is_right and not other.errors and longest[0][1] <= LONGEST_WAIT_S
    elections = max(info(node, "raft_group_1_term") for node in nodes) - max(terms)
    print(f"{count} pieces of work in {seconds} s, {elections} elections")
    assert is_right and elections == 0

"""Checks that slow scripts and large commands (work.py) do not hurt a cluster. SESHAT_BIN names the program.

  steps    One node does each piece of work. The limit for a write counts steps, so the CPU time of a step must be
           about the same for all work: at most four times the average.
  sizes    How much one write may do: at least what docs/concurrency.md promises, and less than twice as much.
  cluster  One client sends all work to three nodes, again and again. The leader must stay, and the SET of another
           client must succeed.
  endless  With the limits of --applications, endless scripts end and change nothing. The leaders stay, probes and other
           shards answer, and the memory stays within its limit.
  large    The same holds for writes of 100 MB or a million elements, which must succeed. The memory also suffices
           for several of them while the caches are full.
"""

import glob
import os
import re
import statistics
import threading
import time
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor, wait

import pytest
import resp
from measured import peak_mb
from nodes import HOST, SESHAT
from resp import OK, Connection, encode, is_error, show
from waiting import eventually

from ..apps.targets import Seshat
from ..shards.cluster import Cluster
from .work import SIZES, WORK, fill

HERE = os.path.dirname(os.path.abspath(__file__))
MOST_TIMES_AVERAGE = 4
SHARED_LOG_BYTES_PER_S = 25e6  # the logs of all shards share the disk and the connections
# Work may only fail because of a limit. Any other error means that it did not do what it should.
LIMITS = re.compile(rb"ERR (the script was stopped|command too large|transaction too large)")
pytestmark = [pytest.mark.long, pytest.mark.alone]


@pytest.fixture
def start(folder, cleanup):
    """Starts so many nodes with --applications, but the default limit for steps. The leader has the last address."""

    def started(count):
        servers = Seshat(folder, SESHAT, count, "--limits.max_steps_per_write=30000000")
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
        is_right = is_right and not other.errors
    elections = max(info(node, "raft_group_1_term") for node in nodes) - max(terms)
    print(f"{count} pieces of work in {seconds} s, {elections} elections")
    assert is_right and elections == 0


ENDLESS = {
    "nothing": "",
    "GET": "redis.call('GET', 'a')",
    "SET": "redis.call('SET', i, ARGV[1])",
    "ZADD": "redis.call('ZADD', 'z', i, i)",
    "SCAN": "redis.call('SCAN', 0)",
}


@pytest.fixture
def large_cluster(cleanup, options, monkeypatch):
    """Its databases 1 to 3 are in different shards."""
    monkeypatch.setattr(resp, "REPLY_TIMEOUT_S", 120)
    cluster = cleanup.enter_context(Cluster(3, options.nodes or 3, ["--applications", "--storage.memory_mb=2048"]))
    cluster.await_even_leaders()
    cluster.await_newest_version()
    return cluster


def run_watched(cluster, commands, databases=(1,)):
    """Sends the commands to databases with the key "a", to all at once, and returns the bytes of the replies. Checks that
    the rest of the cluster keeps working."""
    connections = {database: Connection(cluster.await_writer().port) for database in (*databases, 3)}
    for database, connection in connections.items():
        assert connection.call("SELECT", database) == connection.call("SET", "a", 1) == OK
    other, requests = connections.pop(3), b"".join(map(encode, commands))
    terms = [info(other, f"raft_group_{group}_term") for group in range(5)]
    began, longest_s = time.monotonic(), 0
    with ThreadPoolExecutor(len(databases)) as pool:
        replies = [pool.submit(slow.read_all, [], after=requests) for slow in connections.values()]
        while wait(replies, 0.1).not_done:
            asked = time.monotonic()
            assert other.call("SET", "a", 1) == OK
            for each in cluster.running():
                try:
                    urllib.request.urlopen(f"http://{HOST}:{each.http_port}/health", timeout=5).close()
                except urllib.error.HTTPError as error:
                    pytest.fail(f"/health: {error.read().decode()}")
            longest_s = max(longest_s, time.monotonic() - asked)
    most_mb = max(peak_mb(each.process.pid) for each in cluster.running())
    print(f"{len(requests) >> 20} MB took {time.monotonic() - began:.1f} s and {most_mb} MB; others waited {longest_s:.2f} s")
    assert [info(other, f"raft_group_{group}_term") for group in range(5)] == terms
    assert most_mb < 2048
    assert longest_s < 1 + len(databases) * len(requests) / SHARED_LOG_BYTES_PER_S
    return b"".join(each.result() for each in replies)


@pytest.mark.parametrize("name", ENDLESS)
def test_endless(name, large_cluster):
    script = f"redis.call('DEL', 'a') for i = 1, math.huge do {ENDLESS[name]} end"
    replies = run_watched(large_cluster, [("EVAL", script, 0, "x" * 1000), ("KEYS", "*")])
    assert LIMITS.match(replies, 1) and b"*1\r\n$1\r\na\r\n" in replies


def jobs():
    return [os.urandom(500).hex() for _ in range(100_000)]


LARGE = {
    "RPUSH": lambda: [("RPUSH", "list", *jobs()), ("COPY", "list", "copy"), ("LTRIM", "list", 0, 0)],
    "ZADD": lambda: [("ZADD", "later", *(word for job in jobs() for word in (1, job))), ("ZREMRANGEBYRANK", "later", 1, -1)],
    "MULTI": lambda: [("MULTI",), *(("HSET", i, "data", job) for i, job in enumerate(jobs())), ("EXEC",)],
    "EVAL": lambda: [("EVAL", "for _, job in ipairs(ARGV) do redis.call('RPUSH', 'list', job) end return ARGV", 0, *jobs())],
    "SADD": lambda: [("SADD", "set", *range(1_200_000)), ("SUNIONSTORE", "copy", "set")],
    "MSET": lambda: [("MSET", *range(1_000_000)), ("DEL", *range(0, 1_000_000, 2))],
}


@pytest.mark.parametrize("name", LARGE)
def test_large(name, large_cluster):
    assert re.findall(rb"(?m)^-.*", run_watched(large_cluster, LARGE[name]()))[:1] == []


def test_large_writes_together_with_full_caches(large_cluster):
    filler, value = Connection(large_cluster.await_writer().port), os.urandom(4000)  # blobs do not fill the block cache
    assert filler.call("READONLY") == OK
    for command, *rest in ("SET", value), ("GETRANGE", 0, 0):
        for first in range(0, 250_000, 1000):
            filler.read_all([(command, key, *rest) for key in range(first, first + 1000)])
    assert info(filler, "mem_row_cache") + info(filler, "mem_block_cache") > 600 << 20
    commands = [("RPUSH", "list", *jobs())]
    for length in 100_000, 200_000, 300_000:
        # A third client would exceed limits.maxmemory_clients.
        assert run_watched(large_cluster, commands, (1, 2)).count(b":%d\r\n" % length) == 2


def test_no_node_keeps_the_memory_of_a_large_request(start_cluster):
    cluster = start_cluster(3, "--applications", "--storage.memory_mb=2048")
    cluster.await_writer()
    cluster.await_newest_version()
    clients = [Connection(node.port) for node in cluster.running()]
    assert clients[0].call("EVAL", "return redis.call('INCR', 'n')", 0, *[b"x" * 1_000_000] * 100) == (":", 1)
    assert eventually(lambda: max(info(client, "used_memory") for client in clients) < 80 << 20, 30)

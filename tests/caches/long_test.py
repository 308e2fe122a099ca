"""Hit rates beside Redis, writers that race the eviction, and event streams under kills."""

import collections
import concurrent.futures
import contextlib
import random
import time

import pytest
from nodes import Process, ask
from ports import free_port
from programs import need_from_conda
from waiting import eventually

from .conftest import Database

pytestmark = [pytest.mark.long, pytest.mark.alone]
VALUE = "v" * 20
BYTES_PER_KEY = 40 + 10 + len(VALUE)  # see docs/budgets.md


class Redis(Process):
    def __init__(self, folder):
        self.port, program = free_port(), need_from_conda("redis-server=7.4", "redis-server")
        super().__init__([program, "--port", self.port, "--bind", "127.0.0.1", "--save", "", "--dir", folder], folder / "redis.log")


def fill(database, room):
    for first in range(0, room, 500):
        database("MSET", *(word for i in range(first, first + 500) for word in (f"c{i:09}", VALUE)))


def hit_rate(database, room, requests, seed):
    """Reads keys with Zipf's distribution (0.99) among ten times `room`, and writes those that are missing."""
    draw, scale, hits = random.Random(seed).random, (10 * room) ** 0.01 - 1, 0
    for _ in range(requests // 500):
        keys = [f"k{int((scale * draw() + 1) ** 100):09}" for _ in range(500)]
        database.connection.send("MGET", *keys)
        missing = [key for key, (_, value) in zip(keys, database.connection.read()[1]) if value is None]
        hits += 500 - len(missing)
        if missing:
            database("MSET", *(word for key in missing for word in (key, VALUE)))
    return hits / requests


def test_hit_rate_beside_redis(start_cluster, options, folder, cleanup):
    """--count is the number of keys that fit. Large counts use one node, and so have no failover."""
    room = options.count or 100_000
    phases = [("warming up", 8 * room), ("steady", min(10 * room, 5_000_000)), ("after a failover", room)][: 3 if room < 10**6 else 2]

    with Redis(folder) as server:
        assert eventually(lambda: ask(server.port, "PING"))
        redis = Database(server, 1)
        fill(redis, room)
        redis("CONFIG", "SET", "maxmemory-policy", "allkeys-lru", "maxmemory", redis.info("memory")["used_memory"])
        rates = [hit_rate(redis, room, requests, seed) for seed, (_, requests) in enumerate(phases)]
        kept = redis("DBSIZE")

    cluster = start_cluster(3 if len(phases) == 3 else 1, f"--cluster.budgets=1={kept * BYTES_PER_KEY}:allkeys-lru")
    cache = cluster.database(1, cluster.leader())
    assert eventually(lambda: cache("SESHAT.BUDGET", "LIST"))
    fill(cache, room)
    for seed, (name, requests) in enumerate(phases):
        if name == "after a failover":
            cluster.leader().kill()
            cache = cluster.database(1, cluster.leader())
        rate = hit_rate(cache, room, requests, seed)
        print(f"\n{name}: {rate:.4f} with {cache('DBSIZE')} keys; Redis: {rates[seed]:.4f} with {kept}; ratio {rate / rates[seed]:.3f}")
        assert rate >= 0.9 * rates[seed]


@pytest.mark.parametrize("size", [100, 10_000, 60_000])
def test_writers_do_not_outrun_the_eviction(start_cluster, folder, size):
    budget = 32 << 20
    cluster = start_cluster(3, f"--cluster.budgets=1={budget}:allkeys-lru")
    cache = cluster.database(1, cluster.leader())
    assert eventually(lambda: cache("SESHAT.BUDGET", "LIST"))
    command = ["redis-benchmark", "-q", "-p", cluster.leader().port, "--dbnum", 1, "-t", "set", "-r", 10**9, "-d", size, "-c", 50,
               "-P", 16, "-n", 10 * budget // (size + 56)]  # fmt: skip
    sizes = []
    with Process(command, folder / "load.log") as load:
        while load.runs():
            sizes.append(int(cache.info("memory")["budget_db1"].split("used_bytes=")[1].split(",")[0]))
            time.sleep(0.01)
    print(f"\n{load.log.read_text().strip().splitlines()[-1]}: the largest size was {max(sizes) / budget:.2f} budgets")
    assert load.process.returncode == 0 and max(sizes) <= 1.2 * budget


def read_events(cluster, seen, until):
    """Reads as a consumer that starts after a crash: first its pending events, then new ones. It dies after some batches."""
    with contextlib.suppress(OSError, IndexError):
        reader, start = cluster.database(1, random.choice(cluster.running())), "0"
        with contextlib.closing(reader.connection):
            for _ in range(random.randrange(1, 30)):
                reply = reader("XREADGROUP", "GROUP", "timers", "me", "COUNT", 100, "BLOCK", 100, "STREAMS", "events", start)
                entries = reply[0][1] if reply else []
                start = start if entries else ">"
                if random.random() < 0.05 or until():
                    return  # without XACK
                seen.update({entry_id: fields[3] for entry_id, fields in entries})
                if entries:
                    reader("XACK", "events", "timers", *(entry_id for entry_id, _ in entries))


def test_each_expiry_is_in_the_stream_once_while_leaders_and_the_reader_are_killed(start_cluster, options):
    count, cluster = options.count or 100_000, start_cluster(3)
    sessions = cluster.database(1)
    sessions("SESHAT.EVENTS", "SET", 1, "events", "x", 2 * count)
    sessions("XGROUP", "CREATE", "events", "timers", "$", "MKSTREAM")
    for first in range(0, count, 500):
        sessions.pipeline([("SET", f"s{i}", 1, "PX", 5000 + i * 20_000 // count) for i in range(first, first + 500)])

    seen, kills, deadline = {}, 0, time.monotonic() + 120
    is_over = lambda: len(seen) >= count or time.monotonic() > deadline

    def read_until_over():
        while not is_over():
            read_events(cluster, seen, is_over)

    with concurrent.futures.ThreadPoolExecutor() as pool:
        reading = pool.submit(read_until_over)
        while not is_over():
            next_kill = len(seen) + count // 10
            if eventually(lambda: len(seen) >= next_kill or is_over(), 120) and not is_over():
                leader = cluster.leader()
                leader.kill()
                leader.start()
                kills += 1
        reading.result()

    sessions = cluster.database(1, cluster.await_writer())
    print(f"\n{len(seen)} events were read, with {kills} kills of the leader; the stream has {sessions('XLEN', 'events')}")
    assert collections.Counter(seen.values()) == collections.Counter(f"s{i}" for i in range(count))
    assert sessions("XLEN", "events") == count and sessions("DBSIZE") == 1 and kills >= 5

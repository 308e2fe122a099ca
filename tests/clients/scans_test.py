"""Scans and reads of large strings see one moment, while the rows move from the write-behind buffer to RocksDB."""

import contextlib
import itertools
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from backups import client
from resp import Connection, is_error, plain

KEYS = 50


def rename(call, i):
    call("RENAME", f"key{i}", f"key{i + KEYS}")
    call("MSET", "left", value := str(i % 10) * (5000 + i % 50_000), "right", value)


def write_elsewhere(call, i):
    call("SELECT", 1)
    call("SET", i % 5000, "x" * 30_000)


def list_keys(call, _):
    numbers = sorted(int(key[3:]) for key in plain(call("KEYS", "key*")))
    assert numbers == list(range(numbers[0], numbers[0] + KEYS))
    for script in ("return #redis.call('KEYS', 'key*')", "redis.call('INCR', 'calls') return #redis.call('KEYS', 'key*')"):
        assert plain(call("EVAL", script, 0)) == KEYS


def read_both(call, _):
    left, right = plain(call("MGET", "left", "right"))
    assert left == right


@pytest.mark.long
def test_scans_beside_writes(start_cluster):
    cluster = start_cluster(1, "--applications")
    cluster.await_newest_version()
    port, end = cluster.await_writer().port, time.monotonic() + 30

    def repeat(step):
        with client(port) as call:
            call("SELECT", 2)
            count = 0
            while time.monotonic() < end:
                step(call, count)
                count += 1
            return count

    with client(port) as call:
        call("SELECT", 2)
        call("MSET", *(word for i in range(KEYS) for word in (f"key{i}", 1)))
    with ThreadPoolExecutor(5) as pool:
        assert min(pool.map(repeat, [rename, write_elsewhere, list_keys, list_keys, read_both])) > 10
    assert "Sanitizer" not in cluster.nodes[1].log.read_text()


# Each writer replaces the rows that the reads beside it need.
WRITES_AND_READS = {
    "string": (lambda i: [("SET", "k", str(i % 10) * 5000)],
               ["GET k", "MGET k k", "GETRANGE k 0 9", "BITCOUNT k", "BITPOS k 1", "GETBIT k 9", "BITFIELD_RO k GET u8 0", "LCS k none",
                "DUMP k", "MEMORY USAGE k", "OBJECT ENCODING k"]),
    "pages": (lambda i: [("SET", "k", ""), ("SETRANGE", "k", 0, str(i % 10) * 200_000)], ["GET k", "BITCOUNT k", "DUMP k"]),
    "hyperloglog": (lambda i: [("DEL", "k"), ("PFADD", "k", *range(i, i + 3000))], ["PFCOUNT k", "PFCOUNT k none"]),
    "list": (lambda i: [("LTRIM", "k", 0, 0), ("RPUSH", "k", *["v" * 100] * 1000)], ["LINDEX k 500", "LRANGE k 400 410", "LPOS k x", "DUMP k"]),
    "sorted set": (lambda i: [("ZREMRANGEBYRANK", "k", 1, -1), ("ZADD", "k", *(n // 2 for n in range(4000)))], ["ZRANK k 900", "ZRANGE k 900 909"]),
}  # fmt: skip


@pytest.mark.long
@pytest.mark.parametrize("kind", WRITES_AND_READS)
def test_a_concurrent_write_is_not_taken_for_damage(start_cluster, kind):
    (writes, reads), cluster = WRITES_AND_READS[kind], start_cluster(1, "--applications")
    cluster.await_newest_version()
    port, end = cluster.await_writer().port, time.monotonic() + 5
    slow_script = "redis.call('EXISTS', 'k') for i = 1, 1e6 do end return redis.call(unpack(ARGV))"

    def write():
        with client(port) as call:
            for i in itertools.takewhile(lambda _: time.monotonic() < end, itertools.count()):
                for command in writes(i):
                    call(*command)

    with ThreadPoolExecutor(2) as pool, contextlib.closing(Connection(port)) as reader:
        writers = [pool.submit(write) for _ in range(2)]
        while time.monotonic() < end:
            for read in map(str.split, reads):
                replies = [reader.call(*read), reader.call("EVAL", slow_script, 0, *read)]
                replies += [reader.call(*command) for command in (["MULTI"], ["EXISTS", "k"], read, ["EXEC"])]
                assert not [reply for reply in replies if is_error(reply)], read
        assert [writer.result() for writer in writers] == [None, None]

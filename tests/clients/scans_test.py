"""Scans and reads of large strings see one moment, while the rows move from the write-behind buffer to RocksDB."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from backups import client
from resp import plain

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

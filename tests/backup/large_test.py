"""Backs up 10 GB (--mb), restores them elsewhere, and measures time and memory. Each node needs four times that in TMPDIR."""

import random
import shutil
import time
from pathlib import Path

import pytest
from claims import claim
from measured import Measured, peak_mb
from nodes import SESHAT, Node, await_writer
from resp import OK, Connection, encode

BATCH = 32  # values of a pipeline
SAMPLE = 2000  # keys that are compared
NODE_MB = 512  # storage.memory_mb
# What docs/backup.md promises.
MOST_MB = {"backup": 64, "verify": 512 + 128, "restore": 512 + 128, "growth of a node": 128}


class Values:
    """Each key has a value of its own, which can't be compressed."""

    def __init__(self, size):
        self.size, self.noise = size, random.Random(1).randbytes(64 << 20)

    def of(self, number):
        at = number * 7_919_993 % (len(self.noise) - self.size)
        head = b"%012d" % number
        return head + self.noise[at:at + self.size - len(head)]


def fill(port, values, count):
    connection = Connection(port)
    for first in range(0, count, BATCH):
        numbers = range(first, min(count, first + BATCH))
        connection.send_bytes(b"".join(encode(["SET", b"%d" % number, values.of(number)]) for number in numbers))
        for _ in numbers:
            if (reply := connection.read()) != OK:
                raise ValueError(f"SET was answered {reply}")
    connection.close()


def count_wrong(port, values, count):
    connection, chance = Connection(port), random.Random(2)
    numbers = [chance.randrange(count) for _ in range(SAMPLE)]
    wrong = sum(connection.call("GET", number) != ("$", values.of(number)) for number in numbers)
    connection.close()
    return wrong


def measure(name, command):
    """Runs a subcommand, and checks its memory."""
    done = Measured(command)
    claim(done.is_done, f"{name} took {done.seconds:.0f} s: {done.output.strip()}")
    claim(done.peak_mb <= MOST_MB[name], f"{name} used {done.peak_mb} MB, at most {MOST_MB[name]}")


@pytest.mark.long
@pytest.mark.alone
def test_a_large_backup_needs_little_memory(start_cluster, options, folder, cleanup):
    values = Values(60_000)
    count = (options.mb or 10_000) * 10**6 // values.size
    nodes = start_cluster(options.nodes or 3, f"--storage.memory_mb={NODE_MB}").running()
    leader, began = await_writer(nodes), time.monotonic()
    fill(leader.port, values, count)
    print(f"wrote {count} values of {values.size} bytes in {time.monotonic() - began:.0f} s", flush=True)

    asked = next((node for node in nodes if node is not leader), leader)
    Path(f"/proc/{asked.process.pid}/clear_refs").write_text("5")  # forgets the peak
    before_mb = peak_mb(asked.process.pid)  # what it uses now
    file = folder / "file.backup"
    measure("backup", [SESHAT, "backup", file, "--addr", f"127.0.0.1:{asked.port}"])
    growth_mb = peak_mb(asked.process.pid) - before_mb
    claim(growth_mb <= MOST_MB["growth of a node"],
          f"the node that was asked used {before_mb} MB before, and then {growth_mb} MB more, "
          f"at most {MOST_MB['growth of a node']}")
    while nodes:  # to make room
        node = nodes.pop()
        node.stop()
        shutil.rmtree(node.data)

    measure("verify", [SESHAT, "backup", "verify", file])
    restored = Node(1, folder, f"--storage.memory_mb={NODE_MB}")
    measure("restore", [SESHAT, "restore", file, "--data-dir", restored.data])
    nodes.append(cleanup.enter_context(restored))
    await_writer(nodes)
    connection = Connection(nodes[0].port)
    keys = connection.call("DBSIZE")[1]
    claim(keys == count, f"the restored node has {keys} keys, as the cluster had")
    wrong = count_wrong(nodes[0].port, values, count)
    claim(wrong == 0, f"{wrong} of {SAMPLE} values differ")

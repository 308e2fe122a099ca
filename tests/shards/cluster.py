"""Nodes of Seshat on this machine, for the tests and measurements of shards."""

import binascii
import contextlib
import os
import subprocess
import tempfile
from pathlib import Path

from ports import free_port
from resp import Connection
from waiting import eventually

HOST = "127.0.0.1"
SESHAT = os.path.abspath(os.environ.get("SESHAT_BIN", "./seshat"))


def ask(port, *command):
    """The reply, or None if there is none."""
    try:
        with contextlib.closing(Connection(port)) as connection:
            return connection.call(*command)
    except OSError:
        return None


def keys_of_shards(shards):
    """One key of each shard, in the order of the shards."""
    keys = {}
    for number in range(10_000):
        key = f"probe:{number}"
        keys.setdefault(binascii.crc_hqx(key.encode(), 0) % 16384 * shards // 16384, key)
    return [keys[place] for place in range(shards)]


class Cluster:
    """Use it with `with`. Nodes are numbered from 1."""

    def __init__(self, shards, founders=3, flags=(), program=SESHAT):
        self.shards, self._flags, self._program = shards, flags, program
        self._directory = tempfile.TemporaryDirectory(prefix="seshat-shards-")
        self.ports, self._commands, self.processes = {}, {}, {}
        self._peers = {node: f"{HOST}:{free_port()}" for node in range(1, founders + 1)}
        members = ",".join(f"{node}={peer}" for node, peer in self._peers.items())
        for node in self._peers:
            self._add(node, ["--cluster.initial_members", members] + ["--shards", str(shards)] * (shards > 1))

    def __enter__(self):
        return self

    def __exit__(self, error, *_):
        for node in list(self.processes):
            self.kill(node)
        for log in sorted(Path(self._directory.name).glob("*.log")) if error else []:
            print(f"the end of {log.name}:\n{log.read_text()[-1500:]}")
        self._directory.cleanup()

    def _add(self, node, flags):
        self.ports[node] = free_port()
        self._commands[node] = [
            self._program, "--id", str(node), "--data-dir", f"{self._directory.name}/{node}", "--client-addr",
            f"{HOST}:{self.ports[node]}", "--internal-addr", self._peers[node], "--admin.http_addr", "",
            "--limits.min_free_disk_mb", "0", *flags, *self._flags]  # fmt: skip
        self.start(node)

    def start(self, node):
        with open(f"{self._directory.name}/{node}.log", "ab") as log:
            self.processes[node] = subprocess.Popen(self._commands[node], stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def kill(self, node):
        process = self.processes.pop(node)
        process.kill()
        process.wait()

    def join(self, node):
        self._peers[node] = f"{HOST}:{free_port()}"
        self._add(node, ["--join", self._peers[min(self.processes)]])

    def leave(self, node):
        other = min(set(self.processes) - {node})
        subprocess.run([self._program, "leave", str(node), "--addr", f"{HOST}:{self.ports[other]}", "--timeout", "60"],
                       check=True, capture_output=True)  # fmt: skip
        self.processes.pop(node).wait(30)

    def leaders(self, at):
        """The port of the leader of each shard, according to this node."""
        reply = ask(self.ports[at], "CLUSTER", "SLOTS")
        return [shard[1][2][1][1][1] for shard in reply[1]] if reply and reply[0] == "*" else []

    def await_even_leaders(self):
        """Until all running nodes agree that none of them leads two shards more than another."""

        def is_even():
            views = [self.leaders(node) for node in self.processes]
            counts = [views[0].count(self.ports[node]) for node in self.processes]
            return sum(counts) == self.shards and max(counts) - min(counts) < 2 and views.count(views[0]) == len(views)

        if not eventually(is_even, 90):
            raise AssertionError(f"the leaders are not spread evenly: {self.leaders(min(self.processes))}")

    def await_even_replicas(self, each):
        """Until every shard has `each` replicas, and no running node has two more than another."""

        def is_even():
            reply = ask(self.ports[min(self.processes)], "CLUSTER", "SLOTS")
            shards = [[node[1][1][1] for node in shard[1][2:]] for shard in reply[1]] if reply and reply[0] == "*" else []
            counts = [sum(self.ports[node] in shard for shard in shards) for node in self.processes]
            return [len(shard) for shard in shards] == [each] * self.shards and max(counts) - min(counts) < 2

        if not eventually(is_even, 180):
            raise AssertionError("the replicas are not spread evenly")

    def takes_write(self, key):
        return any(ask(self.ports[node], "SET", key, "x") == ("+", b"OK") for node in self.processes)

    def await_writes(self, keys):
        for key in keys:
            if not eventually(lambda key=key: self.takes_write(key)):
                raise AssertionError(f"no node takes a write of {key}")

"""Clusters whose nodes all serve as one standalone server, and clients of one database."""

import contextlib

import nodes
import pytest
from resp import CLOSED, Connection, encode, is_error, plain, show
from waiting import eventually


class Database:
    """A connection to one database. A call returns plain values, and fails after an error."""

    def __init__(self, node, number):
        self.connection, self.number, self.port = Connection(node.port), number, node.port
        self("SELECT", number)

    def __call__(self, *words):
        return self.pipeline([words])[0]

    def pipeline(self, commands):
        self.connection.send_bytes(b"".join(map(encode, commands)))
        replies = [self.connection.read() for _ in commands]
        for reply in replies:
            if reply == CLOSED or is_error(reply):
                raise OSError(show(reply))
        return [None if reply[1] is None else plain(reply) for reply in replies]

    def error_of(self, *words):
        reply = self.connection.call(*words)
        assert is_error(reply), show(reply)
        return reply[1].decode()

    def fill(self, prefix, count, size=1000, first=0):
        for start in range(first, first + count, 100):
            self.pipeline([("SET", f"{prefix}{i}", "v" * size) for i in range(start, min(start + 100, first + count))])

    def used(self):
        return self("SESHAT.BUDGET", "USED", self.number)

    def info(self, section):
        return dict(line.split(":", 1) for line in self("INFO", section).splitlines() if ":" in line)


class Cluster(nodes.Cluster):
    def __init__(self, count, *flags):
        super().__init__(count, "--client.mode=standalone", *flags)
        self.await_writer()
        self.await_newest_version()

    def database(self, number, node=None):
        return Database(node or self.running()[0], number)

    def leader(self):
        """Of shard 1."""

        def leads(node):
            with contextlib.suppress(OSError), contextlib.closing(Database(node, 0).connection) as connection:
                return b"raft_group_1_role:leader" in connection.call("INFO", "raft")[1]

        return eventually(lambda: next(filter(leads, self.running()), None))


@pytest.fixture
def cluster_type():
    return Cluster

"""The clusters and clients of this folder."""

import contextlib
import select
import signal

from nodes import ask
from resp import Connection, encode, show
from waiting import eventually

from ..shards import cluster as shards

TIMEOUT_S = 60
APPLICATIONS = ("--applications",)
# For tests that an election would disturb, on a busy machine.
STABLE_LEADER = (*APPLICATIONS, "--raft.election_timeout_min_ms=3000", "--raft.election_timeout_max_ms=3500")


def wait_until(condition, what):
    """Returns the first true result of condition()."""
    result = eventually(condition, TIMEOUT_S, 0.02)
    assert result, f"timed out waiting until {what}"
    return result


class ErrorReply(Exception):
    pass


def _value(reply):
    kind, content = reply
    if kind == "closed":
        raise ConnectionError("the node closed the connection")
    if kind == "-":
        raise ErrorReply(show(reply))
    return [_value(each) for each in content] if isinstance(content, list) else content


class Client(Connection):
    """Returns plain values. Raises ErrorReply or OSError, and never retries."""

    def __init__(self, node):
        super().__init__(node.port)
        self._socket.settimeout(TIMEOUT_S)

    def __call__(self, *words):
        return _value(self.call(*words))

    def send_all(self, commands):
        self.send_bytes(b"".join(map(encode, commands)))

    def result(self):
        return _value(self.read())

    def pipeline(self, commands):
        self.send_all(commands)
        return [self.result() for _ in commands]

    def has_reply(self):
        """Works only while a single request is in flight."""
        return bool(select.select([self._socket], [], [], 0)[0])


def info(node):
    """Returns the fields of INFO, with numbers as integers."""
    with contextlib.closing(Client(node)) as client:
        fields = [line.partition(":") for line in client("INFO", "everything").decode().splitlines()]
    return {name: int(text) if text.isdigit() else text for name, _, text in fields}


def last_index(node, group=1):
    return info(node)[f"raft_group_{group}_last_index"]


def suspend(*nodes):
    for node in nodes:
        node.pause()


def resume(*nodes):
    for node in nodes:
        node.process.send_signal(signal.SIGCONT)


class Cluster(shards.Cluster):
    """Inside `with`, every node serves every shard."""

    def __init__(self, nodes, shards=1, flags=APPLICATIONS):
        super().__init__(shards, nodes, flags)

    def __enter__(self):
        with contextlib.ExitStack() as on_error:
            on_error.push(self)
            self.await_even_leaders()
            self.await_newest_version()
            # Tests count log entries, and a new group's leader appends one by itself.
            wait_until(self.have_groups_logged_their_members, "each group's members are in its log")
            for node in self.running():
                self.await_service(node)
            on_error.pop_all()
        return self

    def have_groups_logged_their_members(self):
        indexes = [item for node in self.running() for item in info(node).items() if item[0].endswith("_configuration_index")]
        return {name for name, _ in indexes} == {name for name, index in indexes if index}

    def await_service(self, node):
        """Waits until the node takes writes for all shards, and its replicas have caught up."""
        for key in shards.keys_of_shards(self.shards):
            wait_until(lambda key=key: ask(node.port, "DEL", f"{{{key}}}:absent") == (":", 0), f"node {node.id} takes writes")
        committed = [(name.replace("commit", "applied"), index) for other in self.running()
                     for name, index in info(other).items() if name.endswith("_commit_index")]  # fmt: skip

        def has_caught_up():
            own = info(node)
            return own["raft_may_vote"] and all(own.get(name, index) >= index for name, index in committed)

        wait_until(has_caught_up, f"node {node.id} has caught up")

    def leader(self, place=0):
        """Returns the leader of the shard in this row of SESHAT.SHARDS."""
        return wait_until(lambda: self.nodes.get(self.column("leader")[place]), "the shard has a leader")

    def leader_and_others(self):
        leader = self.leader()
        return [leader, *(node for node in self.running() if node is not leader)]

    def transfer_leadership(self, target, place=0):
        flags = ["--shard", self.column("shard")[place]] if self.shards > 1 else []
        wait_until(lambda: target.seshat("transfer-leader", target.id, *flags).returncode == 0, f"node {target.id} leads")

"""Clusters whose nodes have a main port, a cluster port and a Sentinel port."""

import contextlib
import tempfile

from nodes import ask, await_writer, founders, newest_cluster_version
from ports import free_port
from resp import plain
from waiting import eventually


def info(port, section):
    reply = ask(port, "INFO", section)
    return dict(line.split(":", 1) for line in plain(reply).splitlines() if ":" in line) if reply else {}


@contextlib.contextmanager
def started(count, *flags):
    """Yields the nodes. Each has other offsets, so a node must learn those of its peers."""
    with tempfile.TemporaryDirectory(prefix="seshat-") as folder, contextlib.ExitStack() as stack:
        nodes = founders(count, folder, *flags)
        for node in nodes:
            node.cluster_port, node.sentinel_port = free_port(30000, 32700), free_port(30000, 32700)
            node.command += [f"--client.cluster_port_offset={node.cluster_port - node.port}",
                             f"--client.sentinel_port_offset={node.sentinel_port - node.port}"]  # fmt: skip
            stack.enter_context(node)
        await_settled(nodes)
        yield nodes


def await_settled(nodes):
    def is_settled(node):
        lines = plain(ask(node.cluster_port, "CLUSTER", "NODES") or ("$", b""))
        return lines.count(" connected") == len(nodes) and info(node.port, "raft").get("raft_cluster_version") == newest_cluster_version()

    await_writer(nodes)
    assert eventually(lambda: all(map(is_settled, nodes)))


def leader_first(nodes):
    """The running nodes, once they agree on the leader of the first shard."""
    running = [node for node in nodes if node.runs()]

    def leader():
        replies = [ask(node.port, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster") for node in running]
        return next((node for node in running if all(reply and reply[1] and plain(reply)[1] == str(node.port) for reply in replies)), None)

    assert (first := eventually(leader))
    return sorted(running, key=lambda node: node is not first)

"""Which version a cluster starts with, and what happens to entries and data from before the last release."""

import contextlib
import os
import re
import signal
import subprocess

import pytest
from nodes import HOST, SESHAT, Node, ask, await_writer, founders, newest_cluster_version
from ports import free_port
from resp import Connection
from waiting import eventually

pytestmark = pytest.mark.waits

HOLD = "--cluster.auto_upgrade=false"
LAST_RELEASE = os.environ.get("SESHAT_LAST_RELEASE")


def with_last_release(test):
    return pytest.mark.long(pytest.mark.skipif(not LAST_RELEASE, reason="run it with `make upgrade-test`")(test))


def figure(node, name):
    found = re.search(rf"^{name}:(\S+)".encode(), (ask(node.port, "INFO", "everything") or ("", b""))[1], re.MULTILINE)
    return found and found[1].decode()


def await_version(nodes, version):
    assert eventually(lambda: {figure(node, "raft_cluster_version") for node in nodes} == {version}, 60)


def restart(node, program):
    """It holds the version no longer."""
    assert not node.runs() or node.stop(signal.SIGTERM) == 0
    node.command = [program, *(word for word in node.command[1:] if word != HOLD)]
    node.start()
    assert eventually(lambda: figure(node, "raft_cluster_version"), 60)


def make_leader(nodes, node):
    assert eventually(lambda: str(node.id) in (figure(node, "raft_group_1_voters") or ""), 60)
    assert eventually(lambda: node.seshat("transfer-leader", node.id).returncode == 0 and await_writer(nodes) is node, 60)


def write_by_the_rules_of_1_0(node):
    """Later versions refuse this id."""
    assert ask(node.port, "XADD", "stream", "5-3-*", "a", 1)[0] == "$"


def has_the_old_write(node):
    with contextlib.suppress(OSError), contextlib.closing(Connection(node.port)) as client:
        client.call("READONLY")
        return client.call("XLEN", "stream") == (":", 1)
    return False


def files_of(node):
    return {path: path.read_bytes() for path in node.data.rglob("*") if path.is_file()}


@pytest.mark.parametrize("flags, version", [([], newest_cluster_version), ([HOLD], lambda: "1.2")], ids=["newest", "held"])
def test_a_new_cluster_has_its_version_without_its_last_founder(folder, cleanup, flags, version):
    nodes = [cleanup.enter_context(node) for node in founders(3, folder, *flags)[:2]]
    assert ask(await_writer(nodes).port, "XADD", "stream", "5-3-*", "a", 1)[0] == "-"
    await_version(nodes, version())


@with_last_release
@pytest.mark.parametrize("leader_program", ["last release", "this program"])
def test_a_new_member_gets_a_snapshot_instead_of_old_entries(folder, cleanup, leader_program):
    first = cleanup.enter_context(Node(1, folder, HOLD, program=LAST_RELEASE))
    write_by_the_rules_of_1_0(await_writer([first]))
    restart(first, LAST_RELEASE)
    await_version([first], "1.2")
    if leader_program == "this program":
        restart(first, SESHAT)
    assert figure(await_writer([first]), "raft_group_1_first_index") == "1"
    joined = cleanup.enter_context(Node(2, folder, "--join", first.peer_addr))
    assert eventually(lambda: has_the_old_write(joined), 60)
    assert "needs a snapshot, because an entry is older" in joined.log.read_text()
    make_leader([first, joined], joined)
    assert has_the_old_write(joined)


@with_last_release
def test_a_member_that_has_a_part_of_the_log_gets_a_snapshot_too(folder, cleanup):
    nodes = founders(3, folder, HOLD, program=LAST_RELEASE)
    nodes[2].command[0] = SESHAT
    for node in nodes[:2]:
        cleanup.enter_context(node)
    assert eventually(lambda: int(figure(nodes[0], "raft_group_1_commit_index") or 0) > 0, 60)
    cleanup.enter_context(nodes[2])
    assert eventually(lambda: int(figure(nodes[2], "raft_group_1_commit_index") or 0) > 0, 60)
    write_by_the_rules_of_1_0(await_writer(nodes[:2]))
    assert eventually(lambda: has_the_old_write(nodes[2]), 60)
    for node in nodes:
        restart(node, node.command[0])
    await_version(nodes, "1.2")
    make_leader(nodes, nodes[2])
    assert has_the_old_write(nodes[2])


@with_last_release
def test_an_old_founder_does_not_begin_the_log_with_entries_that_a_new_one_must_refuse(folder, cleanup):
    nodes = founders(3, folder)[:2]
    nodes[0].command = [LAST_RELEASE, *nodes[0].command[1:], HOLD]
    nodes[1].command += ["--raft.election_timeout_min_ms=3000", "--raft.election_timeout_max_ms=4000"]  # the old node asks first
    for node in nodes:
        cleanup.enter_context(node)
    assert await_writer(nodes) is nodes[1]
    await_version(nodes, "1.2")
    make_leader(nodes, nodes[0])
    assert ask(nodes[0].port, "SET", "a", 1) == ("+", b"OK")


@with_last_release
def test_a_cluster_with_an_older_version_is_refused_until_the_advice_was_followed(folder, cleanup):
    node = cleanup.enter_context(Node(1, folder, HOLD, program=LAST_RELEASE))
    write_by_the_rules_of_1_0(await_writer([node]))
    joiner = cleanup.enter_context(Node(2, folder, "--join", node.peer_addr))
    assert joiner.process.wait(60) == 1
    assert "the cluster has the version 1.0" in joiner.log.read_text()
    assert node.seshat("leave", 2).returncode == 0

    node.kill()
    before, node.command[0] = files_of(node), SESHAT
    assert node.start().process.wait(60) == 1
    assert "its cluster has the version 1.0. This release upgrades only from 1.2" in node.log.read_text()
    assert files_of(node) == before

    restart(node, LAST_RELEASE)
    await_version([node], "1.2")
    restart(node, SESHAT)
    await_version([node], newest_cluster_version())
    assert has_the_old_write(await_writer([node]))


@with_last_release
def test_doctor_names_what_the_upgrade_changes_for_a_running_node(folder, cleanup):
    flags = "--applications", "--storage.row_cache_mb=64", "--sql.enabled=true", f"--sql.addr={HOST}:{free_port()}"
    node = await_writer([cleanup.enter_context(Node(1, folder, *flags, program=LAST_RELEASE))])
    assert eventually(lambda: ask(node.port, "SESHAT.SQL", "OPERATOR", "ops", "for-tests")[0] == "$", 60)
    await_version([node], "1.2")
    for command in ("ACL", "SETUSER", "web", "+@all", "-@dangerous"), ("SENTINEL", "MASTERS"), ("CLUSTER", "SLOTS"):
        assert ask(node.port, *command)[0] != "-"
    report = subprocess.run([SESHAT, "doctor", *node.command[1:]], capture_output=True, text=True, check=True).stdout
    warnings = "".join(line for line in report.splitlines() if line.startswith("WARNING"))
    for subject in "storage.row_cache_mb", "clients of Redis Cluster", "the user web", "the SQL operator ops", "`seshat sql`":
        assert subject in warnings, report
    assert node.stop(signal.SIGTERM) == 0

"""Copies of a single node, which have the settings for its backups."""

import shutil
import signal

import pytest
from backups import done, refused, seshat
from nodes import Node, ask, await_writer
from waiting import eventually

pytestmark = pytest.mark.waits


@pytest.fixture
def original(start_cluster):
    cluster = start_cluster(1)
    cluster.await_newest_version()
    return cluster.await_writer()


def back_up(node, folder):
    """Writes a key, and then makes a regular backup as soon as one is due. Returns the files."""
    before = set(folder.glob("*.backup"))
    assert ask(node.port, "SET", "last writer", node.port) == ("+", b"OK")
    rotate = lambda: done(node.seshat("backup", "--every", "1s", "--keep", 2, "--once", folder))  # noqa: E731
    assert eventually(lambda: rotate() and set(folder.glob("*.backup")) - before, 30, 0.2)
    return set(folder.glob("*.backup"))


def copy_of(node, folder, cleanup, is_on_this_machine):
    """Stops the node. On another machine, nothing shows that the copy is no move."""
    node.stop(signal.SIGTERM)
    copy = Node(1, folder)
    cleanup.callback(copy.kill)
    shutil.copytree(node.data, copy.data)
    if not is_on_this_machine:
        node.data.rename(node.data.with_name("out of sight"))
        await_writer([copy.start()]).stop(signal.SIGTERM)
        node.data.with_name("out of sight").rename(node.data)
    return copy


def test_a_copy_without_backups_starts_at_once(original, folder, cleanup):
    await_writer([copy_of(original, folder, cleanup, True).start()])


@pytest.mark.parametrize("has_peer_port", [True, False])
@pytest.mark.parametrize("command", ["fork", "relocate"])
def test_a_copy_next_to_its_original_needs_a_command(original, folder, cleanup, command, has_peer_port):
    files = back_up(original, folder / "backups")
    copy = copy_of(original, folder, cleanup, True)
    copy.command = [word for word in copy.command if has_peer_port or "internal_addr" not in word]
    assert copy.start().process.wait(30) == 1 and f"is a copy of {original.data}" in copy.log.read_text()
    done(seshat(command, *copy.command[1:], "--yes"))
    await_writer([copy.start()])
    back_up(copy, folder / "backups")
    assert (files <= back_up(copy, folder / "backups")) == (command == "fork")


def test_a_node_continues_its_backups_after_a_move_and_a_crash(original, folder, cleanup):
    back_up(original, folder / "backups")
    original.kill()
    moved = Node(1, folder, data="moved")
    original.data.rename(moved.data)
    await_writer([cleanup.enter_context(moved)])
    back_up(moved, folder / "backups")
    assert len(back_up(moved, folder / "backups")) == 2
    done(seshat("backup", "verify", folder / "backups"))


def test_a_copy_elsewhere_deletes_no_backup_of_its_original(original, folder, cleanup):
    backups = folder / "backups"
    back_up(original, backups)
    copy = copy_of(original, folder, cleanup, False)
    files = back_up(await_writer([original.start()]), backups)
    await_writer([copy.start()])
    for _ in range(100):  # its log is now longer than that of the original
        ask(copy.port, "INCR", "count")
    for _ in range(3):
        with_copy = back_up(copy, backups)
    assert files < with_copy and len(with_copy) == 4
    assert "several clusters" in refused(seshat("backup", "verify", backups))
    for file in with_copy - files:
        file.unlink()
    assert len(back_up(original, backups)) == 2


def test_an_original_keeps_its_backups_if_its_copy_writes_first(original, folder, cleanup):
    backups = folder / "backups"
    shared = back_up(original, backups)
    copy = copy_of(original, folder, cleanup, False)
    with_copy = back_up(await_writer([copy.start()]), backups)
    own = back_up(await_writer([original.start()]), backups) - with_copy
    for _ in range(4):
        files = back_up(copy, backups)
    assert shared | own < files and len(files) <= 6

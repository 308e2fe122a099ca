"""`seshat fork` with SQL."""

import signal
import subprocess

import pytest
from backups import done, seshat

from .restores_test import ROWS, await_archive, restored, with_archive


@pytest.mark.long
def test_fork(start_cluster):
    """a fork has the tables, and changes no file of the original's archive and backups, although it uses the same folders"""
    original = start_cluster(3, starts=False)
    archive, backups = with_archive(original), original.directory / "backups"
    rotate = ["backup", "--every", "1h", "--keep", 1, "--once", backups, "--archive", archive]
    done(original.primary().seshat(*rotate))
    [backup] = backups.iterdir()
    original.primary().sql("INSERT INTO t VALUES (2)")
    await_archive(original.primary(), archive)
    fork = start_cluster(3, {"sql.archive_dir": str(archive)}, starts=False)
    for node, copy in zip(original.nodes, fork.nodes):
        node.stop(signal.SIGTERM)
        subprocess.run(["cp", "-a", node.data, copy.data], check=True)
    files = {path: path.stat().st_mtime_ns for path in [backup, *archive.rglob("*")]}
    for copy in fork.nodes:
        done(seshat("fork", "--config", copy.config, "--yes"))
        copy.start()
    fork.await_healthy().sql("INSERT INTO t VALUES (3)")
    assert fork.await_equal(ROWS) == [([1, 2, 3],)]
    done(fork.primary().seshat(*rotate))
    fork.primary().sql("INSERT INTO t VALUES (4)")
    await_archive(fork.primary(), archive)
    assert {path: path.stat().st_mtime_ns for path in files} == files
    [backup_of_fork] = set(backups.iterdir()) - {backup}
    assert [restored(each, archive, "latest") for each in (backup, backup_of_fork)] == [[1, 2], [1, 2, 3, 4]]

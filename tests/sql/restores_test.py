"""Restores and recoveries of the SQL database, and its archive."""

import re
import shutil
import signal
import subprocess

import pytest
from backups import done, refused, seshat

from .basics_test import contains, refusal, same
from .cluster import Cluster, require

ROWS = "SELECT array_agg(a ORDER BY a) FROM t"


def with_archive(cluster, archive=None):
    """Starts the nodes, and returns their archive."""
    archive = archive or cluster.directory / "archive"
    for node in cluster.nodes:
        node.settings["sql.archive_dir"] = str(archive)
    cluster.write_configs()
    for node in cluster.nodes:
        node.start()
    cluster.await_healthy().sql("CREATE TABLE t AS SELECT 1 AS a")
    return archive


def await_archive(node, archive):
    def archived():
        newest = max(archive.glob(f"*/node-{node.id}/end"), key=lambda file: file.stat().st_mtime, default=None)
        return newest and node.superuser(f"SELECT '{newest.read_text().split()[1]}'::pg_lsn >= '{written}'")[0][0]

    [(written,)] = node.superuser("SELECT pg_current_wal_flush_lsn()")
    require(archived, "all WAL is archived")


def restored(backup, archive, until, **parameters):
    with Cluster(1, starts=False) as cluster:
        done(seshat("restore", backup, "--data-dir", cluster.nodes[0].data, "--archive", archive, "--until", until, timeout=120))
        cluster.nodes[0].start()
        return cluster.primary().sql(ROWS, **parameters)[0][0]


def damage(folder, position):
    """Makes the record at a position such as "0/3000028" look unfinished."""
    segment, offset = divmod(int(position[2:], 16), 16 << 20)
    with open(next(folder.glob(f"*{segment:016X}")), "r+b") as file:
        file.seek(offset + 2)
        file.write(b"\x7f")


@pytest.mark.waits
@pytest.mark.nightly
def test_the_replay_creates_and_removes_files(start_cluster):
    """the sandbox of a restore allows all that PostgreSQL does for these statements"""
    cluster = start_cluster(1, starts=False)
    archive, node, backup = with_archive(cluster), cluster.nodes[0], cluster.directory / "backup"
    done(node.seshat("backup", backup))
    for statement in "CREATE DATABASE brief STRATEGY file_copy", "DROP DATABASE brief", "VACUUM FULL pg_class", "CHECKPOINT":
        node.superuser(statement)
    for statement in "CREATE UNLOGGED TABLE u ()", "TRUNCATE t", "INSERT INTO t VALUES (2)", "DELETE FROM t", "VACUUM t", "INSERT INTO t VALUES (3)":
        node.sql(statement)
    await_archive(node, archive)
    same(restored(backup, archive, "latest"), [3])


@pytest.mark.waits
@pytest.mark.nightly
def test_damaged_archive(start_cluster):
    """rotation deletes old WAL, a restore needs only one intact copy of the rest, and a gap is an error"""
    cluster = start_cluster(1, starts=False)
    archive, node, backups = with_archive(cluster), cluster.nodes[0], cluster.directory / "backups"
    oldest = require(lambda: min(archive.glob("*/*/0*"), default=None), "WAL is archived")
    node.superuser("SELECT pg_switch_wal(); CREATE TABLE later ()")
    rotate = ["backup", "--every", "1h", "--keep", 1, "--once", backups, "--archive", archive]
    done(node.seshat(*rotate))
    [(position,)] = node.sql("SELECT pg_current_wal_insert_lsn()")
    node.sql("INSERT INTO t VALUES (2)")
    await_archive(node, archive)
    done(node.seshat(*rotate))
    assert not oldest.exists()
    node.stop()
    contains(done(seshat("archive", archive)), "  from 2")
    other = shutil.copytree(oldest.parent, oldest.parent.with_name("node-2"))
    damage(oldest.parent, position)
    contains(refused(seshat("archive", archive)), "a restore uses the copy of another node")
    same(restored(backups, archive, "latest"), [1, 2])
    damage(other, position)
    contains(refused(seshat("doctor", "--config", node.config)), "has a gap")
    contains(refused(seshat("backup", "verify", backups, "--archive", archive, "--until", "latest")), "has a gap")


@pytest.mark.long
def test_time_within_a_backup(start_cluster):
    """if the newest backup began before --until but ended later, the older one is restored"""
    cluster = start_cluster(1, starts=False)
    archive, node, backups = with_archive(cluster), cluster.nodes[0], cluster.directory / "backups"
    backups.mkdir()
    done(node.seshat("backup", backups / "seshat-2020-01-01T000000Z-a.backup"))
    node.sql("INSERT INTO t VALUES (2)")
    [(moment,)] = node.sql("SELECT now()::text")
    node.sql("INSERT INTO t VALUES (3)")
    done(node.seshat("backup", backups / "seshat-2020-01-02T000000Z-a.backup"))
    await_archive(node, archive)
    same(restored(backups, archive, moment), [1, 2])


@pytest.mark.long
def test_dropped_database(start_cluster):
    """a database returns from just before DROP DATABASE, with little of the WAL on the disk"""
    cluster = start_cluster(1, starts=False)
    archive, node, backup = with_archive(cluster), cluster.nodes[0], cluster.directory / "backup"
    done(node.seshat("backup", backup))
    for number in range(2, 40):
        node.superuser(f"INSERT INTO t VALUES ({number}); SELECT pg_switch_wal()", "app")
    [(moment,)] = node.sql("SELECT now()::text")
    node.sql("DROP DATABASE app", dbname="postgres")
    await_archive(node, archive)
    small = start_cluster(1, disk_mb=400, starts=False)  # the WAL has 600 MB
    done(seshat("restore", backup, "--data-dir", small.nodes[0].data, "--archive", archive, "--until", moment))
    small.nodes[0].start()
    same(small.primary().sql("SELECT count(*) FROM t"), [(39,)])


@pytest.mark.long
def test_no_second_database(start_cluster):
    """nodes that join a restored node wait for its database"""
    old, new = start_cluster(1), start_cluster(1, each={1: {"sql.postgres_dir": "/nonexistent"}}, starts=False)
    first = new.nodes[0]
    old.primary().sql("CREATE TABLE t AS SELECT 1 AS a")
    done(old.primary().seshat("backup", old.directory / "backup"))
    done(seshat("restore", old.directory / "backup", "--data-dir", first.data))
    first.start()
    others = [new.join(), new.join()]
    require(lambda: first.seshat("members").stdout.count("active") == 3, "three nodes vote")
    first.stop(signal.SIGTERM)
    require(lambda: any("has no current copy" in node.own("problem") for node in others), "the new leader waits for the database")
    for node in others:
        refusal(node, "SELECT")
        same(node.page("/ready"), "")
    first.settings = {}
    first.write_config()
    first.start()
    same(new.await_equal(ROWS), [([1],)])


@pytest.mark.long
def test_recovery_of_a_node_that_is_behind(start_cluster):
    """recover ranks survivors by SQL, refuses one without a copy, and begins a new history"""
    cluster = start_cluster(3, starts=False)
    archive, backup = with_archive(cluster), cluster.directory / "backup"
    cluster.await_equal(ROWS)
    primary, (survivor, other) = cluster.primary(), cluster.replicas()
    survivor.stop()
    primary.sql(*["INSERT INTO t VALUES (0)"] * 50)
    await_archive(primary, archive)
    for node in (primary, other):
        node.stop()
    entry = lambda node: int(re.search(r"^last write .*entry (\d+)", refused(seshat("recover", "--data-dir", node.data)), re.M)[1])  # noqa: E731
    assert entry(other) >= entry(survivor) + 50
    (other.data / "sql").rename(other.disk / "lost")
    contains(refused(seshat("recover", "--data-dir", other.data, "--yes")), "LOST: the SQL database")
    done(seshat("recover", "--data-dir", survivor.data, "--yes"))
    survivor.command.append("--sql.enabled=false")
    require(lambda started=survivor.start(): started.page("/ready"), "the node serves its keys")
    contains(survivor.seshat("backup", backup.with_name("keys")).stderr, "lacks the SQL database")
    survivor.stop()
    survivor.command.pop()
    survivor.start()
    done(cluster.primary().seshat("backup", backup))
    survivor.sql("INSERT INTO t VALUES (2)")
    await_archive(survivor, archive)
    same(done(seshat("archive", archive)).count("history"), 2)
    same(restored(backup, archive, "latest"), [1, 2])


@pytest.mark.long
def test_hung_archive(start_cluster):
    """an archive that hangs stops no commit, and shows in the status and the metrics"""
    disk, cluster = start_cluster(1, disk_mb=300, starts=False).nodes[0], start_cluster(1, starts=False)
    with_archive(cluster, disk.data)
    node = cluster.primary()
    with disk.stalled_disk():
        node.sql("INSERT INTO t VALUES (2)")
        require(lambda: "sql.archive_dir hangs" in node.own("problem"), "the node reports it")
        assert re.search(r"^seshat_sql_archive_lag_seconds \d\d$", node.page("/metrics"), re.M)
    require(lambda: not node.own("problem"), "the archive works")


@pytest.mark.long
@pytest.mark.parametrize("size", [1, 3])
def test_archive_after_all_directories_were_set_back(start_cluster, size):
    """an ordinary restart raises no alarm, but this does; the archive works again after the step that the alarm names"""
    cluster = start_cluster(size, starts=False)
    archive, backup = with_archive(cluster), cluster.directory / "backup"

    def restart_all(command):
        for node in cluster.nodes:
            node.stop(signal.SIGTERM)
        for node in cluster.nodes:
            subprocess.run(command, shell=True, cwd=node.disk, check=True)
        for node in cluster.nodes:
            node.start()
        return cluster.await_healthy()

    node = restart_all("cp -a data copy")
    node.sql(*["INSERT INTO t VALUES (2)"] * 100)
    await_archive(node, archive)
    done(seshat("archive", archive))
    node = restart_all("rm -r data; mv copy data")
    require(lambda: "set back" in node.own("problem"), "the node says why it archives nothing")
    node.sql(*["UPDATE t SET a = a"] * 300)
    require(lambda: "seshat_sql_archive_fails 1" in node.page("/metrics"), "the alarm stays")
    contains(seshat("archive", archive).stdout, "set back")
    next(archive.iterdir()).rename(cluster.directory / "abandoned")
    require(lambda: not any(each.own("problem") for each in cluster.nodes), "the alarm ends")
    done(node.seshat("backup", backup))
    node.sql("INSERT INTO t VALUES (3)")
    await_archive(node, archive)
    same(restored(backup, archive, "latest"), [1, 3])

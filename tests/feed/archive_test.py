"""`seshat backup --feed` archives the changes, and `seshat restore` goes back to any moment."""

import contextlib
import itertools
import os
import re
import shutil
import signal
import struct
import time

import pytest
from backups import contents, done, refused, seshat
from catch2 import BUILD
from nodes import HOST, Node, ask, await_writer
from waiting import eventually

from ..backup.buckets_test import Storage
from ..caches.conftest import Database
from .conftest import Archiver, Standby, await_archive, metric

pytestmark = pytest.mark.waits
LIBRARY = "#!lua name=shop\nredis.register_function('one', function() return 1 end)"


@contextlib.contextmanager
def restored(folder, source, *flags):
    """Yields a client of database 0."""
    node = Node(1, folder, "--client.mode=standalone", data=f"restored-{time.monotonic_ns()}")
    done(seshat("restore", source, "--data-dir", node.data, *flags))
    with node:
        yield Database(await_writer([node]), 0)


def settle(cluster):
    node = cluster.running()[0]
    await_archive(node, lambda clock=Database(node, 9): clock("INCR", "clock"))


def last_change(source, *flags):
    return done(seshat("archive", source, *flags)).split()[0]


def test_all_keys_return_after_a_flush_over_shards_that_have_changed(start_cluster, folder):
    cluster = start_cluster(1)
    node, keys = cluster.running()[0], cluster.database(0)
    keys.fill("old", 100, 10)
    with Archiver(folder, [node]) as archiver:
        keys.pipeline([("RPUSH", "list", 0), ("RENAME", "old1", "new"), ("MOVE", "old2", 3), ("SESHAT.BUDGET", "SET", 3, "1gb", "noeviction")])
        for shards in 3, 2:
            done(node.seshat("reshard", shards, "--force"))
            keys.pipeline([("RPUSH", f"list{i}", shards) for i in range(20)] + [("MSET", *(f"{word}{i}" for i in range(9) for word in ("k", shards)))])
        keys("FUNCTION", "LOAD", LIBRARY)
        before = contents(node.port, 0)
        keys.pipeline([("INCR", "last"), ("FLUSHALL",), ("SET", "later", 1)])
        settle(cluster)
    with restored(folder, archiver.to, "--before", last_change(archiver.to, "--flushes"), "--shards", 2) as copy:
        assert copy("GETDEL", "last") == "1" and contents(copy.port, 0) == before
        assert copy("SESHAT.BUDGET", "LIST") == keys("SESHAT.BUDGET", "LIST") and len(copy("SESHAT.SHARDS")) == 2
        done(seshat("import", f"redis://{HOST}:{copy.port}", "--into", f"{HOST}:{node.port}", "--force"))
        assert keys("LRANGE", "list7", 0, -1) == ["3", "2"]


@pytest.mark.nightly
def test_the_flush_of_an_import_into_several_shards_loses_no_key_of_the_restore(start_cluster, folder):
    source, cluster = start_cluster(1).with_feed(), start_cluster(1, "--cluster.shards=3")
    source.fill("key", 300, 10)
    with Archiver(folder, cluster.running()) as archiver, Standby(folder, source, cluster.database(0)) as standby:
        standby.await_sync()
        done(seshat(*standby.words, "--finish"))
        settle(cluster)
        assert eventually(lambda: seshat("backup", "verify", archiver.to).returncode == 0, 60)
        settle(cluster)
    with restored(folder, archiver.to, "--until", "latest") as copy:
        assert copy("DBSIZE") == 300


def test_budgets_from_the_settings_return(start_cluster, folder):
    cluster = start_cluster(1)
    [node] = cluster.running()
    with Archiver(folder, [node]) as archiver:
        node.stop(signal.SIGTERM)
        node.command.append("--cluster.budgets=1=1mb:allkeys-lru,2=2mb:noeviction")
        await_writer([node.start()])
        assert (budgets := eventually(lambda: cluster.database(0)("SESHAT.BUDGET", "LIST")))
        settle(cluster)
    with restored(folder, archiver.to, "--until", "latest") as copy:
        assert copy("SESHAT.BUDGET", "LIST") == budgets


def test_a_time_or_a_key_finds_the_moment_and_a_missing_file_is_noticed(start_cluster, folder):
    cluster = start_cluster(1)
    keys = cluster.database(0)
    keys("SET", "session", "kept", "PX", 600_000)
    with Archiver(folder, cluster.running()) as archiver:
        keys.pipeline([("HSET", "brief", "a", 1), ("PEXPIRE", "brief", 1000), ("HSET", "brief", "b", 2), ("PERSIST", "brief")])
        moment = int(time.time() * 1000) + 50
        settle(cluster)
        done(cluster.running()[0].seshat("backup", archiver.to, "--once", "--every", "1s"))  # the feed does not continue this one
        keys("SET", "session", "wrong")
        settle(cluster)
    for flags in ("--until", moment), ("--before", last_change(archiver.to, "--key", "session")):
        with restored(folder, archiver.to, *flags) as copy:
            assert copy("GET", "session") == "kept" and copy("TTL", "session") > 0 and copy("HLEN", "brief") == 2
    assert "--until latest" in refused(seshat("backup", "verify", archiver.to, "--until", "2999-01-01"))
    assert "  from 2" in done(seshat("backup", "verify", archiver.to))
    archiver.files()[-2].write_bytes(archiver.files()[-2].read_bytes()[:-1])
    assert "is damaged" in refused(seshat("archive", archiver.to))
    archiver.files()[-2].unlink()
    for flags in (), ("--until", "latest"):
        assert "has a gap" in refused(seshat("backup", "verify", archiver.to, *flags))


@pytest.mark.nightly
def test_a_stopped_archiver_continues_or_reports_a_gap_and_makes_a_backup(start_cluster, folder):
    cluster = start_cluster(1)
    node, keys = cluster.running()[0], cluster.database(0)
    with Archiver(folder, [node], "--keep", 1, size="1mb") as archiver:
        archiver.kill()
        keys("SET", "while-stopped", 1)
        archiver.start()
        settle(cluster)
        assert metric(node, "seshat_feed_archive_gap_timestamp_seconds") == 0 and len(list(archiver.to.glob("*.backup"))) == 1
        archiver.pause()
        keys.fill("k", 100, 30_000)
        archiver.process.send_signal(signal.SIGCONT)
        archiver.await_backups(2)
        assert metric(node, "seshat_feed_archive_gap_timestamp_seconds") > 0
        keys("SET", "after-gap", 1)
        settle(cluster)
    report = done(seshat("archive", archiver.to))
    assert report.count("  from 2") == 2 and "then a gap" in report
    hidden = next(file for file, later in itertools.pairwise(archiver.files()) if b"\nlast-file 0\n" not in later.read_bytes())
    hidden.unlink()
    assert "is missing" in refused(seshat("archive", archiver.to))
    assert "may lack changes" in refused(seshat("archive", archiver.to, "--key", "k1"))
    with restored(folder, archiver.to, "--until", "latest") as copy:
        assert copy("DBSIZE") == 102


@pytest.mark.nightly
def test_an_archiver_says_when_it_works_again(start_cluster, folder):
    [node] = start_cluster(1).running()
    with Archiver(folder, [node]) as archiver:
        node.kill()
        assert eventually(lambda: f":{node.port}" in archiver.log.read_text().splitlines()[-1], 30), archiver.end_of_log()
        node.start()
        assert eventually(lambda: archiver.log.read_text().endswith("new changes are being archived\n"), 30), archiver.end_of_log()


@pytest.mark.parametrize("failure", ["can't be created", "could not record", pytest.param("AccessDenied", marks=pytest.mark.nightly)])
def test_an_archiver_does_not_repeat_a_lasting_failure(start_cluster, folder, cleanup, monkeypatch, failure):
    cluster = start_cluster(1)
    storage = Storage("s3", folder, cleanup, monkeypatch) if failure == "AccessDenied" else None
    keys = cluster.database(0)
    requests = lambda: int(re.search(rb"cmdstat_seshat.archive:calls=(\d+)", ask(cluster.running()[0].port, "INFO", "commandstats")[1])[1])  # noqa: E731
    with Archiver(folder, cluster.running(), to=storage and storage.url) as archiver:
        if storage:
            storage.rights.remove("s3:PutObject")
        elif failure == "could not record":
            keys("ACL", "SETUSER", "default", "-seshat.archive", "+seshat.archive|shards", "+seshat.archive|read")
        else:
            feed = archiver.files()[0].parent
            feed.rename(folder / "away")
            feed.touch()
        for _ in range(2):
            keys("INCR", "clock")
            goal = requests() + 6  # three rounds
            assert eventually(lambda goal=goal: requests() >= goal, 30)
        assert archiver.log.read_text().count(failure) == 1, archiver.end_of_log()


def test_backups_go_on_if_the_clock_is_set_back_after_a_failure(start_cluster, folder):
    node = start_cluster(1).running()[0]
    (clock := folder / "clock").write_bytes(bytes(8))
    archiver, hours = Archiver(folder, [node], every="3s"), itertools.count(1)
    archiver.command[:0] = ["env", f"LD_PRELOAD={BUILD.resolve() / 'clock_skew_shim.so'}", f"SESHAT_CLOCK_FILE={clock}"]
    with archiver:
        ask(node.port, "ACL", "SETUSER", "default", "-seshat.backup")
        assert eventually(lambda: "no permissions" in archiver.log.read_text(), 30), archiver.end_of_log()
        with open(clock, "r+b") as file:

            def fails_again():  # one of these jumps falls into the pause after the failure
                os.pwrite(file.fileno(), struct.pack("q", -3600 * next(hours)), 0)
                return archiver.log.read_text().count("no permissions") > 1

            assert eventually(fails_again, 30), archiver.end_of_log()
        count = archiver.log.read_text().count("taken at")
        ask(node.port, "ACL", "SETUSER", "default", "+seshat.backup")
        archiver.await_backups(count + 1)


@pytest.mark.parametrize("harm", [lambda files: files[-1].write_bytes(b"seshat"), lambda files: shutil.rmtree(files[0].parent)], ids=["damaged", "lost"])
def test_an_archiver_that_cannot_continue_its_files_raises_the_alert_also_in_a_standby(start_cluster, folder, harm):
    cluster = start_cluster(1)
    cluster.database(0)("SESHAT.IMPORT", "APPLY", 0, "", "following")
    with Archiver(folder, cluster.running()) as archiver:
        archiver.kill()
        harm(archiver.files())
        archiver.start().await_backups(2)
        assert metric(cluster.running()[0], "seshat_feed_archive_gap_timestamp_seconds") > 0


def test_keep_deletes_only_what_no_backup_needs(start_cluster, folder):
    cluster = start_cluster(1)
    with Archiver(folder, cluster.running(), "--keep", 2, every="1s") as archiver:
        first = archiver.files()[0]
        assert eventually(lambda: settle(cluster) or not first.exists())
        archiver.pause()
    for backup in archiver.to.glob("*.backup"):
        done(seshat("backup", "verify", backup, "--until", "latest"))


def test_a_copy_of_the_cluster_writes_an_archive_of_its_own(start_cluster, folder):
    cluster = start_cluster(1)
    node = cluster.running()[0]
    with Archiver(folder, [node]) as archiver:
        node.stop(signal.SIGTERM)
        shutil.copytree(node.data, folder / "copy")
        await_writer([node.start()])
        cluster.database(0)("SET", "owner", "original")
        settle(cluster)
    original_files = archiver.files()
    node.kill()
    shutil.rmtree(node.data)
    shutil.move(folder / "copy", node.data)
    await_writer([node.start()])
    with Archiver(folder, [node]):
        assert sorted(original_files[0].parent.glob("*.feed")) == original_files
    with restored(folder, min(archiver.to.glob("*.backup")), "--until", "latest") as copy:
        assert copy("GET", "owner") == "original"


@pytest.mark.long
def test_a_bucket_with_the_least_rights(start_cluster, folder, cleanup, monkeypatch):
    cluster, storage = start_cluster(1), Storage("s3", folder, cleanup, monkeypatch)
    keys = cluster.database(0)
    keys("ACL", "SETUSER", "archiver", "on", ">secret", "+seshat.backup", "+seshat.archive", "+seshat.members", "+seshat.feed|set", "+seshat.forward")
    monkeypatch.setenv("SESHAT_CLIENT_REQUIREPASS", "secret")
    with Archiver(folder, cluster.running(), "--user", "archiver", "--keep", 2, to=storage.url, every="3s") as archiver:
        monkeypatch.delenv("SESHAT_CLIENT_REQUIREPASS")
        first = min(name for name in list(storage.objects) if name.endswith(".feed"))
        storage.allow_deletes()
        assert eventually(lambda: settle(cluster) or first not in storage.objects, 60), archiver.end_of_log()
        keys.pipeline([("SET", "a", 1), ("FLUSHDB",)])
        settle(cluster)
    with restored(folder, storage.url, "--before", last_change(storage.url, "--flushes")) as copy:
        assert copy("GET", "a") == "1"


def test_database_0_keeps_an_event_stream_that_it_got_after_a_backup_with_shards(start_cluster, folder):
    cluster = start_cluster(1, "--cluster.shards=2")
    node, keys = cluster.running()[0], cluster.database(0)
    with Archiver(folder, [node]) as archiver:
        done(node.seshat("reshard", 1))
        keys("SESHAT.EVENTS", "SET", 0, "ended", "g", 100)
        settle(cluster)
    with restored(folder, archiver.to, "--until", "latest") as copy:
        assert copy("SESHAT.EVENTS", "LIST") == keys("SESHAT.EVENTS", "LIST")


@pytest.mark.nightly
def test_an_archiver_says_that_the_version_is_held(folder):
    with Node(1, folder, "--cluster.auto_upgrade=false") as node, Archiver(folder, [await_writer([node])]) as archiver:
        assert "version" in archiver.log.read_text()

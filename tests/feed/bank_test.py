"""Money moves over shards and through at_commit, while keys move, nodes are killed, and clocks differ."""

import contextlib
import itertools
import os
import random
import shutil
import signal
import struct
import threading
import time

import psycopg2
import pytest
from backups import done, refused, seshat
from resp import Connection, encode
from waiting import eventually

from ..sql.cluster import Cluster, postgres_dir, require
from .conftest import Archiver, await_archive

ACCOUNTS = [f"account{number}" for number in range(20)]
SKEWS_S = [0, -2, 1]


class Bank:
    """Each account begins with 0, and so does the vault in SQL. A writer's key has the number of its last transfer."""

    def __init__(self, cluster):
        self.nodes, self.stop = cluster.nodes, threading.Event()
        self.acknowledged = {"keys0": [], "keys1": [], "sql": []}  # (time, number)
        self.threads = [threading.Thread(target=self.write, args=[name]) for name in self.acknowledged]

    def __enter__(self):
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self.stop.set()
        for thread in self.threads:
            thread.join()

    def write(self, name):
        numbers = itertools.count(1)
        while not self.stop.wait(0.05):
            with contextlib.suppress(OSError, psycopg2.Error):
                for number in (self.through_sql if name == "sql" else self.over_shards)(random.choice(self.nodes), name, numbers):
                    self.acknowledged[name].append((time.time(), number))
                    if self.stop.wait(0.005):
                        break

    @staticmethod
    def over_shards(node, name, numbers):
        with contextlib.closing(Connection(node.port)) as connection:
            for number in numbers:
                a, b, c = random.sample(ACCOUNTS, 3)
                commands = [("MULTI",), ("DECRBY", a, 5), ("INCRBY", b, 2), ("INCRBY", c, 3), ("ZADD", name, "GT", number, "last"), ("EXEC",)]
                connection.send_bytes(b"".join(map(encode, commands)))
                if [connection.read() for _ in commands][-1][0] != "*":
                    return
                yield number

    @staticmethod
    def through_sql(node, _name, numbers):
        with contextlib.closing(node.connect()) as connection, connection.cursor() as cursor:
            for number in numbers:
                a, b = random.sample(ACCOUNTS, 2)
                cursor.execute(f"""BEGIN; UPDATE vault SET money = money - 7, last = greatest(last, {number});
                    SELECT seshat.at_commit('INCRBY', '{a}', '3'), seshat.at_commit('INCRBY', '{b}', '4'); COMMIT""")
                yield number

    def await_progress(self, count):
        goals = {name: len(writes) + count for name, writes in self.acknowledged.items()}
        require(lambda: all(len(self.acknowledged[name]) >= goal for name, goal in goals.items()), "all writers make progress", 120)

    @staticmethod
    @contextlib.contextmanager
    def restored(folder, wal, flags):
        with Cluster(1, starts=False) as copy:
            print(done(seshat("restore", folder, "--data-dir", copy.nodes[0].data, "--archive", wal, *flags, timeout=600)))
            copy.nodes[0].start()
            yield copy

    def check_cluster(self, cluster, complete_until):
        node = cluster.primary()
        require(lambda: node.sql("SELECT count(*) FROM seshat.outbox") == [(0,)], "the outbox is empty")
        [(money, last)] = node.sql("SELECT money, last FROM vault")
        assert money + sum(int(node.redis("GET", account) or 0) for account in ACCOUNTS) == 0
        for name, writes in self.acknowledged.items():
            found = last if name == "sql" else int(node.redis("ZSCORE", name, "last") or 0)
            assert found >= max((number for at, number in writes if at < complete_until), default=0), name

    def check(self, folder, wal, flags, complete_until):
        with self.restored(folder, wal, flags) as copy:
            self.check_cluster(copy, complete_until)


def start_bank(cleanup, count, skews_s=SKEWS_S, settings=None):
    if not postgres_dir():
        pytest.skip("PostgreSQL is not installed: run `make deps`")
    cluster = cleanup.enter_context(Cluster(count, {"cluster.shards": 3, "client.mode": "standalone", **(settings or {})}, starts=False))
    for node, skew_s in zip(cluster.nodes, skews_s):
        node.settings["sql.archive_dir"] = str(cluster.directory / "wal")
        (clock := node.disk / "clock").write_bytes(struct.pack("q", skew_s))
        node.command[:0] = ["env", f"LD_PRELOAD={os.environ['SESHAT_SHIMS']}/clock_skew_shim.so", f"SESHAT_CLOCK_FILE={clock}"]
    cluster.write_configs()
    for node in cluster.nodes:
        node.start()
    cluster.await_healthy().sql("CREATE TABLE vault AS SELECT 0::bigint AS money, 0::bigint AS last")
    return cluster


def await_wal_archive(node, wal):
    [(end,)] = node.superuser("SELECT pg_current_wal_flush_lsn()")
    has_it = lambda file: node.superuser(f"SELECT '{file.read_text().split()[1]}'::pg_lsn >= '{end}'") == [(True,)]  # noqa: E731
    require(lambda: any(map(has_it, wal.rglob("end"))), "the WAL is archived")


@pytest.mark.nightly
def test_keys_and_sql_fit_together_before_a_flush_and_at_the_end(cleanup, folder):
    cluster = start_bank(cleanup, 1)
    node, wal = cluster.nodes[0], cluster.directory / "wal"
    with Archiver(folder, [node], "--keep", 24) as archiver, Bank(cluster) as bank:
        bank.await_progress(20)
        await_archive(node, lambda: None)
        archiver.pause()  # SQL's archive is now ahead
        shutil.copytree(archiver.to, folder / "earlier")
        archiver.kill()
        archiver.start()
        flushed_at = time.time()
        assert eventually(lambda: node.redis("FLUSHALL") == b"OK")
        await_archive(node, lambda: None)
    await_wal_archive(node, wal)
    node.stop(signal.SIGTERM)  # or its health checks would commit until SQL is a minute ahead of "earlier"
    assert "  from 2" in done(seshat("archive", archiver.to)) and len(list(archiver.to.glob("*.backup"))) == 1
    change = done(seshat("archive", archiver.to, "--flushes")).split()[0]
    bank.check(archiver.to, wal, ["--before", change], flushed_at - 1)
    bank.check(folder / "earlier", wal, ["--until", "latest", "--shards", 1], bank.acknowledged["sql"][0][0] + 0.001)


@pytest.mark.long
def test_sql_restores_beyond_the_archive_of_keys_only_with_force(cleanup, folder):
    """PostgreSQL has the true time. So the archive of keys seems to have ended ten minutes before the last commit."""
    cluster = start_bank(cleanup, 1, [-600])
    node, wal = cluster.nodes[0], cluster.directory / "wal"
    node.superuser("CREATE DATABASE plain")
    node.superuser("DROP EXTENSION plpgsql", dbname="plain")
    with Archiver(folder, [node]) as archiver:
        await_archive(node, lambda: None, -600)
    node.sql("UPDATE vault SET last = 5")
    await_wal_archive(node, wal)
    node.stop(signal.SIGTERM)
    for source in archiver.to, shutil.copy(next(archiver.to.glob("*.backup")), folder):
        with Cluster(1, starts=False) as copy:
            words = ["restore", source, "--data-dir", copy.nodes[0].data, "--archive", wal, "--until", "latest"]
            assert "--force restores" in refused(seshat(*words))
            warnings = seshat(*words, "--force").stderr
            assert "at_commit may be lost" in warnings and "can't be opened" not in warnings
            copy.nodes[0].start()
            assert copy.primary().sql("SELECT last FROM vault") == [(5,)]


@pytest.mark.long
def test_an_early_end_of_the_archive_of_sql_drops_no_keys_in_silence(cleanup, folder):
    cluster = start_bank(cleanup, 1)
    node, wal = cluster.nodes[0], folder / "stale"
    with Archiver(folder, [node]) as archiver:
        node.sql("UPDATE vault SET last = 1")
        await_wal_archive(node, cluster.directory / "wal")
        node.pause()
        shutil.copytree(cluster.directory / "wal", wal)
        node.process.send_signal(signal.SIGCONT)
        node.sql("SELECT seshat.at_commit('INCR', 'from SQL')")
        moment_ms = int(time.time() + 10) * 1000
        await_archive(node, lambda: node.redis("INCR", "plain"), 50)
        await_archive(node, lambda: node.redis("INCR", "plain"), 12)
    words = ["restore", archiver.to, "--data-dir", folder / "copy", "--archive", wal, "--until", "latest"]
    assert "--without-sql restores those" in refused(seshat(*words))
    forced = seshat(*words, "--force")
    assert forced.returncode == 0 and "--without-sql restores those" in forced.stderr
    words = ["restore", archiver.to, "--data-dir", folder / "second", "--archive", wal, "--until", moment_ms]
    assert "--force restores the keys beyond it" in refused(seshat(*words))
    forced = seshat(*words, "--force")
    assert forced.returncode == 0 and "the archive of SQL ends before that of the keys" in forced.stderr
    assert "--without-sql restores those" in forced.stderr


@pytest.mark.nightly
def test_all_shards_end_where_the_archive_of_sql_ends(cleanup, folder):
    """{a} and {c} are in different shards."""
    cluster = start_bank(cleanup, 1)
    node, wal = cluster.nodes[0], folder / "stale"
    with Archiver(folder, [node]) as archiver:
        node.sql("SELECT seshat.at_commit('SET', '{a}old', 'order')", "UPDATE vault SET last = 1")
        await_wal_archive(node, cluster.directory / "wal")
        node.pause()
        shutil.copytree(cluster.directory / "wal", wal)
        node.process.send_signal(signal.SIGCONT)
        node.sql("SELECT seshat.at_commit('INCR', '{c}lost')")
        await_archive(node, lambda: (node.redis("SET", "{c}new", "order"), node.redis("DEL", "{a}old")), 1)
    with Bank.restored(archiver.to, wal, ["--until", "latest"]) as copy:
        assert [copy.primary().redis("GET", key) for key in ("{a}old", "{c}new", "{c}lost")] == [b"order", None, None]


@pytest.mark.long
def test_force_hides_no_gap_or_early_end_of_the_archive_of_sql(cleanup, folder):
    cluster = start_bank(cleanup, 1)
    node, wal = cluster.nodes[0], cluster.directory / "wal"
    with Archiver(folder, [node]) as archiver:
        backup = shutil.copy(next(archiver.to.glob("*.backup")), folder)
    node.sql("CREATE TABLE large AS SELECT repeat('x', 1000) FROM generate_series(1, 70000)")
    await_wal_archive(node, wal)
    node.stop(signal.SIGTERM)
    words = ["restore", backup, "--data-dir", folder / "copy", "--archive", wal, "--force", "--until"]
    assert "the archive ends before" in refused(seshat(*words, int(time.time() + 60) * 1000))
    sorted(file for file in wal.rglob("0000*") if file.is_file())[-3].unlink()
    assert "has a gap" in refused(seshat(*words, "latest"))
    assert "has a gap" in refused(seshat("restore", archiver.to, "--data-dir", folder / "copy", "--archive", wal, "--until", "latest"))


@pytest.mark.long
def test_the_sums_hold_at_many_moments(cleanup, folder, options):
    """--count is the number of moments."""
    cluster = start_bank(cleanup, 3)
    with Archiver(folder, cluster.nodes, every="40s") as archiver, Bank(cluster) as bank:
        began = time.time() + max(SKEWS_S)
        for shards in 5, 2, 4:
            reshard = threading.Thread(target=cluster.nodes[0].seshat, args=["reshard", shards, "--force"])
            reshard.start()
            for victim in cluster.primary(), random.choice(cluster.nodes), archiver:
                bank.await_progress(50)
                victim.kill()
                bank.await_progress(20)
                victim.start()
                cluster.await_healthy()
            reshard.join()
        ended = time.time()
        await_archive(cluster.nodes[0], lambda: None, max(SKEWS_S))
    print({name: len(writes) for name, writes in bank.acknowledged.items()}, done(seshat("archive", archiver.to)), archiver.log.read_text())
    for node in cluster.nodes:
        node.stop()
    for _ in range(options.count or 50):
        moment = random.uniform(began, ended)
        bank.check(archiver.to, cluster.directory / "wal", ["--until", int(moment * 1000), "--shards", random.choice([1, 3])], moment - 1)

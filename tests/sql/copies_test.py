"""A majority always has a copy, and a primary that does not serve is replaced."""

import contextlib
import itertools
import os
import re
import shutil
import signal
import subprocess
import threading
import time
from pathlib import Path

import psycopg2
import pytest

from .basics_test import contains, refusal, same
from .cluster import SESHAT, Cluster, paused, require

# The test beside this one can stall the disk for a second, which must not cause an unplanned failover.
CALM = {"raft.election_timeout_min_ms": 2000, "raft.election_timeout_max_ms": 4000}


class Writer(threading.Thread):
    """Inserts rows through any node, without waiting for the log. Use it with `with`."""

    def __init__(self, cluster):
        super().__init__(daemon=True)
        self.cluster, self.stops, self.times = cluster, threading.Event(), {}
        cluster.await_healthy().sql("CREATE TABLE written (id int)")

    def __enter__(self):
        self.start()
        self.await_commit()
        return self

    def __exit__(self, error, *_):
        self.stops.set()
        self.join(60)
        if not error:
            same(set(self.times) - {id_ for (id_,) in self.cluster.await_equal("SELECT id FROM written ORDER BY 1")}, set())

    def run(self):
        ids, nodes = itertools.count(), itertools.cycle(self.cluster.nodes)
        while not self.stops.wait(0.01):
            with contextlib.suppress(psycopg2.Error), contextlib.closing(next(nodes).connect(options="-c synchronous_commit=off")) as client:
                while not self.stops.wait(0.003):
                    client.cursor().execute(f"INSERT INTO written VALUES ({(id_ := next(ids))})")
                    self.times[id_] = time.monotonic()

    def await_commit(self):
        count = len(self.times)
        require(lambda: len(self.times) > count + 1, "commits continue")


def restart(node):
    same(node.stop(signal.SIGTERM), 0)
    node.start()
    require(lambda: node.page("/ready"), f"node {node.id} is ready")


@pytest.mark.long
def test_planned_handovers(start_cluster):
    """planned handovers lose nothing and need no rewind, and the archive continues through them"""
    cluster = start_cluster(3, CALM, starts=False)
    archive, backup = cluster.directory / "archive", cluster.directory / "backup"
    for node in cluster.nodes:
        node.settings["sql.archive_dir"] = str(archive)
    cluster.write_configs()
    for node in cluster.nodes:
        node.start()
    same(cluster.await_healthy().seshat("backup", backup).returncode, 0)
    copies = cluster.copies_made()
    with Writer(cluster) as writer:
        for node in cluster.replicas():
            same(node.seshat("transfer-leader", node.id, "--timeout", 60).returncode, 0)
        writer.await_commit()
        restart(cluster.await_healthy())
    primary = cluster.primary()
    with contextlib.closing(primary.connect()) as client:
        server = primary.postmaster()
        os.kill(client.get_backend_pid(), signal.SIGKILL)
    require(lambda: primary.postmaster() not in (server, None), "the server restarts")
    same((cluster.await_healthy(), cluster.copies_made()), (primary, copies))
    primary.stop()
    check_point_in_time(cluster.primary(), backup, archive)


def check_point_in_time(node, backup, archive):
    [(rows, moment)] = node.sql("INSERT INTO written VALUES (-1)", "SELECT count(*), now()::text FROM written")
    node.sql("DROP TABLE written")
    [(dropped_at,)] = node.sql("SELECT pg_current_wal_flush_lsn()")
    is_archived = lambda end: node.sql(f"SELECT '{end.read_text().split()[1]}'::pg_lsn > '{dropped_at}'") == [(True,)]
    require(lambda: any(map(is_archived, archive.glob("*/*/end"))), "the drop is archived")
    with Cluster(1, starts=False) as restored:

        def restore(until):
            command = [SESHAT, "restore", backup, "--data-dir", restored.nodes[0].data, "--archive", archive, "--until", until]
            return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False).stdout

        contains(restore("2999-01-01"), "its last commit is from")
        contains(restore("2001-01-01"), "use an older one")
        contains(restore(moment), "SQL database as of 2")
        restored.nodes[0].start()
        same(restored.primary().sql("SELECT count(*) FROM written"), [(rows,)])


@pytest.mark.waits
def test_failing_archive(start_cluster):
    """a node that can't write its archive says so, and keeps the WAL until it can"""
    cluster = start_cluster(1, starts=False)
    node, disk = cluster.nodes[0], cluster.directory / "missing"
    node.settings["sql.archive_dir"] = str(disk / "archive")
    cluster.write_configs()
    node.start()
    require(lambda: "can't be archived" in node.own("problem"), "the node reports it")
    for number in range(3):
        before = (node.data / "sql/copy").read_bytes()
        node.sql(f"CREATE TABLE t{number} AS SELECT 'row number {number}' AS a")
        require(lambda: (node.data / "sql/copy").read_bytes() != before, "only the archive needs this WAL")
    disk.mkdir()
    require(lambda: not node.own("problem"), "the archive works")
    assert any(b"row number 0" in file.read_bytes() for file in disk.glob("archive/*/*/0*"))


@pytest.mark.long
def test_last_copy(start_cluster):
    """commits wait for a majority of copies, and the last replica is cloned before it is promoted"""
    cluster = start_cluster(3)
    primary, (good, empty) = cluster.await_healthy(), cluster.replicas()
    primary.sql("CREATE TABLE t AS SELECT 1 AS a")
    empty.stop(signal.SIGTERM)
    shutil.rmtree(empty.data / "sql")
    empty.settings["limits.min_free_disk_mb"] = 1 << 20
    cluster.write_configs()
    empty.start()
    require(lambda: "MB of free disk space" in empty.own("problem"), "the node can't clone")
    same(empty.page("/ready"), "")
    good.stop()
    require(lambda: "commits wait" in primary.own("problem"), "the primary says that commits wait")
    writer = threading.Thread(target=primary.try_sql, args=["SET default_transaction_read_only = off", "INSERT INTO t VALUES (2)"])
    writer.start()
    writer.join(1)
    assert writer.is_alive(), "a commit was acknowledged with the only copy"
    primary.lose_disk()
    empty.stop()
    empty.settings = {}
    cluster.write_configs()
    for node in (good, empty):
        node.start()
    same(cluster.await_equal("SELECT min(a) FROM t"), [(1,)])
    empty.sql("INSERT INTO t VALUES (3)")


@pytest.mark.long
@pytest.mark.alone
def test_failing_replica(start_cluster):
    """a mistyped setting or an interrupted rewind costs no copy, but damaged files are replaced"""
    cluster = start_cluster(3)
    primary, node = cluster.await_healthy(), cluster.replicas()[0]
    copies = cluster.copies_made()
    for setting in ("work_mem = much", "wal_level = minimal", "shared_preload_libraries = nothing", "work_memm = 8MB"):
        node.settings["sql.settings"] = setting
        cluster.write_configs()
        for check in ("--check-config", "doctor"):
            said = subprocess.run([SESHAT, check, "--config", node.config], capture_output=True, text=True, check=False)
            assert said.returncode != 0 and "PostgreSQL refuses sql.settings" in said.stdout + said.stderr, said
    node.stop(signal.SIGTERM)
    node.start()
    require(lambda: "\nseshat_sql_failures_total 7" in node.page("/metrics"), "the server has failed many times")
    contains(node.own("problem"), "work_memm")
    same((node.page("/ready"), cluster.copies_made()), ("", copies))
    node.stop(signal.SIGTERM)
    node.settings = {}
    cluster.write_configs()
    (node.data / "sql/data/global/pg_control").write_bytes(bytes(8192))
    node.start()
    require(lambda: node.page("/ready"), "the damaged copy is replaced")
    primary.stop()
    [(checkpointer,)] = cluster.primary().superuser("SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'")
    before = (primary.data / "sql/data/global/pg_control").read_bytes()
    with paused([checkpointer]):  # a rewind waits for a checkpoint
        primary.start()
        require((primary.data / "sql/next/PG_VERSION").exists, "the rewind has begun")
        primary.stop()
    same((primary.data / "sql/data/global/pg_control").read_bytes(), before)
    primary.start()
    cluster.await_healthy()
    same((primary.count("state=rewinding"), primary.count("can't be rewound")), (2, 0))


@pytest.mark.long
@pytest.mark.alone
def test_rolling_restarts(start_cluster):
    """a rolling restart in every order, driven by /ready: no rewind, no clone, no pause over 3 s"""
    cluster = start_cluster(3)
    cluster.await_healthy().sql("CREATE TABLE big AS SELECT repeat(md5(n::text), 30) FROM generate_series(1, 100000) AS n")
    copies = cluster.copies_made()
    with Writer(cluster) as writer:
        for order in itertools.permutations(range(3)):
            nodes = [cluster.primary(), *cluster.replicas()]
            for place in order:
                restart(nodes[place])
        writer.await_commit()
    pause = max(later - earlier for earlier, later in itertools.pairwise(writer.times.values()))
    print(f"  {len(writer.times)} commits; the longest pause was {pause:.2f} s")
    same(cluster.copies_made(), copies)
    assert pause < 3


@contextlib.contextmanager
def lost_shared_memory(node):
    with contextlib.closing(node.connect()) as client:
        client.cursor().execute("".join(f"CREATE TABLE s{n} (a text PRIMARY KEY);" for n in range(300)))  # for more statistics
        files = set(re.findall(r"/dev/shm/PostgreSQL\S+", Path(f"/proc/{client.get_backend_pid()}/maps").read_text()))
    assert len(files) > 1
    for file in files:
        os.unlink(file)
    yield


@pytest.mark.long
@pytest.mark.alone
def test_hung_primary(start_cluster):
    """a primary that does not serve is replaced within 10 s, but not one that is busy or full"""
    cluster = start_cluster(3, {"sql.max_connections": 30}, disk_mb=1500)
    cluster.await_healthy().sql("CREATE TABLE t (a int)")
    sender = "SELECT pid FROM pg_stat_replication WHERE application_name = 'seshat'"
    faults = {"hung postmaster": lambda node: paused([node.postmaster()]), "hung server": lambda node: paused(node.servers()),
              "hung WAL sender": lambda node: paused(node.superuser(sender)[0]),
              "stalled disk": lambda node: node.stalled_disk(), "lost shared memory": lost_shared_memory}  # fmt: skip
    for name, fault in faults.items():
        primary, others = cluster.await_healthy(), cluster.replicas()
        require(lambda: all(node.page("/ready") for node in cluster.nodes), "all nodes are ready")
        with fault(primary):
            began = time.monotonic()
            cluster.primary(others).sql("INSERT INTO t VALUES (1)")
            print(f"  {name}: {(took := time.monotonic() - began):.1f} s")
            assert took < 10
    primary, relay = cluster.await_healthy(), cluster.replicas()[0]
    spin = "DO 'BEGIN WHILE clock_timestamp() < now() + ''13 s'' LOOP END LOOP; END'"
    with contextlib.closing(relay.connect()) as idle, paused(relay.servers()):
        busy = [threading.Thread(target=primary.try_sql, args=[spin]) for _ in range(35)]
        for step in (threading.Thread.start, threading.Thread.join):
            list(map(step, busy))
        idle.cursor().execute("SELECT")
    same(cluster.await_healthy(), primary)


@pytest.mark.long
def test_hung_and_overloaded_primary(start_cluster):
    """busy sessions delay the replacement of a hung postmaster, but do not prevent it"""
    cluster = start_cluster(3)
    primary, others = cluster.await_healthy(), cluster.replicas()
    sessions = os.cpu_count() + 1
    for _ in range(sessions):
        threading.Thread(target=primary.try_sql, args=["DO 'BEGIN WHILE clock_timestamp() < now() + ''90 s'' LOOP END LOOP; END'"]).start()
    require(lambda: len(primary.superuser("SELECT 1 FROM pg_stat_activity WHERE query LIKE 'DO ''BEGIN WHILE%'")) == sessions, "all are busy")
    with paused([primary.postmaster()]):
        require(lambda: any(node.page("/sql") == "ready, primary\n" for node in others), "another node takes over", 75)


@pytest.mark.long
def test_a_leaving_primary_serves_until_it_has_handed_over(start_cluster):
    """even if that takes longer than the last reports of the other nodes are valid"""
    cluster = start_cluster(3, CALM)
    primary, others = cluster.await_healthy(), cluster.replicas()
    primary.sql("CREATE TABLE t (a int)")
    with paused(primary.superuser("SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'")[0]):
        threading.Thread(target=others[0].seshat, args=["leave", primary.id]).start()
        require(lambda: "leaving" in others[0].seshat("members").stdout, "it is leaving")
        others[0].sql("INSERT INTO t SELECT 1 FROM pg_sleep(4)")
        same(primary.page("/sql"), "ready, primary\n")
    same(cluster.primary(others).sql("TABLE t"), [(1,)])
    same(primary.process.wait(60), 0)


@pytest.mark.long
def test_low_disk_and_a_dead_node(start_cluster):
    """SQL is read-only while each commit would need the one disk that is low"""
    cluster = start_cluster(3, {"limits.min_free_disk_mb": 400}, disk_mb=1000)
    primary, (low, dead) = cluster.await_healthy(), cluster.replicas()
    is_read_only = lambda: primary.sql("SHOW default_transaction_read_only") == [("on",)]  # noqa: E731
    low.fill_disk(290)
    require(lambda: low.count("the disk is low"), "it has noticed")
    primary.sql("CREATE TABLE t ()")
    dead.stop()
    require(is_read_only, "writes are refused", 20)
    dead.start()
    require(lambda: not is_read_only(), "writes are accepted again")


def start_computing(node, count):
    """Starts sessions that compute for ever. Returns their pids."""
    endless = "DO 'BEGIN LOOP END LOOP; END'"
    for _ in range(count):
        threading.Thread(target=node.try_sql, args=[endless], daemon=True).start()
    pids = lambda: [pid for (pid,) in node.superuser(f"SELECT pid FROM pg_stat_activity WHERE query = $${endless}$$")]  # noqa: E731
    require(lambda: len(pids()) == count, "the sessions run")
    return pids()


@pytest.mark.long
@pytest.mark.alone
@pytest.mark.parametrize("load", ["none", "a commit", "more sessions than cores"])
def test_stalled_primary_during_a_clone(start_cluster, load):
    """the primary's disk stalls while one node clones it: the third node takes over"""
    cluster = start_cluster(3, disk_mb=1500)
    primary, (third, empty) = cluster.await_healthy(), cluster.replicas()
    primary.sql("CREATE TABLE t AS SELECT 1 AS a")
    empty.stop(signal.SIGTERM)
    shutil.rmtree(empty.data / "sql")
    with contextlib.ExitStack() as stall:
        with paused(primary.superuser("SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'")[0]):
            empty.start()
            require(lambda: primary.superuser("SELECT FROM pg_stat_progress_basebackup"), "the clone waits for a checkpoint")
            if load == "a commit":
                primary.sql("INSERT INTO t VALUES (2)")
            if load == "more sessions than cores":  # sessions that wait for the disk look like these
                stall.enter_context(paused(start_computing(primary, os.cpu_count() + 1)))
                for _ in range(2):  # just after a health check, Raft has nothing to write, and can't notice the stall
                    before = third.own("wal")
                    require(lambda before=before: third.own("wal") != before, "a health check commits")
            stall.enter_context(primary.stalled_disk())
        began = time.monotonic()
        cluster.primary([third]).sql("INSERT INTO t VALUES (3)")
        print(f"  no commit for {(took := time.monotonic() - began):.1f} s")
        assert took < 25
    same(cluster.await_equal("SELECT sum(a) FROM t"), [(6 if load == "a commit" else 4,)])


@pytest.mark.long
@pytest.mark.alone
def test_stale_copy_fills_the_disk(start_cluster):
    """a node without room hands over, and later deletes its stale copy to get a new one"""
    cluster = start_cluster(3, {"limits.min_free_disk_mb": 40}, disk_mb=2000)
    primary, others = cluster.await_healthy(), cluster.replicas()
    primary.sql("CREATE TABLE big AS SELECT repeat(md5(n::text), 30) FROM generate_series(1, 100000) AS n")
    # Root still has 100 MB more. RocksDB may free some space at any time.
    filler = require(lambda: (file := primary.fill_disk(30)) and primary.own("state") != "primary" and file, "it hands over")
    node = cluster.primary(others)
    filler.unlink()
    cluster.await_healthy()
    node.stop()
    require(lambda: primary.try_sql("DROP TABLE IF EXISTS big", "SELECT 1"), "the table is dropped")
    node.fill_disk(30)
    node.start()
    cluster.await_healthy()
    same(node.count("deletes its stale copy"), 1)


@pytest.mark.long
@pytest.mark.alone
def test_long_query_on_a_replica(start_cluster):
    """sql.max_replica_delay_ms lets a query delay the replica, but not its promotion"""
    cluster = start_cluster(3, {"sql.max_replica_delay_ms": 600000})
    cluster.await_healthy().sql("CREATE TABLE t (a int)")
    cluster.await_equal("SELECT count(*) FROM t")
    node = cluster.replicas()[0]
    with contextlib.closing(node.connect(replica=True)) as reader:
        reader.cursor().execute("BEGIN; TABLE t")
        node.sql("DROP TABLE t")
        reader.cursor().execute("SELECT pg_sleep(4); TABLE t")
        same(node.seshat("transfer-leader", node.id).returncode, 0)
        contains(refusal(cluster.primary([node]), "TABLE t"), "does not exist")


@pytest.mark.long
@pytest.mark.alone
def test_links_of_postgres(start_cluster):
    """a node that runs as root follows no link of PostgreSQL's user"""
    if os.geteuid() != 0:
        pytest.skip("it needs root")
    cluster = start_cluster(1)
    node, private = cluster.primary(), cluster.directory / "private"
    node.stop(signal.SIGTERM)
    shutil.copytree(node.data / "sql/data", private)
    (private / "postmaster.pid").touch()
    before = {file: file.stat().st_ino for file in private.iterdir()}
    shutil.rmtree(node.data / "sql/data")
    (node.data / "sql/data").symlink_to(private)
    node.start()
    require(lambda: node.own("problem"), "the node has tried to start its server")
    same({file: file.stat().st_ino for file in private.iterdir()}, before)

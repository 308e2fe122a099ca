"""A bank in SQL under faults. Each transfer also changes keys with at_commit."""

import collections
import contextlib
import itertools
import random
import signal
import statistics
import subprocess
import threading
import time

import psycopg2
import pytest

from .basics_test import same
from .cluster import Cluster, Node, can_mount, children_of, paused, postgres_dir, require, signal_all

ACCOUNTS, BALANCE, WORKERS = 50, 1000, 4
LONGEST_OUTAGE_S = 10  # see docs/sql.md
SETTINGS = {"limits.min_free_disk_mb": 64, "sql.settings": "wal_keep_size = 128MB; max_wal_size = 256MB"}


class Bank:
    def __init__(self, cluster, size_mb):
        self.cluster, self.stops, self.violations = cluster, threading.Event(), []
        self.committed, self.rolled_back, self.reads = [], [], 0
        self.began_at = 0  # of the last transfer that was committed
        cluster.await_healthy(300).sql(
            f"CREATE TABLE accounts AS SELECT id, {BALANCE} AS balance FROM generate_series(1, {ACCOUNTS}) AS id",
            "ALTER TABLE accounts ADD PRIMARY KEY (id)",
            "CREATE TABLE transfers (worker int, number int, source int, target int, amount int, PRIMARY KEY (worker, number))")  # fmt: skip
        cluster.primary().sql("CREATE TABLE ballast (filling text) WITH (autovacuum_enabled = off)")
        for _ in range(size_mb // 50):
            cluster.primary().sql("INSERT INTO ballast SELECT repeat(md5(n::text), 30) FROM generate_series(1, 52000) AS n")
        jobs = [self._transfers(worker) for worker in range(WORKERS)] + [self._read]
        self._threads = [threading.Thread(target=self._repeat, args=(job,), daemon=True) for job in jobs]
        for thread in self._threads:
            thread.start()

    def stop(self):
        self.stops.set()
        for thread in self._threads:
            thread.join(60)
            assert not thread.is_alive(), "a client still waits for an answer"

    def _repeat(self, job):
        while not self.stops.wait(0.01):
            node = random.choice(self.cluster.nodes)
            with contextlib.suppress(psycopg2.Error), contextlib.closing(node.connect()) as connection:
                while not self.stops.wait(0.01):
                    job(connection.cursor())

    def _transfers(self, worker):
        numbers = itertools.count()

        def transfer(cursor):
            number, began_at = next(numbers), time.monotonic()
            (source, target), amount = random.sample(range(1, ACCOUNTS + 1), 2), random.randint(1, 50)
            changes = "".join(f"UPDATE accounts SET balance = balance + {change} WHERE id = {id_} "
                              "RETURNING seshat.at_commit('SET', 'balance:' || id, balance::text);"
                              for id_, change in sorted([(source, -amount), (target, amount)]))  # fmt: skip
            cursor.execute(f"BEGIN; {changes} INSERT INTO transfers VALUES ({worker}, {number}, {source}, {target}, {amount});"
                           f"SELECT seshat.at_commit('HINCRBY', 'effects:{worker}', '{number}', '1')")  # fmt: skip
            if number % 5 == 0:
                self.rolled_back.append((worker, number))
                return cursor.execute("ROLLBACK")
            cursor.execute("COMMIT")
            self.committed.append((worker, number))
            if number % 3 == 0 and not cursor.connection.notices:
                cursor.execute(f"SELECT seshat.call('HGET', 'effects:{worker}', '{number}')")
                if cursor.fetchone() != ("1",):
                    self.violations.append(f"the commit {worker, number} has returned before its commands had run")
            self.began_at = max(self.began_at, began_at)

        return transfer

    def _read(self, cursor):
        last = self.committed[-1] if self.committed else None
        cursor.execute("SELECT sum(balance), EXISTS (SELECT FROM transfers WHERE (worker, number) = %s) FROM accounts", [last or (0, 0)])
        total, is_there = cursor.fetchone()
        self.reads += 1
        if total != ACCOUNTS * BALANCE or (last and not is_there):
            self.violations.append(f"a read found the sum {total}; it found the acknowledged transfer {last}: {is_there}")

    def await_commit(self, since):
        """Returns the seconds until a transfer was committed that began later."""
        require(lambda: self.began_at > since, "transfers continue", 300)
        return time.monotonic() - since

    def check(self):
        cluster = self.cluster
        same(self.violations, [])
        primary = cluster.await_healthy(300)
        require(lambda: not primary.sql("SELECT FROM seshat.outbox"), "the outbox is empty")
        rows = set(primary.sql("SELECT worker, number FROM transfers"))
        same(set(self.committed) - rows, set())
        same(rows & set(self.rolled_back), set())
        same(primary.sql(f"""SELECT id FROM accounts WHERE balance <> {BALANCE}
            + (SELECT coalesce(sum(amount), 0) FROM transfers WHERE target = id)
            - (SELECT coalesce(sum(amount), 0) FROM transfers WHERE source = id)"""), [])  # fmt: skip
        effects = {(worker, int(field)): int(value) for worker in range(WORKERS)
                   for field, value in primary.sql(f"SELECT * FROM seshat.hash('effects:{worker}')")}  # fmt: skip
        same({key: count for key, count in effects.items() if count != 1 or key not in rows}, {})
        same(rows - set(effects), set())
        same(primary.sql(f"SELECT id FROM accounts WHERE balance <> coalesce(seshat.get('balance:' || id)::int, {BALANCE})"), [])
        primary.superuser("CREATE EXTENSION IF NOT EXISTS amcheck", "app")
        cluster.await_equal("""SELECT (SELECT md5(string_agg(t::text, '' ORDER BY worker, number)) FROM transfers t),
            (SELECT md5(string_agg(a::text, '' ORDER BY id)) FROM accounts a), (SELECT count(*) FROM pg_extension)""")  # fmt: skip
        for node in cluster.nodes:
            subprocess.run([postgres_dir() / "pg_amcheck", "-h", node.data / "sql", "-U", "seshat_admin", "--heapallindexed", "app"], check=True)
        print(f"  {len(self.committed)} commits were acknowledged, and {len(rows) - len(self.committed)} more happened; "
              f"{len(self.rolled_back)} rollbacks, {self.reads} reads. Each commit had one effect on its keys")  # fmt: skip


@contextlib.contextmanager
def kill_node(_, node):
    node.stop()
    yield


@contextlib.contextmanager
def stop_node(_, node):
    node.stop(signal.SIGTERM)
    yield


@contextlib.contextmanager
def kill_postgres(_, node):
    if server := node.postmaster():
        signal_all([random.choice([server, server, *children_of(server)[-1:]])], signal.SIGKILL)
    yield


@contextlib.contextmanager
def pause_node(_, node):
    node.process.send_signal(signal.SIGSTOP)
    yield
    node.process.send_signal(signal.SIGCONT)


@contextlib.contextmanager
def pause_postgres(_, node):
    with paused(node.servers()):
        yield


@contextlib.contextmanager
def hang_postgres(_, node):
    """All processes, or only the one that takes connections."""
    with paused(node.servers()[: random.choice([1, None])]):
        require(lambda: node.page("/sql") != "ready, primary\n", "the node notices that its primary hangs")
        yield


@contextlib.contextmanager
def stall_disk(_, node):
    with node.stalled_disk():
        yield


@contextlib.contextmanager
def quick_handovers(cluster, _):
    for node in random.sample(cluster.nodes, 3):
        node.seshat("transfer-leader", node.id, "--timeout", 2)
    yield


def replace_disk(cluster, bank, node):
    """SQL must return without the node. Then a new one takes its place."""
    node.lose_disk()
    bank.await_commit(time.monotonic())
    other = next(filter(Node.runs, cluster.nodes))
    require(lambda: other.seshat("leave", node.id, "--force").returncode == 0, "the lost node is removed", 120)
    new = cluster.join(instead_of=node)
    require(lambda: other.seshat("members").stdout.count("active") == 3, "three nodes vote", 300)
    require(lambda: new.page("/ready"), "it votes in all groups", 300)  # these follow the list of members


@contextlib.contextmanager
def cut_off(cluster, node):
    cluster.cut_off(node)
    yield
    cluster.cut_off(None)


@contextlib.contextmanager
def fill_disk(_, node):
    filler = node.fill_disk(random.choice([0, -1000]))  # perhaps also the blocks for root
    yield
    filler.unlink()


@contextlib.contextmanager
def kill_all(cluster, _):
    for node in cluster.nodes:
        node.process.kill()
    for node in cluster.nodes:
        node.process.wait()
    yield


def run(seconds, seed, size_mb):
    """The faults take turns. Most hit the primary, and some hit a cluster that has not recovered from the last one."""
    faults = [kill_node, kill_postgres, pause_node, quick_handovers, kill_node, cut_off, hang_postgres, kill_all, pause_postgres, stop_node]
    print(f"  seed {seed}" + ("" if can_mount() else "; only root can test full and stalled disks"))
    chance, counts, outages = random.Random(seed), collections.Counter(), collections.defaultdict(list)
    with Cluster(3, SETTINGS, disk_mb=(2000 + 3 * size_mb) * can_mount()) as cluster:
        bank, ends_at, is_healthy = Bank(cluster, size_mb), time.monotonic() + seconds, True
        for fault in itertools.cycle(faults + [fill_disk, stall_disk] * can_mount()):
            if time.monotonic() > ends_at:
                break
            primary = cluster.primary()
            victim = primary if chance.random() < 0.7 else chance.choice(cluster.nodes)
            counts[fault.__name__] += 1
            began_at = time.monotonic()
            with fault(cluster, victim):
                if fault in (kill_node, hang_postgres, stall_disk) and victim is primary and is_healthy:
                    outages[fault.__name__].append(time.monotonic() - began_at + bank.await_commit(time.monotonic()))
                    if (outage_s := outages[fault.__name__][-1]) > LONGEST_OUTAGE_S:
                        print(f"  no commit for {outage_s:.1f} s after {fault.__name__} on node {victim.id}")
                        print(*(node.end_of_log() for node in cluster.nodes), sep="\n", flush=True)
                time.sleep(chance.uniform(0, 3))  # how long the fault lasts
            for node in itertools.filterfalse(Node.runs, cluster.nodes):
                assert fault is fill_disk or node.process.returncode in (0, -signal.SIGKILL), f"node {node.id} has crashed"
                node.start()
                require(node.status, f"node {node.id} answers")
            if chance.random() < 0.15:  # before the cluster has recovered
                counts["lost_disk"] += 1
                time.sleep(chance.uniform(0, 2))
                replace_disk(cluster, bank, chance.choice(cluster.nodes))
            bank.await_commit(time.monotonic())
            is_healthy = chance.random() < 0.7
            if is_healthy:
                cluster.await_healthy(300)
        bank.stop()
        bank.check()
        logs = "".join(log.read_text(errors="replace") for log in cluster.directory.glob("*.log"))
    print("  faults: " + ", ".join(f"{count} {name}" for name, count in counts.items()))
    print(f"  {logs.count('state=rewinding')} rewinds, of which {logs.count('be rewound')} failed; {logs.count('state=cloning')} clones")
    for name, times in outages.items():
        print(f"  {name} on the primary's node until the next commit, {len(times)} times: "
              f"median {statistics.median(times):.2f} s, longest {max(times):.2f} s")  # fmt: skip
    assert all(max(times) < LONGEST_OUTAGE_S for times in outages.values())


@pytest.mark.long
@pytest.mark.alone
def test_a_bank_loses_no_commit_under_faults(options):
    run(options.seconds or 1200, options.seed or random.randrange(1 << 32), options.mb or 1000)

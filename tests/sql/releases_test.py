"""Data, backups and nodes of releases since 1.0.0, with shards, SQL and users (tests/compat/README.md)."""

import contextlib
import hashlib
import itertools
import os
import shlex
import signal
import subprocess
import threading
from pathlib import Path

import psycopg2
import pytest
from nodes import newest_cluster_version
from resp import Connection, plain

from ..feed.conftest import Archiver, await_archive
from .basics_test import contains, refusal, same
from .cluster import ADMIN, HOST, SESHAT, WITH_ADMIN, Cluster, postgres_dir, require
from .copies_test import CALM, Writer, restart
from .users_test import PASSWORD

LAST_RELEASE = os.environ.get("SESHAT_LAST_RELEASE")
needs_last_release = pytest.mark.skipif(not LAST_RELEASE, reason="run it with `make upgrade-test`")
COMPAT = Path(__file__).resolve().parents[1] / "compat"
RELEASES = ["1.0.0", "1.1.0", "1.2.0", "2.0.0"]
UPGRADED_RELEASES = RELEASES[2:]  # this program starts on their data
BACKUPS_WITH_SQL = RELEASES[:2]  # SQL adds 7 MB, so add a release only if it changes that part of the format
SEPARATE = b"a string with a row of its own" * 200
YEAR_2200 = 7258118400
LARGE = range(2000)  # a collection of this size has a row for each element
LIBRARY = "#!lua name=kept\nredis.register_function('answer', function() return 42 end)"

# A write, a read, and its reply. The archives contain these writes, so never change them.
KEYS = [
    (f"SET string text EXAT {YEAR_2200}", "EXPIRETIME string", YEAR_2200),
    ("MSET " + " ".join(f"key:{n} {n}" for n in range(200)), "MGET " + " ".join(f"key:{n}" for n in range(200)),
     [str(n) for n in range(200)]),
    ("HSET hash a 1 b 2", "HMGET hash a b", ["1", "2"]),
    (f"HEXPIREAT hash {YEAR_2200} FIELDS 1 a", "HEXPIRETIME hash FIELDS 2 a b", [YEAR_2200, -1]),
    ("RPUSH list a b", "LRANGE list 0 -1", ["a", "b"]),
    ("SADD set a b", "SMISMEMBER set a b c", [1, 1, 0]),
    ("ZADD sorted 2 a 1 b", "ZRANGE sorted 0 -1", ["b", "a"]),
    ("HSET large-hash " + " ".join(f"{n} {n}" for n in LARGE), "HGET large-hash 1999", "1999"),
    ("RPUSH large-list " + " ".join(map(str, LARGE)), "LINDEX large-list 1500", "1500"),
    ("SADD large-set " + " ".join(map(str, LARGE)), "SISMEMBER large-set 1500", 1),
    ("ZADD large-sorted " + " ".join(f"{n} {n}" for n in LARGE), "ZRANK large-sorted 1500", 1500),
    ("XADD stream 1-1 a 1", "XRANGE stream - +", [["1-1", ["a", "1"]]]),
    ("XGROUP CREATE stream workers 0", "XLEN stream", 1),
    ("XREADGROUP GROUP workers ann STREAMS stream >", "XPENDING stream workers", [1, "1-1", "1-1", [["ann", "1"]]]),
    ("PFADD visitors a b c", "PFCOUNT visitors", 3),
    (f'FUNCTION LOAD "{LIBRARY}"', "FCALL answer 1 string", 42),
    ("SELECT 3", "SELECT 3", "OK"),
    ("SET string three", "GET string", "three"),
]  # fmt: skip
# The same, since 2.0.
RULES = [
    ("SESHAT.BUDGET SET 3 1mb noeviction", "SESHAT.BUDGET LIST", [[3, 1 << 20, "noeviction"]]),
    ("SESHAT.EVENTS SET 3 ended g 100", "SESHAT.EVENTS LIST", [[3, "ended", "g", 100]]),
    ("SELECT 3", "SELECT 3", "OK"),
    ("SET deleted 1", "EXISTS deleted", 0),
    ("DEL deleted", "XLEN ended", 1),
]


def replies(node, commands):
    require(lambda: node.page("/ready"), "the node is ready")
    with contextlib.closing(Connection(node.port)) as connection:
        connection.call("SESHAT.FORWARD")
        return [connection.call(*shlex.split(command)) for command in commands]


def done(process):
    assert process.returncode == 0, process.stdout + process.stderr


def fill(node):
    """The keys are written to two shards, and some of them move to two more."""
    same([reply for reply in replies(node, [write for write, _, _ in KEYS]) if reply[0] == "-"], [])
    same(node.redis("ACL", "SETUSER", "ann", "on", ">secret", "~*", "+get"), b"OK")
    node.sql("CREATE TABLE kept AS SELECT generate_series(1, 100) id", "SELECT seshat.at_commit('INCR', 'commits')")
    done(node.seshat("reshard", 4))


def check_keys(node):
    same([plain(reply) for reply in replies(node, [read for _, read, _ in KEYS])], [reply for _, _, reply in KEYS])
    same(len(node.redis("SESHAT.SHARDS")), 4)


def check_rules(node):
    same([plain(reply) for reply in replies(node, [read for _, read, _ in RULES])], [reply for _, _, reply in RULES])


def check(cluster):
    node = cluster.await_healthy()
    check_keys(node)
    same(node.sql("SELECT sum(id) FROM kept"), [(5050,)])
    node.sql("CREATE DATABASE fresh TEMPLATE template0")
    for database in ("app", "fresh", "postgres"):
        contains(refusal(node, "SELECT pg_logical_emit_message(false, '', '')", dbname=database), "permission denied")
    same(node.sql("SELECT seshat.at_commit('INCR', 'commits')", "SELECT seshat.get('commits')"), [("2",)])
    return node


def keep_data():
    """Writes the data of this release after kill -9, a backup, and an archive of the feed, to tests/compat."""
    version = subprocess.check_output([SESHAT, "--version"], text=True).split()[1]
    archive = COMPAT / f"{version}.tar.xz"
    assert not archive.exists(), f"{archive} exists, and the archive of a release is never replaced"
    with Cluster(1, {"cluster.shards": 2}) as cluster:
        node = cluster.await_healthy()
        fill(node)
        same(node.redis("SETRANGE", "paged", 50_000, "end"), 50_003)
        same(node.redis("SET", "separate", SEPARATE), b"OK")
        same(node.redis("CONFIG", "SET", "notify-keyspace-events", "xE"), b"OK")
        with Archiver(cluster.directory, [node], "--without-sql", to=node.disk / "archive"):  # only its feed has the rules
            same([reply for reply in replies(node, [write for write, _, _ in RULES]) if reply[0] == "-"], [])
            await_archive(node, lambda: None)
        done(node.seshat("compact"))  # writes a blob file
        same(node.redis("SET", "unflushed", SEPARATE), b"OK")
        done(node.seshat("backup", node.disk / "backup", "--without-sql"))
        servers = node.servers()
        node.kill()
        require(lambda: not any(Path(f"/proc/{pid}/cwd").exists() for pid in servers), "PostgreSQL has ended")
        subprocess.run(["tar", "-C", node.disk, "--sparse", "--exclude=LOG*", "-I", "xz --lzma2=preset=6,dict=192MiB",
                        "-cf", archive, "."], check=True)  # fmt: skip


def unpack(release, node):
    """Returns whether the PostgreSQL of this machine can read the SQL database."""
    subprocess.run(["tar", "-C", node.disk, "-xf", COMPAT / f"{release}.tar.xz"], check=True)
    major = (node.data / "sql/data/PG_VERSION").read_text().strip()
    return f"(PostgreSQL) {major}." in subprocess.check_output([postgres_dir() / "postgres", "--version"], text=True)


def restore(node, has_sql, source="backup", *flags):
    node.lose_disk()
    done(subprocess.run([SESHAT, "restore", node.disk / source, "--data-dir", node.data, *flags, *["--without-sql"] * (not has_sql)],
                        capture_output=True, text=True, check=False))  # fmt: skip
    node.start()


def check_refused(node, release):
    def files():
        return {path: hashlib.sha1(path.read_bytes()).digest() for path in node.data.rglob("*") if path.is_file()}

    before = files()
    same(node.start().process.wait(60), 1)
    contains(node.log.read_text(), f"it was written by seshat {release}. This release upgrades only from 1.2")
    same(files(), before)


@pytest.mark.parametrize("release", [pytest.param(each, marks=[pytest.mark.nightly] * (each != "1.2.0")) for each in RELEASES])
def test_data_of_releases(release):
    """the backup of each release has all its keys, shards and tables, and so has the data of the last release"""
    with Cluster(1, starts=False) as cluster:
        node = cluster.nodes[0]
        has_sql = node.settings["sql.enabled"] = unpack(release, node)
        cluster.write_configs()
        if release not in UPGRADED_RELEASES:
            check_refused(node, release)
        for is_restored in [False, True] if release in UPGRADED_RELEASES else [True]:
            has_tables = has_sql and (not is_restored or release in BACKUPS_WITH_SQL)
            restore(node, has_tables) if is_restored else node.start()
            check(cluster) if has_tables else check_keys(node)
            if release in RELEASES[2:]:
                same([node.redis("GET", key) for key in ("separate", "unflushed")], [SEPARATE] * 2)
                if not is_restored:
                    same(plain(replies(node, ["CONFIG GET notify-keyspace-events"])[0])[1], "xE")
            if release != "1.0.0":
                same(node.redis("GET", "paged"), bytes(50_000) + b"end")
            if release != "1.0.0":  # a backup of 1.0 has no users
                same(node.redis("AUTH", "ann", "secret"), b"OK")
            if release in RELEASES[3:]:
                check_rules(node)
        if release in RELEASES[3:]:
            restore(node, False, "archive", "--until", "latest")
            check_keys(node)
            check_rules(node)
    if not has_sql:
        print(f"    only the keys of {release} were checked: its tables need another major version of PostgreSQL")


@pytest.mark.long
@needs_last_release
@pytest.mark.parametrize("release", [release for release in RELEASES if release not in UPGRADED_RELEASES])
def test_older_data_is_upgraded_in_two_steps(release):
    with Cluster(1, starts=False) as cluster:
        node = cluster.nodes[0]
        has_sql = node.settings["sql.enabled"] = unpack(release, node)
        cluster.write_configs()
        for program, version in (LAST_RELEASE, "1.2"), (SESHAT, newest_cluster_version()):
            node.command[0] = program
            restart(node) if node.runs() else node.start()
            require(lambda version=version: versions_of(cluster) == {version}, "the version has risen")
        check(cluster) if has_sql else check_keys(node)


def versions_of(cluster):
    with contextlib.suppress(OSError):
        return {node.redis("INFO", "raft").split(b"raft_cluster_version:")[1].split()[0].decode() for node in cluster.nodes}
    return set()


class Counters(threading.Thread):
    """Increments keys of all shards in one transaction, through each node in turn. Use it with `with`."""

    KEYS = tuple(f"counter:{n}" for n in range(12))

    def __init__(self, cluster):
        super().__init__(daemon=True)
        self.cluster, self.stops, self.attempts, self.results = cluster, threading.Event(), 0, []

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, error, *_):
        self.stops.set()
        self.join(60)
        if error:
            return
        self.results.append([int(plain(value)) + 1 for value in self.cluster.nodes[0].redis("MGET", *self.KEYS)])
        same([result for result in self.results if len(set(result)) != 1], [])  # each transaction was atomic
        counts = [result[0] for result in self.results]
        same(counts, sorted(set(counts)))  # none was lost
        assert counts[-1] - 1 <= self.attempts, "a transaction ran twice"

    def run(self):
        while not self.stops.wait(0.01):
            for node in self.cluster.nodes:
                with contextlib.suppress(OSError), contextlib.closing(Connection(node.port)) as client:
                    for command in ["SESHAT.FORWARD"], ["MULTI"], *(["INCR", key] for key in self.KEYS):
                        client.call(*command)
                    self.attempts += 1
                    if (reply := client.call("EXEC"))[0] == "*":
                        self.results.append(plain(reply))

    def await_commit(self):
        count = len(self.results)
        require(lambda: len(self.results) > count + 20, "transactions continue")


@pytest.mark.long
@pytest.mark.alone
@needs_last_release
def test_upgrade(start_cluster):
    """three nodes of the last release with shards and SQL are upgraded under load, go back while the version is held, and are upgraded again"""
    cluster = start_cluster(3, {**CALM, "cluster.shards": 2}, starts=False)
    for node in cluster.nodes:
        node.command[0] = LAST_RELEASE
        node.start()
    fill(cluster.await_healthy())
    with Writer(cluster) as writer, Counters(cluster) as counters:
        for program, holds, version in (SESHAT, True, "1.2"), (LAST_RELEASE, False, "1.2"), (SESHAT, False, newest_cluster_version()):
            for node in cluster.nodes:
                node.command = [program, "--config", node.config, *["--cluster.auto_upgrade=false"] * holds]
                restart(node)
                writer.await_commit()
                counters.await_commit()
                check_keys(node)
            require(lambda version=version: versions_of(cluster) == {version}, f"the cluster's version is {version}")
        writer.await_commit()
        counters.await_commit()
        node.stop(signal.SIGTERM)
        node.command[0] = LAST_RELEASE
        same(node.start().process.wait(60), 1)  # the way back is closed
        node.command[0] = SESHAT
        node.start()
    same(check(cluster).redis("AUTH", "ann", "secret"), b"OK")


def make_old_roles(node):
    """Returns the names of all roles that have the password."""
    for words in ("user app", "user shop", "user gone", "reader report shop", "operator ops", "group staff", "member app staff on",
                  "extension earthdistance shop"):  # fmt: skip
        done(subprocess.run([LAST_RELEASE, "sql", *words.split(), "--addr", f"{HOST}:{node.port}"], env={"PGPASSWORD": PASSWORD},
                            capture_output=True, text=True, check=False))  # fmt: skip
    login = lambda user, dbname=None: {"user": user, "dbname": dbname or user, "password": PASSWORD}  # noqa: E731
    node.sql("CREATE TABLE places AS SELECT ll_to_earth(1, 2)", "CREATE DATABASE shared", "GRANT CONNECT ON DATABASE shared TO staff", **login("shop"))
    [(stand_in,)] = node.sql("SET ROLE NONE", f"ALTER ROLE SESSION_USER PASSWORD '{PASSWORD}'", "SELECT session_user", **login("ops", "shop"))
    # From version 16 on:
    node.try_sql(f"CREATE USER helper PASSWORD '{PASSWORD}'", **login("shop"))
    node.try_sql(f"CREATE USER stray PASSWORD '{PASSWORD}'", **login("gone"))
    node.try_sql("CREATE ROLE middle CREATEROLE", "GRANT middle TO shop", "SET ROLE middle", f"CREATE USER orphan PASSWORD '{PASSWORD}'",
                 "CREATE ROLE postgres", "RESET ROLE", "DROP ROLE middle", **login("shop"))  # fmt: skip
    node.superuser("ALTER ROLE gone NOLOGIN")
    return ["app", "shop", "gone", "report", "ops", "helper", "stray", "orphan", "web", stand_in]


def allowed(node, users):
    """What each user can do in each database."""
    statements = ("SELECT", "TABLE public.places", "BEGIN READ WRITE; DELETE FROM public.places; ROLLBACK; SELECT", "SELECT seshat.get('k')",
                  "TABLE pg_authid", "SET ROLE shop; SELECT")  # fmt: skip
    found = set()
    for user, database in itertools.product(users, ("postgres", "template1", "app", "shop", "shared", "site", "later")):
        with contextlib.suppress(psycopg2.Error), contextlib.closing(node.connect(user=user, dbname=database, password=PASSWORD)) as client:
            for statement in statements:
                with contextlib.suppress(psycopg2.Error):
                    client.cursor().execute(statement)
                    found.add((user, database, statement))
                client.cursor().execute("ROLLBACK")
    return found


@pytest.mark.long
@needs_last_release
@pytest.mark.parametrize("has_administrator", [False, True])
def test_users_of_the_last_release(start_cluster, has_administrator):
    """after the upgrade and on the way back, each role can do what it could before, but an operator only in `postgres`"""
    cluster = start_cluster(1, starts=False)
    node = cluster.nodes[0]
    node.command[0] = LAST_RELEASE
    node.start()
    users = make_old_roles(cluster.primary())

    def run(program, *flags, **settings):
        node.settings.update(settings)
        cluster.write_configs()
        node.command = [program, "--config", node.config, *flags]
        restart(node)
        cluster.primary()

    if has_administrator:
        run(LAST_RELEASE, **WITH_ADMIN)
        node.sql(f"CREATE USER web PASSWORD '{PASSWORD}'", "CREATE DATABASE site", **ADMIN)
    before = allowed(node, users)
    assert {("report", "shop", "TABLE public.places"), ("app", "shared", "SELECT"), ("ops", "shop", "SELECT")} <= before
    expected = {each for each in before if each[0] != "ops" or each[1] == "postgres"}
    for program, flags, rights in (SESHAT, ["--cluster.auto_upgrade=false"], expected), (LAST_RELEASE, [], before), (SESHAT, [], expected):
        run(program, *flags)
        same(allowed(node, users), rights)
    node.sql("CREATE DATABASE later", user="shop", dbname="shop", password=PASSWORD)
    run(SESHAT, **WITH_ADMIN)
    same({each[:2] for each in allowed(node, users) ^ expected}, {("shop", "later")})
    contains(refusal(node, "CREATE ROLE another", user="shop", dbname="shop", password=PASSWORD), "permission denied")
    node.sql("REVOKE seshat_operator FROM ops", **ADMIN)
    node.sql("SELECT", user="ops", dbname="template1", password=PASSWORD)
    repairs = [line.split("repaired")[1] for line in node.log.read_text().splitlines() if "repaired" in line]
    same(sorted(repairs), sorted({each for each in repairs if "the schema" in each}))  # its tables change their owner, once


if __name__ == "__main__":
    keep_data()

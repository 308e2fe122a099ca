"""Budgets, quotas and event streams in real clusters (docs/budgets.md)."""

import re
import shlex
import subprocess
import urllib.request
from pathlib import Path

from backups import done, refused, seshat
from nodes import HOST, Node, Process, ask, await_writer
from ports import free_port
from resp import OK, Connection
from waiting import eventually

from ..redis.servers import redis_executable
from .conftest import Database

MB = 1 << 20


def test_a_cache_keeps_what_a_follower_reads_and_no_other_database_loses_a_key(start_cluster):
    cluster = start_cluster(3, "--cluster.budgets=1=1mb:allkeys-lru")
    leader = cluster.leader()
    follower = next(node for node in cluster.running() if node is not leader)
    cache, reader, queue = cluster.database(1, leader), cluster.database(1, follower), cluster.database(2, follower)
    assert eventually(lambda: reader("CONFIG", "GET", "maxmemory-policy") == ["maxmemory-policy", "allkeys-lru"])
    assert [each.info("memory")["maxmemory_policy"] for each in (reader, queue)] == ["allkeys-lru", "noeviction"]
    queue.fill("job", 2000)
    cache.fill("hot", 10)
    hot = [f"hot{i}" for i in range(10)]
    cache.fill("old", 800)
    idle = cluster.database(3, leader)
    idle("SET", "clock", 1, "PX", 1500)  # the reads below must be later than the writes by the resolution of shared reads
    assert eventually(lambda: reader("MGET", *hot) and not idle("EXISTS", "clock"))

    cache.fill("new", 600)
    assert eventually(lambda: cache.used() <= MB)
    assert cache("EXISTS", *hot) == 10 and cache.used() > 0.9 * MB and queue("DBSIZE") == 2000
    evicted = 1410 - cache("DBSIZE")
    assert cache.info("stats")["evicted_keys"] == str(evicted)
    with urllib.request.urlopen(f"http://{HOST}:{leader.http_port}/metrics") as page:
        assert f'seshat_evicted_keys_total{{db="1"}} {evicted}\n' in page.read().decode()


def test_a_budget_counts_old_keys_and_follows_them_through_moves(start_cluster):
    cluster = start_cluster(1)
    node = cluster.nodes[1]
    databases = [cluster.database(0), cluster.database(1)]
    for database in databases:
        database.fill("k", 3000, 100)
        database("RPUSH", "list", *["e" * 1000] * 500)
        database("SESHAT.BUDGET", "SET", database.number, "2mb", "noeviction")
    size = sum(40 + len(f"k{i}") + 100 for i in range(3000)) + 40 + 4 + 500 * 1002
    assert eventually(lambda: [each.used() for each in databases] == [size, size])

    done(node.seshat("reshard", 3, "--force"))
    assert [each.used() for each in databases] == [size, size]
    for database in databases:
        database("SESHAT.BUDGET", "DEL", database.number)
        database("SESHAT.BUDGET", "SET", database.number, "2mb", "allkeys-lru")
        database.fill("more", 5000)
        assert eventually(lambda: database.used() <= 2 * MB) and database.used() > 1.4 * MB
        database("FLUSHDB")
        assert database.used() == 0
    assert "split over shards" in databases[0].error_of("SESHAT.EVENTS", "SET", 0, "events", "x", 100)


def test_a_backup_keeps_the_rules_and_no_restore_turns_a_queue_into_a_cache(start_cluster, folder, cleanup):
    cluster = start_cluster(1)
    queue = cluster.database(2)
    queue.fill("job", 100)
    queue("SESHAT.BUDGET", "SET", 2, "16kb", "noeviction")
    queue("SESHAT.EVENTS", "SET", 2, "events", "xg", 1000)
    assert eventually(lambda: queue.used() > 100_000)
    assert queue.error_of("LPUSH", "jobs", "one more").startswith("OOM ")
    assert queue.info("memory")["budget_db2"].endswith("refusals=1")
    done(cluster.nodes[1].seshat("backup", folder / "backup"))

    done(seshat("restore", folder / "backup", "--data-dir", folder / "node-1"))
    node = cleanup.enter_context(Node(1, folder, "--cluster.budgets=2=16kb:allkeys-lru,3=1mb:allkeys-lru"))
    restored = Database(await_writer([node]), 2)
    assert eventually(lambda: "ignores cluster.budgets" in node.log.read_text())
    assert restored("SESHAT.BUDGET", "LIST") == [[2, 16384, "noeviction"]] and restored("DBSIZE") == 100
    assert restored("SESHAT.EVENTS", "LIST") == [[2, "events", "gx", 1000]]

    restored("FLUSHDB")
    restored("SESHAT.BUDGET", "DEL", 2)
    restored("SESHAT.BUDGET", "SET", 2, "16kb", "allkeys-lru")
    assert "could evict these keys" in refused(seshat("restore", folder / "backup", "--into", f"{HOST}:{node.port}"))
    restored("ACL", "SETUSER", "default", "-config")
    assert "could evict these keys" in refused(seshat("restore", folder / "backup", "--into", f"{HOST}:{node.port}"))
    assert restored("DBSIZE") == 0


def test_only_a_user_with_allow_oom_fills_the_reserve_of_a_quota(start_cluster):
    cluster = start_cluster(3, "--applications")
    leader = cluster.await_writer()
    cluster.await_newest_version()
    port = next(node.port for node in cluster.running() if node is not leader)
    producer, worker = Connection(port), Connection(port)
    assert producer.call("SESHAT.BUDGET", "SET", 0, 100_000, "noeviction") == OK
    assert producer.call("ACL", "SETUSER", "worker", "on", ">w", "~*", "+@all", "allow-oom") == OK
    assert worker.call("AUTH", "worker", "w") == OK

    def accepted(client, prefix):
        replies = [client.call("SET", f"{prefix}{i}", "j" * 10_000) for i in range(30)]
        assert replies[-1][1].startswith(b"OOM")
        return replies.count(OK)

    assert (accepted(producer, "new"), accepted(worker, "retry")) == (10, 10)
    assert producer.call("DEL", "retry0", "retry1", "retry2") == (":", 3)
    assert worker.call("EVAL", "return redis.call('zadd', KEYS[1], 1, 'job')", 1, "dead") == (":", 1)
    assert producer.call("ACL", "SETUSER", "worker", "deny-oom") == OK
    assert worker.call("ZADD", "dead", 2, "other")[1].startswith(b"OOM")


def test_a_wrong_budget_in_the_settings_is_explained(folder):
    node = Node(1, folder, "--cluster.budgets=1=2:allkeys-lru")
    result = subprocess.run(node.command, capture_output=True, text=True, check=False, timeout=30)
    assert result.returncode != 0 and "cluster.budgets" in result.stderr and "write it as 500mb or 2gb" in result.stderr


def test_the_recipe_works_as_shown(start_cluster):
    port = start_cluster(1).nodes[1].port
    page = (Path(__file__).parents[2] / "docs/recipes/cache-and-queue.md").read_text()
    steps = re.findall(r"^\$ redis-cli (.*)\n((?:[^$`].*\n)+)", page, re.MULTILINE)
    for words, shown in steps:
        printed = subprocess.check_output(["redis-cli", "--no-raw", "-p", str(port), *shlex.split(words)], text=True)
        assert re.sub(r"\d{13}", "TIME", printed) == re.sub(r"\d{13}", "TIME", shown), words
    assert len(steps) == 8


def test_verify_compares_only_keys(start_cluster):
    """A backup also has records for budgets, and a special one for a string that is mostly zeros."""
    source, target = (start_cluster(1).database(0) for _ in range(2))
    for database in source, target:
        database("SETBIT", "sparse", 400_000, 1)
    target("SESHAT.BUDGET", "SET", 1, "2000000", "allkeys-lru")
    target("SESHAT.EVENTS", "SET", 1, "ended", "x", 1000)
    command = ["import", f"redis://{HOST}:{source.port}", "--verify", "--into", f"{HOST}:{target.port}"]
    done(seshat(*command))
    target("SETBIT", "sparse", 7, 1)
    assert '"sparse" has another value' in refused(seshat(*command))


def test_a_backup_with_rules_for_a_high_database_restores(start_cluster, folder):
    cluster = start_cluster(1, "--client.databases=32", "--cluster.shards=3")
    queue = cluster.database(20)
    queue("SESHAT.BUDGET", "SET", 20, "1mb", "noeviction")
    queue("SESHAT.EVENTS", "SET", 20, "events", "x", 1000)
    done(cluster.running()[0].seshat("backup", folder / "backup"))
    done(seshat("restore", folder / "backup", "--data-dir", folder / "restored"))


def test_a_backup_restores_if_a_client_has_overwritten_the_event_stream(start_cluster, folder):
    cluster = start_cluster(1)
    cluster.database(3).pipeline([("SESHAT.EVENTS", "SET", 3, "ended", "x", 1000), ("SET", "ended", "yes")])
    done(cluster.running()[0].seshat("backup", folder / "backup"))
    done(seshat("restore", folder / "backup", "--data-dir", folder / "restored"))


def test_a_restore_into_a_running_cluster_keeps_its_event_stream(start_cluster, folder):
    cluster = start_cluster(1)
    sessions = cluster.database(3)
    sessions.pipeline([("SESHAT.EVENTS", "SET", 3, "ended", "g", 1000), ("SET", "a", 1), ("DEL", "a"), ("XADD", "jobs", "1-1", "n", 1)])
    done(cluster.running()[0].seshat("backup", folder / "backup"))
    sessions("DEL", "jobs")
    restore = seshat("restore", folder / "backup", "--into", f"{HOST}:{sessions.port}", "--force")
    assert restore.returncode == 0 and "is left out" in restore.stderr
    assert [fields[3] for _, fields in sessions("XRANGE", "ended", "-", "+", "COUNT", 2)] == ["a", "jobs"] and sessions("XLEN", "jobs") == 1


def test_a_list_with_the_name_of_the_event_stream_is_evicted(start_cluster):
    cache = start_cluster(1).database(1)
    cache.pipeline([("SESHAT.BUDGET", "SET", 1, "100kb", "allkeys-lru"), ("SESHAT.EVENTS", "SET", 1, "ended", "x", 10)])
    cache("RPUSH", "ended", *["v" * 1000] * 300)
    assert eventually(lambda: cache("EXISTS", "ended") == 0)


def test_follow_refuses_a_cache_for_a_database_that_is_still_empty(start_cluster, folder):
    target, port = start_cluster(1).database(2), free_port()
    target("SESHAT.BUDGET", "SET", 2, "1mb", "allkeys-lru")
    options = ["--port", port, "--bind", HOST, "--dir", folder, "--save", "", "--repl-diskless-sync-delay", 0]
    with Process(["redis-server", *options], folder / "redis.log", executable=redis_executable()):
        assert eventually(lambda: ask(port, "PING"))
        assert "could evict" in refused(seshat("import", f"redis://{HOST}:{port}", "--into", f"{HOST}:{target.port}", "--follow"))


def test_allow_oom_holds_over_shards(start_cluster):
    keys = start_cluster(1, "--cluster.shards=3").database(0)
    keys("SESHAT.BUDGET", "SET", 0, "90kb", "noeviction")
    keys("MSET", "{a}large", "v" * 35_000, "{b}large", "v" * 35_000)
    assert eventually(lambda: keys.connection.call("MSET", "a", 1, "b", 1) != OK)
    keys("ACL", "SETUSER", "default", "allow-oom")
    keys("MSET", "a", 1, "b", 1)


def test_a_reshard_that_would_move_an_event_stream_is_refused(start_cluster):
    cluster = start_cluster(1)
    done(cluster.running()[0].seshat("move", "--slots", "0-16383", "--to", "new", "--force"))
    cluster.database(0)("SESHAT.EVENTS", "SET", 0, "events", "x", 100)
    assert "event stream" in refused(cluster.running()[0].seshat("reshard", 1, "--force"))

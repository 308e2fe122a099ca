"""Redis and a second cluster follow the feed."""

import shutil
import signal

import pytest
from backups import done, refused, seshat
from nodes import HOST, SESHAT, Process, ask
from resp import Connection, is_error
from waiting import eventually

from .conftest import Standby


def full_copies(cluster):
    return sum(int(cluster.database(0, node).info("replication")["feed_full_copies"]) for node in cluster.running())


def test_redis_follows_through_any_node_without_a_second_copy(start_cluster, start_replica):
    cluster = start_cluster(3)
    keys = cluster.with_feed()
    keys.fill("old", 200)
    leader = cluster.leader()
    first, second = (node for node in cluster.running() if node is not leader)
    replica = start_replica().follow(first)
    replica.await_writes(keys)
    keys("EVAL", "redis.call('select', 3) redis.call('sadd', 's', 1, 2, 3) redis.call('spop', 's') return redis.call('xadd', 'x', '*', 'a', 1)", 0)
    leader.kill()
    keys = cluster.database(0, cluster.await_writer())
    keys("INCRBYFLOAT", "sum", 0.1)
    replica.follow(second).check_equal(keys)
    assert full_copies(cluster) == 1


@pytest.mark.nightly
def test_a_replica_takes_the_new_id_after_each_election(start_cluster, start_replica):
    cluster = start_cluster(3)
    keys = cluster.with_feed()
    replica = start_replica().follow(keys)
    replica.await_writes(keys)
    for _ in range(6):
        old_id = replica.info()["master_replid"]
        done(cluster.leader().seshat("transfer-leader", cluster.leader().id % 3 + 1))
        assert eventually(lambda old_id=old_id: replica.info()["master_replid"] != old_id)
    replica.check_equal(keys)
    assert full_copies(cluster) == 1


@pytest.mark.nightly
def test_copies_notice_that_their_source_was_set_back(start_cluster, start_replica, folder):
    """Redis copies all keys again, and a standby keeps the writes that only it has."""
    cluster, target = start_cluster(1), start_cluster(1).database(0)
    keys, [node] = cluster.with_feed(), cluster.running()
    replica = start_replica().follow(node)

    def restart_and_write(prefix, count, change_disk):
        node.stop(signal.SIGTERM)
        change_disk()
        node.start()
        client = cluster.database(0, cluster.await_writer())
        client.pipeline([("SET", f"{prefix}{n:04}", 1) for n in range(count)])  # as long as a PING, so no offset is inside a command
        return client

    def set_back():
        replica.pause()
        standby.pause()
        shutil.rmtree(node.data)
        shutil.copytree(folder / "old", node.data)

    with Standby(folder, keys, target) as standby:
        standby.await_sync()
        replica.await_writes(keys)
        replica.await_writes(restart_and_write("lost", 50, lambda: shutil.copytree(node.data, folder / "old")))
        assert eventually(lambda: target("GET", "lost0049") == "1")
        assert full_copies(cluster) == 0  # a restart is no reason
        keys = restart_and_write("next", 300, set_back)
        for copy in replica, standby:
            copy.process.send_signal(signal.SIGCONT)
        assert eventually(lambda: full_copies(cluster) == 1)
        replica.check_equal(keys)
        assert eventually(lambda: "was set back" in standby.log.read_text() or standby.check())
        # A new feed does not make the standby forget.
        reports = standby.log.read_text().count("was set back")
        keys("SESHAT.FEED", "DEL")
        assert eventually(lambda: "has no feed" in standby.log.read_text() or standby.check())
        keys("SESHAT.FEED", "SET", "1mb")
        assert eventually(lambda: standby.log.read_text().count("was set back") > reports or standby.check())
        assert (target("GET", "lost0049"), target("GET", "next0299")) == ("1", None)


def test_a_standby_finds_all_nodes_through_a_follower(start_cluster, folder):
    cluster, target = start_cluster(5, "--client.mode=replicated"), start_cluster(1).database(0)
    cluster.with_feed()
    leader = cluster.leader()
    follower = next(node for node in cluster.running() if node is not leader)
    assert eventually(lambda: "feed_replid" in cluster.database(0, follower).info("replication"))
    with Standby(folder, follower, target) as standby:
        standby.await_sync()
        leader.kill()
        follower.kill()
        cluster.database(0, cluster.await_writer())("SET", "later", 1)
        assert eventually(lambda: target("GET", "later") == "1" or standby.check())


def test_a_standby_with_an_event_stream_follows_swapdb(start_cluster, folder):
    source, target = start_cluster(1).with_feed(), start_cluster(1).database(0)
    target("SESHAT.EVENTS", "SET", 3, "ended", "x", 100)
    with Standby(folder, source, target) as standby:
        standby.await_sync()
        source.pipeline([("SELECT", 3), ("SET", "moved", 1), ("SWAPDB", 0, 3)])
        assert eventually(lambda: target("GET", "moved") == "1" or standby.check())


def test_restored_streams_reach_a_replica_without_a_new_copy(start_cluster, start_replica, folder):
    cluster = start_cluster(1)
    keys = cluster.with_feed()
    keys.pipeline([*(("XADD", "s", f"{i}-0", "a", i) for i in range(1, 700)), ("XDEL", "s", 5), ("XGROUP", "CREATE", "s", "g", 0),
                   ("XREADGROUP", "GROUP", "g", "worker", "COUNT", 9, "STREAMS", "s", ">"), ("XGROUP", "CREATE", "empty", "g", "$", "MKSTREAM")])  # fmt: skip
    done(cluster.running()[0].seshat("backup", folder / "backup"))
    replica = start_replica().follow(keys)
    replica.await_writes(keys)
    done(seshat("restore", folder / "backup", "--into", f"{HOST}:{keys.port}", "--force"))
    replica.check_equal(keys)
    assert full_copies(cluster) == 1


def test_a_stopped_replica_is_dropped_and_holds_nothing_back(start_cluster, start_replica):
    cluster = start_cluster(1)
    keys = cluster.with_feed("1mb")
    replica = start_replica().follow(keys)
    replica.await_writes(keys)
    replica.pause()
    keys.fill("k", 1000, 40_000)
    info = keys.info("replication")
    assert int(info["feed_offset"]) - int(info["feed_first_offset"]) < 1.1 * 2**20
    replica.process.send_signal(signal.SIGCONT)
    replica.check_equal(keys)
    assert full_copies(cluster) == 2


def test_a_reshard_ends_the_replication_and_needs_a_new_copy(start_cluster, start_replica):
    cluster = start_cluster(1)
    node = cluster.running()[0]
    assert b"SESHAT.FEED SET" in ask(node.port, "PSYNC", "?", -1)[1]
    keys = cluster.with_feed()
    replica = start_replica().follow(node)
    replica.await_writes(keys)
    done(node.seshat("reshard", 2, "--force"))
    keys.fill("k", 100)
    assert b"one shard" in ask(node.port, "PSYNC", "?", -1)[1]
    assert eventually(lambda: replica.info()["master_link_status"] == "down")
    done(node.seshat("reshard", 1, "--force"))
    replica.check_equal(keys)


def test_a_replica_needs_all_databases_and_keeps_needing_its_rights(start_cluster, start_replica):
    keys = start_cluster(1).with_feed()
    keys("ACL", "SETUSER", "copy", "on", ">secret", "+psync", "+replconf", "+ping", "db=1")
    connection = Connection(keys.port)
    connection.call("AUTH", "copy", "secret")
    assert connection.call("PSYNC", "?", -1)[1].startswith(b"NOPERM")
    keys("ACL", "SETUSER", "copy", "alldbs")
    replica = start_replica(None, "--masteruser", "copy", "--masterauth", "secret").follow(keys)
    replica.await_writes(keys)
    keys("ACL", "SETUSER", "copy", "-psync")
    keys("SET", "private", 1)
    assert eventually(lambda: replica.info()["master_link_status"] == "down") and replica("DBSIZE") == 0


def test_a_standby_shows_only_whole_transactions(start_cluster, folder):
    source, target = start_cluster(1).with_feed(), start_cluster(1).database(0)
    script = "for i = 1, 3000 do redis.call('incr', 'k' .. i) end"  # more commands than a usual batch has
    with Standby(folder, source, target) as standby:
        standby.await_sync()
        source.pipeline([("EVAL", script, 0)] * 10)
        while (counts := target("MGET", "k1", "k3000")) != ["10", "10"]:
            assert counts[0] == counts[1]
            standby.check()


def test_a_standby_copies_again_after_a_gap(start_cluster, folder):
    source, target = start_cluster(1).with_feed(), start_cluster(1).database(0)
    with Standby(folder, source, target) as standby:
        standby.await_sync()
        for shards in 3, 1:
            done(seshat("reshard", shards, "--force", "--addr", f"{HOST}:{source.port}"))
        source("SET", "resharded", 1)
        assert eventually(lambda: target("GET", "resharded") == "1" or standby.check())


def test_a_switch_locks_the_old_cluster_which_can_then_follow_the_new(start_cluster, folder):
    old, new = start_cluster(1).with_feed(), start_cluster(1).with_feed()
    old("SET", "before", 1)
    with Standby(folder, old, new) as standby:
        standby.await_sync()
        old("SET", "last", 1)
        done(seshat(*standby.words, "--finish", "--verify"))
    assert old.error_of("SET", "late", 1).startswith("READONLY") and new("INCR", "last") == 2
    assert old.error_of("FUNCTION", "FLUSH").startswith("READONLY")
    with Standby(folder, new, old, "--force") as standby:
        standby.await_sync()
        done(seshat(*standby.words, "--finish"))
    assert old("INCR", "last") == 3 and is_error(new.connection.call("INCR", "last"))


def test_a_key_that_expires_during_a_switch_has_one_event(start_cluster, folder):
    old, new = start_cluster(1).with_feed(), start_cluster(1).database(0)
    old("SESHAT.EVENTS", "SET", 0, "ended", "x", 10_000)
    with Standby(folder, old, new) as standby:
        standby.await_sync()
        new("SESHAT.EVENTS", "SET", 0, "ended", "x", 10_000)
        old.pipeline([("SET", f"session{i}", 1, "PX", 1 + i) for i in range(2000)])
        done(seshat(*standby.words, "--finish"))
    assert eventually(lambda: new("DBSIZE") == 1)
    assert sorted(fields[3] for _, fields in new("XRANGE", "ended", "-", "+")) == sorted(f"session{i}" for i in range(2000))


def test_a_full_quota_and_a_cache_stop_no_switch(start_cluster, folder):
    old, new = start_cluster(1).with_feed(), start_cluster(1).with_feed()
    old.fill("job", 300)
    old("SESHAT.BUDGET", "SET", 1, "1mb", "allkeys-lru")
    for keys in old, new:
        keys("SESHAT.BUDGET", "SET", 0, "100kb", "noeviction")
    assert eventually(lambda: old.used() > 300_000)
    with Standby(folder, old, new) as standby:
        standby.await_sync()
        done(seshat(*standby.words, "--finish", "--verify"))
    assert new.error_of("SET", "more", 1).startswith("OOM")
    old("SESHAT.BUDGET", "DEL", 1)
    with Standby(folder, new, old, "--force") as standby:
        standby.await_sync()


def test_a_standby_needs_a_feed_and_a_finish_without_it_locks_nothing(start_cluster, folder):
    old, new = start_cluster(1).database(0), start_cluster(1).database(0)
    words = ["import", f"redis://{HOST}:{old.port}", "--into", f"{HOST}:{new.port}"]
    assert "SESHAT.FEED SET" in refused(seshat(*words, "--follow"))
    old("SESHAT.FEED", "SET", "1mb")
    with Standby(folder, old, new) as standby:
        standby.await_sync()
    old("SET", "missed", 1)
    assert "writes are missing" in refused(seshat(*words, "--finish", "--timeout", 1))
    old("SET", "accepted", 1)


def test_the_switch_of_a_second_database_says_how_to_open_the_first(start_cluster, folder):
    old, new = start_cluster(1).with_feed(), start_cluster(1).database(0)

    def words(source, target, database):
        return ["import", f"redis://{HOST}:{source.port}/{database}", "--into", f"{HOST}:{target.port}/{database}"]

    for database in 1, 2:
        with Process([SESHAT, *words(old, new, database), "--follow"], folder / f"follow-{database}.log", cwd=folder) as standby:
            Standby.await_sync(standby)
            if database == 2:
                assert "both sides exchanged" in refused(seshat(*words(old, new, 2), "--finish"))
                done(seshat(*words(new, old, 1), "--finish", "--force"))
            done(seshat(*words(old, new, database), "--finish"))

"""Nodes stop without cutting transactions, and the keys do not depend on SQL."""

import contextlib
import shutil
import signal

import psycopg2
import pytest
from backups import done, refused
from waiting import eventually

from .basics_test import contains, same
from .cluster import require
from .copies_test import CALM, restart
from .users_test import has_ended


def check_stop(node, clients_node):
    """Stops `node` while a client of `clients_node` is in a transaction."""
    with contextlib.closing(clients_node.connect()) as client, contextlib.closing(node.connect()) as idle:
        client.cursor().execute(f"BEGIN; INSERT INTO written VALUES (-{node.id})")
        node.process.send_signal(signal.SIGTERM)
        require(lambda: has_ended(idle), "a session without a transaction ends")
        same((node.page("/sql"), node.page("/keys"), node.try_sql("SELECT")), ("", "", None))
        client.cursor().execute(f"SELECT pg_sleep(0.6), seshat.at_commit('SET', 'stopped', '{node.id}'); COMMIT")
        same(node.process.wait(60), 0)
    node.start()
    require(lambda: node.page("/ready"), "it is back")
    same(node.sql(f"SELECT seshat.get('stopped')::int FROM written WHERE id = -{node.id}"), [(node.id,)])


@pytest.mark.waits
@pytest.mark.nightly
def test_open_transactions_finish(start_cluster):
    """a follower and the primary let a transaction finish"""
    cluster = start_cluster(3, CALM)
    primary, (follower, _) = cluster.await_healthy(), cluster.replicas()
    primary.sql("CREATE TABLE written (id int)")
    check_stop(follower, follower)
    check_stop(primary, follower)


@pytest.mark.long
def test_an_endless_transaction_does_not_keep_a_node_up(start_cluster):
    """and other clients commit while the primary waits for it"""
    cluster = start_cluster(3, CALM)
    primary, (follower, _) = cluster.await_healthy(), cluster.replicas()
    with contextlib.closing(primary.connect()) as client:
        client.cursor().execute("BEGIN")
        primary.process.send_signal(signal.SIGTERM)
        require(lambda: not primary.try_sql("SELECT"), "it refuses new clients")
        follower.sql("CREATE TABLE t ()")
        assert not has_ended(client)
        same(primary.process.wait(30), 0)
        with pytest.raises(psycopg2.OperationalError):
            client.cursor().execute("COMMIT")


@pytest.mark.long
def test_keys_stay_ready_while_postgresql_cannot_start(start_cluster):
    """but one such node stops a rolling restart"""
    cluster = start_cluster(3)
    cluster.await_healthy()
    for node in (nodes := [*cluster.replicas(), cluster.primary()]):
        node.stop()
        node.settings["sql.settings"] = "shared_preload_libraries = missing"
        cluster.write_configs()
        node.start()
        require(lambda node=node: node.page("/keys"), "it serves keys")
        assert node is not nodes[0] or not eventually(lambda node=node: node.page("/ready"), 17)
    require(lambda: all(node.page("/ready") and not node.page("/sql") for node in nodes), "all nodes are ready for keys")


@pytest.mark.long
def test_sql_can_be_given_up(start_cluster):
    """backups need SQL while any node has it; afterwards they count without it, and a node can leave"""
    cluster = start_cluster(3)
    cluster.await_healthy().redis("SET", "key", "value")
    first, file = cluster.nodes[0], cluster.directory / "backup"
    for node in cluster.nodes:
        node.settings["sql.enabled"] = False
        cluster.write_configs()
        restart(node)
        shutil.rmtree(node.data / "sql")
        if node is cluster.nodes[1]:
            contains(refused(first.seshat("backup", file, "--timeout", 5)), "SQL")
    cluster.nodes[2].stop()
    assert "SQL" not in done(first.seshat("backup", file))
    require(lambda: "seshat_last_backup_timestamp_seconds 1" in first.page("/metrics"), "the backup counts")
    done(first.seshat("leave", 3))
    assert "sql" not in done(first.seshat("status"))


@pytest.mark.nightly
def test_a_voter_is_ready_although_the_group_of_sql_cannot_promote_it(start_cluster):
    cluster = start_cluster(1, {"cluster.auto_promote": False})
    first, second = cluster.primary(), cluster.join()
    require(lambda: second.own("state") == "replica", "the new node has a replica")
    first.settings["sql.enabled"] = False
    cluster.write_configs()
    restart(first)
    require(lambda: first.seshat("promote", 2).returncode == 0, "the new node is promoted")
    second.stop(signal.SIGTERM)
    count = second.log.read_text().count("ready for clients")
    second.start()
    require(lambda: second.log.read_text().count("ready for clients") > count, "the new node is ready", 15)
    same(second.seshat("members").stdout.count("active"), 2)

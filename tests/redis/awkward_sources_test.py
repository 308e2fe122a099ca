"""Imports whose source or target changes at a bad moment."""

import os
import signal

import pytest
from nodes import HOST, SESHAT, Process, ask, founders
from ports import free_port
from resp import OK, plain
from waiting import eventually

from ..clients.three_ports import leader_first
from .moves import require
from .several_programs_test import Import, client_of, start_redis  # noqa: F401 (a fixture)

pytestmark = pytest.mark.waits


def finish(move, source):
    ask(source, "CLIENT", "PAUSE", 60000, "WRITE")
    done = move.run("--finish", "--verify")
    assert done.returncode == 0, done.stderr


def test_an_import_begins_after_a_reshard_and_takes_a_large_restore(start_cluster, start_redis, folder, cleanup):
    node, source = start_cluster(1).await_writer(), start_redis()
    ask(node.port, "FLUSHALL")
    node.seshat("reshard", 3, "--force").check_returncode()
    ask(source, "MSET", "a", 1, "b", 2, "c", 3)
    ask(source, "RPUSH", "list", *(os.urandom(10_000) for _ in range(50)))
    move = Import(folder, source, node.port)
    move.follow(cleanup)
    assert ask(source, "RESTORE", "copy", 0, ask(source, "DUMP", "list")[1]) == OK
    finish(move, source)
    assert ask(node.port, "LLEN", "copy") == (":", 50)


def test_failover_of_the_source_does_not_choose_the_import(start_cluster, start_redis, folder, cleanup):
    port, master = start_cluster(1).await_writer().port, start_redis()
    replica, client = start_redis("--replicaof", HOST, master), client_of(master, 0)
    require(lambda: b"state=online" in ask(master, "INFO")[1], "the replica follows")
    Import(folder, master, f"{port}/3").follow(cleanup)
    client.call("INCR", "count")
    assert client.call("WAIT", 2, 1500) == (":", 1)
    assert client.call("FAILOVER") == OK
    require(lambda: ask(replica, "INCR", "count") == (":", 2), "the replica has taken over")
    finish(Import(folder, replica, f"{port}/3"), replica)
    assert plain(client_of(port, 3).call("GET", "count")) == "2"


def test_an_import_leaves_a_standalone_port_that_knows_no_leader(start_cluster, start_redis, folder, cleanup):
    cluster, source = start_cluster(3, "--applications"), start_redis()
    cluster.await_writer()
    first, second, _ = leader_first(list(cluster.nodes.values()))
    require(lambda: len(ask(first.port, "SENTINEL", "REPLICAS", "mymaster")[1]) == 2, "the import can learn of all nodes")
    Import(folder, source, first.port).follow(cleanup)
    (folder / "lonely").mkdir()
    lonely = founders(3, folder / "lonely", "--applications")[0]
    lonely.command = [word.replace(f":{lonely.port}", f":{first.port}") for word in lonely.command]
    first.stop(signal.SIGKILL)
    cleanup.enter_context(lonely)
    require(lambda: ask(first.port, "PING"), "a node without a leader has the old port")
    ask(source, "SET", "after", 1)
    require(lambda: ask(second.port, "GET", "after") == ("$", b"1"), "the write arrives")


def test_a_replica_without_its_master_is_refused(start_cluster, start_redis, folder):
    done = Import(folder, start_redis("--replicaof", HOST, free_port()), f"{start_cluster(1).await_writer().port}/3").run()
    assert done.returncode != 0 and "has lost its master" in done.stderr


@pytest.mark.long
def test_a_copy_fails_if_slots_of_the_source_move(start_cluster, start_redis, folder, cleanup):
    port, buses = start_cluster(1).await_writer().port, [free_port(), free_port()]
    one, other = (start_redis("--cluster-enabled", "yes", "--cluster-port", bus, "--cluster-config-file", f"{bus}.conf") for bus in buses)
    ask(one, "CLUSTER", "ADDSLOTSRANGE", 0, 16382)
    ask(other, "CLUSTER", "ADDSLOTS", 16383)
    ask(one, "CLUSTER", "MEET", HOST, other, buses[1])
    require(lambda: all(b"state:ok" in ask(each, "CLUSTER", "INFO")[1] for each in (one, other)), "it is a cluster")
    ask(one, "EVAL", "for i = 1, 200000 do redis.call('SET', '{a}' .. i, i) end", 1, "a")
    tool = cleanup.enter_context(Process([SESHAT, "import", f"redis://{HOST}:{one}", "--into", f"{HOST}:{port}/3"], folder / "import.log"))
    assert eventually(lambda: b"cmdstat_scan" in ask(one, "INFO", "commandstats")[1], 30, 0.005)
    tool.process.send_signal(signal.SIGSTOP)
    for each in other, one:
        assert ask(each, "CLUSTER", "SETSLOT", 0, "NODE", ask(other, "CLUSTER", "MYID")[1]) == OK
    tool.process.send_signal(signal.SIGCONT)
    assert tool.process.wait(120) != 0 and "slots of the cluster have moved" in tool.log.read_text()

"""Programs move in while others use the cluster, and from servers with Sentinel."""

import subprocess

import pytest
from nodes import HOST, SESHAT, Process, ask
from ports import free_port
from resp import OK, Connection, plain
from waiting import eventually

from .servers import RedisProcess, redis_executable

pytestmark = pytest.mark.waits


@pytest.fixture
def start_redis(folder, cleanup):
    def start(*options):
        port = free_port()
        cleanup.enter_context(RedisProcess(folder, port, "--dbfilename", port, *options))
        assert eventually(lambda: ask(port, "PING"))
        return port

    return start


class Import:
    def __init__(self, folder, source, into):
        self._folder, self._command = folder, [SESHAT, "import", f"redis://{HOST}:{source}", "--into", f"{HOST}:{into}"]

    def run(self, *flags):
        return subprocess.run([*self._command, *flags], cwd=self._folder, capture_output=True, text=True, timeout=60, check=False)

    def follow(self, cleanup, says="safe to switch"):
        tool = cleanup.enter_context(Process([*self._command, "--follow"], self._folder / "follow.log"))
        assert eventually(lambda: tool.check() or says in tool.log.read_text(), 60)


def client_of(port, database):
    client = Connection(port)
    assert client.call("SELECT", database) == OK
    return client


@pytest.mark.parametrize("shards", [1, 3])
def test_a_second_program_moves_in_while_the_first_works(start_cluster, start_redis, folder, cleanup, shards):
    port = start_cluster(1, "--applications", f"--shards={shards}").await_writer().port
    first, second, in_3, in_4 = start_redis(), start_redis(), client_of(port, 3), client_of(port, 4)
    ask(first, "SET", "name", "first")
    Import(folder, first, f"{port}/3").run().check_returncode()
    assert "database 3 is not empty" in Import(folder, second, f"{port}/3").run("--follow").stderr
    move = Import(folder, second, f"{port}/4")
    move.follow(cleanup)
    for command in ("SET", "old", 1), ("FLUSHALL",), ("SET", "name", "second"), ("ZADD", "later", *range(40_000)):
        ask(second, *command)
    assert in_3.call("SET", "brief", 1, "PX", 50) == OK
    assert eventually(lambda: in_3.call("DBSIZE") == (":", 1)), "keys of other databases expire"
    assert plain(in_4.call("SET", "name", "x")).startswith("READONLY") and plain(in_3.call("FLUSHALL")).startswith("READONLY")
    for flags in ["--follow", "--force"], ["--follow"], ["--finish"]:
        assert "database 4 is not finished" in Import(folder, second, port).run(*flags).stderr
    ask(second, "CLIENT", "PAUSE", 60000, "WRITE")
    move.run("--finish", "--verify").check_returncode()
    assert [plain(client.call("GETDEL", "name")) for client in (in_3, in_4)] == ["first", "second"]


def test_an_import_into_one_database_leaves_out_no_other_silently(start_cluster, start_redis, folder):
    port, source = start_cluster(1).await_writer().port, start_redis()
    client_of(source, 1).call("SET", "key", "value")
    assert "also has keys in database 1" in Import(folder, source, f"{port}/3").run().stderr
    Import(folder, f"{source}/1", f"{port}/3").run().check_returncode()
    assert plain(client_of(port, 3).call("GET", "key")) == "value"


def test_a_move_does_not_finish_while_sentinel_could_promote_a_replica(start_cluster, start_redis, folder, cleanup):
    port, master, sentinel = start_cluster(1).await_writer().port, start_redis(), free_port()
    replica = start_redis("--replicaof", HOST, master)
    (folder / "sentinel.conf").write_text(f"bind {HOST}\nport {sentinel}\nsentinel monitor main {HOST} {master} 1\n")
    cleanup.enter_context(Process(["redis-server", folder / "sentinel.conf", "--sentinel"], folder / "sentinel.log", executable=redis_executable()))
    move = Import(folder, master, port)
    move.follow(cleanup, says="replica-priority 0")
    assert "all databases is not finished" in Import(folder, master, f"{port}/3").run("--follow").stderr
    assert "is a Sentinel" in Import(folder, sentinel, port).run().stderr
    ask(master, "CLIENT", "PAUSE", 60000, "WRITE")
    assert "not finished: Sentinel watches" in move.run("--finish").stderr
    ask(replica, "CONFIG", "SET", "replica-priority", 0)
    move.run("--finish").check_returncode()

"""The core alone and a program with an add-on of its own (docs/examples), also in one cluster with `seshat`."""

import contextlib
import os
import signal
import urllib.request
from pathlib import Path

import pytest
from backups import done, seshat
from nodes import HOST, SESHAT, Node, ask, await_writer, founders
from resp import Connection, plain
from waiting import eventually

EXAMPLES = Path(os.environ.get("SESHAT_BUILD", "build/release"), "examples").resolve()
SMALL, THROTTLE = EXAMPLES / "small_server", EXAMPLES / "throttle"
IN_SCRIPT = "return redis.call('INCRBY', KEYS[2], type(redis.pcall('THROTTLE', KEYS[1], 9, 60000)) == 'number' and 100 or 1)"


def use(node, program):
    """Changes the node's program. The core has no setting for HTTP."""
    http = [] if program == SMALL else [f"--admin.http_addr={HOST}:{node.http_port}"]
    node.command = [program, *http, *[flag for flag in node.command[1:] if "admin.http_addr" not in flag]]
    return node


@pytest.fixture
def start(tmp_path):
    """Starts a node for each program."""
    with contextlib.ExitStack() as stack:

        def start_nodes(*programs, flags=()):
            nodes = founders(len(programs), tmp_path, "--client.mode=standalone", *flags)
            for node, program in zip(nodes, programs):
                use(node, program)
                stack.enter_context(node)
            await_writer(nodes)
            return nodes

        yield start_nodes


def call(node, *command):
    return plain(eventually(lambda: (reply := ask(node.port, *command)) and not str(reply[1]).startswith("b'CLUSTERDOWN") and reply, 30))


def restart(node, program, *flags):
    node.stop(signal.SIGTERM)
    node.command = [*[word for word in use(node, program).command if "auto_upgrade" not in str(word)], *flags]
    await_writer([node.start()])


def assert_refused(node, text):
    assert node.process.wait(60) == 1
    assert text in node.log.read_text()


def test_the_core_alone_loses_no_write(start):
    nodes = start(SMALL, SMALL, SMALL)
    commands = [("PING",), ("SET", "a", 1), ("SET", "b", 2), ("DEL", "b"), ("EXISTS", "a", "b")]
    assert [call(nodes[0], *command) for command in commands] == ["PONG", "OK", "OK", 1, 1]
    for command in ("HSET", "h", "f", 1), ("EVAL", "return 1", 0), ("BGSAVE",), ("SESHAT.SQL", "STATUS"):
        assert "unknown command" in call(nodes[0], *command)
    for number, node in enumerate(nodes):
        node.kill()
        other = await_writer([each for each in nodes if each.runs()])
        assert call(other, "INCR", "a") == number + 2
        await_writer([node.start()])


@pytest.mark.parametrize("flag", ["--sql.enabled", "--admin.tls", "--trace.otlp_addr"])
def test_the_core_refuses_the_settings_of_add_ons(tmp_path, flag):
    with use(Node(1, tmp_path, f"{flag}=true"), SMALL) as node:
        assert node.process.wait(60) == 2
        assert f"{flag}: unknown" in node.log.read_text()


def test_a_command_a_setting_and_a_metric(start):
    nodes = start(THROTTLE, THROTTLE, THROTTLE, flags=["--throttle.warn_above=0"])
    for node in nodes:
        assert eventually(lambda node=node: call(node, "THROTTLE", "other", 99, 60_000) in range(99))
    assert [call(node, "THROTTLE", "k", 2, 60_000) for node in nodes] == [1, 0, -1]
    assert call(nodes[0], "EVAL", IN_SCRIPT, 2, "s", "sum") == 100
    assert call(nodes[0], "CONFIG", "GET", "throttle.warn_above") == ["throttle.warn_above", "0"]
    assert call(nodes[0], "ACL", "SETUSER", "ann", "on", ">secret", "~ann:*", "+throttle", "+@transaction") == "OK"
    with contextlib.closing(Connection(nodes[0].port)) as client:
        for command in ("AUTH", "ann", "secret"), ("MULTI",), *[("THROTTLE", "ann:1", 5, 60_000)] * 2:
            client.call(*command)
        assert plain(client.call("EXEC")) == [4, 3]
        assert "NOPERM" in plain(client.call("THROTTLE", "k", 5, 60_000))
    for node in nodes:
        assert eventually(lambda node=node: "THROTTLE refuses many calls" in node.log.read_text())
        assert b"\nthrottle_refusals_total " in urllib.request.urlopen(f"http://{HOST}:{node.http_port}/metrics").read()


def test_seshat_restores_a_user_whose_rules_name_a_foreign_command(start, tmp_path):
    [node] = start(THROTTLE)
    assert eventually(lambda: call(node, "THROTTLE", "k", 2, 60_000) == 1)
    assert call(node, "ACL", "SETUSER", "ann", "on", ">secret", "~*", "+throttle") == "OK"
    done(seshat("backup", tmp_path / "backup", "--addr", f"{HOST}:{node.port}"))
    with_user = use(Node(1, tmp_path, "--client.mode=standalone", data="restored"), THROTTLE)
    done(seshat("restore", tmp_path / "backup", "--data-dir", with_user.data))
    with with_user:
        assert eventually(lambda: call(await_writer([with_user]), "ACL", "DRYRUN", "ann", "THROTTLE", "k", 2, 1) == "OK")


def test_the_first_budgets_do_not_wait_for_other_add_ons(start):
    nodes = start(THROTTLE, THROTTLE, SESHAT, flags=["--cluster.budgets=1=1mb:noeviction"])
    assert eventually(lambda: call(nodes[0], "SESHAT.BUDGET", "LIST") == [[1, 1 << 20, "noeviction"]])


@pytest.mark.parametrize("old, new, name, command", [(SMALL, SESHAT, "types", ("SADD", "k", "a")),
                                                     (SESHAT, THROTTLE, "throttle", ("THROTTLE", "k", 2, 60_000))], ids=["types", "throttle"])  # fmt: skip
def test_a_rolling_upgrade_brings_an_add_on(start, tmp_path, old, new, name, command):
    """its commands wait for the last node, and from then on the old program can neither return nor join"""
    nodes = start(old, old, old)
    for node in nodes[:2]:
        restart(node, new)
        assert f"needs the add-on {name} on all nodes" in call(node, *command)
    restart(nodes[2], new, "--cluster.auto_upgrade=false")
    assert f"needs the add-on {name} on all nodes" in call(nodes[2], *command)
    restart(nodes[2], new)
    assert eventually(lambda: call(nodes[2], *command) == 1)
    nodes[2].stop(signal.SIGTERM)
    assert_refused(use(nodes[2], old).start(), "lacks add-ons that the cluster uses")
    with use(Node(4, tmp_path, "--join", nodes[0].peer_addr), old) as joiner:
        assert_refused(joiner, "lacks add-ons that the cluster uses")
    await_writer([use(nodes[2], new).start()])


def test_an_add_on_waits_for_the_last_founder(tmp_path):
    first, second, third = founders(3, tmp_path, "--client.mode=standalone", program=THROTTLE)
    with first, second:
        assert "needs the add-on throttle" in call(await_writer([first, second]), "THROTTLE", "k", 2, 60_000)
        with third:
            assert eventually(lambda: call(first, "THROTTLE", "k", 2, 60_000) == 1)


def test_the_core_alone_founds_no_cluster_that_release_1_2_could_join(tmp_path):
    with use(Node(1, tmp_path, "--cluster.auto_upgrade=false"), SMALL) as node:
        assert_refused(node, "needs the add-ons of release 1.2")
        node.command.remove("--cluster.auto_upgrade=false")
        await_writer([node.start()])


def test_a_script_sees_the_same_commands_on_all_nodes(start):
    """also when a node applies its entry only after the upgrade"""
    nodes = start(THROTTLE, THROTTLE, SESHAT, flags=["--client.follower_reads=stale"])
    assert eventually(lambda: "needs the add-on" in str(call(nodes[0], "THROTTLE", "k", 1, 1)))
    nodes[2].kill()
    assert call(await_writer(nodes[:2]), "EVAL", IN_SCRIPT, 2, "k", "sum") == 1
    nodes[2].command[0] = THROTTLE
    nodes[2].start()
    assert eventually(lambda: call(nodes[2], "THROTTLE", "other", 2, 60_000) == 1)
    assert call(nodes[2], "EVAL", IN_SCRIPT, 2, "k", "sum") == 101
    for node in nodes:
        with contextlib.closing(Connection(node.port)) as client:
            client.call("READONLY")
            assert eventually(lambda client=client: plain(client.call("MGET", "k", "sum")) == ["1", "101"])

"""`make cluster` with a password, and with old data."""

import itertools
import os
import re
import shlex
import signal
import socket
import subprocess
from pathlib import Path

import pytest
from backups import refused
from nodes import SESHAT, Node, Process, ask, await_writer
from ports import free_port
from waiting import eventually

SCRIPT = Path(__file__).resolve().parents[2] / "scripts/cluster"


def test_the_script_uses_the_password_of_the_environment(folder):
    port = free_port()
    command = [SCRIPT, "--nodes", 1, "--binary", SESHAT, "--client-port", port, "--peer-port", free_port()]
    variables = {"SESHAT_CLIENT_REQUIREPASS": "se cret", "SESHAT_ADMIN_HTTP_ADDR": f"127.0.0.1:{free_port()}"}
    with Process(command, folder / "cluster.log", cwd=folder, env=os.environ | variables) as script:
        try:
            assert eventually(lambda: "1 node is up" in script.log.read_text() or script.check(), 60)
            assert ask(port, "GET", "key")[1].startswith(b"NOAUTH")
        finally:
            script.stop(signal.SIGTERM)  # it stops its node


def test_the_script_names_the_command_that_continues_an_old_cluster(folder):
    data, ports = folder / "c$1", ["--client-port", free_port(), "--peer-port", free_port()]
    for number in 1, 2, 3:
        (data / f"node-{number}").mkdir(parents=True)
    (data / "node-1.toml").write_text('client_addr = "127.0.0.1:6500"\ninternal_addr = "127.0.0.1:7379"\nprofile = "applications"\nshards = 4\n[sql]\n')
    refusal = refusal_of("--data-dir", data, *ports)
    continued, afresh = (what_make_runs(hint) for hint in re.findall("make cluster.*", refusal))
    assert continued == f"--nodes 3 --shards 4 --applications --sql --data-dir {data} --client-port 6500".split()
    assert afresh == [*f"--nodes 3 --shards 1 --fresh --data-dir {data}".split(), *map(str, ports)]
    assert "reshard 1 --addr 127.0.0.1:6500\n" in refusal


def test_the_script_leaves_a_running_cluster_alone_and_suggests_a_second_one(folder):
    data = folder / "cluster"
    data.mkdir()
    with Node(1, data, data="node-1") as node:
        await_writer([node])
        before = sorted(data.iterdir())
        refusal = refusal_of("--nodes", 1, "--data-dir", data, "--fresh", "--client-port", free_port(), "--peer-port", free_port())
        assert sorted(data.iterdir()) == before
    assert f"a cluster is running in {data}." in refusal and f"ARGS='--data-dir {data}-2 " in refusal


@pytest.mark.parametrize("taken_flag", ["--client-port", "--peer-port"])
def test_other_peer_ports_are_suggested_only_with_another_folder(folder, taken_flag):
    ports = {"--client-port": free_port(), "--peer-port": free_port()}
    with socket.create_server(("127.0.0.1", ports[taken_flag])):
        refusal = refusal_of("--nodes", 1, "--data-dir", folder, *itertools.chain(*ports.items()))
    suggested = dict(itertools.pairwise(what_make_runs(re.search("make cluster.*", refusal)[0])))
    assert suggested[taken_flag] != str(ports[taken_flag])
    assert (suggested["--peer-port"] == str(ports["--peer-port"])) == (suggested["--data-dir"] == str(folder))


def refusal_of(*arguments):
    return refused(subprocess.run([SCRIPT, "--binary", SESHAT, *map(str, arguments)], capture_output=True, text=True, timeout=60, check=False))


def what_make_runs(command):
    """Returns the arguments that scripts/cluster would get."""
    recipe = subprocess.check_output(f"{command} --dry-run MAKE=true", shell=True, cwd=SCRIPT.parents[1], text=True, env={"PATH": os.environ["PATH"]})
    return shlex.split(recipe.partition("exec scripts/cluster")[2])

"""`make cluster` with a password, and with old data."""

import os
import re
import shlex
import signal
import socket
import subprocess
from pathlib import Path

from nodes import SESHAT, Process, ask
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
    command = [SCRIPT, "--binary", SESHAT, "--data-dir", data, *ports]
    refusal = subprocess.run(list(map(str, command)), capture_output=True, text=True, timeout=60, check=False)
    continued, afresh = (what_make_runs(hint) for hint in re.findall("make cluster.*", refusal.stderr))
    assert continued == f"--nodes 3 --shards 4 --applications --sql --data-dir {data} --client-port 6500".split()
    assert afresh == [*f"--nodes 3 --shards 1 --fresh --data-dir {data}".split(), *map(str, ports)]
    assert "reshard 1 --addr 127.0.0.1:6500\n" in refusal.stderr


def test_the_command_for_other_ports_deletes_nothing(folder):
    with socket.create_server(("127.0.0.1", free_port())) as taken:
        command = [SCRIPT, "--binary", SESHAT, "--data-dir", folder, "--fresh", "--client-port", taken.getsockname()[1]]
        refusal = subprocess.run(list(map(str, command)), capture_output=True, text=True, timeout=60, check=False)
    assert f"other ports: make cluster ARGS='--data-dir {folder} " in refusal.stderr and "--fresh" not in refusal.stderr


def what_make_runs(command):
    """Returns the arguments that scripts/cluster would get."""
    recipe = subprocess.check_output(f"{command} --dry-run MAKE=true", shell=True, cwd=SCRIPT.parents[1], text=True, env={"PATH": os.environ["PATH"]})
    return shlex.split(recipe.partition("exec scripts/cluster")[2])

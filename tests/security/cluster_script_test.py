"""`make cluster` with a password, and with old data."""

import os
import signal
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
    for number in 1, 2, 3:
        (folder / f"node-{number}").mkdir()
    (folder / "node-1.toml").write_text('profile = "applications"\nshards = 4\n[sql]\n')
    command = [SCRIPT, "--binary", SESHAT, "--data-dir", folder, "--client-port", free_port(), "--peer-port", free_port()]
    refusal = subprocess.run(list(map(str, command)), capture_output=True, text=True, timeout=60, check=False)
    assert f"make cluster SHARDS=4 APPLICATIONS=1 SQL=1 ARGS='--data-dir {folder}'\n" in refusal.stderr
    assert f"make cluster ARGS='--fresh --data-dir {folder}'\n" in refusal.stderr

"""`make cluster` with a password."""

import os
import signal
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

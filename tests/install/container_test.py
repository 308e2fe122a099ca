"""What the program does for containers. tests/hosts runs the image itself."""

import os
import signal
import subprocess
from pathlib import Path

import pytest
from backups import done, seshat
from nodes import HOST, Node, ask, await_writer
from resp import OK
from waiting import eventually


def test_a_variable_names_the_settings_of_nodes_and_subcommands(folder, monkeypatch):
    node = Node(1, folder)
    (folder / "seshat.toml").write_text(f'node = {{profile = "applications", client_addr = "{HOST}:{node.port}"}}')
    monkeypatch.setenv("SESHAT_CONFIG", str(folder / "seshat.toml"))
    with node:
        assert ask(await_writer([node]).port, "SET", "large", "x" * 100_000) == OK
        assert f":{node.port}" in done(seshat("members", env=os.environ | {"SESHAT_STORAGE_MEMORY_MB": "64"}))
    monkeypatch.setenv("SESHAT_CONFIG", "missing.toml")
    assert "missing.toml" in seshat("--check-config").stderr
    done(seshat("--check-config", "--config", folder / "seshat.toml"))


def test_a_node_does_not_start_empty_beside_the_data_of_an_old_image(folder):
    with Node(1, folder, data="seshat-data") as old:
        await_writer([old])
    assert f"use --data-dir {old.data}" in seshat("--check-config", "--data-dir", folder).stderr


def test_process_1_reaps_orphans_and_passes_signals_on(folder):
    def children(pid):
        return Path(f"/proc/{pid}/task/{pid}/children").read_text().split()

    if os.geteuid() != 0:
        pytest.skip("it needs root")
    node = Node(1, folder)
    node.command[:0] = ["unshare", "--pid", "--kill-child"]
    with node:
        (first,) = children(await_writer([node]).process.pid)
        before = children(first)
        subprocess.run(["nsenter", "--pid", "--target", first, "setsid", "--fork", "true"], check=True)
        assert eventually(lambda: children(first) == before)
        os.kill(int(first), signal.SIGTERM)
        assert node.process.wait(60) == 0

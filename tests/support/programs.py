"""Finds the optional programs that tests need."""

import shutil
import subprocess

import pytest


def need_node():
    if not shutil.which("node") or int(subprocess.check_output(["node", "--version"], text=True)[1:].split(".")[0]) < 20:
        pytest.skip("there is no Node.js 20 or newer")

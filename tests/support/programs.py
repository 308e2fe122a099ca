"""Finds the optional programs that tests need."""

import fcntl
import shutil
import subprocess
from pathlib import Path

import pytest


def need_node():
    if not shutil.which("node") or int(subprocess.check_output(["node", "--version"], text=True)[1:].split(".")[0]) < 26:
        pytest.skip("there is no Node.js 26 or newer")


def from_conda(package, program):
    """Returns the path of a program of a package such as "postgresql=17", in build/servers. None: there is no micromamba."""
    folder = Path(__file__).resolve().parents[2] / "build/servers" / package.replace("-server", "").replace("=", "-")
    path = folder / "bin" / program
    folder.parent.mkdir(parents=True, exist_ok=True)
    with open(folder.parent / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not path.exists() and shutil.which("micromamba"):
            subprocess.run(["micromamba", "create", "-qy", "-p", folder, "-c", "conda-forge", package], check=True)
    return str(path) if path.exists() else None


def need_from_conda(package, program):
    return from_conda(package, program) or pytest.skip(f"for {program}, install micromamba")

"""Runs commands in a copy of this system, which has a systemd of its own."""

import contextlib
import os
import shlex
import subprocess
from pathlib import Path

import pytest
from waiting import eventually

from .service_test import PATIENCE_S, ROOT


def run(*command):
    """The output of a command, which must succeed."""
    done = subprocess.run([str(word) for word in command], text=True, check=False, stdin=subprocess.DEVNULL,
                          stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    assert done.returncode == 0, f"{shlex.join(map(str, command))} ended with {done.returncode}:\n{done.stdout}"
    return done.stdout


def wait_until(condition, what):
    assert eventually(condition, PATIENCE_S), f"not within {PATIENCE_S} s: {what}"


class Machine:
    """A copy of this system with a systemd of its own (boot). What happens in it is lost at the end."""

    def __init__(self, folder):
        self.folder = folder
        mounts = [line.split() for line in Path("/proc/mounts").read_text().splitlines()]
        groups = next((target for _, target, kind, *_ in mounts if kind == "cgroup2"), None)
        if not groups:
            pytest.skip("this system has no control groups of version 2")
        own = next(line[3:] for line in Path("/proc/self/cgroup").read_text().splitlines() if line.startswith("0::"))
        self.group = Path(groups + own, f"seshat-test-{os.getpid()}")

    def __enter__(self):
        self.group.mkdir()
        enter_group = f'echo $$ > {self.group}/cgroup.procs; exec "$@"'
        with open(self.folder / "boot.log", "w", encoding="utf-8") as log:
            self.process = subprocess.Popen(
                ["sh", "-c", enter_group, "sh", "unshare", "--mount", "--pid", "--ipc", "--uts", "--cgroup", "--fork",
                 "--kill-child", ROOT / "tests/install/boot", self.folder],
                stdin=subprocess.DEVNULL, stdout=log, stderr=subprocess.STDOUT)
        try:
            wait_until(self.is_running, "systemd has started")
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()
        # The processes in it end a moment after their systemd.
        wait_until(lambda: "populated 0" in (self.group / "cgroup.events").read_text(), "the copy has ended")
        for group, _, _ in os.walk(self.group, topdown=False):
            os.rmdir(group)

    def is_running(self):
        if self.process.poll() is not None:
            log = (self.folder / "boot.log").read_text().strip()
            if self.process.returncode == 77:
                pytest.skip(log.splitlines()[-1])
            raise AssertionError(f"the copy of this system did not start: {log}")
        with contextlib.suppress(AssertionError, FileNotFoundError):
            return self.path("/run/systemd/private").exists() and self.run("systemctl", "is-system-running")
        return False

    def path(self, path):
        """Where this system finds a file of the copy."""
        return Path(f"/proc/{(self.folder / 'pid').read_text().strip()}/root{path}")

    def run(self, *command):
        pid = (self.folder / "pid").read_text().strip()
        return run("nsenter", "--target", pid, "--mount", "--pid", "--ipc", "--uts", "--cgroup", "--root", "--wd",
                   *command)

    def service(self, name):
        """A property of the service, see systemctl(1)."""
        return self.run("systemctl", "show", "--value", "--property", name, "seshat").strip()

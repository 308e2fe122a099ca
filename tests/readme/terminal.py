"""Runs a command that does not end by itself, such as a node."""

import os
import re
import signal
import subprocess
import time

from waiting import eventually

from .pages import Wrong, differ, matches

PATIENCE_S = 30
READY = re.compile("ready for clients|stop with Ctrl-C")  # a node, or `make cluster`


class Terminal:
    """A terminal in which a command keeps running."""

    def __init__(self, command, folder, log):
        self.command = command
        self.log = log
        with open(log, "wb") as output:
            self.process = subprocess.Popen(
                ["bash", "-c", f"{command}; exit"], cwd=folder, stdin=subprocess.DEVNULL, stdout=output,
                stderr=subprocess.STDOUT, start_new_session=True)  # fmt: skip

    def lines(self):
        return self.log.read_text(errors="replace").splitlines()

    def shows(self, lines):
        """Waits until the command has printed these consecutive lines."""

        def found():
            printed = self.lines()
            starts = range(len(printed) - len(lines) + 1)
            return any(matches(lines, printed[start : start + len(lines)]) for start in starts)

        if not eventually(found):
            raise differ(self.command, lines, self.lines()[-20:])

    def wait_until_ready(self):
        """Waits until a node or a cluster serves clients."""
        if not eventually(lambda: any(READY.search(line) for line in self.lines())):
            raise differ(self.command, ["... ready for clients ..."], self.lines())

    def interrupt(self):
        if self.process.poll() is None:
            os.killpg(self.process.pid, signal.SIGINT)

            # As on a busy machine, the command runs again only after its timeouts have passed.
            os.killpg(self.process.pid, signal.SIGSTOP)
            time.sleep(0.2)
            os.killpg(self.process.pid, signal.SIGCONT)
        try:
            self.process.wait(PATIENCE_S)
        except subprocess.TimeoutExpired:
            os.killpg(self.process.pid, signal.SIGKILL)
            raise Wrong(f"$ {self.command}\n  did not end after Ctrl-C") from None

"""Runs programs, and measures their time and memory."""

import os
import re
import subprocess
import tempfile
import time


def cpu_seconds(pid):
    """The CPU time of a process and of its ended children: fields 14 to 17 of /proc/PID/stat."""
    with open(f"/proc/{pid}/stat") as stat:
        return sum(map(int, stat.read().rsplit(")", 1)[1].split()[11:15])) / os.sysconf("SC_CLK_TCK")


def peak_mb(pid):
    """The most memory that a running process has used; 0 if it has ended."""
    try:
        with open(f"/proc/{pid}/status") as status:
            found = re.search(r"VmHWM:\s*(\d+) kB", status.read())
    except FileNotFoundError:
        found = None
    return int(found[1]) * 1024 // 1_000_000 if found else 0


class Measured:
    """`command` has ended. The sum of wait4() can't be used: it includes the memory of this program."""

    def __init__(self, command, place=None):
        began, self.peak_mb = time.monotonic(), 0
        with tempfile.TemporaryFile("w+") as output:
            process = subprocess.Popen([*map(str, command)], stdout=output, stderr=output, cwd=place)
            while process.poll() is None:
                self.peak_mb = max(self.peak_mb, peak_mb(process.pid))
                time.sleep(0.01)
            output.seek(0)
            self.output = output.read()
        self.is_done, self.seconds = process.returncode == 0, time.monotonic() - began

    def __str__(self):
        return f"{self.seconds:.1f} s, {self.peak_mb} MB"

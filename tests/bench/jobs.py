"""Jobs per second, and the server's CPU time for each job: one node, beside Redis with `appendfsync always`.

The programs are those of tests/apps/large, without the kill. They need `scripts/deps.sh --with-apps`.
"""

import tempfile
import time
from pathlib import Path

from measured import cpu_seconds

from ..apps import packages, targets
from ..apps.running import run_application
from .running import DAEMON

NAMES = sorted(file.stem for file in Path(packages.HERE, "large").glob("*.*"))


def measure(name, jobs, kind, *arguments):
    """Returns the seconds and the CPU seconds of each step, and of "all"."""
    with tempfile.TemporaryDirectory(prefix="seshat-") as folder:
        server, marks = kind(folder, *arguments), []
        server.kill_leader = lambda: None

        def mark(step):
            marks.append((step, time.monotonic(), cpu_seconds(server.pids()[0])))

        try:
            run_application(name, Path(folder), server, jobs=jobs, on_step=mark)
            mark("all")
        finally:
            server.stop()
    return {a[0]: (abs(b[1] - a[1]), abs(b[2] - a[2])) for a, b in zip(marks, marks[1:] + marks[:1])}


def main(parser):
    parser.add_argument("--only", nargs="+", choices=NAMES, default=NAMES)
    parser.add_argument("--jobs", type=int, default=20_000, help="a multiple of 40")
    options = parser.parse_args()
    packages.install_all()
    print(f"{'':56}{'jobs a second':>24}{'CPU us a job':>24}\n{'':56}" + "  Seshat   Redis   ratio" * 2)
    for name in options.only:
        if why := packages.what_is_missing(packages.PACKAGES[name]):
            raise RuntimeError(why)
        print(name, flush=True)
        ours = measure(name, options.jobs, targets.Seshat, DAEMON, 1, "--storage.memory_mb=2048")
        theirs = measure(name, options.jobs, targets.Redis, 1)
        for step in ours:
            rates = [options.jobs / each[step][0] for each in (ours, theirs)]
            cpu_us = [1e6 * max(each[step][1], 0.01) / options.jobs for each in (ours, theirs)]
            print(f"  {step:54}" + "".join(f"{a:8.0f}{b:8.0f}{a / b:8.2f}" for a, b in (rates, cpu_us)), flush=True)

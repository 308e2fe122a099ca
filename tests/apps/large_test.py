"""Runs the job queues of large/ with 100,000 jobs of 1 kB (--count), on three nodes with 2 GB each.

Half of the jobs are added in bulk, and the others are due at once. Every tenth job fails, and is retried. The leader is killed
after a quarter of the jobs. Each program also uses its calls for cleaning up. --against-redis checks the same results on Redis.
"""

import collections
import time

import pytest
from measured import peak_mb
from nodes import SESHAT

from . import targets
from .packages import PACKAGES, what_is_missing
from .running import run_application

MEMORY_MB = 2048
# How many jobs a kill may lose, and how many it may repeat: those that the workers hold at that moment. Libraries that take a
# job with a plain pop lose it together with the reply (docs/consistency.md).
AT_A_KILL = {"bull": (0, 32), "bullmq": (0, 32), "celery-tasks": (16, 16), "laravel-queue": (0, 8), "rq-jobs": (4, 4), "sidekiq": (22, 22)}
pytestmark = [pytest.mark.long, pytest.mark.alone]


@pytest.mark.parametrize("name", AT_A_KILL)
def test_many_jobs(name, options, folder, cleanup):
    if why := what_is_missing(PACKAGES[name]):
        pytest.skip(why)
    server = targets.Redis(folder, 3) if options.against_redis else targets.Seshat(folder, SESHAT, 3, f"--storage.memory_mb={MEMORY_MB}")
    cleanup.callback(server.stop)
    jobs, began = options.count or 100_000, time.monotonic()
    run_application(name, folder, server, jobs=jobs, on_step=lambda step: print(f"{time.monotonic() - began:5.0f} s  {step}"))

    runs = collections.Counter(int(line.split()[1]) for line in (folder / "record").read_text().splitlines())
    lost, repeated, most_mb = len(set(range(jobs)) - runs.keys()), runs.total() - len(runs), max(map(peak_mb, server.pids()))
    print(f"{time.monotonic() - began:5.0f} s  {lost} jobs were lost, and {repeated} repeated; a server took {most_mb} MB")
    assert lost <= AT_A_KILL[name][0] and repeated <= AT_A_KILL[name][1] and most_mb < MEMORY_MB
    logs = "".join(log.read_text() for log in folder.glob("node-*.log"))
    assert "a limit has refused" not in logs and "hands over its leadership" not in logs

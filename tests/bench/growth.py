"""Measures whether writes grow with shards and nodes. Each node gets the same small share of a core, as if it had a
slow machine of its own.

  scripts/bench growth                        3, 6 and 9 nodes, 3 alternating rounds; a few minutes
  scripts/bench growth --layouts 3x1,3x12     NODESxSHARDS; each shard has three replicas

The clients write to all shards. Needs redis-benchmark, root, and the cpu controller of Linux's control groups. Writes
build/bench/growth.svg.
"""

import contextlib
import os
import re
import shutil
import sys
from pathlib import Path

from ..shards.cluster import Cluster
from . import report
from .running import OUTPUT, ROOT
from .shard_load import load

PERIOD_US = 20_000
IS_V1 = Path("/sys/fs/cgroup/cpu").is_dir()
GROUPS = Path("/sys/fs/cgroup/cpu" if IS_V1 else "/sys/fs/cgroup")
GOALS = [("12 shards / one, on three nodes", "3x12", "3x1", 1.9, 2.2), ("six nodes / three", "6x12", "3x12", 1.7, 1.9)]
METRICS = {"per_second": "SETs a second", "busiest_us": "CPU of the busiest node for a SET, us", "all_us": "CPU of all nodes for a SET, us"}


@contextlib.contextmanager
def limited(process, share):
    """Limits a process to this share of a core."""
    group, quota_us = GROUPS / f"seshat-bench-{process.pid}", int(share * PERIOD_US)
    limits = {"cpu.cfs_period_us": PERIOD_US, "cpu.cfs_quota_us": quota_us} if IS_V1 else {"cpu.max": f"{quota_us} {PERIOD_US}"}
    group.mkdir()
    try:
        for name, value in {**limits, "cgroup.procs": process.pid}.items():
            (group / name).write_text(str(value))
        yield
    finally:
        with contextlib.suppress(ProcessLookupError):  # only an empty group can be removed
            (GROUPS / "cgroup.procs").write_text(str(process.pid))
        group.rmdir()


def measure(layout, options):
    nodes, shards = map(int, layout.split("x"))
    with Cluster(shards, nodes) as cluster, contextlib.ExitStack() as limits:
        if shards > 1:
            cluster.await_even_replicas(min(nodes, 3))
        cluster.await_even_leaders()
        for node in cluster.running():
            limits.enter_context(limited(node.process, options.share))
        rate, used_us = load(cluster, "SET", options.clients, options.requests, shards if shards > 1 else 12)
    print(f"  {layout:6}{rate:9,.0f} SETs a second; us for each, by node: {' '.join(f'{us:.1f}' for us in used_us)}", flush=True)
    return {"per_second": rate, "busiest_us": max(used_us), "all_us": sum(used_us)}


def conclude(rounds, names, options):
    def rate(layout):
        return "set", "loads", f"set {layout}", "per_second"

    goals = [report.Goal(what, rate(one), rate(other), *bounds) for what, one, other, *bounds in GOALS]
    print(report.goals_text(report.judged(rounds, goals), []))
    series = {"set": "SET, by nodes x shards"}
    panels = [report.LinearPanel(rounds, series, names, metric, title) for metric, title in METRICS.items()]
    caption = f"{options.share} of a core for each node, {options.clients} clients; rounds: {len(rounds)}; median and range"
    (OUTPUT / "growth.svg").write_text(report.drawing(panels, len(panels), series, caption))
    print(f"the plot is in {OUTPUT.relative_to(ROOT)}/growth.svg")


def main(parser):
    parser.add_argument("--layouts", default="3x1,3x12,6x12,9x18")
    parser.add_argument("--share", type=float, default=0.15, help="of a core, for each node; default: 0.15")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--clients", type=int, default=252, help="default: 252")
    parser.add_argument("--requests", type=int, default=50_000, help="of each measurement; default: 50,000")
    options = parser.parse_args()
    layouts = options.layouts.split(",")
    if not all(re.fullmatch(r"[1-9]\d*x[1-9]\d*", layout) for layout in layouts) or options.share < 0.05:
        parser.error("a layout has the form 3x12, and the share is at least 0.05")
    if options.rounds < 1 or not 32 <= options.clients <= options.requests:
        parser.error("this needs at least one round, 32 clients, and a request for each client")
    if not shutil.which("redis-benchmark"):
        sys.exit("redis-benchmark is not installed: run `make deps`")
    if not os.access(GROUPS, os.W_OK):
        sys.exit(f"this benchmark limits the CPU time of nodes, so it must write to {GROUPS}: run it as root")
    rounds = []
    for number in range(1, options.rounds + 1):
        print(f"round {number} of {options.rounds}", flush=True)
        rounds.append({"set": {"loads": {f"set {layout}": measure(layout, options) for layout in layouts}}})
    conclude(rounds, [f"set {layout}" for layout in layouts], options)

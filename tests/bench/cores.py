"""Measures how much of a node's work is serial, and so limits a node with many cores. `scripts/bench` ends with this benchmark.

One node with four shards gets eight pipelines of 64 requests. The serial time is the CPU time of the event loop, which
every request passes. The last column estimates the speed with eight cores; on such a machine, the first one measures it.
`scripts/bench cores` repeats this with node.parallel_apply, which is off by default on two cores.
"""

import contextlib
import statistics
from pathlib import Path

from resp import Connection, plain

from . import peers
from .running import OUTPUT, generate

LIMITER = "local n = redis.call('INCR', KEYS[1]) redis.call('PEXPIRE', KEYS[1], 60000) return n"
SHARDS, CORES = 4, 8


class ShardedNode(peers.Seshat):
    title = "Seshat, one node with four shards"
    nodes = 1


def loop_cpu_us(node):
    """The event loop is the first thread of the process."""
    return int(Path(f"/proc/{node.pids()[0]}/schedstat").read_text().split()[0]) / 1000


def measure(node, settings, command):
    """Returns the requests a second, and the serial and the total CPU time for each."""
    before = loop_cpu_us(node)
    figures = generate(node, settings, "set", "--command", command, "--clients", 8, "--pipeline", 64, "--warm-up-ms", 0,
                       "--duration-ms", int(settings.seconds * 1000))  # fmt: skip
    if figures["errors"] or not figures["operations"]:
        raise RuntimeError(f"{node.title}: {figures['errors']} of {figures['operations']} answers are wrong: {figures['first_error']}")
    return figures["per_second"], (loop_cpu_us(node) - before) / figures["operations"], figures["server_cpu_us"]


def run(settings, *flags):
    flags = "--applications", f"--cluster.shards={SHARDS}", "--node.threads=2", *flags
    print("\none node with", *flags, flush=True)
    print(f"  {'':8}{'a second':>10}{'serial us':>11}{'total us':>10}{f'with {CORES} cores':>14}")
    node = ShardedNode(OUTPUT / "data")
    node.flags = flags
    with node:
        with contextlib.closing(Connection(node.port)) as client:
            limiter = plain(client.call("SCRIPT", "LOAD", LIMITER))
        for name, command in ("SET", "SET,KEY,VALUE"), ("ZADD", "ZADD,scoresNUMBER,NUMBER,mNUMBER"), ("script", f"EVALSHA,{limiter},1,callsNUMBER"):
            runs = [measure(node, settings, command) for _ in range(settings.rounds + 1)][1:]  # the first one creates the keys
            speed, serial_us, total_us = map(statistics.median, zip(*runs))
            slowest_part_us = max(serial_us, (total_us - serial_us) / SHARDS, total_us / CORES)
            print(f"  {name:8}{speed:10,.0f}{serial_us:11.1f}{total_us:10.1f}{1e6 / slowest_part_us:14,.0f}", flush=True)


def main(parser):
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2, help="of each measurement")
    parser.set_defaults(keys=10000, value_size=256, warm_up=0)
    settings = parser.parse_args()
    run(settings)
    run(settings, "--node.parallel_apply=true")

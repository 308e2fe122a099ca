"""Compares one node with Kvrocks: large values, large collections, and more data than the servers' caches hold.

Both sync each write, except that Kvrocks does not for `fill` and `get`. The servers take turns in each round, and start
with no data. Each key gets another random value. `get-at-once` follows `fill`, and `get` comes half a minute later.
If Kvrocks is not installed, micromamba installs it.
"""

import contextlib
import re
import statistics
import types
from pathlib import Path

from . import peers
from .running import OUTPUT, generate, profiled

HSET, ZADD = "--command HSET,h,fNUMBER,VALUE --value-size 50", "--command ZADD,z,NUMBER,mNUMBER"
BITFIELD = "--command BITFIELD,b,INCRBY,u8,NUMBER,1"
MANY_ELEMENTS = "--keys 1000000 --count 1020 --clients 2"  # 510,000 random ones, of which 400,000 differ
MANY_KEYS = 3_000_000
GET = f"--op get --keys {MANY_KEYS}"
# The options of the generator. The loads of one group run on the same data. Those that begin with _ only prepare it.
GROUPS = [
    {"_": f"{BITFIELD} --keys 8000000", "bitmap-1MB": f"{BITFIELD} --keys 8000000"},
    {"_": f"{BITFIELD} --keys 96000000", "bitmap-12MB": f"{BITFIELD} --keys 96000000"},
    {"_": "--command SET,a,VALUE --value-size 1000000 --count 1", "append-1MB": "--command APPEND,a,VALUE --value-size 20"},
    {"set-64KB": "--value-size 65000 --duration-ms 15000"},
    {"set-1MB": "--value-size 1000000 --clients 8 --duration-ms 15000"},
    {"zadd-500": f"--command ZADD,z{',NUMBER,mNUMBER' * 500} {MANY_ELEMENTS}",
     "hset-500": f"--command HSET,h{',fNUMBER,VALUE' * 500} --value-size 50 {MANY_ELEMENTS}", "_": "--count 100000",
     "zadd": f"{ZADD} --keys 1000000", "set-256B": "", "hset": f"{HSET} --keys 1000000"},
    {"fill": f"--clients 8 --pipeline 64 --keys {MANY_KEYS} --count {MANY_KEYS}", "get-at-once": GET,
     "_": f"{GET} --duration-ms 25000", "get": GET},
]


def server(kind, has_little_memory):
    peer = kind(OUTPUT / "kvrocks")
    if kind is peers.Seshat:
        peer.nodes, peer.flags = 1, ["--applications", *["--storage.memory_mb=256"] * has_little_memory]
    elif has_little_memory:
        peer.flags = ["--workers", "2", "--rocksdb.block_cache_size", "128"]
    return peer


def written_bytes(peer):
    return int(re.search(r"^write_bytes: (\d+)", Path(f"/proc/{peer.pids()[0]}/io").read_text(), re.MULTILINE)[1])


def measure(peer, load, seconds):
    """Returns the requests a second, and the CPU time in microseconds and the written bytes for each."""
    settings = types.SimpleNamespace(keys=100_000, value_size=256, warm_up=0, seconds=seconds + 600)
    before = written_bytes(peer)
    result = generate(peer, settings, "set", "--warm-up-ms", 0, "--duration-ms", seconds * 1000, *load.split())
    if result["errors"]:
        raise RuntimeError(f"{peer.title}: {result['first_error']}")
    return result["per_second"], result["server_cpu_us"], (written_bytes(peer) - before) / max(result["operations"], 1)


def main(parser):
    names = [name for group in GROUPS for name in group if name[0] != "_"]
    parser.add_argument("--only", nargs="+", choices=names, default=names)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=5, help="of a load; large SETs get 15, to include compactions")
    parser.add_argument("--alone", action="store_true", help="measure only Seshat")
    parser.add_argument("--profile", action="store_true", help="write build/bench/LOAD.SERVER.perf; this needs linux-perf")
    options = parser.parse_args()
    kinds = [peers.Seshat] if options.alone else [peers.Seshat, peers.Kvrocks]
    for kind in kinds:
        kind.check()
    print(" " * 12, *(f"{kind.__name__ + '/s':>12} {'CPU us':>7} {'bytes':>9}" for kind in kinds), "  ratio")
    for group in (group for group in GROUPS if group.keys() & options.only):
        results = {name: {kind: [] for kind in kinds} for name in group}
        for kind in kinds * options.rounds:
            with server(kind, "fill" in group) as peer:
                for name, load in group.items():
                    with profiled(peer, name) if name in names and options.profile else contextlib.nullcontext():
                        results[name][kind].append(measure(peer, load, options.seconds))
        for name in (name for name in group if name in names):
            medians = [list(map(statistics.median, zip(*runs))) for runs in results[name].values()]
            print(f"{name:12}", *("{:12.0f} {:7.0f} {:9.0f}".format(*each) for each in medians), f"{medians[0][0] / medians[-1][0]:7.2f}", flush=True)

"""Compares the speed of Seshat, etcd and Redis on this machine, and reports which goals are reached.

  scripts/bench                        3 rounds of everything
  scripts/bench --quick                1 short round, under 5 minutes; also QUICK=1
  scripts/bench --only seshat,redis    some of: seshat etcd redis-wait redis-aof redis seshat-read-index
  scripts/bench --rounds 5 --seconds 8 --warm-up 1 --idle 10
  scripts/bench --keys 10000 --value-size 256
  scripts/bench --round-trip-ms 1      as between zones; proxies add the delay, and share the cores

In each round, every system starts with empty data in build/bench/data, is measured idle and under load, loses
its leader if another node can take over, and stops. All get the same keys, values and number of clients.
Systems that are not installed are skipped. Writes build/bench/results.json and build/bench/plot.svg.
Then it runs `scripts/bench application` and `cores`. Exits with 1 if any answer was wrong. docs/performance.md contains results.
"""

import contextlib
import json
import os
import shlex
import statistics
import sys
import time

from . import application, cores, peers, report
from .growth import limited
from .running import OUTPUT, ROOT, generate, machine, profiled

# (operation, clients, pipeline), in the order of a round.
LOADS = [
    ("set", 1, 1),
    ("set", 50, 1),
    ("set", 256, 1),
    ("set", 50, 16),
    ("get", 1, 1),
    ("get", 50, 1),
    ("get", 256, 1),
    ("get", 50, 16),
]
SETTLE_S = 2  # after a start or a load, until a cluster is at rest


def arguments(parser):
    parser.add_argument("--quick", action="store_true", default=os.environ.get("QUICK") == "1")
    parser.add_argument("--only", default=",".join(peers.PEERS))
    parser.add_argument("--rounds", type=int)
    parser.add_argument("--seconds", type=float, help="of each measurement")
    parser.add_argument("--warm-up", type=float, help="seconds before each measurement")
    parser.add_argument("--idle", type=float, help="seconds without load, for memory and CPU at rest")
    parser.add_argument("--failovers", type=int, help="how often a round kills the leader")
    parser.add_argument("--keys", type=int, default=10000)
    parser.add_argument("--value-size", type=int, default=256)
    parser.add_argument("--round-trip-ms", type=float, default=0, help="added between the nodes")
    parser.add_argument("--share", type=float, help="of a core, for each node; this needs root")
    parser.add_argument("--profile", action="store_true", help="write build/bench/LOAD.SERVER.perf; this needs linux-perf")
    settings = parser.parse_args()
    defaults = {"rounds": 3, "seconds": 5.0, "warm_up": 1.0, "idle": 10.0, "failovers": 3}
    if settings.quick:
        defaults = {"rounds": 1, "seconds": 2.0, "warm_up": 0.5, "idle": 3.0, "failovers": 1}
    for name, value in defaults.items():
        if getattr(settings, name) is None:
            setattr(settings, name, value)
    if settings.rounds < 1 or settings.round_trip_ms < 0:
        parser.error("--rounds must be at least 1, and --round-trip-ms at least 0")
    unknown = set(settings.only.split(",")) - set(peers.PEERS)
    if unknown:
        parser.error(f"no such peer: {', '.join(sorted(unknown))}")
    return settings


# ---- Measuring -----------------------------------------------------------------------------------


def loads_of(peer):
    """Those that this peer can be asked for."""
    wanted = {"set": peer.writes, "get": peer.reads}
    return [load for load in LOADS if wanted[load[0]] and (load[2] == 1 or peer.has_pipelines)]


def measure_load(peer, settings, operation, clients, pipeline):
    name = report.load_name(operation, clients, pipeline)
    with profiled(peer, f"{operation}-{clients}x{pipeline}") if settings.profile else contextlib.nullcontext():
        figures = generate(
            peer, settings, peer.set_operation if operation == "set" else "get",
            "--clients", clients, "--pipeline", pipeline,
            "--warm-up-ms", int(settings.warm_up * 1000), "--duration-ms", int(settings.seconds * 1000),
        )  # fmt: skip
    print(f"    {name:14} {figures['per_second']:>11,.0f}/s   p99 {figures['p99_us']:>9,.0f} us", flush=True)
    return name, figures


def measure_idle(peer, seconds):
    """What the servers cost while nobody asks them for anything."""
    time.sleep(SETTLE_S)
    before, began = peer.cpu_seconds(), time.monotonic()
    time.sleep(seconds)
    used = (peer.cpu_seconds() - before) / (time.monotonic() - began)
    return {"memory_mib": peer.memory_mib(), "cpu_percent": 100 * used}


def measure_failover(peer, times):
    """The median of some; each begins with all nodes up and at rest."""
    took = []
    for _ in range(times):
        time.sleep(SETTLE_S)
        took.append(peer.failover_ms())
    print(f"    failover       {', '.join(f'{ms:,.0f}' for ms in took)} ms", flush=True)
    return statistics.median(took)


def measure(kind, settings):
    """One peer in one round."""
    with kind(OUTPUT / "data") as peer, contextlib.ExitStack() as limits:
        print(f"  {peer.title}", flush=True)
        for process in peer.processes if settings.share else []:
            limits.enter_context(limited(process, settings.share))
        figures = {"idle": measure_idle(peer, settings.idle)}
        generate(peer, settings, "set", "--count", settings.keys)
        elections = peer.elections()
        figures["loads"] = dict(measure_load(peer, settings, *load) for load in loads_of(peer))
        figures["after"] = {"memory_mib": peer.memory_mib()}
        if elections is not None:
            figures["after"]["elections"] = peer.elections() - elections
        if peer.fails_over and settings.failovers:
            figures["failover_ms"] = measure_failover(peer, settings.failovers)
        return figures


# ---- With what -----------------------------------------------------------------------------------


def installed(names):
    """The peers that can be started; says which are missing."""
    kinds = {}
    for name in names:
        try:
            peers.PEERS[name].check()
            kinds[name] = peers.PEERS[name]
        except peers.Missing as missing:
            print(f"left out: {peers.PEERS[name].title}: {missing}", flush=True)
    return kinds


# ---- Saying it -----------------------------------------------------------------------------------


def all_loads(rounds):
    """Where each measurement was made, and its figures."""
    for number, one in enumerate(rounds, 1):
        for peer, figures in one.items():
            for name, load in figures["loads"].items():
                yield f"round {number}, {peer}, {name}", load


def conclude(results):
    """Writes and prints everything that follows from the rounds so far."""
    rounds = results["rounds"]
    titles = {name: peer["title"] for name, peer in results["peers"].items()}
    names = [report.load_name(*load) for load in LOADS]
    results["goals"] = report.judged(rounds)
    results["warnings"] = report.warnings(all_loads(rounds))
    (OUTPUT / "results.json").write_text(json.dumps(results, indent=1) + "\n")
    host, settings = results["machine"], results["settings"]
    caption = (
        f"{host['cores']} cores shared by servers and load, fdatasync {host['fdatasync_us']} us, "
        f"{settings['keys']:,} keys, values of {settings['value_size']} bytes; "
        f"rounds: {len(rounds)} of {settings['seconds']:g} s; median and range"
    )
    if settings["round_trip_ms"]:
        caption += f"; {settings['round_trip_ms']:g} ms between the nodes, which the goals do not assume"
    (OUTPUT / "plot.svg").write_text(report.plot(rounds, names, titles, caption))
    print(f"\n{caption}\n\n{report.loads_text(rounds, names, titles)}")
    print(f"\n{report.goals_text(results['goals'])}")
    for line in results["warnings"]:
        print(f"note: {line}")
    print(f"\n{OUTPUT.relative_to(ROOT)}/results.json and plot.svg have it all", flush=True)


def main(parser):
    settings = arguments(parser)
    peers.Peer.round_trip_ms = settings.round_trip_ms
    kinds = installed(settings.only.split(","))
    if not kinds:
        return 1
    results = {
        "command": shlex.join(["scripts/bench", *sys.argv[1:]]) + (" (quick)" if settings.quick else ""),
        "began": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
        "settings": vars(settings),
        "machine": machine(),
        "peers": {name: {"title": kind.title, "version": kind.version()} for name, kind in kinds.items()},
        "rounds": [],
    }
    for number in range(1, settings.rounds + 1):
        print(f"round {number} of {settings.rounds}", flush=True)
        results["rounds"].append({name: measure(kind, settings) for name, kind in kinds.items()})
    conclude(results)
    if "seshat" in kinds:
        application.run(settings)
        cores.run(settings)
    return 1 if any(load["errors"] for _, load in all_loads(results["rounds"])) else 0

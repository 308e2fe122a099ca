"""Measures how the cost of a request changes as the work grows: keys, values, connections, nodes.

  scripts/bench scale                        3 rounds of everything
  scripts/bench scale --quick                1 short round; also QUICK=1
  scripts/bench scale --only keys,clients    some of: keys values clients nodes costs
  scripts/bench scale --rounds 5 --seconds 8 --warm-up 1
  scripts/bench scale --only keys --memory-mb 8192
  scripts/bench scale --only clients --points "50$|idle$" --rounds 7      points whose names match

This measures only Seshat, on this machine. Each series changes one thing and keeps everything else. All
clusters of a series run at the same time, and each round measures them in turn, so that changes in the speed
of the machine affect all of them. Writes build/bench/scale.json and build/bench/scale.svg.
Exits with 1 if any answer was wrong.
"""

import contextlib
import json
import os
import re
import resource
import shlex
import socket
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path

from . import peers, report
from .running import OUTPUT, ROOT, generate, machine

OPERATIONS = {"set": "SET", "get": "GET"}
IDLE_CLIENTS = 10000
AT_REST_CORES = 0.03  # all clusters together use less
REST_TIMEOUT_S = 60


@dataclass
class Point:
    """One load on one cluster; points that need the same cluster share it."""

    name: str
    clients: int = 50
    idle: int = 0
    keys: int = 10000
    value_size: int = 256
    nodes: int = 3

    def cluster(self):
        return (self.keys, self.value_size, self.nodes)


# Of each axis; the ends of a goal's ratio stand first, so that they are measured one after the other.
AXES = {
    "keys": [
        Point("keys 10k"),
        Point("keys 3M", keys=3000000),
        Point("keys 100k", keys=100000),
        Point("keys 1M", keys=1000000),
    ],
    "values": [
        Point(f"values {name}", keys=1000, value_size=size)
        for name, size in {"16 B": 16, "256 B": 256, "4 KB": 4096, "64 KB": 65536}.items()
    ],
    "clients": [
        Point("clients 50"),
        Point("clients 50+idle", idle=IDLE_CLIENTS),
        *(
            Point(f"clients {name}", clients=count)
            for name, count in {"1": 1, "10": 10, "256": 256, "1k": 1000, "10k": 10000}.items()
        ),
    ],
    "nodes": [Point(f"nodes {count}", nodes=count) for count in (1, 3, 5)],
}
NOT_QUICK = ["keys 1M"]  # what takes too long
PANELS = {
    "keys": "keys",
    "values": "size of a value",
    "clients": "clients",
    "nodes": "nodes",
}
PLOTTED = {
    "keys": ["keys 10k", "keys 100k", "keys 1M", "keys 3M"],
    "values": [point.name for point in AXES["values"]],
    "clients": [f"clients {name}" for name in ("1", "10", "50", "256", "1k", "10k")],
    "nodes": [point.name for point in AXES["nodes"]],
}


def goals():
    rows = []
    for what, one, other, must, stretch in (
        ("3 million keys / 10,000", "keys 3M", "keys 10k", 0.8, 0.95),
        ("10,000 idle connections / none", "clients 50+idle", "clients 50", 0.9, 0.97),
    ):
        for operation, title in OPERATIONS.items():
            ends = [(operation, "loads", name, "per_second") for name in (one, other)]
            rows.append(report.Goal(f"{title} with {what}", *ends, must, stretch))
    return rows


def arguments(parser):
    parser.add_argument("--quick", action="store_true", default=os.environ.get("QUICK") == "1")
    parser.add_argument("--only", default=",".join([*AXES, "costs"]))
    parser.add_argument("--points", default="")
    parser.add_argument("--rounds", type=int)
    parser.add_argument("--seconds", type=float, help="of each measurement")
    parser.add_argument("--warm-up", type=float, help="seconds before each measurement")
    parser.add_argument("--memory-mb", type=int, default=1400, help="of each node")
    settings = parser.parse_args()
    defaults = {"rounds": 3, "seconds": 2.0, "warm_up": 0.5}
    if settings.quick:
        defaults = {"rounds": 1, "seconds": 1.0, "warm_up": 0.3}
    for name, value in defaults.items():
        if getattr(settings, name) is None:
            setattr(settings, name, value)
    settings.only = settings.only.split(",")
    unknown = set(settings.only) - {*AXES, "costs"}
    if unknown:
        parser.error(f"no such axis: {', '.join(sorted(unknown))}")
    return settings


# ---- Clusters ------------------------------------------------------------------------------------


class Cluster(peers.Seshat):
    """Of so many nodes that hold so many keys of one size."""

    def __init__(self, settings, keys, value_size, nodes, threads=None):
        super().__init__(OUTPUT / "data" / f"{keys}-{value_size}-{nodes}-{threads}")
        self.title = f"{nodes} nodes"
        self.nodes = nodes
        self.flags = [f"--limits.max_concurrent_client_connections={IDLE_CLIENTS + 1000}"]
        self.flags.append(f"--storage.memory_mb={settings.memory_mb}")
        if threads:
            self.flags.append(f"--node.threads={threads}")

    def find_leader(self):
        self.port = peers.wait_for("leader", self.leader)
        return self.ports.index(self.port)

    def leader_pid(self):
        return self.pids()[self.find_leader()]

    def leader_disk_bytes(self):
        directory = self.data_dir / f"node-{self.find_leader() + 1}"
        sizes = 0
        for path in directory.rglob("*"):
            with contextlib.suppress(FileNotFoundError):  # a compaction may remove it
                sizes += path.stat().st_blocks * 512
        return sizes


def load(cluster, settings, point, operation, *more):
    settings.keys, settings.value_size = point.keys, point.value_size
    cluster.find_leader()
    return generate(cluster, settings, operation, *more)


def rest(clusters):
    """Waits until what loads left to do, such as compaction, is done. Returns for how many seconds."""
    began = time.monotonic()
    while time.monotonic() < began + REST_TIMEOUT_S:
        before, since = sum(cluster.cpu_seconds() for cluster in clusters), time.monotonic()
        time.sleep(0.5)
        used = sum(cluster.cpu_seconds() for cluster in clusters) - before
        if used / (time.monotonic() - since) < AT_REST_CORES:
            break
    return time.monotonic() - began


@contextlib.contextmanager
def idle_clients(port, count):
    """So many connections that have asked for one thing and now say nothing."""
    connections = []
    try:
        for _ in range(count):
            connections.append(socket.create_connection(("127.0.0.1", port), timeout=10))
            connections[-1].sendall(b"PING\r\n")
        for connection in connections:
            if connection.recv(16) != b"+PONG\r\n":
                raise RuntimeError("an idle connection got no reply to PING")
        yield
    finally:
        for connection in connections:
            connection.close()


def raise_file_limit():
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = IDLE_CLIENTS + 256
    if soft < wanted <= hard or hard == resource.RLIM_INFINITY:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))


# ---- Measuring an axis ---------------------------------------------------------------------------


def measure_load(clusters, settings, point, operation):
    cluster = clusters[point.cluster()]
    leader = cluster.leader_pid()
    rest(clusters.values())
    with idle_clients(cluster.port, point.idle):
        figures = load(
            cluster, settings, point, operation, "--clients", point.clients,
            "--warm-up-ms", int(settings.warm_up * 1000), "--duration-ms", int(settings.seconds * 1000),
        )  # fmt: skip
        figures["leader_mib"] = peers.memory_mib(leader)
    title = f"{OPERATIONS[operation]} {point.name}"
    print(f"    {title:20} {figures['per_second']:>9,.0f}/s  p99 {figures['p99_us']:>9,.0f} us", flush=True)
    return figures


def fill(cluster, settings, point):
    """Writes every key once; what a node then holds, and what that took."""
    pipeline = 32 if point.value_size <= 4096 else 1
    filled = load(
        cluster, settings, point, "set", "--count", point.keys, "--clients", 64, "--pipeline", pipeline
    )
    if filled["errors"]:
        raise RuntimeError(f"{point.name}: {filled['first_error']}")
    settled = rest([cluster])
    leader = cluster.leader_pid()
    return {
        "keys": point.keys,
        "value_size": point.value_size,
        "fill_seconds": filled["seconds"],
        "settle_seconds": settled,
        "leader_mib": peers.memory_mib(leader),
        "leader_disk_bytes": cluster.leader_disk_bytes(),
        "leader_written_bytes": read_io(leader)["write_bytes"],
    }


def measure_idle_clients(cluster):
    """The leader's memory without and with idle connections."""
    rest([cluster])
    leader = cluster.leader_pid()
    without = peers.memory_mib(leader)
    with idle_clients(cluster.port, IDLE_CLIENTS):
        rest([cluster])
        return {"connections": IDLE_CLIENTS, "without_mib": without, "with_mib": peers.memory_mib(leader)}


def measure_axis(axis, settings, results):
    skipped = NOT_QUICK if settings.quick else []
    points = [
        point for point in AXES[axis] if point.name not in skipped and re.search(settings.points, point.name)
    ]
    with contextlib.ExitStack() as stack:
        clusters = {}
        for point in points:
            if point.cluster() not in clusters:
                cluster = stack.enter_context(Cluster(settings, *point.cluster()))
                clusters[point.cluster()] = cluster
                results["filled"][point.name] = fill(cluster, settings, point)
                print(f"    {point.name}: {point.keys:,} keys written", flush=True)
        if axis == "clients":
            results["idle_clients"] = measure_idle_clients(clusters[points[0].cluster()])
        for number, one in enumerate(results["rounds"]):
            for operation in OPERATIONS:
                # Now forwards, now backwards: what one point leaves to the next falls on both of a pair.
                for point in points if number % 2 == 0 else points[::-1]:
                    figures = measure_load(clusters, settings, point, operation)
                    one[operation]["loads"][point.name] = figures


# ---- What one SET costs each node ----------------------------------------------------------------


def read_io(pid):
    """/proc/PID/io: what went through write() (wchar) and what that made of pages (write_bytes)."""
    lines = Path(f"/proc/{pid}/io").read_text().splitlines()
    return {name: int(value) for name, value in (line.split(": ") for line in lines)}


def thread_us(pid):
    """CPU time by thread: `event loop` executes requests, the others by name without their numbers."""
    times = {}
    for task in Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(FileNotFoundError):  # it has ended
            fields = (task / "stat").read_text()
            ticks = sum(int(field) for field in fields.rsplit(")", 1)[1].split()[11:13])
            comm = re.sub(r"[\d:-]+$", "", (task / "comm").read_text().strip())
            name = "event loop" if task.name == str(pid) else comm
            times[name] = times.get(name, 0) + ticks * 1e6 / os.sysconf("SC_CLK_TCK")
    return times


def wire(cluster):
    """Bytes and segments between nodes so far; 0 where `ss` is not installed."""
    sums = {"bytes_sent": 0, "segs_out": 0}
    with contextlib.suppress(FileNotFoundError):
        ports = " or ".join(f"sport = :{port} or dport = :{port}" for port in cluster.peer_ports)
        shown = subprocess.run(["ss", "-tiHn", ports], capture_output=True, text=True).stdout
        for name in sums:
            sums[name] = sum(map(int, re.findall(rf"\b{name}:(\d+)", shown)))
    return sums


def snapshot(cluster):
    nodes = [{"threads": thread_us(pid), "io": read_io(pid)} for pid in cluster.pids()]
    return {"wire": wire(cluster), "nodes": nodes}


def a_request(after, before, count):
    """The same tree of figures: what grew between two of them, by request."""
    if isinstance(after, dict):
        return {name: a_request(value, before.get(name, 0), count) for name, value in after.items()}
    return (after - before) / count


def measure_costs(settings, threads):
    """What a request takes of the leader, of a follower, of the wire and of the disk."""
    point, costs = Point(""), {}
    count = 50000 if settings.quick else 500000
    with Cluster(settings, *point.cluster(), threads) as cluster:
        fill(cluster, settings, point)
        for operation in OPERATIONS:
            leader = cluster.find_leader()
            before = snapshot(cluster)
            figures = load(cluster, settings, point, operation, "--clients", 256, "--count", count)
            rest([cluster])
            after = snapshot(cluster)
            nodes = [a_request(*ends, count) for ends in zip(after["nodes"], before["nodes"])]
            costs[operation] = {
                "per_second": figures["per_second"],
                "leader": nodes.pop(leader),
                "follower": nodes[0],
                "wire": a_request(after["wire"], before["wire"], count),
            }
    return costs


# ---- Saying it -----------------------------------------------------------------------------------


def ordered(points):
    """Names in the order of the plot, then the rest."""
    plotted = sum(PLOTTED.values(), [])
    names = [point.name for point in points]
    return [name for name in plotted if name in names] + [name for name in names if name not in plotted]


def loads_text(rounds):
    rows = []
    for axis, points in AXES.items():
        for name in ordered(points):
            cells = []
            for operation in OPERATIONS:
                for metric in ("per_second", "p99_us", "server_cpu_us"):
                    found = report.spread(rounds, (operation, "loads", name, metric))
                    cells.append(report.short(found[0]) if found else "-")
            memory = report.spread(rounds, ("set", "loads", name, "leader_mib"))
            if memory:
                rows.append([name, *cells, report.short(memory[2])])
    header = ["", "SET/s", "p99 us", "CPU us", "GET/s", "p99 us", "CPU us", "leader MiB"]
    return report.table(header, rows)


def memory_text(results):
    lines = []
    few, many = (results["filled"].get(name) for name in ("keys 10k", "keys 3M"))
    if few and many:
        keys = many["keys"] - few["keys"]
        memory = (many["leader_mib"] - few["leader_mib"]) * 2**20 / keys
        disk = (many["leader_disk_bytes"] - few["leader_disk_bytes"]) / keys
        written = many["leader_written_bytes"] / many["keys"]
        lines.append(
            f"a key of 32 bytes with 256: {memory:,.0f} bytes of memory, {disk:,.0f} of disk; "
            f"{written:,.0f} bytes written while 3 million were loaded"
        )
    idle = results["idle_clients"]
    if idle:
        memory = (idle["with_mib"] - idle["without_mib"]) * 1024 / idle["connections"]
        lines.append(f"an idle connection: {memory:,.2f} KiB of memory")
    return "\n".join(lines)


def costs_text(costs):
    rows = []
    for threads, operations in costs.items():
        for operation, cost in operations.items():
            for role in ("leader", "follower"):
                node = cost[role]
                times = sorted(node["threads"].items(), key=lambda item: -item[1])
                rows.append([
                    f"{OPERATIONS[operation]} threads={threads} {role}",
                    report.short(sum(node["threads"].values())),
                    report.short(node["threads"]["event loop"]),
                    report.short(max(0, node["io"]["wchar"])),
                    report.short(max(0, node["io"]["write_bytes"])),
                    report.short(cost["wire"]["bytes_sent"]) if role == "leader" else "",
                    ", ".join(f"{name} {report.short(us)}" for name, us in times[:6] if us > 0.05),
                ])  # fmt: skip
    header = ["a request at c=256", "CPU us", "event loop us", "write() bytes", "paged bytes", "between nodes"]
    header.append("threads, us")
    return report.table(header, rows)


def all_loads(rounds):
    """Where each measurement was made, and its figures."""
    for number, one in enumerate(rounds, 1):
        for operation, title in OPERATIONS.items():
            for name, figures in one[operation]["loads"].items():
                yield f"round {number}, {title} {name}", figures


def plot(rounds, caption):
    panels = [
        report.Panel(rounds, OPERATIONS, PLOTTED[axis], "per_second", f"operations a second by {title}")
        for axis, title in PANELS.items()
    ]
    return report.drawing(panels, 2, OPERATIONS, caption)


def conclude(results):
    rounds, host = results["rounds"], results["machine"]
    results["goals"] = report.judged(rounds, goals())
    results["warnings"] = report.warnings(all_loads(rounds))
    (OUTPUT / "scale.json").write_text(json.dumps(results, indent=1) + "\n")
    caption = (
        f"{host['cores']} cores shared by nodes and load; rounds: {len(rounds)} of "
        f"{results['settings']['seconds']:g} s; median and range"
    )
    (OUTPUT / "scale.svg").write_text(plot(rounds, caption))
    print(f"\n{caption}\n\n{loads_text(rounds)}\n\n{memory_text(results)}")
    if results["costs"]:
        print(f"\n{costs_text(results['costs'])}")
    print(f"\n{report.goals_text(results['goals'], [])}")
    for line in results["warnings"]:
        print(f"note: {line}")
    print(f"\n{OUTPUT.relative_to(ROOT)}/scale.json and scale.svg have it all", flush=True)


def main(parser):
    settings = arguments(parser)
    peers.Seshat.check()
    raise_file_limit()
    results = {
        "command": shlex.join(["scripts/bench", "scale", *sys.argv[1:]]),
        "settings": dict(vars(settings)),
        "machine": machine(),
        "rounds": [{name: {"loads": {}} for name in OPERATIONS} for _ in range(settings.rounds)],
        "filled": {},
        "idle_clients": None,
        "costs": {},
    }
    for axis in AXES:
        if axis in settings.only:
            print(f"  {PANELS[axis]}", flush=True)
            measure_axis(axis, settings, results)
            (OUTPUT / "scale.json").write_text(json.dumps(results, indent=1) + "\n")
    for threads in (1, 4) if "costs" in settings.only else ():
        print(f"  costs with node.threads = {threads}", flush=True)
        results["costs"][threads] = measure_costs(settings, threads)
    conclude(results)
    return 1 if any(figures["errors"] for _, figures in all_loads(results["rounds"])) else 0

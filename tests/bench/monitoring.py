"""Measures what monitoring and backups cost the clients of three nodes.

  scripts/bench monitoring                        20 pairs of everything, about 13 minutes
  scripts/bench monitoring --only metrics,backup  some of: metrics streams backup listeners
  scripts/bench monitoring --pairs 5 --seconds 3

Each pair measures the same running cluster twice, with and without one of these, in alternating order.

  metrics    /metrics of each node once a second, and traces of one request in 1,000: CPU time of a request
  streams    the page with live events, open once for each node: CPU time of a request
  backup     `seshat backup` again and again, while clients write at half of the maximum rate: latency
  listeners  100 streams of events from the leader, whose clients read nothing, while other clients write at
             half of the maximum rate: memory of the leader, and latency

Exits with 1 if an answer was wrong.
"""

import contextlib
import socket
import statistics
import subprocess
import threading
import time
import urllib.request

from . import peers
from .running import DAEMON, OUTPUT, generate

CLIENTS = 50
KEYS = 200_000  # a backup of them takes a while
WARM_UP_S = 0.5
AFTER_STREAMS_S = 2.5  # nodes write events for two more seconds
MOST_CPU = 1.05  # times that without
MOST_LATENCY = 1.5
LISTENERS = 100
MOST_OF_LISTENERS = {"memory_mb": 50, "p50_us": 1.05, "p99_us": 1.1}  # more MB; times the latency without
PARTS = ("metrics", "streams", "backup", "listeners")


class Cluster(peers.Seshat):
    def leader_memory_mb(self):
        return peers.memory_mib(self.pids()[self.ports.index(self.port)]) * 1.048576


def get(port, path):
    without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    return without_proxy.open(f"http://127.0.0.1:{port}{path}", timeout=10)


# ---- What is measured ----------------------------------------------------------------------------


def scrape(cluster, is_over):
    while not is_over.wait(1):
        for port in cluster.http_ports:
            with get(port, "/metrics") as reply:
                reply.read()


def set_traces(cluster, one_in):
    for port in cluster.ports:
        if not peers.ask(port, f"CONFIG SET trace.one_in {one_in}").startswith("+OK"):
            raise RuntimeError("a node refused CONFIG SET trace.one_in")


@contextlib.contextmanager
def metrics(cluster):
    set_traces(cluster, 1000)
    with in_background([lambda over: scrape(cluster, over)]):
        yield
    set_traces(cluster, 0)


def read_events(port, is_over):
    with get(port, "/events") as stream:
        while not is_over.is_set():
            if not stream.readline():
                raise RuntimeError("a node has closed its stream of events")


@contextlib.contextmanager
def streams(cluster):
    with in_background([lambda over, port=port: read_events(port, over) for port in cluster.http_ports]):
        yield
    time.sleep(AFTER_STREAMS_S)


def back_up(cluster, is_over):
    while not is_over.is_set():
        command = [DAEMON, "backup", "-", "--addr", f"127.0.0.1:{cluster.port}"]
        subprocess.run(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, check=True)


def backup(cluster):
    return in_background([lambda over: back_up(cluster, over)])


@contextlib.contextmanager
def listeners(cluster):
    address = ("127.0.0.1", cluster.http_ports[cluster.ports.index(cluster.port)])
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(socket.socket()) for _ in range(LISTENERS)]
        for client in clients:
            # Small buffers, so that the leader soon has more events than it can send.
            client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 536)
            client.settimeout(10)
            client.connect(address)
            client.sendall(b"GET /events HTTP/1.1\r\nHost: localhost\r\n\r\n")
        if any(client.recv(12) != b"HTTP/1.1 200" for client in clients):
            raise RuntimeError("the leader refused a stream of events")
        yield
        if not all(map(is_connected, clients)):
            raise RuntimeError("the leader has closed a stream of events")
    time.sleep(AFTER_STREAMS_S)


def is_connected(client):
    """Reads nothing."""
    established = 1
    return client.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)[0] == established


@contextlib.contextmanager
def in_background(tasks):
    """Runs each task on a thread until the end of the block. An error in one is an error of the block."""
    is_over, errors = threading.Event(), []

    def run(task):
        try:
            task(is_over)
        except Exception as error:  # noqa: BLE001
            errors.append(error)

    threads = [threading.Thread(target=run, args=(task,)) for task in tasks]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        is_over.set()
        for thread in threads:
            thread.join()
    if errors:
        raise RuntimeError(f"what should run beside the load failed: {errors[0]}")


# ---- Measuring -----------------------------------------------------------------------------------


def load(cluster, settings, operation, rate=0):
    figures = generate(
        cluster, settings, operation, "--clients", CLIENTS, "--rate", rate,
        "--warm-up-ms", int(WARM_UP_S * 1000), "--duration-ms", int(settings.seconds * 1000),
    )  # fmt: skip
    if figures["errors"]:
        raise RuntimeError(f"{figures['errors']} wrong answers; the first: {figures['first_error']}")
    return figures


def compare(cluster, settings, cost, operation, rate=0):
    """The figures of each pair: with the cost, and without."""
    result = []
    for pair in range(settings.pairs):
        figures = {}
        for has_cost in (True, False) if pair % 2 else (False, True):
            with cost(cluster) if has_cost else contextlib.nullcontext():
                figures[has_cost] = load(cluster, settings, operation, rate)
                figures[has_cost]["memory_mb"] = cluster.leader_memory_mb()
        result.append((figures[True], figures[False]))
    return result


def ratios(pairs, figure):
    return [with_cost[figure] / without[figure] for with_cost, without in pairs]


def judge(what, found, most):
    median = statistics.median(found)
    low, _, high = statistics.quantiles(found, n=4) if len(found) > 1 else (median,) * 3
    verdict = "reached" if median <= most else "MISSED"
    print(f"{what:44} {median:.3f}  ({low:.3f} to {high:.3f})  at most {most}: {verdict}", flush=True)


def judge_listeners(pairs):
    most = MOST_OF_LISTENERS
    # The most of all pairs: a process may keep memory for the next listeners.
    memory = max(with_cost["memory_mb"] - without["memory_mb"] for with_cost, without in pairs)
    judge(f"most MB for {LISTENERS} listeners", [memory], most["memory_mb"])
    for figure in ("p50_us", "p99_us"):
        what = f"{figure[:3]} of a SET with {LISTENERS} listeners"
        judge(what, ratios(pairs, figure), most[figure])


def measure(settings):
    with Cluster(OUTPUT / "data") as cluster:
        generate(cluster, settings, "set", "--count", settings.keys, "--pipeline", 16)
        for name, cost in (("metrics", metrics), ("streams", streams)):
            for operation in ("set", "get") if name in settings.only else ():
                found = ratios(compare(cluster, settings, cost, operation), "server_cpu_us")
                judge(f"CPU time of a {operation.upper()} with {name}", found, MOST_CPU)
        if {"backup", "listeners"} & set(settings.only):
            rate = int(load(cluster, settings, "set")["per_second"] / 2)
        if "backup" in settings.only:
            found = ratios(compare(cluster, settings, backup, "set", rate), "p99_us")
            judge(f"p99 of {rate:,} SETs a second with backup", found, MOST_LATENCY)
        if "listeners" in settings.only:
            judge_listeners(compare(cluster, settings, listeners, "set", rate))


def arguments(parser):
    parser.add_argument("--only", default=",".join(PARTS))
    parser.add_argument("--pairs", type=int, default=20)
    parser.add_argument("--seconds", type=float, default=2, help="of each measurement")
    settings = parser.parse_args()
    settings.only = settings.only.split(",")
    if not set(settings.only) <= set(PARTS):
        parser.error(f"--only takes some of {','.join(PARTS)}")
    settings.keys, settings.value_size, settings.warm_up = KEYS, 256, WARM_UP_S
    return settings


def main(parser):
    settings = arguments(parser)
    Cluster.check()
    print("median of all pairs, and their middle half:", flush=True)
    measure(settings)

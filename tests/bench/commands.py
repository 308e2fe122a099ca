"""Compares commands for collections and scripts with SET and GET, on three nodes with 50 clients.

  scripts/bench commands                    everything, about 4 minutes
  scripts/bench commands --only small       small: requests a second, on keys with few elements
  scripts/bench commands --only large       large: processor time on each node, with a million elements
  scripts/bench commands --only pipelines   pipelines: processor time of one node, beside Redis that syncs its AOF
  scripts/bench commands --rounds 3 --requests 50000

redis-benchmark makes the load. In each round, SET and GET are measured again, right before the commands that are
compared with them.
"""

import csv
import socket
import statistics
import subprocess
import time

from measured import cpu_seconds

from . import peers
from .running import OUTPUT

CLIENTS = 50
KEYS = 10_000
SCRIPT = "local n = redis.call('INCR', KEYS[1]) if n == 1 then redis.call('EXPIRE', KEYS[1], 60) end return n"
R = "__rand_int__"
# Each command, and how many requests a second it must reach, as a part of those of SET or GET.
SMALL = {
    "SET": [
        ("HSET", 0.8, f"HSET hash:{R} field value"),
        ("SADD", 0.8, f"SADD set:{R} member"),
        ("ZADD", 0.8, f"ZADD zset:{R} 1 member"),
        ("LPUSH", 0.8, f"LPUSH list:{R} element"),
        ("RPOP", 0.8, f"RPOP list:{R}"),
        ("script with INCR and EXPIRE", 0.6, ["EVAL", SCRIPT, "1", f"counter:{R}"]),
    ],
    "GET": [
        ("HGET", 0.8, f"HGET hash:{R} field"),
        ("ZSCORE", 0.8, f"ZSCORE zset:{R} member"),
        ("LRANGE of 10", 0.8, "LRANGE ten 0 9"),
    ],
}
PIPELINED = ["SET", "GET", "HSET", "LPUSH", "ZADD"]  # tests of redis-benchmark
MEMBERS = 1_000_000
MOST_US = 100
LARGE = [
    ("ZADD", f"ZADD zset {R} m{R}"),
    ("ZRANK", f"ZRANK zset m{R}"),
    ("HSET", f"HSET hash m{R} value"),
    ("LINDEX in the middle", f"LINDEX list {MEMBERS // 2}"),
]


def requests_a_second(cluster, command, count):
    words = command.split() if isinstance(command, str) else command
    run = ["redis-benchmark", "-p", str(cluster.port), "-c", str(CLIENTS), "-n", str(count), "--csv"]
    done = subprocess.run([*run, "-r", str(KEYS), *words], capture_output=True, text=True, check=True)
    return float(list(csv.reader(done.stdout.splitlines()))[-1][1])


def measure_small(cluster, options):
    ratios = {}
    requests_a_second(cluster, "RPUSH ten 1 2 3 4 5 6 7 8 9 10", 1)
    for _ in range(options.rounds):
        for base, commands in SMALL.items():
            for name, _, command in commands:
                usual = requests_a_second(cluster, f"SET string:{R} value" if base == "SET" else f"GET string:{R}",
                                          options.requests)
                ratios.setdefault(name, []).append(requests_a_second(cluster, command, options.requests) / usual)
    for base, commands in SMALL.items():
        for name, goal, _ in commands:
            ratio = statistics.median(ratios[name])
            print(f"{name:30} {ratio:5.2f} of {base}   goal {goal}{'' if ratio >= goal else '   MISSED'}")


def fill(port):
    """One list, hash and sorted set with a million elements each."""
    with socket.create_connection(("127.0.0.1", port)) as connection:
        replies = connection.makefile("rb")
        for begin in range(0, MEMBERS, 1000):
            names = [f"m{i:012}" for i in range(begin, begin + 1000)]
            scored = " ".join(f"{i + begin} {name}" for i, name in enumerate(names))
            pairs = " ".join(f"{name} value" for name in names)
            lines = f"ZADD zset {scored}\r\nHSET hash {pairs}\r\nRPUSH list {' '.join(names)}\r\n"
            connection.sendall(lines.encode())
            if any(not replies.readline().startswith(b":") for _ in range(3)):
                raise RuntimeError("the collections could not be filled")


def cpu_us(pid):
    return cpu_seconds(pid) * 1e6


def measure_large(cluster, options):
    fill(cluster.port)
    for name, command in LARGE:
        before = [cpu_us(pid) for pid in cluster.pids()]
        run = ["redis-benchmark", "-p", str(cluster.port), "-c", str(CLIENTS), "-n", str(options.requests)]
        subprocess.run([*run, "-r", str(MEMBERS), "-q", *command.split()], stdout=subprocess.DEVNULL, check=True)
        used = [(cpu_us(pid) - was) / options.requests for pid, was in zip(cluster.pids(), before)]
        each = ", ".join(f"{us:.0f}" for us in used)
        print(f"{name + ', a million':30} {each} us on each node   goal {MOST_US}"
              f"{'' if max(used) <= MOST_US else '   MISSED'}")
    for command in ("EXPIRE zset 1000", "DEL zset", "DEL hash", "DEL list"):
        began = time.monotonic()
        peers.ask(cluster.port, command)
        print(f"{command + ', a million':30} {(time.monotonic() - began) * 1000:.1f} ms")


def pipelined_cpu_us(server, command, count):
    """Keys and members are chosen among 100,000."""
    before = server.cpu_seconds()
    subprocess.run(f"redis-benchmark -p {server.port} -r 100000 -c 20 -P 32 -n {count} -t {command}".split(), stdout=subprocess.DEVNULL, check=True)
    return (server.cpu_seconds() - before) * 1e6 / count


def measure_pipelines(options):
    peers.RedisAof.check()
    node = peers.Seshat(OUTPUT / "commands")
    node.nodes = 1
    with node, peers.RedisAof(OUTPUT / "commands-redis") as redis:
        for command in PIPELINED:
            rounds = [[pipelined_cpu_us(server, command, 6 * options.requests) for server in (node, redis)] for _ in range(options.rounds)]
            ours, theirs = sorted(rounds, key=lambda pair: pair[0] / pair[1])[len(rounds) // 2]
            print(f"{command + ' in a pipeline':30} {ours:5.1f} us, {ours / theirs:.1f} times that of Redis")


def main(parser):
    parser.add_argument("--only", choices=("small", "large", "pipelines"))
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--requests", type=int, default=50_000)
    options = parser.parse_args()
    for name, measure in (("small", measure_small), ("large", measure_large)):
        if options.only in (None, name):
            with peers.Seshat(OUTPUT / "commands") as cluster:
                measure(cluster, options)
    if options.only in (None, "pipelines"):
        measure_pipelines(options)

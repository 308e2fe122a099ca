"""Measures a load like an application's: reads, writes and scripts, mixed on a few shared connections.

Four connections with 25 requests in flight each are compared with 100 connections, on the leader and on a follower.
One node is compared with Redis with `appendfsync always`. Each ratio is the median of pairs of measurements, which run
in alternating order. `scripts/bench` includes this benchmark.
"""

import contextlib
import copy
import statistics

from resp import Connection, plain

from . import peers
from .running import OUTPUT, generate

SHARED, SEPARATE = (4, 25), (100, 1)  # connections, and the requests in flight on each
READING_SCRIPT = "return redis.call('GET', KEYS[1])"
WRITING_SCRIPT = "local old = redis.call('GET', KEYS[1]) redis.call('SET', KEYS[1], ARGV[1]) return old"


class ThreeNodes(peers.Seshat):
    flags = ("--applications",)


class OneNode(ThreeNodes):
    title = "Seshat, one node"
    nodes = 1


def prepare(peer, settings):
    """Stores the keys and scripts. Returns the generator's flags for 60 % reads and 40 % writes."""
    generate(peer, settings, "set", "--count", settings.keys)
    with contextlib.closing(Connection(peer.port)) as client:
        reading, writing = (plain(client.call("SCRIPT", "LOAD", script)) for script in (READING_SCRIPT, WRITING_SCRIPT))
    reads = ["GET,KEY"] * 4 + ["HGETALL,user:NUMBER", f"EVALSHA,{reading},1,KEY"]
    writes = ["SET,KEY,VALUE"] * 2 + ["HINCRBY,user:NUMBER,visits,1", f"EVALSHA,{writing},1,KEY,VALUE"]
    return [word for command in reads + writes for word in ("--command", command)]


def per_second(settings, peer, commands, connections, in_flight):
    figures = generate(peer, settings, "set", *commands, "--clients", connections, "--pipeline", in_flight, "--refill", 1,
                       "--warm-up-ms", int(settings.warm_up * 1000), "--duration-ms", int(settings.seconds * 1000))  # fmt: skip
    if figures["errors"] or not figures["operations"]:
        raise RuntimeError(f"{peer.title}: {figures['errors']} of {figures['operations']} answers are wrong: {figures['first_error']}")
    return figures["per_second"]


def compare(settings, title, goal, *sides):
    """Prints the speed of the first side divided by that of the second. A side is a peer and its connections."""
    loads = [(peer, prepare(peer, settings), *connections) for peer, connections in sides]
    rates = [], []
    for number in range(settings.rounds):
        for side in (1, 0) if number % 2 else (0, 1):
            rates[side].append(per_second(settings, *loads[side]))
    ratio = statistics.median(first / second for first, second in zip(*rates))
    first, second = map(statistics.median, rates)
    verdict = "reached" if ratio >= goal else "MISSED"
    print(f"  {title:36} {first:>9,.0f} / {second:>9,.0f}   {ratio:.2f}   goal: at least {goal}, {verdict}", flush=True)


def run(settings):
    print("\nmixed reads, writes and scripts on 4 connections with 25 in flight each, in requests a second", flush=True)
    with ThreeNodes(OUTPUT / "data") as leader:
        follower = copy.copy(leader)
        follower.port = next(port for port in leader.ports if port != leader.port)
        elections = leader.elections()
        for role, node in ("leader", leader), ("follower", follower):
            compare(settings, f"{role}, against 100 connections", 0.8, (node, SHARED), (node, SEPARATE))
        if leader.elections() != elections:
            print("  note: there was an election, so the roles may have changed")
    try:
        peers.RedisAof.check()
    except peers.Missing as missing:
        print(f"  left out: {peers.RedisAof.title}: {missing}")
        return
    with OneNode(OUTPUT / "data") as node, peers.RedisAof(OUTPUT / "data-redis") as redis:
        compare(settings, f"one node, against {redis.title}", 0.5, (node, SHARED), (redis, SHARED))


def main(parser):
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=2, help="of each measurement")
    parser.set_defaults(keys=10000, value_size=256, warm_up=0.3)
    run(parser.parse_args())

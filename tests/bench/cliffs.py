"""Finds the commands whose time grows faster with the size of their keys than Redis documents.

Each line of cliffs.txt runs on keys with a thousand elements, and on keys with a million, in a database with as many other
keys. Strings have ten bytes for each element.
Each line also runs on the small keys beside three neighbours, which should not matter: large values in the same
database, a large other database, and a client that scans.
It exits with 1 if a line grows too fast and is not marked as known, or if a command about keys has no line.
"""

import contextlib
import itertools
import os
import re
import socket
import statistics
import sys
import time
from pathlib import Path

from . import peers
from .kvrocks import written_bytes
from .running import OUTPUT

PONG = b"+PONG\r\n"
SIZES = 1000, 1_000_000
# How many times longer a command may take. The logarithm doubles, and the large keys do not fit into the processor's caches.
MAX_GROWTH = {"constant": 5, "linear": 5000, "neighbour": 10}
# Known costs have limits of their own, by the line and its heading or neighbour.
KNOWN_GROWTH = {("KEYS none*", "a large database"): 20,  # a seek for each key, as docs/commands.md says
                ("GEOSEARCH geo FROMMEMBER m{i} BYRADIUS 9000 km COUNT 5 ANY", "constant"): 10}  # a large area moves it to another thread
GROUPS = "bitmap", "geo", "hash", "hyperloglog", "keyspace", "list", "set", "sortedset", "stream", "string"
# The beginning of a command, and its words for the element number {i}.
FILLS = {"HSET hash": "m{i} 1", "HSETEX expiring EX 99999 FIELDS 1000": "m{i} 1", "RPUSH list": "m{i}", "SADD set": "m{i}", "ZADD zset": "{i} m{i}",
         "ZADD lex": "0 m{i}", "GEOADD geo": "{x} {y} m{i}", "PFADD hll": "m{i}", "MSET": "key{i} 1"}  # fmt: skip


def lines():
    """Yields each line with the heading above it."""
    for line in Path(__file__).with_suffix(".txt").read_text().splitlines():
        if line.startswith("["):
            heading = line.strip("[]")
        elif line and not line.startswith("#"):
            yield from ((heading, part.strip()) for part in line.split("|"))


class Client:
    """Sends commands without parsing their replies, which would take longer than most commands."""

    def __init__(self, port, database):
        self._socket = socket.create_connection(("127.0.0.1", port))
        self.run("SELECT", str(database))

    def run(self, *words):
        """Returns the reply and its time in microseconds. Raises RuntimeError if it is an error."""
        words = [word.encode() if isinstance(word, str) else word for word in words]
        request = b"*%d\r\n%bPING\r\n" % (len(words), b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words))
        reply, began = bytearray(), time.monotonic()
        self._socket.sendall(request)
        while not reply.endswith(PONG):
            reply += self._socket.recv(1 << 16) or sys.exit("the node has closed the connection")
        if reply.startswith(b"-"):
            raise RuntimeError(reply.decode().splitlines()[0])
        return reply[: -len(PONG)], (time.monotonic() - began) * 1e6


def fill(client, size, file_bytes=1):
    client.run(*"XGROUP CREATE stream group 0 MKSTREAM".split())
    for first in range(0, size, 1000):
        for begin, words in FILLS.items():
            elements = " ".join(words.format(i=i, x=i % 1000 / 20, y=i // 1000 / 20) for i in range(first, first + 1000))
            client.run(*begin.split(), *elements.split())
        client.run("EVAL", "for i = ARGV[1] + 1, ARGV[1] + 1000 do redis.call('XADD', KEYS[1], i, 'f', 'v') end", "1", "stream", str(first))
        client.run(*"XREADGROUP GROUP group me STREAMS stream >".split())
    for line in f"SET string {'x' * 10 * size}", f"APPEND bits {'x' * 10 * size}", "SADD few m1 m2", "ZADD zfew 1 m1 2 m2":
        client.run(*line.split())
    for i in range(size if size == SIZES[0] else 0):
        client.run("SET", f"file{i}", os.urandom(file_bytes))


def median_us(client, line, size, numbers, before=lambda: None):
    """Runs the line nine times, or for half a second. Returns the time of its last command."""
    times, end, reply = [], time.monotonic() + 0.5, b""
    while len(times) < 9 and time.monotonic() < end:
        for command in line.format(i=next(numbers), n=size).split(";"):
            before()
            reply, time_us = client.run(*(reply.partition(b"\n")[2][:-2] if word == "REPLY" else word for word in command.split()))
        times.append(time_us)
    return statistics.median(times)


def start(stack, name):
    node = peers.Seshat(OUTPUT / name)
    node.nodes, node.flags = 1, ["--applications", "--limits.max_value_size_bytes=67108864", "--limits.max_request_size_bytes=134217728"]
    return stack.enter_context(node)


def neighbours(stack, crowded):
    """Returns a client with small keys for each neighbour, and what runs before each command. `crowded` has a large database."""
    files, scanned = start(stack, "cliffs-files"), start(stack, "cliffs-scanned")
    scanner = Client(scanned.port, 3)
    found = {"large values": (Client(files.port, 3), lambda: None), "a large database": (Client(crowded.port, 3), lambda: None),
             "a scan": (Client(scanned.port, 3), lambda: scanner.run("SCAN", "0"))}  # fmt: skip
    for name, (client, _) in found.items():
        fill(client, SIZES[0], 200_000 if name == "large values" else 1)
    return found


def written_beside_scans(node):
    """Returns how many times more a ZADD writes to the disk if each tenth is followed by a SCAN."""
    client, written = Client(node.port, 1), []
    for other in ("ECHO", "SCAN"):
        before = written_bytes(node)
        for i in range(5000):
            client.run("ZADD", "zset", "INCR", "1", f"m{i % 100}")
            client.run(other if i % 10 == 0 else "ECHO", "0")
        written.append(written_bytes(node) - before)
    return written[1] / written[0]


def main(parser):
    parser.add_argument("--only", default="", help="a regular expression for the lines")
    parser.add_argument("--all", action="store_true", help="also print the lines that are fine")
    options = parser.parse_args()
    with contextlib.ExitStack() as stack:
        node = start(stack, "cliffs")
        clients = {size: Client(node.port, database) for database, size in enumerate(SIZES)}
        names = "".join(clients[SIZES[0]].run("ACL", "CAT", group)[0].decode().upper() for group in GROUPS)
        commands = set(re.findall(r"^(\w+)[|\r]", names, re.MULTILINE))  # without SESHAT.*
        problems = sorted(commands - {line.split(";")[-1].split()[0] for _, line in lines()})
        for size, client in clients.items():
            fill(client, size)
        numbers = {size: itertools.cycle(range(size // 2 - 300, size // 2 + 300)) for size in SIZES}
        others = neighbours(stack, node)
        numbers |= {name: itertools.cycle(range(SIZES[0] // 2 - 300, SIZES[0] // 2 + 300)) for name in others}
        for heading, line in (each for each in lines() if re.search(options.only, each[1])):
            try:
                small, large = (median_us(client, line, size, numbers[size]) for size, client in clients.items())
                limit = KNOWN_GROWTH.get((line, heading), MAX_GROWTH.get(heading, 0))
                is_cliff, result = large > limit * small, f"{small:8.0f} us {large:10.0f} us {large / small:8.1f} times"
                for name, (client, before) in others.items():
                    limit = KNOWN_GROWTH.get((line, name), MAX_GROWTH["neighbour"])
                    if (growth := median_us(client, line, SIZES[0], numbers[name], before) / small) > limit:
                        is_cliff, result = True, f"{result}; {growth:.1f} times beside {name}"
            except RuntimeError as error:
                is_cliff, result = True, error
            if is_cliff or options.all:
                print(f"{result}  {heading:8}  {line}", flush=True)
            if is_cliff and heading != "known":
                problems.append(line)
        print(f"beside scans, ZADD writes {(growth := written_beside_scans(node)):.1f} times as much")
        problems += ["ZADD beside scans"] * (growth > 1.2)
    return "these have no line, fail, or grow too fast:\n  " + "\n  ".join(problems) if problems else 0

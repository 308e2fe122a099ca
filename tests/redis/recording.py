"""The replies of Redis 7.4 to our scripts, so that the comparison runs on machines without that server.

A file of recorded/ has one Python literal for each compared line: its family and text, the Unix time, and the reply. `xzless` shows it.
"""

import ast
import lzma
import re
import time
from pathlib import Path

FAR_S = 3_000_000_000  # later times were given as such, not relative to the present
RECORD_AGAIN = "the script has changed: run `make redis-test ARGS=--record`, which needs Redis 7.4 or micromamba"


def path_of(script, protocol):
    return Path(__file__).with_name("recorded") / f"{Path(script).stem}-resp{protocol}.xz"


def essence(mode, reply):
    """Leaves out what the mode does not compare, such as help texts and facts about the machine."""
    kind, value = reply
    if mode == "kind" and kind in "$=*%~" and value:
        return kind, value[:0]
    if mode == "keys" and kind == "%":
        return kind, [(key, ("_", None)) for key, _ in value]
    if mode == "keys" and kind == "*":
        return kind, [("_", None) if place % 2 else each for place, each in enumerate(value)]
    if kind == "*" and value and value[0][0] == "+" and b"Subcommands" in value[0][1]:
        return kind, value[:1]
    if mode.startswith("match:") and kind in "$=" and (found := re.search(mode[6:].encode("latin-1"), value or b"")):
        return kind, found[0]
    return reply


def save(script, protocol, heard):
    """`heard`: Comparison.heard"""
    path_of(script, protocol).write_bytes(lzma.compress("".join(f"{each!r}\n" for each in heard).encode()))


class RecordedRedis:
    """Takes the place of a server's port, and of each connection to it. It answers as Redis has answered the current line."""

    def __init__(self, script, protocol):
        self._families, self._reply = {}, ("+", b"OK")
        for text in lzma.decompress(path_of(script, protocol).read_bytes()).decode().splitlines():
            family, *recorded = ast.literal_eval(text)
            self._families.setdefault(family, []).append(recorded)

    def go_to(self, line):
        left = self._families.get(line.family)
        assert left and left[0][0] == line.text, f"{line.where}: {RECORD_AGAIN}"
        _, then_s, self._reply = left.pop(0)
        if line.mode.startswith("when:") and self._reply[0] == ":":
            per_second = 1000 if int(line.mode[5:]) >= 1000 else 1
            if 0 < self._reply[1] < FAR_S * per_second:
                self._reply = ":", self._reply[1] + round((time.time() - then_s) * per_second)

    def read(self):
        return self._reply

    def call(self, *args):
        return (":", 0) if args == ("CLIENT", "ID") else self._reply

    def send(self, *_):
        pass

    send_bytes = close = send

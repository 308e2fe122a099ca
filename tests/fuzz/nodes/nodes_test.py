"""Sends random commands and scripts to real nodes. SESHAT_BIN names the program.

  replies  Three nodes, with one shard and with three, in RESP2 and RESP3. No node may end, no connection may close, and
           each reply must be valid in its protocol. At the end, a backup must restore all data.
  extremes Gives each number of each write its extreme values. A backup must restore whatever the node has accepted.
  steps    Searches for the write that takes the most CPU time for each counted step. It keeps the slowest input of
           each command and Lua function, and mutates it.
"""

import contextlib
import random
import re
import statistics
import time
from pathlib import Path

import pytest
from backups import check_restore
from nodes import Cluster
from resp import CLOSED, END, Connection, encode, plain

from .inputs import Inputs, fill

# It is their purpose to end or delay something.
LEFT_OUT = {"shutdown", "quit", "sync", "psync", "replconf", "client|kill", "client|pause", "seshat.leave", "seshat.transfer-leader", "seshat.reshard",
            "seshat.move", "seshat.import|apply"}  # fmt: skip
MOST_TIMES_MEDIAN = 10
LOWEST_LIMIT = "--limits.max_steps_per_write=10000000"
# It uses up most of these steps in no time, which makes the search faster.
PROLOGUE = "redis.call('SET', 'n', 1) local text = string.rep('a', 800000) for i = 1, 85 do text:find('', 1, true) end "


def shown(words):
    texts = [repr(word) for word in words[:12]]
    return " ".join(text if len(text) < 200 else f"{text[:60]}...({len(text)})" for text in texts) + (f" ...({len(words)})" * (len(words) > 12))


def filled(node, count):
    connection = Connection(node.port, 3)
    connection.read_all([["SESHAT.FORWARD"], *fill(count)])
    return connection


def mutated(words, first, new_word, chance):
    """Replaces, adds or removes one of the words from `first` on."""
    at = chance.randint(first, min(len(words), first + 12))
    return words[:at] + [new_word] * (chance.random() < 0.8) + words[at + (chance.random() < 0.8) :]


# ---- replies -----------------------------------------------------------------------------------------------------


def invent_pipeline(inputs, names):
    commands = []
    for name in inputs.random.choices(names, k=12):
        words = inputs.command(name)
        may_wait = any(word in str(inputs.docs[name].get("arguments")) for word in ("'timeout'", "'BLOCK'"))
        if inputs.one_in(6) and not may_wait:
            words = mutated(words, name.count("|") + 1, inputs.word(), inputs.random)
        if inputs.one_in(5):
            words = ["EVAL", f"redis.setresp({inputs.random.randint(2, 3)}) return redis.pcall(unpack(ARGV))", 1, "{k}n", *words]
        commands.append(["EVAL", inputs.script(), 1, "{k}n"] if inputs.one_in(4) else words)
    return [["MULTI"], *commands[:3], ["EXEC"], *commands[3:]]


def is_resp2(reply):
    return reply[0] in "+-:$" or (reply[0] == "*" and all(map(is_resp2, reply[1] or [])))


def check_pipeline(node, protocol, commands):
    with contextlib.closing(Connection(node.port, protocol)) as connection:
        connection.send_bytes(b"".join(map(encode, [["SESHAT.FORWARD"], *commands, ["RESET"], ["ECHO", END]])))
        may_be_resp3 = protocol == 3 or any(words[0] == "hello" for words in commands)
        while (reply := connection.read()) != ("$", END):
            assert reply != CLOSED, "the connection was closed"
            assert may_be_resp3 or is_resp2(reply), f"a client of RESP2 got {reply}"


def fuzz_replies(chance, seconds):
    for shards in (1, 3):
        with Cluster(3, f"--shards={shards}", LOWEST_LIMIT) as cluster:
            writer = [cluster.await_writer(tag) for tag in ("{b}", "{c}", "{k}")][-1]
            inputs = Inputs(filled(writer, 5), chance, 1000, ["{k}"] * 6 + ["{b}", "{c}"])
            names, end, count = sorted(inputs.docs.keys() - LEFT_OUT), time.monotonic() + seconds / 2, 0
            while time.monotonic() < end:
                commands, protocol = invent_pipeline(inputs, names), chance.randint(2, 3)
                try:
                    check_pipeline(cluster.nodes[chance.randint(1, 3)], protocol, [*fill(3)] * inputs.one_in(5) + commands)
                    for node in cluster.nodes.values():
                        node.check()
                except (AssertionError, OSError, ValueError) as error:
                    raise AssertionError(f"{error}; in RESP{protocol}:\n" + "\n".join(map(shown, commands))) from error
                count += len(commands)
            check_restore(writer.port)
        print(f"      shards: {shards}; {count:,} requests of {len(names)} commands")


# ---- extremes ----------------------------------------------------------------------------------------------------

EXTREMES = [2**31, 2**32 - 1, 2**46 - 1, 2**48, (2**63 - 1) // 1000, 2**63 - 1, -(2**63), 2**64 - 1, "inf", "1.7e308", "5e-324"]


def with_extremes(words):
    """Yields the command with each extreme in the place of each number or stream id."""
    for at, word in enumerate(words[:14]):
        if re.fullmatch(r"-?[\d.]{1,20}(-\d+)?", str(word)):
            yield from ([*words[:at], extreme, *words[at + 1 :]] for extreme in EXTREMES)


def fuzz_extremes(chance):
    with Cluster(1, "--applications", "--limits.max_value_size_bytes=100000") as cluster:
        cluster.await_newest_version()
        connection = filled(writer := cluster.await_writer(), 3)
        inputs, count = Inputs(connection, chance, 20), 0

        def is_accepted(words, tag):
            """Runs a write on copies of its keys. In a transaction, nothing blocks."""
            copies = {word: word.replace("{k}", tag) for word in words if str(word).startswith("{k}")}
            setup = [step for key, copy in copies.items() for step in (["DEL", copy], ["COPY", key, copy])]
            commands = [["MULTI"], *setup, [copies.get(word, word) for word in words], ["EXEC"]]
            connection.send_bytes(b"".join(map(encode, commands)))
            kind, replies = [connection.read() for _ in commands][-1]
            return kind == "*" and replies[-1][0] != "-"

        for name in sorted(plain(connection.call("ACL", "CAT", "write"))):
            candidates = [inputs.command(name) for _ in range(150)] if "'key'" in str(inputs.docs.get(name)) else []
            # One accepted command for each combination of options.
            forms = {tuple(filter(str.isupper, map(str, words))): words for words in candidates if is_accepted(words, "{try}")}
            for words in (each for form in list(forms.values())[:12] for each in with_extremes(form)):
                count += is_accepted(words, f"{{{count}}}")
        print(f"      {count:,} writes with an extreme number were accepted")
        assert count > 1000
        check_restore(writer.port, "--applications")


# ---- steps -------------------------------------------------------------------------------------------------------


class StepSearch:
    """Each input is repeated until its write reaches the limit. So it is undone, and the data stays the same."""

    def __init__(self, node, chance):
        self._connection = filled(node, 5000)
        self._inputs = Inputs(self._connection, chance, 100_000)
        threads = Path(f"/proc/{node.process.pid}/task").iterdir()
        self._appliers = [thread / "schedstat" for thread in threads if (thread / "comm").read_text() == "seshat-apply\n"]
        about_keys = [name for name, docs in self._inputs.docs.items() if docs["group"] not in ("server", "connection", "transactions")]
        self._names = sorted(about_keys) + [name + "()" for name in self._inputs.functions]
        self.slowest, self.all_ns = {}, []  # by name: nanoseconds for a step, and the words
        self._prologue_ns, self._prologue_steps = min(self._cost([["EVAL", PROLOGUE, 0]]) for _ in range(5))

    def _counters(self):
        steps = int(plain(self._connection.call("INFO", "everything")).split("applied_steps:")[1].split()[0])
        return sum(int(file.read_text().split()[0]) for file in self._appliers), steps

    def _cost(self, commands):
        before = self._counters()
        self._connection.read_all(commands)
        return [now - then for now, then in zip(self._counters(), before)]

    def measure(self, name, words):
        """Returns the nanoseconds for a step; 0: the write was refused, or has ended early."""
        loop = PROLOGUE + "local function loop(...) while true do pcall(...) end end "
        if name.endswith("()"):
            commands = [["EVAL", f"{loop} loop({', '.join([name[:-2], *words])})", 0]]
        elif self._inputs.docs[name]["group"] == "scripting":
            copies = [words] * min(500, 2**20 // len(encode(words)))
            commands = [["MULTI"], ["EVAL", PROLOGUE, 0], *copies, ["EVAL", "while true do end", 0], ["EXEC"]]
        else:
            commands = [["EVAL", f"{loop} loop(redis.pcall, unpack(ARGV))", 0, *words]]
        ns, steps = self._cost(commands)
        return (ns - self._prologue_ns) / (steps - self._prologue_steps) if steps >= 10_000_000 else 0

    def ranking(self):
        return sorted(self.slowest, key=lambda name: -self.slowest[name][0])

    def try_one(self):
        inputs, chance = self._inputs, self._inputs.random
        name = chance.choice(self.ranking()[:30] if self.slowest and inputs.one_in(5) else self._names)
        is_lua = name.endswith("()")
        ns_before, words = self.slowest.get(name, (0, None))
        if words is None or inputs.one_in(2):
            words = inputs.lua_arguments() if is_lua else inputs.command(name)
        else:
            words = mutated(words, 0 if is_lua else name.count("|") + 1, inputs.lua_value() if is_lua else inputs.word(), chance)
        try:
            ns = self.measure(name, words)
            if ns > ns_before > 0:
                ns = min(ns, self.measure(name, words))
        except OSError as error:
            raise AssertionError(f"{error}: {name} {shown(words)}") from error
        self.all_ns += [ns] if ns else []
        if ns > ns_before:
            self.slowest[name] = ns, words


def fuzz_steps(chance, seconds):
    with Cluster(1, "--applications", "--limits.max_value_size_bytes=1048576", LOWEST_LIMIT) as cluster:
        search, end = StepSearch(cluster.await_writer(), chance), time.monotonic() + seconds
        while time.monotonic() < end:
            search.try_one()
        inputs = {name: search.slowest[name][1] for name in search.ranking()[:25]}
        found = sorted(((min(search.measure(*each) for _ in range(3)), each[0]) for each in inputs.items()), reverse=True)
    median = statistics.median(search.all_ns)
    print(f"      {len(search.all_ns):,} writes; the median is {median:.1f} ns for a step")
    for ns, name in found:
        print(f"{ns / median:12.1f} times: {name}: {shown(inputs[name])}")
    assert found[0][0] <= MOST_TIMES_MEDIAN * median, f"a step takes more than {MOST_TIMES_MEDIAN} times the median"


@pytest.fixture
def chance(options):
    """The short run of `make check` always has the same seed."""
    seed = options.seed or (random.randrange(1, 10**9) if options.seconds else 1)
    print(f"--seed {seed}")
    return random.Random(seed)


def test_replies(chance, options):
    fuzz_replies(chance, options.seconds or 4)


@pytest.mark.long
def test_extremes(chance):
    fuzz_extremes(chance)


@pytest.mark.long
@pytest.mark.alone
def test_steps(chance, options):
    fuzz_steps(chance, options.seconds or 60)

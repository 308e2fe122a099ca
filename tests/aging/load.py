"""The clients of the aging test. Each checks its replies, and counts the bytes that it has stored."""

import collections
import contextlib
import os
import random
import threading
import time

import measured
from nodes import ask
from resp import CLOSED, OK, Connection, encode, plain

MB = 1 << 20
NOISE = random.Random(0).randbytes(16 * MB)  # values can't be compressed


def noise(size, at=None):
    at = random.randrange(len(NOISE) - MB) if at is None else at
    return NOISE[at : at + size]


def figure(node, name):
    """A number from INFO."""
    return int(plain(ask(node.port, "INFO", "all")).split(f"\n{name}:")[1].split()[0])


def cpu_seconds(node):
    return measured.cpu_seconds(node.process.pid)


def used_bytes(node, subfolder=""):
    """The disk space of its data directory, including what files have reserved."""
    total = 0
    for folder, _, names in os.walk(f"{node.data}/{subfolder}"):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                total += os.stat(f"{folder}/{name}").st_blocks * 512
    return total


def is_refused(reply):
    return reply[0] == "-" and reply[1].startswith(b"ERR disk full")


class Client:
    """Any error but a full disk fails the test."""

    def __init__(self, node):
        self.node, self.written_bytes, self.refusals = node, 0, 0
        self.requests = []  # when each ended, how long it took, and how many of its commands succeeded
        self.connect()

    def connect(self):
        self._connection = Connection(self.node.port)
        self._connection.call("SESHAT.FORWARD")

    def fields(self, *command):
        words = plain(*self(command))
        return dict(zip(words[::2], words[1::2]))

    def __call__(self, *commands):
        """Sends a pipeline, and returns its replies."""
        encoded = [*map(encode, commands)]
        began = time.monotonic()
        self._connection.send_bytes(b"".join(encoded))
        replies = [self._connection.read() for _ in commands]
        ended, refusals = time.monotonic(), sum(map(is_refused, replies))
        self.requests.append((ended, ended - began, len(replies) - refusals))
        self.refusals += refusals
        for command, reply in zip(commands, replies):
            if not is_refused(reply):
                assert reply != CLOSED and reply[0] != "-", f"{command[:2]}: {reply}"
                self.written_bytes += sum(len(word) for word in command if isinstance(word, bytes))
        return replies


class Sessions(Client):
    """They expire after ten seconds. Some are extended, and some end early."""

    number = 0

    def step(self):
        self.number += 20
        keys, value = [f"session:{self.number + i}" for i in range(20)], noise(100)
        replies = self(*[("SET", key, value, "EX", 10) for key in keys], ("GET", keys[0]),
                       ("EXPIRE", f"session:{self.number - 500}", 15), ("DEL", f"session:{self.number - 301}"))  # fmt: skip
        assert replies[20][1] == (value if replies[0] == OK else None)


class Queues(Client):
    """Lists and streams of 200 jobs each."""

    def __init__(self, node):
        super().__init__(node)
        self._jobs = collections.defaultdict(collections.deque)

    def step(self):
        name, new = f"queue:{random.randrange(8)}", [noise(random.randrange(100, 1000)) for _ in range(5)]
        jobs = self._jobs[name]
        done = [jobs.popleft() for _ in range(len(jobs) - 200)]
        pushed, popped, _ = self(("RPUSH", name, *new), ("LPOP", name, len(done)),
                                 ("XADD", f"{name}:events", "MAXLEN", "~", 200, "*", "job", new[0]))  # fmt: skip
        assert [job for _, job in popped[1] or []] == done, f"{name} has other jobs"
        jobs.extend([] if is_refused(pushed) else new)


class Hashes(Client):
    """Their fields expire after ten seconds."""

    number = 0

    def step(self):
        self.number += 5
        name, value = f"hash:{random.randrange(8)}", noise(100)
        fields = [word for i in range(5) for word in (self.number + i, value)]
        written, found = self(("HSETEX", name, "EX", 10, "FIELDS", 5, *fields), ("HGET", name, self.number))
        assert found[1] == (None if is_refused(written) else value)


class Logs(Client):
    """Strings that APPEND splits into pages. Each is deleted at 50 KB."""

    def __init__(self, node):
        super().__init__(node)
        self._texts = collections.defaultdict(bytes)

    def step(self):
        name, line = f"log:{random.randrange(8)}", noise(1000)
        if not is_refused(*self(("APPEND", name, line))):
            self._texts[name] += line
        if len(self._texts[name]) >= 50_000:
            assert self(("GET", name), ("DEL", name)) == [("$", self._texts.pop(name)), (":", 1)], f"{name} has another value"


class Values(Client):
    """Of 100 bytes to 1 MB. Three of four writes go to a few of the keys."""

    def __init__(self, node, prefix):
        super().__init__(node)
        self._prefix, self._count = prefix, 0
        self._values = []  # key, size, and place in NOISE

    def live_bytes(self):
        return sum(size for _, size, _ in self._values)

    @staticmethod
    def _draw(key):
        return key, round(100 * (MB / 100) ** random.random()), random.randrange(len(NOISE) - MB)

    def add(self):
        """Returns False if all new values were refused."""
        self._count += 16
        new = [self._draw(f"{self._prefix}:{self._count + i}") for i in range(16)]
        replies = self(*[("SET", key, noise(*value)) for key, *value in new])
        self._values += [each for each, reply in zip(new, replies) if reply == OK]
        return OK in replies

    def overwrite(self, places):
        new = [self._draw(self._values[place][0]) for place in places]
        replies = self(*[("SET", key, noise(*value)) for key, *value in new])
        for place, each, reply in zip(places, new, replies):
            if reply == OK:
                self._values[place] = each

    def step(self):
        self.overwrite([random.randrange(len(self._values) if random.random() < 0.25 else min(50, len(self._values)))])
        self.check([random.choice(self._values)])

    def check(self, values=None):
        for key, *value in values or self._values:
            assert self(("GET", key))[0][1] == noise(*value), f"{key} has another value"

    def delete_half(self):
        random.shuffle(self._values)
        deleted, self._values = self._values[::2], self._values[1::2]
        for first in range(0, len(deleted), 20):
            assert set(self(*[("DEL", key) for key, *_ in deleted[first : first + 20]])) == {(":", 1)}


@contextlib.contextmanager
def repeated(*tasks):
    """Calls each function on a thread of its own, once in its interval or as often as it can. Yields a function that
    waits for some seconds, and raises their errors. `tasks`: pairs of a function and an interval in seconds."""
    stop, errors = threading.Event(), []

    def repeat(function, interval_s):
        due = time.monotonic()
        try:
            while not stop.wait(due - time.monotonic()):
                due = max(due, time.monotonic() - interval_s) + interval_s
                function()
        except Exception as error:  # raised again by wait()
            errors.append(error)
            stop.set()

    def wait(seconds):
        stop.wait(seconds)
        if errors:
            raise errors[0]

    threads = [threading.Thread(target=repeat, args=task) for task in tasks]
    for thread in threads:
        thread.start()
    try:
        yield wait
    finally:
        stop.set()
        for thread in threads:
            thread.join()
    wait(0)

"""Moves keys between a real Redis and Seshat with RDB files, in both directions."""

import itertools
import os
import random
import shutil
import subprocess
import time

import resp
from claims import claim
from measured import Measured, peak_mb
from resp import Connection, encode, is_error, show

BATCH = 1000
FAR_MS = 4102444800000  # the year 2100
LIBRARY = "#!lua name=library\nredis.register_function('one', function() return 1 end)"
# One key for each encoding that Redis 7 uses, and two that need several records. The second command asks for all
# elements in an order that is the same everywhere.
COLLECTIONS = [
    (["RPUSH", "list", "a", "b", 1, -5, 300, 70000, 5000000000, "x" * 70], ["LRANGE", "list", 0, -1]),
    (["RPUSH", "long-list", *range(60000), "x" * 20000], ["LRANGE", "long-list", 0, -1]),
    (["SADD", "numbers", 1, 2, -70000], ["SORT", "numbers"]),
    (["SADD", "set", "a", "b", 5], ["SORT", "set", "ALPHA"]),
    (["ZADD", "sorted", 1, "a", 2.5, "b", "-inf", "c"], ["ZRANGE", "sorted", 0, -1, "WITHSCORES"]),
    (["ZADD", "long-sorted", "inf", "x" * 200, *itertools.chain(*((n / 7, n) for n in range(9000)))],
     ["ZRANGE", "long-sorted", 0, -1, "WITHSCORES"]),
    (["HSET", "hash", "f", "v", "number", 17], ["HMGET", "hash", "f", "number", "nothing"]),
    (["HSET", "long-hash", "f", "v" * 200], ["HMGET", "long-hash", "f"]),
    *((["XADD", "stream", f"{n}-1", "f", n], ["XRANGE", "stream", n, "+", "COUNT", 9]) for n in range(1, 251)),
    (["XGROUP", "CREATE", "stream", "group", "0"], ["XLEN", "stream"]),
    (["XREADGROUP", "GROUP", "group", "reader", "COUNT", 3, "STREAMS", "stream", ">"], ["XLEN", "stream"]),
    (["XADD", "stream", "300-0", "f", "v"], ["XPENDING", "stream", "group"]),
]


def call_all(port, commands):
    """The replies to all commands, which must not be errors."""
    connection, replies, commands = Connection(port), [], list(commands)
    for at in range(0, len(commands), BATCH):
        batch = commands[at:at + BATCH]
        connection.send_bytes(b"".join(map(encode, batch)))
        for command in batch:
            reply = connection.read()
            if is_error(reply) or reply[0] == "closed":
                raise ValueError(f"{command[:2]}: {show(reply)}")
            replies.append(reply)
    connection.close()
    return replies


def values(count):
    """Of each kind that Redis stores in its own way."""
    chance = random.Random(1)
    fixed = [b"", b"0", b"-1", b"127", b"-128", b"128", b"-32768", b"32768", b"2147483647", b"-2147483649",
             b"9223372036854775807", b"007", b"1.50", b"a" * 21, b"ab" * 5000, bytes(range(256)) * 200,
             chance.randbytes(63), chance.randbytes(64), chance.randbytes(16383), chance.randbytes(16384),
             chance.randbytes(65000)]
    yield from fixed
    for number in range(count - len(fixed)):
        kind = number % 4
        yield (b"%d" % chance.randrange(-10**chance.randrange(1, 12), 10**10) if kind == 0 else
               chance.randbytes(chance.randrange(100)) if kind == 1 else
               b"user:%d:" % number * chance.randrange(1, 20) if kind == 2 else b"value %d" % number)


def batches(items):
    items = iter(items)
    while batch := list(itertools.islice(items, BATCH)):
        yield batch


class Content:
    """Keys with their values and when they expire. Compares replies as bytes, because there may be millions."""

    def __init__(self, port, count):
        """Writes `count` keys to a server."""
        self.count = count
        self._batches = []  # keys and replies
        connection = Connection(port)
        for batch in batches(self._commands(count)):
            if connection.read_all(batch) != b"+OK\r\n" * len(batch):
                raise ValueError("a SET failed")
            keys = [command[1] for command in batch]
            self._batches.append((keys, connection.read_all(self._questions(keys))))
        connection.close()
        call_all(port, [command for command, _ in COLLECTIONS])
        call_all(port, [["PEXPIREAT", "set", FAR_MS], ["PEXPIREAT", "long-list", FAR_MS]])
        self._collections = call_all(port, self._about_collections())

    @staticmethod
    def _about_collections():
        return [question for command, ask in COLLECTIONS for question in (ask, ["PEXPIRETIME", command[1]])]

    @staticmethod
    def _commands(count):
        for number, value in enumerate(values(count)):
            key = b"key:%d" % number if number % 10 else b"%d" % number
            expiry = [[], [], ["PXAT", FAR_MS + number], ["EX", 100000 + number]][number % 4]
            yield ["SET", key, value, *expiry]

    @staticmethod
    def _questions(keys):
        return [[name, key] for key in keys for name in ("GET", "PEXPIRETIME")]

    def compare(self, run, what, port):
        """Claims that another server has the same."""
        connection, wrong = Connection(port), []
        size = connection.call("DBSIZE")
        questions = self._about_collections()
        for question, expected in zip(questions, self._collections):
            found = connection.call(*question)
            if comparable(question, found) != comparable(question, expected):
                wrong.append(f"{question}: {show(expected)} and {show(found)}")
        for keys, replies in self._batches:
            found = connection.read_all(self._questions(keys))
            if found != replies:
                wrong.append(f"between {keys[0]} and {keys[-1]}: {difference(replies, found)}")
        connection.close()
        if size != (":", self.count + len({ask[1] for _, ask in COLLECTIONS})):
            wrong.append(f"DBSIZE: {show(size)}")
        claim(not wrong, f"{what}: {size[1]} keys are equal", wrong[:5])


def comparable(question, reply):
    """Scores become numbers, because Redis 7.0 prints the same double with more digits than Redis 7.4."""
    if "WITHSCORES" not in question or reply[0] != "*":
        return reply
    return reply[1][::2], [float(score) for _, score in reply[1][1::2]]


def difference(expected, found):
    at = next((at for at, pair in enumerate(zip(expected, found)) if pair[0] != pair[1]), 0)
    return f"{expected[max(0, at - 40):at + 40]} and {found[max(0, at - 40):at + 40]}"


def run_seshat(binary, *arguments, **variables):
    done = subprocess.run([binary, *map(str, arguments)], capture_output=True, text=True, timeout=600,
                          env=os.environ | variables)
    return done.returncode, done.stdout + done.stderr


def claim_done(run, text, command, place=None):
    """Runs a command, and returns its output."""
    done = Measured(command, place)
    claim(done.is_done, f"{text} ({done})", [] if done.is_done else [done.output])
    return done.output


def save(port, directory):
    call_all(port, [["SAVE"]])
    return os.path.join(directory, "dump.rdb")


def save_in_background(port, directory):
    """The file. Fails if it takes too long: more than a minute for the usual number of keys."""
    connection, deadline = Connection(port), time.monotonic() + 3 * resp.REPLY_TIMEOUT_S
    if connection.call("BGSAVE") != ("+", b"Background saving started"):
        raise ValueError("BGSAVE was refused")
    while b"rdb_bgsave_in_progress:1" in (info := connection.call("INFO", "persistence")[1]):
        if time.monotonic() > deadline:
            raise ValueError("BGSAVE takes too long")
        time.sleep(0.02)
    if b"rdb_last_bgsave_status:ok" not in info:
        raise ValueError("BGSAVE failed")
    connection.close()
    return os.path.join(directory, "dump.rdb")


def copied_keys(position):
    """How many keys an interrupted import has copied, according to its file."""
    try:
        with open(position) as file:
            return int(file.read().split()[3])
    except FileNotFoundError:
        return 0


def check_import(run, binary, port, target_port, expected):
    """Kills an import, and repeats the command."""
    place = run.place("import")
    command = [binary, "import", f"redis://127.0.0.1:{port}", "--into", f"127.0.0.1:{target_port}"]
    position = os.path.join(place, f"seshat-import-127.0.0.1-{port}-to-127.0.0.1-{target_port}")
    for _ in range(50):  # until one is killed after it has stored its position, and before its end
        call_all(target_port, [["FLUSHALL"]])
        process = subprocess.Popen(command, cwd=place, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        while process.poll() is None and not copied_keys(position):
            time.sleep(0.001)
        process.kill()
        process.wait()
        if copied_keys(position):
            break
    before = copied_keys(position)
    output = claim_done(run, f"an import of a running Redis that was killed after {before} keys is repeated", command,
                        place)
    continues = f"continuing after {before:,} keys" in output
    claim(continues, "it continues where it was", [] if continues else [output])
    expected.compare(run, "Redis and the cluster", target_port)


def check_refused(run, binary, directory, what, path, texts):
    data = os.path.join(directory, "refused")
    code, output = run_seshat(binary, "restore", path, "--data-dir", data)
    fine = code == 1 and "nothing was written" in output and all(text in output for text in texts)
    fine = fine and not os.path.exists(data)
    claim(fine, f"{what} is refused before anything is written", [] if fine else [output])


def changed(path, name, change):
    with open(path, "rb") as source:
        data = bytearray(source.read())
    path = os.path.join(os.path.dirname(path), name)
    with open(path, "wb") as target:
        target.write(change(data))
    return path


def flip_bit(data):
    data[len(data) // 2] ^= 1
    return data


def check_dump(run, servers, binary, count, start_redis, start_seshat):
    """`start_redis` and `start_seshat` take a directory, and serve the data that is in it."""
    place = run.place("redis")
    servers.append(start_redis(place))
    port = servers[-1].port
    expected = Content(port, count)
    call_all(port, [["FUNCTION", "LOAD", LIBRARY]])
    path = save(port, place)

    # From Redis to Seshat
    new = run.place("seshat")
    command = [binary, "restore", path, "--data-dir", os.path.join(new, "data")]
    claim_done(run, "a dump of Redis is restored", command)
    servers.append(start_seshat(new))
    address = f"127.0.0.1:{servers[-1].port}"
    expected.compare(run, "Redis and the new cluster", servers[-1].port)
    check_import(run, binary, port, servers[-1].port, expected)
    call_all(servers[-1].port, [["FLUSHALL"]])
    path = os.path.join(run.place("copy"), "copy.rdb")
    claim_done(run, "redis-cli --rdb copies the keys of Redis", ["redis-cli", "-p", port, "--rdb", path])
    claim_done(run, "this dump is loaded into a running cluster", [binary, "restore", path, "--into", address])
    expected.compare(run, "Redis and the running cluster", servers[1].port)

    # From Seshat to Redis
    back = run.place("redis")
    command = [binary, "backup", os.path.join(back, "dump.rdb"), "--addr", address]
    claim_done(run, "a dump for Redis is made", command)
    servers.append(start_redis(back))
    expected.compare(run, "Redis and a Redis that loaded the dump", servers[-1].port)

    # The same with the commands of Redis
    back = run.place("redis")
    command = ["redis-cli", "-p", servers[1].port, "--rdb", os.path.join(back, "dump.rdb")]
    claim_done(run, "redis-cli --rdb copies the keys of Seshat", command)
    servers.append(start_redis(back))
    expected.compare(run, "Redis and a Redis that loaded the file of redis-cli", servers[-1].port)
    back = run.place("redis")
    shutil.copy(save_in_background(servers[1].port, os.path.join(new, "data")), back)
    servers.append(start_redis(back))
    expected.compare(run, "Redis and a Redis that loaded the file of BGSAVE", servers[-1].port)
    print(f"  the node used at most {peak_mb(servers[1].pid)} MB, and Redis {peak_mb(servers[0].pid)} MB")

    # Dumps that Seshat refuses
    check_refused(run, binary, place, "a truncated dump", changed(path, "short.rdb", lambda data: data[:-9]),
                  ["is incomplete"])
    check_refused(run, binary, place, "a damaged dump", changed(path, "damaged.rdb", flip_bit), ["damaged"])

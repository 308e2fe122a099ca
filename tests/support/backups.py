"""Checks that a backup restores all that a cluster has accepted."""

import contextlib
import subprocess
import tempfile
import time

from nodes import HOST, SESHAT, Node, await_writer
from resp import Connection, is_error, plain, show

READS = {b"string": ["GET"], b"hash": ["HGETALL"], b"list": ["LRANGE", 0, -1], b"set": ["SMEMBERS"],
         b"zset": ["ZRANGE", 0, -1, "WITHSCORES"]}  # fmt: skip
# A backup keeps neither the layout of a stream, nor when its consumers were last seen.
NOT_KEPT = {b"radix-tree-keys", b"radix-tree-nodes", b"seen-time", b"active-time"}


def seshat(*words, **options):
    return subprocess.run([SESHAT, *map(str, words)], capture_output=True, text=True, check=False, **options)


def done(process):
    """Returns the output of a process that must have succeeded."""
    assert process.returncode == 0, process.stdout + process.stderr
    return process.stdout


def refused(process):
    """Returns the output of a process that must have ended with exit code 1."""
    assert process.returncode == 1, process.stdout + process.stderr
    return process.stdout + process.stderr


@contextlib.contextmanager
def client(port):
    """Yields a function that runs a command, which must succeed."""

    def call(*words):
        reply = connection.call(*words)
        assert not is_error(reply), f"{words[0]}: {show(reply)}"
        return reply

    with contextlib.closing(Connection(port, 3)) as connection:
        call("SESHAT.FORWARD")
        yield call


def write_at_limits(port):
    """Writes each kind of value as large, as small and as late as the cluster allows."""
    with client(port) as call:
        limits = plain(call("CONFIG", "GET", "limits.*"))
        most_key, most_value, most_request = (int(limits[f"limits.max_{name}_size_bytes"]) for name in ("key", "value", "request"))
        key, value = (lambda name: name.ljust(most_key, b"\xff")), b"\0\r\n".ljust(most_value, b"v")
        field, last_id = value[: (most_request - 2 * most_key) // 4], f"{2**64 - 1}-{2**64 - 1}"
        library = "#!lua name=limits\nredis.register_function('limits', function() return 1 end) --"
        call("FUNCTION", "LOAD", "REPLACE", library.ljust(min(most_value, 1 << 20), "-"))
        call("ACL", "SETUSER", "limits", "reset", "on", ">a b", "~o'neil\\*", "(%W~log:* +set)", *(f"~{n}:*" for n in range(500)))
        call("SELECT", 15)
        call("SET", "", "")
        call("SET", key(b"string"), value, "PXAT", 2**63 - 1)
        call("SETBIT", key(b"bits"), 8 * most_value - 1, 1)
        call("HSET", key(b"hash"), field, field, "", "")
        call("HPEXPIREAT", key(b"hash"), 2**46 - 1, "FIELDS", 1, field)
        call("RPUSH", key(b"list"), value, "")
        call("SADD", key(b"set"), value, "")
        call("ZADD", key(b"sorted"), "inf", value, "-inf", "", "5e-324", "least", "1.7976931348623157e308", "most")
        call("XADD", key(b"stream"), "0-1", *["f", field] * ((most_request - 2 * most_key) // (len(field) + 30)))
        call("XADD", key(b"stream"), last_id, "", "")
        call("XGROUP", "CREATE", key(b"stream"), key(b"group"), 0)
        call("XREADGROUP", "GROUP", key(b"group"), key(b"consumer"), "STREAMS", key(b"stream"), ">")
        call("XDEL", key(b"stream"), last_id)
        call("XGROUP", "CREATE", key(b"empty stream"), "", "$", "MKSTREAM")


def _normal(reply):
    kind, value = reply
    if kind == "%":
        return {name[1]: _normal(item) for name, item in value if name[1] not in NOT_KEPT}
    return (sorted if kind == "~" else list)(map(_normal, value)) if kind in "*~" else value


def contents(port, from_ms):
    """Returns users, functions and keys, without the keys and fields that expire before `from_ms`."""
    with client(port) as call:
        found = {"users": _normal(call("ACL", "LIST")), "functions": _normal(call("FUNCTION", "LIST", "WITHCODE"))}
        stays = lambda at_ms: at_ms == -1 or at_ms >= from_ms  # noqa: E731
        for database in range(16):
            call("SELECT", database)
            for key in _normal(call("KEYS", "*")):
                kind, at_ms = call("TYPE", key)[1], call("PEXPIRETIME", key)[1]
                if not stays(at_ms):
                    continue
                read = [READS[kind][0], key, *READS[kind][1:]] if kind in READS else ["XINFO", "STREAM", key, "FULL", "COUNT", 0]
                value = _normal(call(*read))
                if kind == b"hash" and value:
                    times = _normal(call("HPEXPIRETIME", key, "FIELDS", len(value), *value))
                    value = {name: (text, at) for (name, text), at in zip(value.items(), times) if stays(at)}
                if value != {}:
                    found[database, key] = kind, at_ms, value
        return found


def check_restore(port, *flags):
    """Adds values at all limits, and compares the cluster with its restored backup. `flags`: for the restored node."""
    write_at_limits(port)
    from_ms = (time.time() + 600) * 1000
    with tempfile.TemporaryDirectory(prefix="seshat-") as folder:
        node = Node(1, folder, *flags)
        done(seshat("backup", f"{folder}/backup", "--addr", f"{HOST}:{port}"))
        done(seshat("restore", f"{folder}/backup", "--data-dir", node.data))
        with node:
            before, after = contents(port, from_ms), contents(await_writer([node]).port, from_ms)
    for name in before | after:
        if before.get(name) != after.get(name):
            raise AssertionError(f"{name!r:.100} was\n{before.get(name)!r:.3000}\nand was restored as\n{after.get(name)!r:.3000}")

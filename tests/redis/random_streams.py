"""Random commands for streams and consumer groups, to Redis and to Seshat.

Ids are given, not made from clocks, and grow slowly, so that commands meet entries that are there, that were
deleted, and that are still to come. `*` has a key of its own.

Seshat trims by 100 entries where the client allows an approximation, Redis by nodes of up to 100 entries and
4096 bytes. So `~` is only used for the keys with few and small entries, where both are the same.
"""

from .random_commands import Generator, Step

SMALL, LARGE, OTHER, CLOCK = [b"x1", b"x2"], [b"x3", b"x4"], [b"text", b"none"], b"clock"
GROUPS, CONSUMERS = [b"g1", b"g2", b"g"], [b"ann", b"bob", b"carol", b"", b"\xff\x00"]
NO_IDS = [b"", b"-", b"+", b"abc", b"1-", b"-1", b"1-1-1", b"1.5", b"1-x", b"18446744073709551616", b" 1", b"$", b">", b"*"]
ODD_IDS = [b"0", b"0-0", b"0-1", b"18446744073709551615", b"18446744073709551615-18446744073709551615", b"+7", b"007-1"]
COUNTS, NO_COUNTS = [0, 1, 2, 3, 10, 100], [b"-1", b"abc", b"", b"1.5"]
FAR_MS = 10**9


class StreamGenerator(Generator):
    def __init__(self, seed, together=False):
        super().__init__(seed, together)
        self._last = 1

    def _command(self, connection):
        args = self._random.choice(_COMMANDS)(self)
        args, mode = args if isinstance(args, tuple) else (args, "exact")
        args = [arg if isinstance(arg, bytes) else str(arg).encode() for arg in args]
        if self._one_in(60):
            args = [*args, b"extra"] if self._one_in(2) else args[:-1]
        return Step(connection, args, mode)

    def _pick(self, *choices):
        return self._random.choice(choices)

    def _key(self, keys=None):
        if self._one_in(40):
            return self._random.choice(OTHER)
        return self._random.choice(keys or (SMALL * 3 + LARGE))

    def _id(self, ahead=0):
        """Most are near the ids of entries that are there."""
        if self._one_in(40):
            return self._random.choice(NO_IDS)
        if self._one_in(40):
            return self._random.choice(ODD_IDS)
        ms = max(0, self._last + ahead - self._random.randrange(12))
        return self._pick(b"%d" % ms, b"%d-%d" % (ms, self._random.randrange(3)), b"%d-0" % ms)

    def _ids(self):
        return [self._id() for _ in range(self._random.randint(1, 4))]

    def _end(self, open_end):
        if self._one_in(3):
            return open_end
        found = self._id()
        return b"(" + found if self._one_in(3) else found

    def _count(self, word=b"COUNT"):
        if not self._one_in(2):
            return []
        return [word, self._random.choice(NO_COUNTS if self._one_in(20) else COUNTS)]

    def _group(self):
        return self._random.choice(GROUPS[:2] if not self._one_in(20) else GROUPS)

    def _consumer(self):
        return self._random.choice(CONSUMERS[:2] if not self._one_in(4) else CONSUMERS)

    def _idle(self):
        """Nothing was delivered so long ago, unless XCLAIM has said so."""
        return self._pick(0, 0, 0, FAR_MS, b"-5") if not self._one_in(30) else b"soon"

    def _trim(self, may_approximate):
        by = self._pick([b"MAXLEN"], [b"MINID"])
        how = self._pick([], [b"="], [b"~"]) if may_approximate else self._pick([], [b"="])
        threshold = self._pick(0, 1, 3, 8, 20) if by == [b"MAXLEN"] else self._id()
        limit = [b"LIMIT", self._pick(0, 5, 1000)] if how == [b"~"] and self._one_in(3) else []
        return [*by, *how, threshold, *limit]

    # ---- entries

    def add(self):
        keys = self._pick(SMALL, SMALL, SMALL, LARGE)
        self._last += self._random.randrange(3)
        ms = self._last
        entry_id = self._id(12) if self._one_in(10) else self._pick(b"%d-*" % ms, b"%d-*" % ms, b"%d" % ms)
        options = [b"NOMKSTREAM"] if self._one_in(10) else []
        options += self._trim(keys == SMALL) if self._one_in(8) else []
        value = b"v" * self._random.choice([300, 700, 1500]) if keys == LARGE else self._pick(b"1", b"", b"two")
        fields = [part for i in range(self._random.randint(1, 3)) for part in (b"f%d" % i, value)]
        return [b"XADD", self._key(keys), *options, entry_id, *fields]

    def clock(self):
        return self._pick(([b"XADD", CLOCK, b"*", b"f", b"v"], "kind"), [b"XLEN", CLOCK], [b"XTRIM", CLOCK, b"MAXLEN", 5],
                          ([b"XREVRANGE", CLOCK, b"+", b"-", b"COUNT", 1], "kind"))

    def read(self):
        key, count = self._key(), self._count()
        keys = [self._key() for _ in range(self._random.randint(1, 3))]
        after = [self._pick(self._id(), self._id(), b"$") for _ in keys]
        return self._pick(
            [b"XRANGE", key, self._end(b"-"), self._end(b"+"), *count], [b"XRANGE", key, b"-", b"+"],
            [b"XREVRANGE", key, self._end(b"+"), self._end(b"-"), *count], [b"XLEN", key],
            [b"XREAD", *count, b"STREAMS", *keys, *after], [b"XREAD", *count, b"STREAMS", key, self._id()],
        )

    def remove(self):
        key = self._key(SMALL)
        return self._pick([b"XDEL", key, *self._ids()], [b"XDEL", self._key(), *self._ids()],
                          [b"XTRIM", key, *self._trim(True)], [b"XTRIM", self._key(LARGE), *self._trim(False)])

    def set_id(self):
        options = [b"ENTRIESADDED", self._pick(0, 5, 100, b"-1")] if self._one_in(2) else []
        options += [b"MAXDELETEDID", self._id()] if self._one_in(2) else []
        return [b"XSETID", self._key(), self._id(12), *options]

    # ---- consumer groups

    def group(self):
        key, group, consumer = self._key(), self._group(), self._consumer()
        options = [b"ENTRIESREAD", self._pick(0, 3, b"-1", b"-2", b"x")] if self._one_in(5) else []
        make = [b"MKSTREAM"] if self._one_in(3) else []
        start = self._pick(b"0", b"$", self._id())
        return self._pick(
            [b"XGROUP", b"CREATE", key, group, start, *make, *options], [b"XGROUP", b"CREATE", key, group, b"0", *make],
            [b"XGROUP", b"CREATE", key, group, b"0"], [b"XGROUP", b"SETID", key, group, start, *options],
            [b"XGROUP", b"CREATECONSUMER", key, group, consumer], [b"XGROUP", b"DELCONSUMER", key, group, consumer],
            [b"XGROUP", b"DESTROY", key, group] if self._one_in(3) else [b"XGROUP", b"CREATE", key, group, b"$"],
        )

    def read_group(self):
        keys = [self._key() for _ in range(self._random.choice([1, 1, 1, 2]))]
        after = [self._pick(b">", b">", b">", b"0", self._id()) for _ in keys]
        noack = [b"NOACK"] if self._one_in(8) else []
        return [b"XREADGROUP", b"GROUP", self._group(), self._consumer(), *self._count(), *noack, b"STREAMS", *keys,
                *after]

    def acknowledge(self):
        return [b"XACK", self._key(), self._group(), *self._ids()]

    def claim(self):
        key, group, consumer = self._key(), self._group(), self._consumer()
        options = [word for word in (b"FORCE", b"JUSTID") if self._one_in(4)]
        for option in ([b"TIME", 1], [b"IDLE", 2 * FAR_MS], [b"RETRYCOUNT", self._pick(0, 5, b"-1")],
                       [b"LASTID", self._id()]):
            options += option if self._one_in(8) else []
        just = [b"JUSTID"] if self._one_in(3) else []
        return self._pick(
            [b"XCLAIM", key, group, consumer, self._idle(), *self._ids(), *options],
            [b"XAUTOCLAIM", key, group, consumer, self._idle(), self._end(b"-"), *self._count(), *just],
        )

    def pending(self):
        key, group = self._key(), self._group()
        idle = [b"IDLE", self._idle()] if self._one_in(3) else []
        consumer = [self._consumer()] if self._one_in(2) else []
        return self._pick(
            [b"XPENDING", key, group], ([b"XPENDING", key, group, *idle, self._end(b"-"), self._end(b"+"),
                                         self._pick(*COUNTS), *consumer], "times"))

    def info(self):
        key = self._key()
        full = self._pick([], [b"FULL"], [b"FULL", b"COUNT", self._pick(*COUNTS)])
        return self._pick(([b"XINFO", b"STREAM", key, *full], "times"), [b"XINFO", b"GROUPS", key],
                          ([b"XINFO", b"CONSUMERS", key, self._group()], "times"))

    def any_type(self):
        keys = self._pick(SMALL, LARGE)
        key, other = self._key(keys), self._key(keys)
        return self._pick([b"TYPE", key], [b"DEL", key], [b"EXISTS", key], [b"RENAME", key, other],
                          [b"COPY", key, other, b"REPLACE"], [b"GET", key], [b"SET", b"text", b"x"],
                          [b"OBJECT", b"ENCODING", key], [b"LLEN", key], [b"EXPIRE", key, 10000], [b"TTL", key])


_S = StreamGenerator
_COMMANDS = [_S.add] * 9 + [_S.read] * 5 + [_S.remove, _S.group, _S.read_group, _S.read_group, _S.acknowledge] * 2
_COMMANDS += [_S.claim, _S.claim, _S.pending, _S.pending, _S.info, _S.info, _S.set_id, _S.any_type, _S.clock]

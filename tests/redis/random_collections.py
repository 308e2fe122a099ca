"""Random commands for hashes, lists, sets and sorted sets, to Redis and to Seshat.

Most commands go to keys of their own type, some to others, so that WRONGTYPE comes up, too. Values are few,
so that members repeat, also within one command; now and then one command adds so many or so large ones that
a collection changes its form.

The order of hashes and sets is free. Replies of commands that choose at random are compared only if all members
are asked for. Ranges by name are asked only of sets whose scores are all equal: for others, Redis does not define
the reply. There is no score -0: Redis makes it 0 in small sorted sets only.
"""

from .random_commands import KEYS, Generator, Step

OWN_KEYS = {
    "hash": [b"h1", b"h2"],
    "list": [b"l1", b"l2"],
    "set": [b"s1", b"s2", b"s3"],
    "zset": [b"z1", b"z2", b"z3"],
    "names": [b"n1"],
}
MEMBERS = [b"a", b"b", b"c", b"aa", b"", b"1", b"2", b"-5", b"10", b"\x00\xff", b"Z", b"x" * 64, b"x" * 65]
SCORES = [b"1", b"2", b"0", b"-1", b"1.5", b"0.1", b"1e3", b"3.0", b"inf", b"-inf", b"+5", b"0x10", b"1e-7"]
NO_SCORES = [b"nan", b"abc", b"", b"1 ", b" 1", b"1e400", b"--1"]
BOUNDS = [*SCORES, b"(1", b"(0.1", b"(inf", b"(-inf", b"-inf", b"+inf", b"+inf", b"(2"]
NO_BOUNDS = [b"abc", b"((1", b"nan", b"[1"]
NAMES = [b"-", b"+", b"[a", b"(a", b"[aa", b"(b", b"[c", b"[", b"(", b"-", b"+"]
NO_NAMES = [b"a", b"", b"-x", b"++"]


class CollectionGenerator(Generator):
    def _command(self, connection):
        args = self._random.choice(_COMMANDS)(self)
        args, mode = args if isinstance(args, tuple) else (args, "exact")
        args = [arg if isinstance(arg, bytes) else str(arg).encode() for arg in args]
        is_random = b"RAND" in args[0] or args[0] == b"SPOP"
        if self._one_in(60) and not is_random:
            args = [*args, b"extra"] if self._one_in(2) else args[:-1]
        return Step(connection, args, mode)

    def _pick(self, *choices):
        return self._random.choice(choices)

    def _of(self, kind):
        """A key that most likely holds this type."""
        if self._one_in(25):
            return self._random.choice([KEYS[0], *sum([OWN_KEYS[one] for one in ("hash", "list", "set", "zset")], [])])
        return self._random.choice(OWN_KEYS[kind])

    def _member(self):
        if self._one_in(40):
            return b"m%d" % self._random.randrange(300) * self._random.choice([1, 20, 300])
        return self._random.choice(MEMBERS)

    def _members(self, most=4):
        if self._one_in(40):  # so many that a collection changes its form
            return [b"many%d" % number for number in range(self._random.choice([130, 600, 1500]))]
        return [self._member() for _ in range(self._random.randint(1, most))]

    def _score(self):
        return self._random.choice(NO_SCORES if self._one_in(25) else SCORES)

    def _place(self):
        return self._index() if self._one_in(8) else self._random.randint(-6, 6)

    def _some(self, pool, wrong):
        return self._random.choice(wrong if self._one_in(25) else pool)

    def _count(self):
        return self._some([b"0", b"1", b"2", b"5", b"100000"], [b"-1", b"abc", b"1.5", b""])

    def _timeout(self):
        """Short, because no other client adds elements while a command waits."""
        return self._some([b"0.001", b"0.002", b"1e-3"], [b"-1", b"abc", b""])

    def _word(self, word):
        return word.lower() if self._one_in(4) else word

    def _numbered(self, kind, most=3):
        keys = [self._of(kind) for _ in range(self._random.randint(1, most))]
        count = self._random.choice([0, -1, 9, b"x"]) if self._one_in(25) else len(keys)
        return [count, *keys]

    # ---- hashes

    def hash_write(self):
        key, field = self._of("hash"), self._member()
        pairs = [part for one in self._members() for part in (one, self._value())]
        return self._pick(
            [b"HSET", key, *pairs], [b"HSET", key, *pairs], [b"HMSET", key, *pairs],
            [b"HSETNX", key, field, self._value()], [b"HDEL", key, *self._members()],
            [b"HINCRBY", key, field, self._integer()],
        )

    def _fields(self):
        fields = list(dict.fromkeys(self._members()))
        return [self._word(b"FIELDS"), len(fields), *fields]

    def _far_ms(self):
        return self._pick(1, *(4102444800000 + 700 * n for n in range(5)))

    def hash_times(self):
        key, condition = self._of("hash"), self._pick([], [], [b"NX"], [b"xx"], [b"GT"], [b"LT"])
        return self._pick(
            [b"HPEXPIREAT", key, self._far_ms(), *condition, *self._fields()],
            [b"HEXPIREAT", key, self._far_ms() // 1000, *condition, *self._fields()],
            [self._pick(b"HEXPIRE", b"HPEXPIRE"), key, self._pick(0, -1, b"x", 2**62), *self._fields()],
            [self._pick(b"HPERSIST", b"HEXPIRETIME", b"HPEXPIRETIME"), key, *self._fields()],
            ([b"HSCAN", key, 0, b"NOVALUES"], "scan"),
        )

    def hash_read(self):
        key, field = self._of("hash"), self._member()
        return self._pick(
            [b"HGET", key, field], [b"HMGET", key, *self._members()], [b"HEXISTS", key, field],
            [b"HLEN", key], [b"HSTRLEN", key, field], ([b"HGETALL", key], "set"), ([b"HKEYS", key], "set"),
            ([b"HVALS", key], "set"), ([b"HRANDFIELD", key, 100000], "set"),
            ([b"HRANDFIELD", key, 100000, self._word(b"WITHVALUES")], "set"), ([b"HSCAN", key, 0], "scan"),
            [b"HRANDFIELD", key, 0], ([b"HRANDFIELD", key], "kind"), ([b"HRANDFIELD", key, -3], "kind"),
        )

    # ---- lists

    def list_write(self):
        key, value, other = self._of("list"), self._member(), self._of("list")
        ends = [self._some([b"LEFT", b"right"], [b"UP"]) for _ in range(2)]
        return self._pick(
            [self._pick(b"LPUSH", b"RPUSH", b"LPUSHX", b"RPUSHX"), key, *self._members()],
            [self._pick(b"LPUSH", b"RPUSH"), key, *self._members()],
            [self._pick(b"LPOP", b"RPOP"), key], [self._pick(b"LPOP", b"RPOP"), key, self._count()],
            [b"LSET", key, self._place(), value], [b"LREM", key, self._place(), value],
            [b"LTRIM", key, self._place(), self._place()], [b"RPOPLPUSH", key, other],
            [b"LINSERT", key, self._some([b"before", b"AFTER"], [b"x"]), self._member(), value],
            [b"LMOVE", key, other, *ends],
            [b"LMPOP", *self._numbered("list"), ends[0], *self._pick([], [], [b"COUNT", self._count()])],
            [self._pick(b"BLPOP", b"BRPOP"), key, other, self._timeout()],
            [b"BLMOVE", key, other, *ends, self._timeout()], [b"BRPOPLPUSH", key, other, self._timeout()],
            [b"BLMPOP", self._timeout(), *self._numbered("list"), ends[0]],
        )

    def list_read(self):
        key = self._of("list")
        options = []
        for word in (b"RANK", b"COUNT", b"MAXLEN"):
            if self._one_in(3):
                options += [word, self._some([1, 2, -1, -2, 0], [b"x"]) if word == b"RANK" else self._count()]
        return self._pick(
            [b"LRANGE", key, self._place(), self._place()], [b"LRANGE", key, 0, -1], [b"LLEN", key],
            [b"LINDEX", key, self._place()], [b"LPOS", key, self._member(), *options],
        )

    # ---- sets

    def set_write(self):
        key, keys = self._of("set"), [self._of("set") for _ in range(self._random.randint(1, 3))]
        return self._pick(
            [b"SADD", key, *self._members()], [b"SADD", key, *self._members()],
            [b"SADD", key, *[self._random.randrange(20) for _ in range(4)]], [b"SREM", key, *self._members()],
            [b"SMOVE", key, self._of("set"), self._member()], ([b"SPOP", key, 100000], "set"), [b"SPOP", key, 0],
            [self._pick(b"SINTERSTORE", b"SUNIONSTORE", b"SDIFFSTORE"), self._of("set"), *keys],
        )

    def set_read(self):
        key, keys = self._of("set"), [self._of("set") for _ in range(self._random.randint(1, 3))]
        limit = self._pick([], [], [b"LIMIT", self._count()])
        return self._pick(
            ([b"SMEMBERS", key], "set"), [b"SCARD", key], [b"SISMEMBER", key, self._member()],
            [b"SMISMEMBER", key, *self._members()], ([self._pick(b"SINTER", b"SUNION", b"SDIFF"), *keys], "set"),
            [b"SINTERCARD", *self._numbered("set"), *limit], ([b"SRANDMEMBER", key, 100000], "set"),
            ([b"SRANDMEMBER", key], "kind"), ([b"SRANDMEMBER", key, -3], "kind"), ([b"SSCAN", key, 0], "scan"),
        )

    # ---- sorted sets

    def zadd(self):
        options = [word for word in (b"NX", b"XX", b"GT", b"LT", b"CH", b"INCR") if self._one_in(8)]
        members = self._members(1 if b"INCR" in options else 4)
        return [b"ZADD", self._of("zset"), *options, *[part for one in members for part in (self._score(), one)]]

    def zset_write(self):
        key = self._of("zset")
        return self._pick(
            [b"ZINCRBY", key, self._score(), self._member()], [b"ZREM", key, *self._members()],
            [b"ZREMRANGEBYRANK", key, self._place(), self._place()],
            [b"ZREMRANGEBYSCORE", key, self._some(BOUNDS, NO_BOUNDS), self._some(BOUNDS, NO_BOUNDS)],
            [self._pick(b"ZPOPMIN", b"ZPOPMAX"), key], [self._pick(b"ZPOPMIN", b"ZPOPMAX"), key, self._count()],
            [b"ZMPOP", *self._numbered("zset"), self._some([b"MIN", b"max"], [b"x"]), b"COUNT", self._count()],
            [self._pick(b"BZPOPMIN", b"BZPOPMAX"), key, self._of("zset"), self._timeout()],
            [b"BZMPOP", self._timeout(), *self._numbered("zset"), b"MIN", b"COUNT", self._count()],
            [b"ZRANGESTORE", self._of("zset"), *self._range(key)],
            [self._pick(b"ZUNIONSTORE", b"ZINTERSTORE"), self._of("zset"), *self._combined()],
            [b"ZDIFFSTORE", self._of("zset"), *self._numbered("zset")],
        )

    def zset_read(self):
        key, scores = self._of("zset"), self._pick([], [b"WITHSCORES"])
        ends = [self._some(BOUNDS, NO_BOUNDS), self._some(BOUNDS, NO_BOUNDS)]
        return self._pick(
            [b"ZRANGE", *self._range(key), *scores], [b"ZRANGE", key, 0, -1, b"WITHSCORES"],
            [b"ZREVRANGE", key, self._place(), self._place(), *scores], [b"ZCARD", key],
            [self._pick(b"ZRANGEBYSCORE", b"ZREVRANGEBYSCORE"), key, *ends, *scores, *self._limit()],
            [b"ZCOUNT", key, *ends], [self._pick(b"ZRANK", b"ZREVRANK", b"ZSCORE"), key, self._member()],
            [b"ZMSCORE", key, *self._members()], ([b"ZRANDMEMBER", key, 100000, b"WITHSCORES"], "set"),
            ([b"ZRANDMEMBER", key], "kind"), ([b"ZSCAN", key, 0], "scan"),
            [self._pick(b"ZUNION", b"ZINTER"), *self._combined(), *scores],
            [b"ZDIFF", *self._numbered("zset"), *scores],
            [b"ZINTERCARD", *self._numbered("zset"), *self._pick([], [b"LIMIT", self._count()])],
        )

    def _limit(self):
        return self._pick([], [], [b"LIMIT", self._random.randint(-1, 3), self._random.randint(-1, 4)])

    def _range(self, key):
        if self._one_in(2):
            return [key, self._place(), self._place(), *self._pick([], [b"REV"])]
        ends = [self._some(BOUNDS, NO_BOUNDS), self._some(BOUNDS, NO_BOUNDS)]
        return [key, *ends, b"BYSCORE", *self._pick([], [b"REV"]), *self._limit()]

    def _combined(self):
        """Without wrong options: Redis looks at the keys first, Seshat at the options."""
        keys = [self._pick(*OWN_KEYS["zset"], *OWN_KEYS["set"]) for _ in range(self._random.randint(1, 3))]
        weights = [b"WEIGHTS", *[self._random.choice(SCORES) for _ in keys]] if self._one_in(3) else []
        aggregate = [b"AGGREGATE", self._pick(b"sum", b"MIN", b"MAX")] if self._one_in(3) else []
        return [len(keys), *keys, *weights, *aggregate]

    def names(self):
        """Ranges by name, over members with equal scores."""
        key, ends = OWN_KEYS["names"][0], [self._some(NAMES, NO_NAMES), self._some(NAMES, NO_NAMES)]
        return self._pick(
            [b"ZADD", key, *[part for one in self._members() for part in (b"0", one)]],
            [self._pick(b"ZRANGEBYLEX", b"ZREVRANGEBYLEX"), key, *ends, *self._limit()],
            [b"ZLEXCOUNT", key, *ends], [b"ZREMRANGEBYLEX", key, *ends],
            [b"ZRANGE", key, *ends, b"BYLEX", *self._pick([], [b"REV"]), *self._limit()],
        )

    # ---- sorting

    def sort(self):
        """Patterns name the keys h1, l1, s1 and z1, to which `1` leads from an element. Redis has no rule for the
        order of elements whose texts are equal for it."""
        key = self._of(self._pick("list", "set", "zset"))
        options = [[], [b"DESC"], [b"ALPHA"], [b"ALPHA", b"desc"], [b"BY", b"h*->a", b"ALPHA"], [b"GET", b"#"]]
        get = self._pick([], [], [b"GET", b"h*->1"], [b"GET", b"#", b"GET", b"s*"])
        option = self._pick(*options)
        if b"ALPHA" in option:
            return [self._pick(b"SORT", b"SORT_RO"), key, *option], "set"
        args = [key, *option, *get, *self._limit()]
        return [b"SORT", *args, b"STORE", self._of("list")] if self._one_in(4) else \
            [self._pick(b"SORT", b"SORT_RO"), *args]

    # ---- all types

    def any_type(self):
        kind = self._random.choice(list(OWN_KEYS))
        key, other = self._of(kind), self._of(kind)
        return self._pick(
            [b"TYPE", key], [b"DEL", key], [b"EXISTS", key], [b"RENAME", key, other], [b"COPY", key, other],
            [b"COPY", key, other, b"REPLACE"], [b"EXPIRE", key, self._seconds()], [b"PERSIST", key],
            [b"GET", key], [b"SET", key, b"text"], [b"APPEND", key, b"x"], [b"STRLEN", key], [b"INCR", key],
            [b"MGET", key, other], ([b"OBJECT", b"ENCODING", key], "kind"), [b"GETSET", key, b"y"],
            [b"SETRANGE", key, 1, b"z"], [b"GETRANGE", key, 0, 1], [b"SET", key, b"x", b"GET"],
        )


class LatestGenerator(CollectionGenerator):
    """Commands of Redis 8."""

    def _command(self, connection):
        pick, key, stream = self._pick, self._pick(b"h1", b"h2"), b"x1"
        strings = self._random.choices([b"t1", b"t2", b"t3", b"t4"], k=self._random.randint(1, 4))
        when, rule = [b"PXAT", self._far_ms()], pick([], [b"KEEPREF"], [b"DELREF"], [b"ACKED"])
        pairs = lambda names: [len(names), *(word for name in names for word in (name, pick(*MEMBERS)))]  # noqa: E731
        ids, group = [b"IDS", 2, *(b"0-%d" % self._random.randint(1, 8) for _ in range(2))], pick(b"g1", b"g2")
        args = pick(
            [b"HSETEX", key, *pick([], [], [b"FNX"], [b"FXX"]), *pick([], when, [b"KEEPTTL"]), b"FIELDS", *pairs(self._members())],
            [b"HGETEX", key, *pick([], when, [b"PERSIST"]), *self._fields()], [b"HGETDEL", key, *self._fields()],
            [b"HPEXPIRETIME", key, *self._fields()], [b"HLEN", key], [b"COPY", b"h1", b"h2", b"REPLACE"],
            [b"MSETEX", *pairs(strings), *pick([], [b"NX"], [b"XX"]), *pick([], [b"PXAT", 4102444800000], [b"KEEPTTL"])],
            [b"BITOP", pick(b"DIFF", b"DIFF1", b"ANDOR", b"ONE"), b"t1", *strings], [b"MGET", *strings], [b"PEXPIRETIME", strings[0]],
            [b"XADD", stream, b"0-*", b"f", b"v"], [b"XGROUP", b"CREATE", stream, group, 0], [b"XPENDING", stream, group],
            [b"XREADGROUP", b"GROUP", group, b"c", b"COUNT", 2, b"STREAMS", stream, b">"], [b"XRANGE", stream, b"-", b"+"],
            [b"XTRIM", stream, *pick([b"MAXLEN", 3], [b"MINID", ids[2]]), *rule], [b"XDELEX", stream, *rule, *ids], [b"XACKDEL", stream, group, *rule, *ids],
        )  # fmt: skip
        return Step(connection, [arg if isinstance(arg, bytes) else str(arg).encode() for arg in args], "exact")


_C = CollectionGenerator
_COMMANDS = [_C.hash_write, _C.hash_times, _C.hash_read, _C.list_write, _C.list_read, _C.set_write, _C.set_read] * 3
_COMMANDS += [_C.zadd, _C.zadd, _C.zset_write, _C.zset_read, _C.zset_read] * 2 + [_C.names, _C.names, _C.any_type, _C.sort]

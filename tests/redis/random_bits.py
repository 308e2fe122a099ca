"""Random commands for bits, HyperLogLogs, places on the earth and common subsequences, to Redis and to Seshat.

A command has only one mistake, such as a wrong argument or a key of another type: of two, Redis and Seshat may
report different ones.
PFCOUNT stores its result in Redis alone, so of a HyperLogLog only the registers are compared.
"""

from .random_commands import Generator, Step

BITS, COUNTERS, PLACES, TEXTS = [b"b1", b"b2", b"b3"], [b"p1", b"p2", b"p3"], [b"g1", b"g2", b"g3"], [b"t1", b"t2"]
OTHER = [b"list", b"b1", b"g1", b"none"]
NO_INTEGERS = [b"", b"abc", b"1.5", b"-", b"9223372036854775808"]
MEMBERS = [b"m%d" % number for number in range(60)]
UNITS, RADII = [b"m", b"km", b"KM", b"ft", b"mi"], [b"0", b"0.5", b"10", b"200", b"1000", b"5000.5", b"20000", b"1e6"]
EDGES = [(180, 0), (-180, 85.05112878), (180, -85.05112878), (0, 0), (-179.999, 66.1), (179.999, 80.5), (13.361389, 38.115556)]


class BitGenerator(Generator):
    def __init__(self, seed, together=False):
        super().__init__(seed, together)
        self._errs = False  # the command may have a wrong argument
        self._has_erred = False

    def _command(self, connection):
        self._errs, self._has_erred = self._one_in(5), False
        args = self._random.choice(_COMMANDS)(self)
        args, mode = args if isinstance(args, tuple) else (args, "exact")
        args = [arg if isinstance(arg, bytes) else str(arg).encode() for arg in args]
        if self._errs_now(8):
            args = [*args, b"extra"] if self._one_in(2) else args[:-1]
        return Step(connection, args, mode)

    def _pick(self, *choices):
        return self._random.choice(choices)

    def _key_of(self, keys):
        other = not self._errs and self._one_in(30)
        return self._random.choice(OTHER if other else keys)

    def _some(self, value, wrong):
        return self._random.choice(wrong) if self._errs_now(4) else value

    def _errs_now(self, n):
        errs = self._errs and not self._has_erred and self._one_in(n)
        self._has_erred = self._has_erred or errs
        return errs

    # ---- bits

    def _offset(self):
        offset = self._random.randrange(100 if not self._one_in(20) else self._pick(30_000, 120_000))  # the larger ones have pages
        return self._some(offset, [*NO_INTEGERS, b"-1", b"4294967296", b"#1"])

    def _range(self):
        place = [self._some(self._random.randint(-20, 90), NO_INTEGERS) for _ in range(2)]
        return self._pick([], place, [*place, self._some(self._pick(b"BIT", b"byte", b"bit"), [b"BITS"])])

    def bits_write(self):
        key, keys = self._key_of(BITS), [self._key_of(BITS) for _ in range(self._random.randint(1, 3))]
        data = bytes(self._pick(0, 255, 1, 0x80, self._random.randrange(256)) for _ in range(self._random.randrange(40)))
        operation = self._some(self._pick(b"AND", b"or", b"XOR"), [b"NOT", b"NAND"])
        return self._pick(
            [b"SETBIT", key, self._offset(), self._some(self._pick(0, 1), [b"2", b"-1", b"x"])],
            [b"SETBIT", key, self._offset(), 1], [b"SET", self._random.choice(BITS), data],
            [b"BITOP", operation, key, *keys], [b"BITOP", b"not", key, keys[0]], [b"SETRANGE", key, 1, b"\xff\xf0"],
        )

    def bits_read(self):
        key, bit = self._key_of(BITS), self._some(self._pick(0, 1), [b"2", b"x"])
        return self._pick(
            [b"GETBIT", key, self._offset()], [b"BITCOUNT", key, *self._range()], [b"BITPOS", key, bit, *self._range()],
            [b"BITPOS", key, bit, self._random.randint(-20, 40)], [b"GET", self._random.choice(BITS)],
        )

    def _field(self):
        width = self._pick(1, 2, 5, 8, 16, 31, 32, 63, self._random.randint(1, 63))
        kind = self._some(self._pick(b"u%d" % width, b"i%d" % width, b"i64"), [b"u64", b"i0", b"i65", b"8", b"", b"u"])
        place = self._random.randrange(60)
        return kind, self._some(self._pick(b"%d" % place, b"#%d" % (place // 8)), [b"-1", b"#x", b"x"])

    def bitfield(self):
        operations = []
        for _ in range(self._random.randint(0, 4)):
            number = self._pick(0, 1, -1, 100, 255, -128, 2**31, -2**63, 2**63 - 1, self._random.randint(-300, 300))
            stored = max(number, -2**62)  # Redis saturates the smallest numbers to the largest
            operations += self._pick(
                [b"GET", *self._field()], [b"set", *self._field(), self._some(stored, NO_INTEGERS)],
                [b"INCRBY", *self._field(), self._some(number, NO_INTEGERS)],
                [b"OVERFLOW", self._some(self._pick(b"WRAP", b"sat", b"FAIL"), [b"x"])],
            )
        return [b"BITFIELD", self._key_of(BITS), *operations]

    def bitfield_ro(self):
        operations = [part for _ in range(self._random.randint(0, 3)) for part in (b"GET", *self._field())]
        return [b"BITFIELD_RO", self._key_of(BITS), *self._some(operations, [[b"SET", b"u8", b"0", b"1"]])]

    # ---- HyperLogLogs

    def _elements(self):
        if self._one_in(12):  # so many that the value becomes dense
            first = self._random.randrange(10000)
            return [b"%d" % number for number in range(first, first + self._random.choice([50, 700, 2000]))]
        return [b"e%d" % self._random.randrange(1000) for _ in range(self._random.randrange(5))]

    def counters(self):
        key, keys = self._key_of(COUNTERS), [self._key_of(COUNTERS) for _ in range(self._random.randrange(3))]
        return self._pick(
            [b"PFADD", key, *self._elements()], [b"PFADD", key, *self._elements()], [b"PFCOUNT", key, *keys],
            [b"PFMERGE", key, *keys], [b"GETRANGE", key, 16, -1], [b"GETRANGE", key, 0, 7], [b"PFCOUNT", key],
            [b"PFDEBUG", self._some(self._pick(b"encoding", b"DECODE"), [b"x"]), key], [b"DEL", key],
        )

    def counters_damaged(self):
        header = self._pick(b"HYLL\x01", b"HYLL\x00", b"HYLL\x02", b"HYL", b"HYLL\x01")
        runs = self._pick(b"\x7f\xff", b"\x7f\xfe", b"\x3f", b"\x84\x3f", b"", b"\x80\x7f\xfe")
        return [b"SET", self._random.choice(COUNTERS), header + b"\x00" * 10 + b"\x80" + runs]

    # ---- places

    def _place(self):
        if self._errs_now(6):
            return self._pick([b"181", b"1"], [b"1", b"86"], [b"x", b"1"], [b"1", b""], [b"-180.5", b"x"])
        if self._one_in(12):
            return list(self._random.choice(EDGES))
        if self._one_in(3):
            return [round(self._random.uniform(-180, 180), 6), round(self._random.uniform(-85, 85), 6)]
        return [round(13 + self._random.uniform(-2, 2), 6), round(38 + self._random.uniform(-2, 2), 6)]

    def _radius(self):
        return [self._some(self._random.choice(RADII), [b"-1", b"x", b""]), self._some(self._random.choice(UNITS), [b"cm"])]

    def _options(self, may_show):
        count = [b"COUNT", self._some(self._pick(1, 2, 5, 100), [b"0", b"-1", b"x"]), *self._pick([], [b"ANY"])]
        shown = [word for word in (b"WITHCOORD", b"WITHDIST", b"withhash") if may_show and self._one_in(3)]
        return [*self._pick([], [b"ASC"], [b"desc"]), *self._pick([], [], count), *shown]

    def places_write(self):
        key = self._key_of(PLACES)
        places = [part for _ in range(self._random.randint(1, 6)) for part in (*self._place(), self._random.choice(MEMBERS))]
        return self._pick(
            [b"GEOADD", key, *places], [b"GEOADD", key, *places], [b"GEOADD", key, *places],
            [b"GEOADD", key, *self._pick([b"NX"], [b"xx"], [b"CH"], [b"XX", b"CH"]), *places],
            [b"ZREM", key, self._random.choice(MEMBERS)],
        )

    def places_read(self):
        key, members = self._key_of(PLACES), [self._random.choice(MEMBERS) for _ in range(2)]
        unit = self._pick([], [self._some(self._random.choice(UNITS), [b"cm"])])
        return self._pick(
            [b"GEODIST", key, *members, *unit], [b"GEOHASH", key, *members], [b"GEOPOS", key, *members],
            [b"ZRANGE", key, 0, -1],
        )

    def _search(self):
        center = self._pick([b"FROMMEMBER", self._random.choice(MEMBERS)], [b"FROMLONLAT", *self._place()])
        size = [self._some(self._random.choice(RADII), [b"-1", b"x"]) for _ in range(2)]
        shape = self._pick([b"BYRADIUS", *self._radius()], [b"BYBOX", *size, self._random.choice(UNITS)])
        return self._pick([*center, *shape], [*shape, *center])

    def places_search(self):
        key = b"absent" if self._errs else self._key_of(PLACES)  # an unknown member would be a second mistake
        name = self._pick(b"GEORADIUS", b"GEORADIUS_RO")
        by_member = [self._random.choice(MEMBERS), self._random.choice(RADII), self._random.choice(UNITS)]
        store = [self._pick(b"STORE", b"storedist"), self._random.choice(PLACES[2:])]
        return self._pick(
            [b"GEOSEARCH", key, *self._search(), *self._options(True)],
            [b"GEOSEARCH", key, *self._search(), *self._options(True)],
            [name, key, *self._place(), *self._radius(), *self._options(True)],
            [name + b"BYMEMBER" if name == b"GEORADIUS" else b"GEORADIUSBYMEMBER_RO", key, *by_member, *self._options(True)],
            [b"GEORADIUS", key, *self._place(), *self._radius(), *self._options(False), *store],
            [b"GEOSEARCHSTORE", self._random.choice(PLACES[2:]), key, *self._search(), *self._options(False)],
        )

    # ---- common subsequences

    def texts(self):
        text = bytes(self._random.choice(b"abcd") for _ in range(self._random.randrange(200)))
        options = self._pick([], [b"LEN"], [b"idx"], [b"IDX", b"MINMATCHLEN", self._some(self._pick(0, 2, 4), [b"x"])],
                             [b"IDX", b"WITHMATCHLEN"], self._some([], [[b"LEN", b"IDX"], [b"x"]]))
        return self._pick(
            [b"SET", self._random.choice(TEXTS), text], [b"LCS", self._key_of(TEXTS), self._key_of(TEXTS), *options],
            [b"LCS", *TEXTS, *options],
        )

    def list(self):
        return [b"RPUSH", b"list", b"x"]


_B = BitGenerator
_COMMANDS = [_B.bits_write, _B.bits_read, _B.bitfield, _B.counters, _B.places_write, _B.places_read, _B.places_search] * 5
_COMMANDS += [_B.bitfield_ro, _B.texts, _B.texts, _B.counters_damaged, _B.list]

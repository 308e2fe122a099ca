"""Invents requests. Their syntax comes from COMMAND DOCS, so new commands are fuzzed, too."""

import functools
import struct

from resp import plain

INTEGERS = [0, 0, 1, 1, 1, 2, 2, 3, -1, -1, -2, 10, 100, 5000, -5000, 2**31, -(2**31), 2**32, 2**63 - 1, -(2**63), 2**64]
DOUBLES = [0, 1, 5, -1.5, 180, "inf", "-inf", "(1", "nan", "1e308", "5e-324", "0x1p3", "-0"]
TEXTS = ["", "a", "m1", "m2", "group", "*", "-", "+", "[a", "(m5", "$", ">", "0", "1", "1-1", "5-*", "u8", "i64", "#1", "a\r\nb",
         b"\0\xff", "*a*a*b", "{k}*->m1", "%d-%d" % (2**64 - 1, 2**64 - 1)]  # fmt: skip
PIECES = ["a", "0", "1", " ", "*a", "%", "[", "\\", "\n", "\0", "0.1"]  # of long texts
KEYS = ["string", "bitmap", "number", "hash", "fields", "list", "set", "sorted-set", "stream", "geo", "hyperloglog", "missing"]
NATURAL_KEYS = {"string": ["string", "number"], "hash": ["hash", "fields"]}

LUA_SCALARS = ["nil", "true", "false", "0", "1", "-1", "2^31", "2^63", "1e308", "5e-324", "0/0", "1/0", "0.5", "''", "'a'", "'1.5'",
               "'txt'", "'a\\r\\nb'", "'\\0'", "'%s%q%5.1f'", "'(.-)%1b'", "'>I4c0s'", "type", "cjson.null"]  # fmt: skip
LUA_PIECES = ["a", "0", "1", " ", "%s", "%d", "%", "a?", "[", "[1]", "b", "x", "\\0", "\\n", "\\145", "--", "a=1 "]
LUA_FIELDS = ["ok", "err", "double", "map", "set", "big_number", "verbatim_string", "format", "string", "source", "line"]
LIST_FUNCTIONS = """local names = {}
    for name, value in pairs(_G) do
      if type(value) == 'function' then names[#names + 1] = name end
      for inner, member in pairs(type(value) == 'table' and name ~= '_G' and value or {}) do
        if type(member) == 'function' then names[#names + 1] = name .. '.' .. inner end
      end
    end
    return names"""


def fill(count):
    """Yields the commands that create KEYS, with about `count` elements each."""
    yield "SET", "{k}string", "ab" * 10 * count
    yield "SET", "{k}bitmap", "\0" * 20 * count
    yield "SET", "{k}number", "0" * 20 * count
    for i in range(count):
        yield "HSET", "{k}hash", f"m{i}", "0" * 20 * count if i == 1 else i
        yield "HSETEX", "{k}fields", "EX", 100_000, "FIELDS", 1, f"m{i}", i
        yield "RPUSH", "{k}list", i
        yield "SADD", "{k}set", f"m{i}"
        yield "ZADD", "{k}sorted-set", i / 7, f"m{i}"
        yield "XADD", "{k}stream", f"{i}-1", "a", i
        yield "GEOADD", "{k}geo", i % 10, i / count, f"m{i}"
        yield "PFADD", "{k}hyperloglog", i
    yield "XGROUP", "CREATE", "{k}stream", "group", 0
    yield "XREADGROUP", "GROUP", "group", "a", "COUNT", count // 2, "STREAMS", "{k}stream", ">"


# ---- Payloads of RESTORE; see backup/rdb_codec.hpp ---------------------------------------------------------------

CRC_TABLE = [functools.reduce(lambda crc, _: crc >> 1 ^ (0x95AC9329AC4BC9B5 if crc & 1 else 0), range(8), i) for i in range(256)]


def with_footer(value):
    crc, value = 0, value + b"\x0a\0"
    for byte in value:
        crc = CRC_TABLE[crc & 255 ^ byte] ^ crc >> 8
    return value + struct.pack("<Q", crc)


def length(number):
    return b"\x80" + struct.pack(">I", number)


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def compressed(head, piece, copies):
    """A string of the head, many pieces, and the byte that ends a listpack. Each copy adds 264 bytes."""
    packed = bytes([len(head + piece) - 1]) + head + piece + bytes([0xE0, 255, len(piece) - 1]) * copies + b"\0\xff"
    return b"\xc3" + length(len(packed)) + length(len(head + piece) + 264 * copies + 1) + packed


class Inputs:
    """`size`: the length of long texts. Long lists are a twentieth as long."""

    def __init__(self, connection, random, size, tags=("{k}",)):
        self.random, self._size, self._tags, self.docs = random, size, tags, {}
        for name, docs in plain(connection.call("COMMAND", "DOCS")).items():
            self.docs.update(docs.get("subcommands", {name: docs}))
        self.functions = sorted(plain(connection.call("EVAL", LIST_FUNCTIONS, 0)))
        self._dumps = [connection.call("DUMP", "{k}" + key)[1] for key in KEYS[:-1]]

    def one_in(self, times):
        return self.random.randrange(times) == 0

    def count(self):
        return self._size // 20 if self.one_in(5) else self.random.randint(1, 3)

    def command(self, name):
        return name.split("|") + self._sequence(self.docs[name].get("arguments", []), self.docs[name]["group"])

    def word(self, usual=INTEGERS + DOUBLES + TEXTS):
        if self.one_in(12):
            return self.random.choice(PIECES) * (self._size // self.random.choice([3, 20, 500]))
        return self.random.choice(usual)

    def _sequence(self, arguments, group, count=None):
        words = []
        for argument in arguments:
            flags = argument.get("flags", [])
            if "optional" in flags and self.one_in(2):
                continue
            token = [argument["token"]] if "token" in argument else []
            if argument["name"] in ("numkeys", "numfields", "numids"):
                count = self.count()
                words += [*token, count]
            elif "multiple" in flags:
                count = count or self.count()
                few = [self._value(argument, group) for _ in range(self.random.randint(1, 3))]
                for i in range(count if len(str(few)) < 1000 else min(count, 3)):
                    words += (token if i == 0 or "multiple_token" in flags else []) + few[i % len(few)]
            else:
                words += token + self._value(argument, group)
        return words

    def _value(self, argument, group):
        kind, name, choice = argument["type"], argument["name"], self.random.choice
        if kind in ("block", "oneof"):
            return self._sequence(argument["arguments"] if kind == "block" else [choice(argument["arguments"])], group)
        if kind == "pure-token":
            return []
        if kind == "key":
            return [choice(self._tags) + choice(NATURAL_KEYS.get(group, [group]) if group in KEYS and not self.one_in(4) else KEYS)]
        if name == "timeout" or argument.get("token") == "BLOCK":
            return [0.001 if kind == "double" else 1]
        special = {"script": self.script, "function-code": self.library, "serialized-value": self.payload, "part": self.stream_part,
                   "group": lambda: "group", "function": lambda: "a", "ttl": lambda: 0}  # fmt: skip
        if name in special and not self.one_in(10):
            return [special[name]()]
        return [self.word({"integer": INTEGERS, "unix-time": INTEGERS, "double": DOUBLES}.get(kind, TEXTS))]

    def payload(self):
        choice, copies, nodes = self.random.choice, self._size // self.random.choice([30, 1000]), self.random.randint(1, 3)
        if self.one_in(2):
            return choice(self._dumps)
        if self.one_in(4):
            damaged = bytearray(choice(self._dumps)[:-10])
            damaged[self.random.randrange(len(damaged))] = self.random.randrange(256)
            return with_footer(bytes(damaged))
        listpack = compressed(bytes(6), choice([b"\1\1", b"\x80\1"]) * 6, copies)
        deleted_entries = b"\x10" + bytes(16) + compressed(bytes(6) + b"\0\1" * 4, b"\3\1\0\1\0\1\3\1", copies)
        return with_footer(choice([bytes([choice([0, 16, 17, 20, 23, 245])]) + listpack,
                                   b"\x12" + length(nodes) + (b"\2" + listpack) * nodes,
                                   b"\x0f" + length(nodes) + deleted_entries * nodes + bytes(4)]))  # fmt: skip

    def stream_part(self):
        """For SESHAT.XRESTORE; see backup/record.hpp."""
        words = self.random.choice([["XADD", "1-1", *["", ""] * self.count()], ["XGROUP", "CREATECONSUMER", "group", "b"],
                                    "XCLAIM group a 0 1-1 TIME 1 RETRYCOUNT 1 FORCE JUSTID".split()])  # fmt: skip
        return varint(len(words)) + b"".join(varint(len(word)) + word.encode() for word in words)

    def lua_value(self, depth=3):
        choice, inner = self.random.choice, lambda: self.lua_value(depth - 1)
        if depth == 0 or self.one_in(3):
            return choice(LUA_SCALARS)
        return choice([
            lambda: f"string.rep('{choice(LUA_PIECES)}', {self._size // choice([4, 50])}){choice(['', ' .. 1'])}",
            lambda: f"string.rep(string.rep('{choice(LUA_PIECES)}', 500), {self._size // 100}) .. '.'",
            lambda: f"{{{inner()}, {inner()}}}",
            lambda: f"{{{choice(LUA_FIELDS)} = {inner()}, {choice(LUA_FIELDS)} = {inner()}}}",
            lambda: f"{{{choice(LUA_FIELDS)} = {choice(LUA_SCALARS)}}}",
            lambda: f"(function(v) for i = 1, {choice([29, 31, 200])} do v = {choice(['{v}', '{map = {v}}'])} end return v end)({inner()})",
            lambda: f"{choice(['', 'unpack'])}((function(t, v) for i = 1, {self._size // 20} do t[i] = v end return t end)"
                    f"({{}}, {choice(LUA_SCALARS)}))",
        ])()  # fmt: skip

    def lua_arguments(self):
        return [self.lua_value() for _ in range(self.random.randint(1, 4))]

    def script(self):
        choice = self.random.choice
        before = choice(["", "redis.setresp(3) "]) + choice(["", "redis.pcall('INCR', KEYS[1] or 'n') "])
        return before + choice([f"return {self.lua_value()}", f"error({self.lua_value()})",
                                f"return {choice(self.functions)}({', '.join(self.lua_arguments())})"])  # fmt: skip

    def library(self):
        return f"#!lua name=a\nredis.register_function('a', function(KEYS) {self.script()} end)"

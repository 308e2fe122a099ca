"""Scripts and commands that take as long as the limits allow, each in its own way.

Most of them exceed the limit and are undone. All can be repeated, because the data of fill() stays as it is.
"""

MANY = 50_000  # elements of a large collection
LARGE = 16 << 20  # the largest value of --applications


def names(count, prefix=b"m", first=0):
    return [b"%s%d" % (prefix, i) for i in range(first, first + count)]


def pairs(firsts, seconds):
    return [word for pair in zip(firsts, seconds) for word in pair]


def fill():
    """Yields the commands that write the data."""
    for first in range(0, MANY, 2000):
        members, numbers = names(2000, first=first), [i * 7919 % 1000003 for i in range(first, first + 2000)]
        yield "RPUSH", "list", *numbers
        yield "RPUSH", "tiny", *[""] * 8000
        yield "SADD", "set", *members
        yield "HSET", "hash", *pairs(members, numbers)
        yield "ZADD", "zset", *pairs(numbers, members)
        yield "MSET", *pairs(names(2000, b"key:", first), numbers)
    for first in range(0, MANY, 1000):
        yield "EVAL", "for i = 1, 1000 do redis.call('XADD', 'stream', '*', 'n', i) end", 0
        yield "GEOADD", "places", *[word for i in range(first, first + 1000)
                                    for word in (i * 7919 % 10000 / 1000, i * 104729 % 9973 / 1000, i)]
    yield "XGROUP", "CREATE", "stream", "group", 0
    yield "RPUSH", "packed", *[""] * 1900
    yield "HSET", "small", *pairs(names(300), range(300))
    yield "SET", "large", "ab" * (LARGE // 2 - 1)  # leaves room for an APPEND
    yield "SET", "medium", "ab" * 500_000
    yield "SET", "text", "abc" * 1000
    yield "PFADD", "counter", *names(20_000)


def script(body):
    return [("EVAL", "redis.call('SET', 'touched', 1) " + body, 0)]


def loop(body, before=""):
    return script(f"{before} local i = 0 while true do i = i + 1 {body} end")


def call(*words):
    """A script that repeats a command."""
    return loop("redis.call(%s)" % ", ".join(words))


def transaction(*commands):
    return [("MULTI",), *commands, ("EXEC",)]


TABLE = "local t = {} for j = 1, %d do t[j] = %s end"
CONSTANTS = " ".join('x="%05x"' % i for i in range(60_000))

WORK = {
    # Lua
    "empty loop": script("while true do end"),
    "arithmetic": loop("x = (x * 31 + i) % 1000003 / 1.5", "local x = 1"),
    "powers": loop("x = 1.0001 ^ (i % 100 + 0.5) + math.sin(i)", "local x"),
    "calls": loop("f(i, i)", "local function f(a, b) return math.floor(a + b) end"),
    "closures": loop("f = function() return i end", "local f"),
    "errors": loop("pcall(error, 'x')"),
    "coroutines": loop("coroutine.wrap(function() coroutine.yield() end)()"),
    "growing list": loop("t[i] = i", "local t = {}"),
    "growing table": loop("t[i * 7.5] = i", "local t = {}"),
    "small tables": loop("t[i] = {i}", "local t = {}"),
    "scattered lookups": loop("k = t[k]", TABLE % (1_000_000, "(j * 7919 + 1) % 1000000 + 1") + " local k = 1"),
    "traversals": loop("for k, v in pairs(t) do end", TABLE % (10_000, "j")),
    "table.sort": loop("for j = 1, #t do t[j] = math.random() end table.sort(t)", TABLE % (10_000, "j")),
    "table.insert": loop("table.insert(t, 1, i)", "local t = {}"),
    "table.concat": loop("table.concat(t, ',')", TABLE % (1000, "j / 7")),
    "unpack": loop("select('#', unpack(t))", TABLE % (5000, "j")),
    "numbers as text": loop("x = i / 7 .. ''", "local x"),
    "tostring": loop("tonumber(tostring(i * 1e300))"),
    "new short texts": loop("t[i] = 'k' .. i", "local t = {}"),
    "similar long texts": loop("t[#t + 1] = string.rep('y', 1000) .. #t", "local t = {}"),
    "growing text": loop("x = x .. 'abcdefgh'", "local x = ''"),
    "large texts": loop("x = string.rep('ab', 500000 + i)", "local x"),
    "comparing texts": loop("x = a < b", "local a, x = string.rep('\\0', 10000) local b = a .. 'b'"),
    "string.upper": loop("x:upper():reverse()", "local x = string.rep('ab', 5000)"),
    "string.format": loop("string.format('%99.99f %q', 1e300, 'text')"),
    "string.gsub": loop("x:gsub('%w', '%0%0')", "local x = string.rep('ab ', 1000)"),
    "backtracking": loop("x:find('a*a*a*a*b')", "local x = string.rep('a', 200)"),
    "cjson": loop("cjson.decode(cjson.encode(t))", TABLE % (1000, "{n = j / 7, s = 'text' .. j}")),
    "cjson of a text": loop("cjson.decode(cjson.encode(x))", "local x = string.rep('a\\1', 5000)"),
    "cmsgpack": loop("cmsgpack.unpack(cmsgpack.pack(t))", TABLE % (1000, "{j / 7, 'text' .. j}")),
    "struct": loop("struct.unpack('>I4I1s', struct.pack('>I4I1s', i, 4, 'textandmore'))"),
    "redis.sha1hex": loop("redis.sha1hex(x)", "local x = string.rep('a', 10000)"),
    "loadstring": loop("loadstring(x)", "local x = string.rep('a = b + c * 2 ', 1000)"),
    "loadstring with a long name": loop("loadstring('', x)", "local x = string.rep('a', 500000)"),
    "long name of a missing global": loop("pcall(f)", "local x = string.rep('a', 500000) local function f() return _G[x] end"),
    "long reply": script(TABLE % (1000, "j") + " local u = {} for j = 1, 1500 do u[j] = t end return u"),
    "compiling": transaction(*[("EVAL", f"do return {i} end local x {CONSTANTS}", 0) for i in range(20)]),
    "many scripts": transaction(*[("EVAL", f"return {i}", 0) for i in range(50_000)]),
    # Commands in scripts
    "GET of missing keys": call("'GET'", "'missing:' .. i"),
    "GET": call("'GET'", "'key:' .. i * 7919 % 50000"),
    "SET": call("'SET'", "'new:' .. i", "i", "'EX'", "1000"),
    "INCRBYFLOAT": call("'INCRBYFLOAT'", "'number'", "0.1"),
    "PUBLISH": call("'PUBLISH'", "'channel'", "'text'"),
    "LPOP and DEL": loop("redis.call('DEL', 'job:' .. redis.call('LPOP', 'list'))"),
    "LSET of a small list": call("'LSET'", "'packed'", "1000", "''"),
    "HINCRBY": call("'HINCRBY'", "'small'", "'m150'", "1"),
    "HGETALL": call("'HGETALL'", "'hash'"),
    "ZADD": call("'ZADD'", "'zset'", "math.random(1000000)", "'m' .. math.random(50000)"),
    "ZRANGE": call("'ZRANGE'", "'zset'", "0", "1000", "'WITHSCORES'"),
    "XADD": call("'XADD'", "'stream'", "'*'", "'n'", "i"),
    "SETBIT": call("'SETBIT'", "'medium'", "i", "1"),
    "BITCOUNT": call("'BITCOUNT'", "'medium'"),
    "PFADD and PFCOUNT": loop("redis.call('PFADD', 'counter', i) redis.call('PFCOUNT', 'counter', 'missing')"),
    "DUMP": call("'DUMP'", "'medium'"),
    "long members": loop("redis.call('ZSCORE', 'zset', x)", "local x = string.rep('a', 1000000)"),
    "long keys": loop("redis.call('EXISTS', x)", "local x = string.rep('a', 8000)"),
    "RESTORE": loop("redis.pcall('RESTORE', 'restored', 0, x)", "local x = string.rep('\\1', 1000000) .. '\\9\\0abcdefgh'"),
    "LCS": call("'LCS'", "'text'", "'text'", "'LEN'"),
    # Large commands
    "most arguments": [("DEL", *names(1_000_000, b"missing:"))],
    "MSET": [("MSET", *pairs(names(100_000, b"new:"), range(100_000)))],
    "MSET of large values": [("MSET", "first", "a" * (LARGE - 1000), "second", "b" * (LARGE - 1000))],
    "DEL": [("DEL", *names(14_000, b"missing:"))],
    "SADD": transaction(("SADD", "members", *names(90_000)), ("DEL", "members")),
    "ZADD of many": [("ZADD", "zset", *pairs(range(300_000), names(300_000)))],
    "PFADD of many": [("PFADD", "counter", *names(450_000))],
    "BITFIELD": [("BITFIELD", "bits", *["INCRBY", "u8", "#1000", 1] * 100_000)],
    "ZUNIONSTORE": transaction(*[("ZUNIONSTORE", "result", 2, "zset", "set")] * 20),
    "ZINTERSTORE": [("ZINTERSTORE", "result", 1000, *["zset"] * 1000)],
    "SUNIONSTORE": transaction(*[("SUNIONSTORE", "result", "set", "missing")] * 20),
    "SORT": transaction(*[("SORT", "list", "STORE", "result")] * 20),
    "SORT BY": transaction(*[("SORT", "list", "BY", "key:*", "GET", "key:*", "STORE", "result")] * 20),
    "SPOP": transaction(*[("COPY", "set", "result", "REPLACE"), ("SPOP", "result", MANY // 2)] * 20),
    "LREM": transaction(*[("LREM", "tiny", 0, "missing")] * 200),
    "LRANGE": transaction(*[("LRANGE", "tiny", 0, -1)] * 20, ("SET", "touched", 1)),
    "ZREMRANGEBYRANK": transaction(*[("COPY", "zset", "result", "REPLACE"), ("ZREMRANGEBYRANK", "result", 1, -2)] * 20),
    "COPY": transaction(*[("COPY", "hash", "result", "REPLACE"), ("DEL", "result")] * 100),
    "XREADGROUP": transaction(*[("XGROUP", "SETID", "stream", "group", 0),
                                ("XREADGROUP", "GROUP", "group", "worker", "STREAMS", "stream", ">")] * 20),
    "GEOSEARCHSTORE": transaction(*[("GEOSEARCHSTORE", "result", "places", "FROMLONLAT", 5, 5, "BYRADIUS", 2000,
                                     "km", "ASC")] * 20),
    "BITOP": [("BITOP", "XOR", "result", *["large"] * 100)],
    "APPEND": transaction(*[("COPY", "large", "result", "REPLACE"), ("APPEND", "result", "a"), ("BITCOUNT", "result")] * 100),
    "many commands": transaction(*[("INCR", "n%d" % i) for i in range(100_000)]),
}

# The rows of the table in docs/concurrency.md: the commands for a given size. Those that fit undo their changes.
SIZES = {
    "create or delete keys": lambda n: [("MSET", *pairs(names(n, b"new:"), range(n))), ("DEL", *names(n, b"new:"))],
    "add members to a sorted set that is large already": lambda n: [
        ("ZADD", "zset", *pairs([i * 104729 % 1000003 for i in range(n)], names(n, b"new:"))),
        *[("ZREM", "zset", *names(min(500, n - first), b"new:", first)) for first in range(0, n, 500)]],
    "add members to a new set": lambda n: [("SADD", "new", *names(n)), ("DEL", "new")],
    "add members to a new sorted set": lambda n: [("ZADD", "new", *pairs(range(n), names(n))), ("DEL", "new")],
    "read values of 1 MB": lambda n: [
        *[("SET", f"value:{i}", f"{i:10}" * 100_000) for i in range(1, n + 1)],
        *script(f"for i = 1, {n} do redis.call('GET', 'value:' .. i) end")],
}

"""Builds random pipelines, and translates their replies into the operations of history.py."""

import time

from ..shards.cluster import keys_of_shards
from .history import Operation

KEYS = keys_of_shards(4)
# BLMOVE takes elements from QUEUE to TAKEN. So TAKEN followed by QUEUE is a list that only grows.
QUEUE, TAKEN = "{jobs}:queue", "{jobs}:taken"
LARGE_KEY, LARGE_VALUE = f"{{{KEYS[0]}}}:large", b"0123456789" * 300_000
CHANNEL = "changes"

# Each script returns the length that its list had before.
READ = "return redis.call('LLEN', KEYS[1])"
APPEND = "return redis.call('RPUSH', KEYS[1], ARGV[1]) - 1"
APPEND_IF_EVEN = "local n = redis.call('LLEN', KEYS[1]) if n % 2 == 0 then redis.call('RPUSH', KEYS[1], ARGV[1]) end return n"
APPEND_AND_PUBLISH = f"redis.call('PUBLISH', '{CHANNEL}', ARGV[1]) {APPEND}"
# Needs more than 30 million steps. Reads of a large value use them up faster than a loop does.
SLOW_APPEND = "local n = redis.call('RPUSH', KEYS[1], ARGV[1]) for i = 1, 35 do redis.call('GET', KEYS[2]) end return n - 1"

# The methods of Pipeline that add a request, and how often each is chosen.
WEIGHTS = {"read": 20, "write": 20, "reading_script": 7, "writing_script": 7, "conditional_script": 7, "publishing_script": 2,
           "reading_transaction": 4, "transaction": 4, "watched_transaction": 4, "push": 4, "blocking_pop": 4, "publish": 6,
           "large_read": 0.4, "slow_read": 0.4, "slow_script": 0.03}  # fmt: skip


class Pipeline:
    """`names` yields unique elements. `origins` maps each element to its operation, for all pipelines."""

    def __init__(self, connection, random, names, origins):
        self._connection, self._random, self._names, self._origins = connection, random, names, origins
        self._requests = []
        self.operations, self.publishers = [], []

    def run(self, client):
        sent_s = time.monotonic()
        for operation in self.operations:
            operation.sent_s = sent_s
        client.send_all(command for commands, _ in self._requests for command in commands)
        for operation, (commands, on_reply) in zip(self.operations, self._requests):
            replies = [client.result() for _ in commands]
            operation.answered_s = time.monotonic()
            on_reply(replies[-1])

    def _begin(self, text):
        """Returns a new operation and its element. One call of _send() must follow."""
        element = next(self._names)
        operation = self._origins[element] = Operation(self._connection, f"{text} #{element.decode()}")
        self.operations.append(operation)
        return operation, element

    def _send(self, commands, on_reply=lambda reply: None):
        """`on_reply` gets the reply to the last command."""
        self._requests.append((commands, on_reply))

    def read(self, key=None, is_watched=False):
        key = key or self._random.choice([*KEYS, TAKEN])
        operation, _ = self._begin("WATCH and LLEN" if is_watched else "LLEN")
        self._send([("WATCH", key)] * is_watched + [("LLEN", key)], lambda length: operation.reads.update({key: length}))
        return operation

    def write(self):
        key = self._random.choice(KEYS)
        operation, element = self._begin(f"RPUSH {key}")
        operation.appends[key] = element
        self._send([("RPUSH", key, element)], lambda length: operation.reads.update({key: length - 1}))

    def _script(self, text, source, writes_at=lambda length: True, keys=None):
        keys = keys or [self._random.choice(KEYS)]
        operation, element = self._begin(f"{text} script on {keys[0]}")
        operation.appends[keys[0]] = element

        def on_reply(length):
            operation.reads[keys[0]] = length
            if not writes_at(length):
                operation.appends.clear()

        self._send([("EVAL", source, len(keys), *keys, element)], on_reply)
        return operation

    def reading_script(self):
        self._script("reading", READ).appends.clear()

    def writing_script(self):
        self._script("writing", APPEND)

    def conditional_script(self):
        self._script("conditional", APPEND_IF_EVEN, lambda length: length % 2 == 0)

    def publishing_script(self):
        self.publishers.append(self._script("publishing", APPEND_AND_PUBLISH))

    def slow_script(self):
        self._script("slow", SLOW_APPEND, keys=[KEYS[0], LARGE_KEY])

    def transaction(self, write_share=0.7, watch=None):
        keys = self._random.sample(KEYS, self._random.choice([1, 1, 2, 3]))
        written = [key for key in keys if self._random.random() < write_share]
        operation, element = self._begin(f"{'watched ' if watch else ''}MULTI that writes {written}")
        operation.appends = dict.fromkeys(written, element)
        commands = [("RPUSH", key, element) if key in written else ("LLEN", key) for key in keys]
        if written and not watch and self._random.random() < 0.3:
            commands.append(("PUBLISH", CHANNEL, element))
            self.publishers.append(operation)

        def on_reply(lengths):
            if watch and lengths is None:
                operation.appends.clear()
                return
            operation.reads = {key: length - (key in written) for key, length in zip(keys, lengths)}
            for key, length in watch.reads.items() if watch else ():
                assert operation.reads.setdefault(key, length) == length, f"a watched key has changed: {watch}; {operation}"

        self._send([("MULTI",), *commands, ("EXEC",)], on_reply)

    def reading_transaction(self):
        self.transaction(write_share=0)

    def watched_transaction(self):
        watch = self.read(self._random.choice(KEYS), is_watched=True)
        if self._random.random() < 0.3:
            self.write()
        self.transaction(watch=watch)

    def push(self):
        operation, element = self._begin(f"RPUSH {QUEUE}")
        operation.appends[QUEUE] = element
        self._send([("RPUSH", QUEUE, element)])

    def blocking_pop(self):
        operation, _ = self._begin("BLMOVE")

        def on_reply(element):
            if element is not None:
                operation.appends[TAKEN], operation.cause = element, self._origins[element]

        self._send([("BLMOVE", QUEUE, TAKEN, "LEFT", "RIGHT", 0.05)], on_reply)

    def publish(self):
        operation, element = self._begin("PUBLISH")
        operation.is_publish = True
        self.publishers.append(operation)
        self._send([("PUBLISH", CHANNEL, element)])

    def large_read(self):
        operation, _ = self._begin("large read")

        def on_value(value):
            assert value == LARGE_VALUE, f"a wrong value: {operation}"

        def on_value_and_length(reply):
            on_value(reply[0])
            operation.reads[KEYS[0]] = reply[1]

        if self._random.random() < 0.5:
            self._send([("GET", LARGE_KEY)], on_value)
        else:
            self._send([("MULTI",), ("GET", LARGE_KEY), ("LLEN", KEYS[0]), ("EXEC",)], on_value_and_length)

    def slow_read(self):
        operation, _ = self._begin("slow read")
        commands = [("MULTI",), ("BITCOUNT", LARGE_KEY), ("LLEN", KEYS[0]), ("EXEC",)]
        self._send(commands, lambda replies: operation.reads.update({KEYS[0]: replies[1]}))

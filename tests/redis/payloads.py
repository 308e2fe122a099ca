"""DUMP on one server, RESTORE on the other, in both directions and for each encoding."""

from claims import claim
from resp import Connection, show

from .dump import COLLECTIONS, FAR_MS, call_all, difference

STRINGS = [b"", b"hello", b"12345", b"-1", b"ab" * 5000, bytes(range(256))]


def check_payloads(ports):
    questions = [(command[1], ask) for command, ask in COLLECTIONS if command[1] == ask[1]]
    questions += [(f"string{number}", ["GET", f"string{number}"]) for number in range(len(STRINGS))]
    for port in ports:
        call_all(port, [command for command, _ in COLLECTIONS])
        call_all(port, [["SET", f"string{number}", value] for number, value in enumerate(STRINGS)])
    for source, target, what in ((*ports, "Redis to Seshat"), (*ports[::-1], "Seshat to Redis")):
        giver, taker, wrong = Connection(source), Connection(target), []
        for key, ask in questions:
            payload, expected = giver.call("DUMP", key)[1], giver.call(*ask)
            done = taker.call("RESTORE", "copy", FAR_MS, payload, "REPLACE", "ABSTTL")
            found = taker.call(ask[0], "copy", *ask[2:])
            if done != ("+", b"OK") or found != expected:
                wrong.append(f"{key}: {show(done)} {difference(show(expected), show(found))}")
            if taker.call("PEXPIRETIME", "copy") != (":", FAR_MS):
                wrong.append(f"{key} does not expire when it should")
        claim(not wrong, f"{len(questions)} values from {what}", wrong[:5])

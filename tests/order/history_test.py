"""Tests the checker with histories that were written by hand."""

import math

import pytest

from .history import Operation, Violation, check, check_messages

pytestmark = pytest.mark.waits


def write(connection, during=(0, 1), **appends):
    return Operation(connection, "write", *during, appends=appends)


def read(connection, during=(0, 1), cause=None, **lengths):
    return Operation(connection, "read", *during, reads=lengths, cause=cause)


NO_REPLY = (0, math.inf)
MESSAGE = Operation("a", is_publish=True)
BAD = {
    "stale read": ([write("a", x=1), read("b", (2, 3), x=0)], {"x": [1]}, "real time"),
    "read overtakes write": ([write("a", x=1), read("a", x=0)], {"x": [1]}, "connection"),
    "write overtakes read": ([read("a", x=1), write("a", x=1)], {"x": [1]}, "connection"),
    "swapped writes": ([write("a", x=1), write("a", x=2)], {"x": [2, 1]}, "connection"),
    "early message": ([write("a", x=1), MESSAGE, read("b", cause=MESSAGE, x=0)], {"x": [1]}, "cause"),
    "torn read": ([write("a", x=1, y=1), read("b", x=1, y=0)], {"x": [1], "y": [1]}, "version"),
    "lost write": ([write("a", x=1)], {"x": []}, "lost"),
    "half a transaction": ([write("a", NO_REPLY, x=1, y=1)], {"x": [1], "y": []}, "lost"),
    "repeated write": ([write("a", x=1)], {"x": [1, 1]}, "ran twice"),
    "repeated pop": ([write("a", x=1), write("b", x=1)], {"x": [1]}, "popped twice"),
    "aborted write": ([], {"x": [1]}, "no successful write"),
    "dirty read": ([read("a", x=1)], {"x": []}, "undone"),
    "wrong reply": ([Operation("a", reads={"x": 1}, appends={"x": 1})], {"x": [1]}, "unlike its reply"),
}


@pytest.mark.parametrize("name", BAD)
def test_a_bad_history_is_rejected(name):
    operations, lists, reason = BAD[name]
    for is_strict in True, False:
        with pytest.raises(Violation, match=reason):
            check(operations, lists, is_strict)


def test_only_strict_order_forbids_that_two_reads_miss_each_others_write():
    history = [write("a", x=1), read("a", y=0), write("b", y=1), read("b", x=0)], {"x": [1], "y": [1]}
    check(*history, is_strict=False)
    with pytest.raises(Violation, match="cycle"):
        check(*history)


def test_a_write_without_a_reply_may_happen_late_or_never():
    for final in [], [1]:
        check([write("a", NO_REPLY, x=1), read("b", (2, 3), x=0)], {"x": final})


def test_the_messages_of_one_connection_must_arrive_once_and_in_order():
    first, second, other = operations = [Operation("a"), Operation("a"), Operation("b")]
    check_messages(operations, [[other, first, second]])
    for inbox in [second, first], [first, first]:
        with pytest.raises(Violation):
            check_messages(operations, [inbox])

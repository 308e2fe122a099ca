"""Decides whether the history of a counter is linearizable. The replies fix the order, so no search is needed."""

import math
from typing import NamedTuple


class Call(NamedTuple):
    command: str  # "incr" or "get"
    began: float
    ended: float
    value: int | None  # None: an "incr" that may have run, or may run at any later time


def violation(calls):
    """Returns what is wrong, or None."""
    answered = [call for call in calls if call.value is not None]
    values = [call.value for call in answered if call.command == "incr"]
    if len(set(values)) < len(values):
        return "two increments have the same result"
    gaps = sorted(set(range(1, max(call.value for call in answered) + 1)) - set(values))
    unknown = sorted(call.began for call in calls if call.value is None)
    if len(gaps) > len(unknown):
        return "an increment has run twice, or although it was refused"
    answered += [Call("incr", began, math.inf, value) for began, value in zip(unknown, gaps)]
    moment = -math.inf
    for call in sorted(answered, key=lambda call: (call.value, call.command == "get", call.began)):
        moment = max(moment, call.began)
        if moment > call.ended:
            return f"{call} had ended before a call with an earlier result began"
    return None

"""Checks that one sequential server could have produced a history, as Elle does (Kingsbury and Alvaro, VLDB 2020).

Every key is a list, and every write appends a unique element. So the final list shows the order of the writes, and a
length shows which version a read saw. An edge from A to B says that A must take effect before B:

    version      B saw or followed the element of A, or A did not see the element of B
    connection   one connection sent A before B
    real time    A was answered before B was sent
    cause        B popped the element of A, or was sent because the message of A had arrived

A sequential order exists if these edges form no cycle.
"""

import bisect
import collections
import graphlib
import itertools
import math
from dataclasses import dataclass, field


class Violation(AssertionError):
    pass


@dataclass(eq=False)
class Operation:
    """A command, script or transaction. Without a reply, it may or may not have taken effect."""

    connection: str
    text: str = ""
    sent_s: float = 0
    answered_s: float = math.inf
    reads: dict = field(default_factory=dict)  # key: the length before this operation
    appends: dict = field(default_factory=dict)  # key: element
    cause: "Operation | None" = None
    is_publish: bool = False

    def __str__(self):
        return f"{self.connection} [{self.sent_s:.4f}, {self.answered_s:.4f}] {self.text}, saw {self.reads}"


def check(operations, lists, is_strict=True):
    """Raises Violation. The operations of each connection must be in their order; `lists` is the final state.

    Unless `is_strict`, a connection orders only operations on the same key, and a PUBLISH after all writes.
    """
    connection_edges = _strict_edges if is_strict else _per_key_edges
    predecessors = collections.defaultdict(dict)
    for reason, edges in (
        ("version", _version_edges(operations, _writers(operations, lists))),
        ("connection", connection_edges(operations)),
        ("real time", _real_time_edges(operations)),
        ("cause", ((each.cause, each) for each in operations)),
    ):
        for earlier, later in edges:
            if earlier is not None and earlier is not later:
                predecessors[later][earlier] = reason
    try:
        graphlib.TopologicalSorter(predecessors).prepare()
    except graphlib.CycleError as error:
        cycle = min((_shortest_cycle(predecessors, start) for start in error.args[1][:50]), key=len)
        lines = [f"  {earlier}\n    precedes ({predecessors[later][earlier]})"
                 for earlier, later in itertools.pairwise(cycle) if isinstance(earlier, Operation)]  # fmt: skip
        raise Violation("the history has a cycle:\n" + "\n".join(lines) + " the first") from None


def check_messages(operations, inboxes):
    """Raises Violation. An inbox lists the operations whose messages one subscriber received."""
    place = {operation: number for number, operation in enumerate(operations)}
    for inbox in inboxes:
        for earlier, later in _strict_edges(inbox):
            if earlier and place[earlier] >= place[later]:
                raise Violation(f"messages arrived twice or out of order:\n  {earlier}\n  {later}")


def _writers(operations, lists):
    """Returns the operation that appended each element of each list."""
    position = {(key, element): at for key, elements in lists.items() for at, element in enumerate(elements)}
    writer = {}
    for operation in operations:
        found = [append in position for append in operation.appends.items()]
        if not all(found) and (any(found) or operation.answered_s < math.inf):
            raise Violation(f"a write is lost: {operation}")
        for append in operation.appends.items():
            if writer.setdefault(append, operation) is not operation:
                raise Violation(f"an element was popped twice:\n  {writer[append]}\n  {operation}")
    for key, elements in lists.items():
        for at, element in enumerate(elements):
            if (key, element) not in writer:
                raise Violation(f"{key} contains {element}, which no successful write appended")
            if position[key, element] != at:
                raise Violation(f"a write ran twice: {writer[key, element]}")
            if writer[key, element].reads.get(key, at) != at:
                raise Violation(f"a write follows {at} elements of {key}, unlike its reply: {writer[key, element]}")
    return {key: [writer[key, element] for element in elements] for key, elements in lists.items()}


def _version_edges(operations, writers):
    for sequence in writers.values():
        yield from itertools.pairwise(sequence)
    for operation in operations:
        for key, length in operation.reads.items():
            if length > len(writers[key]):
                raise Violation(f"a read saw a write that was undone: {operation}")
            if length > 0:
                yield writers[key][length - 1], operation
            if length < len(writers[key]):
                yield operation, writers[key][length]


def _strict_edges(operations):
    last = {}
    for operation in operations:
        yield last.get(operation.connection), operation
        last[operation.connection] = operation


def _per_key_edges(operations):
    last, last_writes = {}, collections.defaultdict(dict)
    for operation in operations:
        for key in operation.reads | operation.appends:
            yield last.get((operation.connection, key)), operation
            last[operation.connection, key] = operation
        last_writes[operation.connection].update(dict.fromkeys(operation.appends, operation))
        if operation.is_publish:
            yield from ((write, operation) for write in last_writes[operation.connection].values())


def _real_time_edges(operations):
    """The times of sending are vertices too, in a chain. This keeps the number of edges linear."""
    times = sorted({operation.sent_s for operation in operations})
    yield from itertools.pairwise(times)
    for operation in operations:
        yield operation.sent_s, operation
        if (following := bisect.bisect_right(times, operation.answered_s)) < len(times):
            yield operation, times[following]


def _shortest_cycle(predecessors, start):
    """Returns a path from `start` to itself, by a breadth-first search."""
    successor, queue = {}, collections.deque([start])
    while start not in successor:
        later = queue.popleft()
        for earlier in predecessors[later]:
            if earlier not in successor:
                successor[earlier] = later
                queue.append(earlier)
    path = [start, successor[start]]
    while path[-1] != start:
        path.append(successor[path[-1]])
    return path

"""Waits for conditions, such as a server that has started."""

import time


def eventually(condition, limit_s=30, pause_s=0.005):
    """Calls condition() until its result is true, or until the limit is over. Returns the last result."""
    deadline = time.monotonic() + limit_s
    while not (result := condition()) and time.monotonic() < deadline:
        time.sleep(pause_s)  # short by default, because benchmarks measure failovers with this
    return result

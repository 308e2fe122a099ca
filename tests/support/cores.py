"""Divides the cores between the workers of pytest. Each core has two lock files: for a busy test, and for one that waits."""

import contextlib
import fcntl
import os
from pathlib import Path

from waiting import eventually

COUNT = int(os.environ.get("JOBS") or os.cpu_count() or 2)
_FOLDER = Path(__file__).resolve().parents[2] / "build/cores"
_held = []


def _lock(name, flags=0):
    """Returns the open file; None: with LOCK_NB, another worker has it."""
    file = open(_FOLDER / name, "w")
    with contextlib.suppress(BlockingIOError):
        fcntl.flock(file, fcntl.LOCK_EX | flags)
        return file
    return file.close()


def reserve(marks):
    """Waits until a test with these marks may run (pytest.ini). Does nothing if this worker has its cores already."""
    if _held:
        return
    _FOLDER.mkdir(parents=True, exist_ok=True)
    kinds = ["busy", "waits"] if "alone" in marks else ["waits" if "waits" in marks else "busy"]
    with contextlib.ExitStack() as queues:
        for kind in kinds:
            queues.enter_context(_lock(f"{kind}-queue"))
        names = [f"{kind}-{core}" for kind in kinds for core in range(COUNT)]
        if "alone" in marks:
            _held.extend(map(_lock, names))
        else:
            _held.append(eventually(lambda: next(filter(None, (_lock(name, fcntl.LOCK_NB) for name in names)), None), float("inf"), 0.02))


def release():
    while _held:
        _held.pop().close()

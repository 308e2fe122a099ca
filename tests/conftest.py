"""The options, fixtures and rules that all tests share (README.md)."""

import contextlib
import signal
import tempfile
import threading
from pathlib import Path

import cores
import nodes
import pytest
import skips

OPTIONS = {
    "catch": (str, "unit, cluster: a test specification of Catch2, such as [raft]"),
    "seconds": (int, "fuzz, order, slow, the bank of sql: how long it runs"),
    "seed": (int, "fuzz, order, redis, the bank of sql: of the random commands or faults"),
    "mb": (int, "backup, the moves of redis, the bank of sql: the size of the data"),
    "nodes": (int, "backup, slow: the size of the cluster"),
    "count": (int, "redis: the number of random commands, or of keys in a dump; apps: of jobs; order: of kills"),
    "round": (int, "redis: only this round of the seed"),
    "family": (str, "redis: only this family of script.txt"),
    "source": (str, "redis: move in from this server, such as redis-7.2, valkey-9.0, or a path"),
    "record": (bool, "redis: ask a real Redis 7.4, and record its replies"),
    "against-redis": (bool, "apps: use Redis in place of Seshat, and print the commands that each application uses"),
    "work": (str, "slow: a regular expression for the names of the work"),
    "other": (str, "portable: the command that runs the other build"),
    "archive": (str, "hosts: the archive to test, also in the image; default: that of `make archive VARIANT=release`"),
    "update": (bool, "budget: take the new counts as the budget"),
}


def pytest_addoption(parser):
    for name, (kind, text) in OPTIONS.items():
        parser.getgroup("seshat").addoption(f"--{name}", help=text, **{"action": "store_true"} if kind is bool else {"type": kind})


def pytest_configure():
    """Fixtures must end their servers after SIGTERM. A background job ignores SIGINT, which the programs of tests must not inherit."""
    if threading.current_thread() is not threading.main_thread():
        return  # with execnet before 2.1, a worker sometimes runs in another thread, which can't set handlers
    for number in signal.SIGTERM, signal.SIGINT:
        signal.signal(number, signal.default_int_handler)


def pytest_collection_modifyitems(items):
    """Tests that need the whole machine come first. Those that wait are spread among the others."""
    # If --catch matches nothing in any program, no test remains, and pytest fails.
    items[:] = [item for item in items if "empty parameter set" not in str(item.get_closest_marker("skip"))]
    alone = [item for item in items if item.get_closest_marker("alone")]
    others = [item for item in items if not item.get_closest_marker("alone")]
    kinds = [[item for item in others if bool(item.get_closest_marker("waits")) == waits] for waits in (True, False)]
    place = {item: number / len(kind) for kind in kinds for number, item in enumerate(kind)}
    items[:] = alone + sorted(others, key=place.get)


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_protocol(item, nextitem):
    """The tests of a group keep their cores until the last of them has ended."""
    cores.reserve({mark.name for mark in item.iter_markers()})
    yield
    group = item.get_closest_marker("xdist_group")
    if not (group and nextitem and nextitem.get_closest_marker("xdist_group") == group):
        cores.release()


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport():
    """In CI, an unexpected skip is a failure. The report of a failure gets the logs of the test's servers."""
    report = (yield).get_result()
    if report.failed:
        report.sections += nodes.ends_of_logs()
    if report.skipped and (refusal := skips.refusal(report.longrepr[2].removeprefix("Skipped: "))):
        report.outcome, report.longrepr = "failed", refusal


@pytest.fixture
def options(pytestconfig):
    """Those of OPTIONS; None if they were not given."""
    return pytestconfig.option


@pytest.fixture
def folder():
    """Unlike tmp_path, it is always deleted, and short enough for Unix sockets."""
    with tempfile.TemporaryDirectory(prefix="seshat-") as name:
        yield Path(name)


@pytest.fixture
def cleanup(folder):
    """An ExitStack, which ends before `folder` is deleted."""
    with contextlib.ExitStack() as stack:
        yield stack


@pytest.fixture
def cluster_type():
    """The folders order, sql and shards have types of their own."""
    return nodes.Cluster


@pytest.fixture
def start_cluster(cluster_type, cleanup):
    """Starts a cluster that ends with the test."""
    return lambda *arguments, **settings: cleanup.enter_context(cluster_type(*arguments, **settings))

"""Runs applications that people put on Redis, unchanged.

Each application does its typical job, with several clients on all nodes. Then the leader gets kill -9, and the application has
to continue with all its data. packages.txt names the applications with their packages and versions. Debian's are installed by
`scripts/deps.sh --with-apps`, those of npm here, into build/apps (or SESHAT_APPS).
"""

import concurrent.futures

import pytest
from nodes import SESHAT

from . import targets
from .packages import PACKAGES, what_is_missing
from .running import run_application

TWO_DATABASES = {"django-redis", "laravel-cache", "laravel-queue"}
SHARDS = 12
pytestmark = pytest.mark.long


@pytest.mark.parametrize("count", [1, pytest.param(3, marks=pytest.mark.waits)])
@pytest.mark.parametrize("name", PACKAGES)
def test_application(name, count, options, folder, cleanup):
    if why := what_is_missing(PACKAGES[name]):
        pytest.skip(why)
    server = targets.Redis(folder, count) if options.against_redis else targets.Seshat(folder, SESHAT, count)
    cleanup.callback(server.stop)
    run_application(name, folder, server)
    if options.against_redis:
        server.note_commands()
        print(f"{name} uses {' '.join(sorted(server.commands))}")


@pytest.mark.alone
@pytest.mark.parametrize("kind", [targets.ManyShards, targets.Resharding])
@pytest.mark.skipif("config.option.against_redis", reason="it needs the shards of Seshat")
def test_all_share_one_cluster(kind, folder, cleanup):
    """Each application has a database of its own."""

    def run(name, databases):
        (folder / name).mkdir()
        server = targets.Share(shared, name)
        try:
            run_application(name, folder / name, server, databases)
        finally:
            server.stop()

    names = [name for name in PACKAGES if not what_is_missing(PACKAGES[name])]
    shared = kind(folder, SESHAT, SHARDS, names)
    cleanup.callback(shared.stop)
    free = iter(range(1, shared.DATABASES))
    with concurrent.futures.ThreadPoolExecutor(len(names)) as pool:
        list(pool.map(run, names, [[next(free) for _ in range(1 + (name in TWO_DATABASES))] for name in names]))
    if kind is targets.Resharding:
        shared.await_end()

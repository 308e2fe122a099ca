"""Runs the programs of budgets/: a cache and a job queue that share small disks, and job queues whose quota is full.

Each program logs in as a user who may use only its database.
"""

import collections
import concurrent.futures
import contextlib
import json
import os
import re
import shutil

import pytest
from limits import can_mount
from nodes import SESHAT, ask
from resp import OK, Connection, plain
from waiting import eventually

from ..aging.load import MB, repeated
from . import targets
from .packages import HERE, PACKAGES, what_is_missing
from .running import run_script

DATABASES = {"cache": 1, "queue": 2}  # by user
PASSWORD = "secret"
BUDGET_BYTES, QUOTA_BYTES, DISK_MB, KILLS = 32 * MB, 2 * MB, 256, 4
# The defaults are for disks of several GB.
SMALL_DISK_FLAGS = ["--limits.min_free_disk_mb=32", "--raft.snapshot_interval_bytes=10000000", "--raft.max_log_size_bytes=50000000"]
# The only errors that a client may see, and only while its own node is down. A refusal, such as OOM or "disk full", is never allowed.
ERRORS_OF_A_KILL = [
    r"Redis::(ConnectionError|CannotConnectError): ",
    r"Error: \w+ (ECONNREFUSED|ECONNRESET|EPIPE)\b",
    r"Error: Missing key for job \d+\. moveToFinished",  # the reply was lost, and ioredis has finished the job a second time
]
RECONNECT_S = 3  # BullMQ tries once a second, and then repeats its requests
pytestmark = [pytest.mark.long, pytest.mark.alone, pytest.mark.skipif("config.option.against_redis", reason="Redis has no budgets")]


def skip_without(*applications):
    for name in applications:
        if why := what_is_missing(PACKAGES[name]):
            pytest.skip(why)


def set_up(server, user, size_bytes, policy):
    """Gives the user's database a budget, and adds the users. A program that does not log in can't reach their databases."""
    port = int(server.addresses[0].rpartition(":")[2])
    # A new cluster refuses budgets until its version has risen.
    assert eventually(lambda: ask(port, "SESHAT.BUDGET", "SET", DATABASES[user], size_bytes, policy) == OK)
    for name, database in DATABASES.items():
        assert ask(port, "ACL", "SETUSER", name, "on", f">{PASSWORD}", "~*", "&*", f"db={database}", "+@all", "-@admin") == OK
    assert ask(port, "ACL", "SETUSER", "worker", "on", f">{PASSWORD}", "~*", "&*", f"db={DATABASES['queue']}", "+@all", "-@admin", "allow-oom") == OK
    assert ask(port, "ACL", "SETUSER", "default", "db=0") == OK


def run(script, user, folder, server, wait_limit_s=60, **variables):
    (folder / user).mkdir()
    run_script(os.path.join(HERE, "budgets", script), folder / user, server, [DATABASES[user]], wait_limit_s, APP_USER=user,
               APP_PASSWORD=PASSWORD, **variables)  # fmt: skip


def lines(file):
    return file.read_text().splitlines() if file.exists() else []


def recorded(directory, state):
    """Counts the numbers that a program has recorded with this word."""
    return collections.Counter(int(number) for word, number in map(str.split, lines(directory / "record")) if word == state)


class Sizes:
    """Samples of all nodes: the size of the cache from when it is first full, and the space that is used on their disks."""

    def __init__(self, nodes):
        self._nodes, self.cache_bytes, self.disk_bytes = nodes, [], []

    def sample(self):
        for node in self._nodes:
            self.disk_bytes.append(shutil.disk_usage(node.data).used)
            found = re.search(r"budget_db1:[^\\]*used_bytes=(\d+)", str(ask(node.port, "INFO", "memory")))
            if found and (self.cache_bytes or int(found[1]) > 0.95 * BUDGET_BYTES):
                self.cache_bytes.append(int(found[1]))


def stored_bytes(node):
    """Measures the values in the cache, without the server's own count."""
    with contextlib.closing(Connection(node.port)) as connection:
        assert connection.call("AUTH", "cache", PASSWORD) == connection.call("SELECT", DATABASES["cache"]) == OK
        return sum(connection.call("STRLEN", key)[1] for key in plain(connection.call("KEYS", "*")))


def recorded_errors(folder):
    return [json.loads(line) for user in DATABASES for line in lines(folder / user / "errors")]


def is_due_to_a_kill(error, outages):
    was_down = any(port == error["port"] and start <= error["time"] <= end + RECONNECT_S for port, start, end in outages)
    return was_down and any(re.match(pattern, error["text"]) for pattern in ERRORS_OF_A_KILL)


def run_cache_and_queue(folder, server):
    """The cache asks for the kills. The queue gets new jobs until the cache has ended."""
    with concurrent.futures.ThreadPoolExecutor() as pool:
        queue = pool.submit(run, "bullmq.js", "queue", folder, server, APP_STOP=str(folder / "stop"))
        try:
            assert eventually(lambda: lines(folder / "queue/record") or queue.done())
            run("rails-cache.rb", "cache", folder, server, APP_BUDGET_BYTES=str(BUDGET_BYTES), APP_KILLS=str(KILLS))
        finally:
            (folder / "stop").touch()
            for text, count in collections.Counter(re.sub(r"\d+", "N", error["text"]) for error in recorded_errors(folder)).items():
                print(f"{count} times: {text}")
        queue.result()


@pytest.mark.skipif(not can_mount(), reason="it needs root and loop devices")
def test_a_cache_and_a_queue_share_small_disks_while_leaders_are_killed(folder, cleanup):
    skip_without("rails-cache", "bullmq")
    server = targets.SmallDisks(folder, SESHAT, cleanup, DISK_MB, *SMALL_DISK_FLAGS)
    cleanup.callback(server.stop)
    set_up(server, "cache", BUDGET_BYTES, "allkeys-lru")
    sizes = Sizes(server.nodes)
    with repeated((sizes.sample, 0.05)):
        run_cache_and_queue(folder, server)

    (sent_bytes,), added, done = recorded(folder / "cache", "bytes"), *(recorded(folder / "queue", state) for state in ("added", "done"))
    cache_bytes = [*sizes.cache_bytes, stored_bytes(server.nodes[0])]
    print(f"{sent_bytes // MB} MB were sent to a budget of {BUDGET_BYTES // MB} MB; the size stayed between "
          f"{min(cache_bytes) / BUDGET_BYTES:.3f} and {max(cache_bytes) / BUDGET_BYTES:.3f} budgets in {len(cache_bytes)} samples\n"
          f"the fullest disk held {max(sizes.disk_bytes) // MB} of {shutil.disk_usage(server.nodes[0].data).total // MB} MB\n"
          f"{len(added)} jobs were added, and {done.total() - len(done)} repeated")  # fmt: skip
    assert sent_bytes >= 10 * BUDGET_BYTES > DISK_MB * MB and len(server.outages) == KILLS
    assert len(added) >= 1000 and done.keys() == added.keys()
    assert [line for user in DATABASES for line in lines(folder / user / "application.log")] == [], "a library has warned"
    assert len(cache_bytes) > 100 and 0.8 * BUDGET_BYTES <= min(cache_bytes) and max(cache_bytes) <= 1.2 * BUDGET_BYTES
    assert [error for error in recorded_errors(folder) if not is_due_to_a_kill(error, server.outages)] == []


def case(script, name, text_bytes=1000, trouble=None, **options):
    return pytest.param(script, {"text_bytes": text_bytes, "trouble": trouble, "options": options}, id=f"{script.partition('-')[0]}-{name}")


QUOTA_CASES = [
    case("bullmq-quota.js", "default"),
    case("bullmq-quota.js", "remove", removeOnComplete=True),
    case("bullmq-quota.js", "small-default", text_bytes=10),
    case("bullmq-quota.js", "small-remove", text_bytes=10, removeOnComplete=True),
    case("bullmq-quota.js", "retries", trouble="jobs fail once", attempts=2, backoff=100),
    case("bullmq-quota.js", "dead-worker", trouble="a worker dies"),
    case("sidekiq-quota.rb", "default"),
    case("sidekiq-quota.rb", "retries", trouble="jobs fail once"),
    case("sidekiq-quota.rb", "always-full", trouble="jobs fail once", stays_full=True),
]


@pytest.mark.parametrize("script, settings", QUOTA_CASES)
def test_workers_finish_all_jobs_when_the_quota_is_full(script, settings, folder, cleanup):
    skip_without(script.partition("-")[0])
    server = targets.Seshat(folder, SESHAT, 3)
    cleanup.callback(server.stop)
    set_up(server, "queue", QUOTA_BYTES, "noeviction")
    try:
        run(script, "queue", folder, server, 40, APP_CASE=json.dumps(settings))
    finally:
        added, done = (recorded(folder / "queue", state) for state in ("added", "done"))
        print(f"{len(added)} jobs were accepted, and {len(done)} done")
        print(*lines(folder / "queue/application.log")[:30], sep="\n")  # workers only log what is refused
    assert len(added) > 1000 and done == added

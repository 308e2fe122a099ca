"""Redis 7.4 and 8 and Valkey follow random commands, and a cluster whose nodes are killed."""

import contextlib
import itertools
import os
import random
import subprocess
import threading
from pathlib import Path

import pytest
from backups import done, seshat
from nodes import HOST
from resp import Connection, plain
from waiting import eventually

from ..apps.packages import MODULES, PACKAGES, install_all, what_is_missing
from ..fuzz.nodes.inputs import Inputs, fill
from ..redis.random_bits import BitGenerator
from ..redis.random_collections import CollectionGenerator, LatestGenerator
from ..redis.random_commands import Generator
from ..redis.random_streams import StreamGenerator
from .archive_test import restored
from .conftest import NEWER_SERVERS, Archiver, Standby, await_archive

pytestmark = pytest.mark.long
GENERATORS = [Generator, CollectionGenerator, LatestGenerator, StreamGenerator, BitGenerator]
LAST_MS = 30  # of the short lifetimes


def invented_commands(inputs, names):
    yield from fill(inputs.random.choice([3, 200]))
    for name in inputs.random.choices(names, k=150):
        yield ["EVAL", "return redis.pcall(unpack(ARGV))", 0, *inputs.command(name)] if inputs.one_in(4) else inputs.command(name)


def with_short_lives(commands, chance):
    """Lets the keys and fields that the commands use expire within milliseconds."""
    for words in commands:
        yield words
        if len(words) > 2 and chance.random() < 0.15:
            field = chance.choice([*words[2:], "m1", "m2"])
            yield chance.choice([["PEXPIRE", words[1], chance.randint(1, LAST_MS)], ["HPEXPIRE", words[1], chance.randint(1, LAST_MS), "FIELDS", 1, field]])


def without_new_events(source, compare):
    """Repeats a comparison that has failed while a key expired, because that has changed the event stream."""
    while True:
        newest_event = source.connection.call("XREVRANGE", "events", "+", "-", "COUNT", 1)
        try:
            return compare()
        except AssertionError as error:
            if '"events"' not in str(error) or newest_event == source.connection.call("XREVRANGE", "events", "+", "-", "COUNT", 1):
                raise


def test_copies_equal_the_cluster_after_random_commands(start_cluster, start_replica, options, folder, cleanup):
    """--count is the number of rounds, and --seed that of the first."""
    source, target = start_cluster(1, "--applications").with_feed("1gb"), start_cluster(1, "--applications").database(0)
    source.pipeline(list(fill(200)))
    source("SESHAT.EVENTS", "SET", 0, "events", "xg", 10)
    replicas = [start_replica(package).follow(source) for package in NEWER_SERVERS]
    standby = cleanup.enter_context(Standby(folder, source, target))
    inputs = Inputs(Connection(source.port, 3), random.Random(), 300)
    writes = {name for name, _, flags, *_ in plain(source.connection.call("COMMAND")) if "write" in flags and "blocking" not in flags}
    names = sorted(name for name in inputs.docs if name in writes - {"flushall", "flushdb", "seshat.xrestore", "xreadgroup"} or name.startswith("xgroup"))

    def check_standby():
        mark = source("INCR", "mark")
        assert eventually(lambda: target("GET", "mark") == str(mark) or standby.check())
        done(seshat(*standby.words, "--verify"))

    first, count = options.seed or random.randrange(10**6), 0
    for seed in range(first, first + (options.count or 120)):
        inputs.random.seed(seed)
        if seed % 6 < len(GENERATORS):
            commands = [step.args for step in itertools.chain(*GENERATORS[seed % 6](seed).units(300)) if step.connection == 1]
        else:
            commands = list(invented_commands(inputs, names))
        with contextlib.closing(Connection(source.port)) as connection:
            for words in with_short_lives(commands, inputs.random) if seed % 12 < 6 else commands:
                connection.call(*words)
        count += len(commands)
        print(seed, end=" ", flush=True)
        for replica in replicas:
            without_new_events(source, lambda replica=replica: replica.check_equal(source))
        without_new_events(source, check_standby)
        if seed % 5 == 0:
            source("FLUSHALL")
    assert source.info("replication")["feed_full_copies"] == str(len(replicas) + 1)
    print(f"\n{count:,} commands")


@pytest.mark.parametrize("package", NEWER_SERVERS)
def test_counters_stay_exact_during_kills(start_cluster, start_replica, options, package):
    cluster = start_cluster(3)
    cluster.with_feed()
    master = cluster.running()[0]
    replica, has_ended, acknowledged = start_replica(package).follow(master), threading.Event(), [0]
    replica.await_writes(cluster.database(0))

    def count():
        while not has_ended.is_set():
            with contextlib.suppress(OSError):
                keys = cluster.database(0, random.choice(cluster.running()))
                while not has_ended.is_set():
                    keys("EVAL", "redis.call('rpush', 'list', 1) redis.call('zincrby', 'sum', 1, 'n') redis.call('append', 'text', 1)", 0)
                    acknowledged[0] += 1

    writer = threading.Thread(target=count)
    writer.start()
    try:
        for kill in range(options.count or 20):
            victim, goal = cluster.leader() if kill % 2 else master, acknowledged[0] + 200
            victim.kill()
            assert eventually(lambda: acknowledged[0] > goal, 30)
            victim.start()
            if kill % 4 == 0:
                master = random.choice(cluster.running())
                replica.follow(master)
            replica.await_writes(cluster.database(0, cluster.await_writer()))
    finally:
        has_ended.set()
        writer.join()
    replica.check_equal(cluster.database(0, cluster.await_writer()))
    assert replica("LLEN", "list") == replica("STRLEN", "text") == int(replica("ZSCORE", "sum", "n")) >= acknowledged[0]
    assert replica.log.read_text().count("Full resync from") == 1
    print(f"\n{replica('LLEN', 'list'):,} transactions; {replica.log.read_text().count('Successful partial')} continuations")


def test_copies_equal_the_cluster_after_bullmq(start_cluster, start_replica, folder):
    install_all()
    if why := what_is_missing(PACKAGES["bullmq"]):
        pytest.skip(why)
    cluster = start_cluster(1, "--applications")
    source, node = cluster.with_feed(), cluster.running()[0]
    replicas = [start_replica(package).follow(source) for package in NEWER_SERVERS]
    with Archiver(folder, [node]) as archiver:
        subprocess.run(["node", Path(__file__).with_name("jobs.cjs"), str(source.port), "5000"], check=True, timeout=300,
                       env={**os.environ, "NODE_PATH": f"{MODULES}/node_modules"})  # fmt: skip
        await_archive(node, lambda: None)
    assert source("ZCARD", "bull:jobs:completed") == 500
    for replica in replicas:
        replica.check_equal(source)
    with restored(folder, archiver.to, "--until", "latest") as copy:
        done(seshat("import", f"redis://{HOST}:{copy.port}", "--verify", "--into", f"{HOST}:{source.port}"))

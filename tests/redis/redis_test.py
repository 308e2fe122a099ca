"""Sends the same commands to Seshat and to Redis, and compares their replies.

The scripts (script.py) are compared with recorded replies of Redis 7.4. Random commands need a real server, which micromamba
installs. The other tests move keys between the two.
"""

import contextlib
import itertools
import tempfile

import pytest
import resp
from backups import check_restore
from claims import claim
from nodes import SESHAT, ask, newest_cluster_version
from resp import Connection
from waiting import eventually

from . import recording, script
from .docs import check_docs
from .dump import check_dump
from .exporter import check_exporter
from .imports import ImportTest, why_no_tls
from .moves import Move
from .payloads import check_payloads
from .random_bits import BitGenerator
from .random_collections import CollectionGenerator, LatestGenerator
from .random_commands import Generator, RandomTest
from .random_streams import StreamGenerator
from .servers import redis_executable, redis_server, redis_version, release, seshat

SEED, COUNT, MOST_FOUND = 20, 5000, 5
KEYS = 20000  # an import of fewer may end before it can be interrupted
BOTH_PROTOCOLS = pytest.mark.parametrize("protocol", [2, 3])


def program_of(name):
    """The server of a release such as "redis-7.4"."""
    is_installed = f"redis-{redis_version()}".startswith(f"{name}.")
    return redis_executable() if is_installed else release(name) or pytest.skip(f"there is no {name}: install micromamba")


class Run:
    """Starts servers. Those in `servers` end with the test."""

    def __init__(self, options, folder):
        self.options, self.folder, self.servers = options, folder, []

    def place(self, name):
        return tempfile.mkdtemp(prefix=f"{name}-", dir=self.folder)

    def redis(self, name="redis-7.4", password=None):
        self.servers.append(redis_server(self.place("redis"), password=password, program=program_of(name)))
        return self.servers[-1].port

    def seshat(self, *flags, password=None):
        self.servers.append(seshat(self.place("seshat"), SESHAT, *flags, password=password))
        return self.servers[-1].port

    def compare(self, name, protocol, port, differences, password=None, may_record=True):
        """Sends a script to Seshat at `port`."""
        families, only = script.read_script(name), self.options.family if name == "script.txt" else None
        redis = self.redis(password=password) if self.options.record else recording.RecordedRedis(name, protocol)
        done = script.compare_script([redis, port], protocol, differences, {only: families[only]} if only else families)
        if self.options.record and may_record and not only:
            recording.save(name, protocol, done.heard)
        claim(not done.wrong and done.lines > 0, f"{done.agreed} of {done.lines} lines agree, {done.documented} differ as documented", done.wrong)
        scopes = [*families, None] if name == "script.txt" else families
        unused = [f"{one.where}: {one.pattern}" for one in differences
                  if one.family in scopes and one.fields.get("resp", str(protocol)) == str(protocol) and not one.used]  # fmt: skip
        assert only or not unused, "each documented difference must cover a line"


@pytest.fixture
def run(options, folder):
    yield (run := Run(options, folder))
    for server in run.servers:
        server.stop()


# ---- Scripts -------------------------------------------------------------------------------------


@BOTH_PROTOCOLS
def test_script(run, protocol):
    run.compare("script.txt", protocol, run.seshat(), script.read_differences())


@BOTH_PROTOCOLS
@pytest.mark.nightly
def test_script_on_three_nodes(run, protocol, start_cluster):
    port = start_cluster(3).await_writer().port
    run.compare("script.txt", protocol, port, script.read_differences("differences_cluster.txt") + script.read_differences(), may_record=False)
    assert resp.plain(resp.Connection(port, 3).call("CLUSTER", "SHARDS"))[0]["nodes"][0]["replication-offset"] > 0


@BOTH_PROTOCOLS
def test_script_for_applications(run, protocol):
    run.compare("applications.txt", protocol, run.seshat("--applications"), [])


def test_a_setting_shows_the_cluster_to_all_clients(run):
    client = resp.Connection(run.seshat("--applications", "--client.mode=cluster"))
    assert b"cluster_enabled:1" in client.call("INFO")[1] and b"cluster_state:ok" in client.call("CLUSTER", "INFO")[1]


def test_script_with_a_password(run):
    """Only in RESP2, because HELLO 3 needs the password."""
    differences = [one for one in script.read_differences() if one.family]
    run.compare("password.txt", 2, run.seshat(password="secret"), differences, "secret")


@BOTH_PROTOCOLS
def test_commands_that_redis_7_4_lacks(run, protocol):
    lines, wrong = script.check_expected(run.seshat(), protocol, script.read_script("newer.txt"))
    claim(not wrong and lines > 0, f"{lines - len(wrong)} of {lines} lines are as expected", wrong)


# ---- A real server -------------------------------------------------------------------------------

GENERATORS = {"strings": Generator, "collections": CollectionGenerator, "streams": StreamGenerator, "bits": BitGenerator,
              "latest": LatestGenerator}  # fmt: skip


@pytest.mark.parametrize("kind", [pytest.param(kind, marks=[pytest.mark.nightly] * (kind in ("streams", "latest", "bits"))) for kind in GENERATORS])
def test_random(run, options, kind):
    ports = [run.redis("redis-8.8" if kind == "latest" else "redis-7.4"), run.seshat()]
    test, seed, found = RandomTest(ports, script.read_differences(), False, GENERATORS[kind]), str(options.seed or SEED), []
    for number in itertools.count() if options.round is None else [options.round]:
        if parted := test.run_round(seed, number):
            last = "\n".join(map(str, parted[0].steps[-5:]))
            found.append(f"make redis-test ARGS='-k {kind} --seed {seed} --round {number}' ends with\n{last}\ncut down to:\n{parted[1].text()}")
        if len(found) == MOST_FOUND or test.commands >= (options.count or COUNT):
            break
    claim(not found and test.commands > 0, f"{test.commands} commands; {test.allowed} rounds ended at an EXEC that may fail", found)
    for database in range(3, 15):  # each round has deleted the keys of the last one
        steps = itertools.chain(*GENERATORS[kind](f"{seed}/{database}").units(150))
        with contextlib.closing(Connection(ports[1])) as connection:
            connection.read_all([["SELECT", database], *(step.args for step in steps if step.name not in (b"FLUSHALL", b"MULTI"))])
    check_restore(ports[1])


@BOTH_PROTOCOLS
def test_rules_about_databases_as_in_valkey(run, protocol):
    differences = script.read_differences("differences_valkey.txt")
    ports = [run.redis("valkey-9.1"), run.seshat()]
    # These rules get TRYAGAIN until a new node has recorded its cluster's version.
    assert eventually(lambda: f"cluster_version:{newest_cluster_version()}".encode() in ask(ports[1], "INFO", "raft")[1])
    done = script.compare_script(ports, protocol, differences, script.read_script("acl_databases.txt"))
    claim(not done.wrong and done.lines > 0, f"{done.agreed} of {done.lines} lines agree, {done.documented} differ as documented", done.wrong)
    assert all(one.used for one in differences), "each documented difference must cover a line"


def test_the_comparison_finds_planted_differences(run):
    servers = run.servers
    servers.append(redis_server(run.place("redis")))
    planted = ["--rename-command", "GETDEL", "", "--rename-command", "PERSIST", "TOUCH2"]
    servers.append(redis_server(run.place("redis"), *planted, name="other-redis"))
    ports = [server.port for server in servers]
    family = {"getdel and getex": script.read_script("script.txt")["getdel and getex"]}
    done = script.compare_script(ports, 2, [], family)
    named = {wrong.split("\n")[0].split("differs: ")[1].split()[0] for wrong in done.wrong}
    claim(done.wrong and "GETDEL" in named, "a redis-server that lacks a command is told from one "
               "that has it", [] if done.wrong else ["no line differs"])
    covered = script.Difference("here", "GETDEL*")
    covered.fields = {"seshat": "(error) ERR unknown command *", "why": "it is planted"}
    done = script.compare_script(ports, 2, [covered], {"one": family["getdel and getex"][:1]})
    claim(not done.wrong and done.documented == 1, "a documented difference is none", done.wrong)
    covered.pattern = "*"
    lines = [script.Line("here:1", "one", "GET a")]
    done = script.compare_script(ports, 2, [covered], {"one": lines})
    claim(len(done.wrong) == 1, "a difference that is documented and not there is an error")
    covered.fields["seshat"] = "OK"
    done = script.compare_script(ports, 2, [covered], {"one": family["getdel and getex"][:1]})
    claim(len(done.wrong) == 1, "a difference that is not as it is documented is an error")
    test = RandomTest(ports, [], same_commands=True)
    parted = next(filter(None, (test.run_round("self", number) for number in range(20))), None)
    steps = len(parted[1].steps) if parted else 0
    claim(parted and steps <= 3, f"random commands find it, and cut it down to 3 or fewer ({steps})")


@pytest.mark.parametrize("check", [check_docs, check_exporter, check_payloads], ids=["docs", "exporter", "payloads"])
def test_same_as_redis(run, check):
    check([run.redis(), run.seshat()])


# ---- Moving keys ---------------------------------------------------------------------------------


@pytest.mark.nightly
def test_dump(run, options, monkeypatch):
    keys = max(options.count or 0, KEYS)
    for limit in "resp.REPLY_TIMEOUT_S", f"{__package__}.servers.START_LIMIT_S":  # more keys take longer to load and to save
        monkeypatch.setattr(limit, keys // 1000)
    check_dump(run, run.servers, SESHAT, keys, redis_server, lambda directory: seshat(directory, SESHAT))


@pytest.mark.parametrize("name", ["logins_and_databases", "old_version", "large_value", "with_tls"])
def test_import(run, name):
    if name == "with_tls" and (why := why_no_tls()):
        pytest.skip(why)
    getattr(ImportTest(run, run.servers, SESHAT, redis_server, lambda directory, *flags, **more: seshat(directory, SESHAT, *flags, **more)), name)()


def test_move_from_one_server(run, options):
    name = options.source or "redis-8.8"
    with Move(run, name, program_of(name), False) as move:
        move.copies()
        move.starts_over()


@pytest.mark.parametrize("layout", [(True, 3, 3), pytest.param((True, 3), marks=pytest.mark.long)], ids=["3 shards", "1 shard"])
@pytest.mark.nightly
def test_move_from_a_cluster(run, options, layout):
    name = options.source or "valkey-9.1"
    with Move(run, name, program_of(name), *layout) as move:
        move.copies()
        move.follows()


@pytest.mark.long
@pytest.mark.parametrize("layout", [(False, 3, 3), (False, 3)], ids=["3 shards", "1 shard"])
def test_move_follows_one_server(run, options, layout):
    name = options.source or "redis-8.8"
    with Move(run, name, program_of(name), *layout) as move:
        move.follows(options.mb or 0)

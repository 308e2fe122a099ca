"""Runs docs/examples/counter.cpp, built as docs/service.md says."""

import contextlib
import ctypes
import fcntl
import itertools
import os
import random
import re
import shutil
import signal
import struct
import subprocess
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from nodes import Process
from ports import free_port
from resp import Connection
from waiting import eventually

from ..hosts.conftest import network  # noqa: F401
from ..hosts.hosts import CLONE_NEWNET, Host
from .history import Call, violation

ROOT = Path(__file__).resolve().parents[2]
EXAMPLE = ROOT / "docs/examples/counter.cpp"
BUILD_COMMANDS, START_COMMANDS, *_ = re.findall(r"```sh\n(.*?)```", (ROOT / "docs/service.md").read_text(), re.DOTALL)
EXT4_SHUTDOWN, WITHOUT_FLUSH = 0x8004587D, struct.pack("I", 2)
CALLS_PER_SNAPSHOT = 16_000
pytestmark = pytest.mark.xdist_group("counter")


@pytest.fixture(scope="module")
def program(tmp_path_factory):
    folder = tmp_path_factory.mktemp("counter")
    subprocess.run(["sh", "-ec", BUILD_COMMANDS], cwd=folder, env=os.environ | {"SESHAT": str(ROOT)}, check=True)
    return folder / "counter"


@pytest.mark.nightly
def test_the_code_of_the_pages_compiles_and_counts(folder):
    core, *others = re.findall(r"```cpp\n(.*?)```", (ROOT / "docs/service.md").read_text(), re.DOTALL)
    assert core in (ROOT / "README.md").read_text() and re.search(r"struct .*} counter;", core, re.DOTALL)[0] in EXAMPLE.read_text()
    source = "".join([core, *others]).replace("7001", str(free_port()))
    subprocess.run(["c++", "-std=c++23", "-Iinclude", "-xc++", "-", "-o", folder / "main"], input=source, text=True, cwd=ROOT, check=True)
    assert [subprocess.check_output([folder / "main"], cwd=folder, text=True, timeout=60) for _ in range(2)] == ["1\n", "2\n"]


@pytest.mark.long
def test_the_exercise_of_lesson_11_needs_all_three_fixes(folder):
    fixes = [("io(self.tickets)", "io(self.tickets, self.sold_count)"), ("std::unordered_map<", "std::map<"), ("std::time(nullptr)", "0")]
    for chosen in [*itertools.combinations(fixes, 2), fixes]:
        source = (ROOT / "docs/learn/exercises/lottery.cpp").read_text()
        for old, new in chosen:
            source = source.replace(old, new)
        subprocess.run(["c++", "-std=c++23", "-Iinclude", "-xc++", "-", "-o", folder / "main"], input=source, text=True, cwd=ROOT, check=True)
        output = subprocess.run([folder / "main"], capture_output=True, text=True, timeout=300, check=False).stdout
        assert output == "All members agree.\n" if chosen == fixes else re.match(r"seed \d+, after command \d+", output)


@pytest.mark.nightly
def test_the_commands_of_the_page_start_a_group(program, folder, cleanup):
    shutil.copy(program, folder)
    ports = {f"{kind}00{number}": str(free_port()) for kind in "67" for number in "123"}
    commands = re.sub(r"[67]00\d", lambda port: ports[port[0]], START_COMMANDS)
    shell = cleanup.enter_context(Process(["sh", "-c", commands + "wait"], folder / "log", cwd=folder, start_new_session=True))
    cleanup.callback(os.killpg, shell.process.pid, signal.SIGKILL)
    assert eventually(lambda: shell.log.read_text().count("the leader is") >= 3)
    replies = sorted(subprocess.check_output(["redis-cli", "-p", ports[f"600{number}"], "incr"], text=True) for number in "123")
    assert replies[0] == "1\n" and re.match(r"this member does not lead; the leader is member \d; nothing was done", replies[1])


@pytest.mark.parametrize("last, is_linearizable", [
    (Call("get", 4, 5, 1), True), (Call("incr", 4, 5, 3), True), (Call("get", 0, 5, 0), True),
    (Call("get", 4, 5, 0), False), (Call("incr", 4, 5, 1), False), (Call("get", 4, 5, 3), False), (Call("get", 0, 1, 2), False),
])  # fmt: skip
def test_the_checker_finds_stale_lost_and_invented_values(last, is_linearizable):
    assert (violation([Call("incr", 0, 1, 1), Call("incr", 2, 3, None), last]) is None) == is_linearizable


class Member:
    """A counter on a host and a file system of its own."""

    def __init__(self, network, program, number):  # noqa: F811
        self.id, self.host, self.address = number, Host(network, f"member{number}.test"), f"member{number}.test:7001"
        disk = network.cleanup.enter_context(tempfile.NamedTemporaryFile(dir="/dev/shm"))
        subprocess.run(["mkfs.ext4", "-qF", disk.name, "16M"], check=True)
        founders = " ".join(f"member{founder}.test:7001" for founder in (1, 2, 3))
        mounted = self.host.folder / "disk"
        mounted.mkdir()
        self.server = self.host.start("sh", "-ec", f"mount -o loop {disk.name} {mounted}; cd {mounted}; exec {program} {number} 6001 {founders} {self.address}")

    def connect(self):
        """Moves the calling thread to this host."""
        with open(self.host.folder / "net") as namespace:
            assert ctypes.CDLL(None).setns(namespace.fileno(), CLONE_NEWNET) == 0
        return contextlib.closing(Connection(6001))

    def ask(self, *command):
        def call():
            with contextlib.suppress(OSError), self.connect() as connection:
                return connection.call(*command)
            return None, None

        with ThreadPoolExecutor() as thread:
            return thread.submit(call).result()

    def cut_power(self):
        disk = os.open(f"/proc/{self.server.process.pid}/cwd", os.O_RDONLY)
        assert os.major(os.fstat(disk).st_dev) == 7  # a loop device, and never the machine's own disk
        assert os.path.exists(f"/proc/self/fd/{disk}/data-{self.id}/log")
        fcntl.ioctl(disk, EXT4_SHUTDOWN, WITHOUT_FLUSH)
        os.close(disk)


class Clients:
    def __init__(self, members):
        self.members, self.calls, self.value, self._done = members, [], 0, threading.Event()
        self._threads = ThreadPoolExecutor(16)
        # Some only read, so that they are not waiting for a write when their leader is deposed.
        self._results = [self._threads.submit(self._run, command) for command in ["incr"] * 14 + ["get"] * 2]

    def _run(self, command):
        while not self._done.wait(0.01):
            with contextlib.suppress(OSError), random.choice(self.members).connect() as connection:
                while not self._done.is_set() and self._call(connection, command):
                    pass

    def _call(self, connection, command):
        began, kind, text = time.monotonic(), None, None
        with contextlib.suppress(OSError):
            kind, text = connection.call(command)
        if kind == "+" or (command == "incr" and not (kind == "-" and text.endswith(b"nothing was done"))):
            self.calls.append(Call(command, began, time.monotonic(), int(text) if kind == "+" else None))
        if kind == "+":
            self.value = max(self.value, int(text))
        return kind == "+"

    def await_increments(self, count):
        goal = self.value + count
        assert eventually(lambda: self.value >= goal, 180)

    def close(self):
        self._done.set()
        for result in self._results:
            result.result()


def leader_of(members):
    leader = eventually(lambda: next((member for member in members if member.ask("get")[0] == "+"), None))
    assert leader
    return leader


def restart(members, loses_power=False):
    assert eventually(lambda: all(member.ask("help")[0] for member in members))
    for member in members:
        member.server.process.send_signal(signal.SIGSTOP)
    for member in members:
        if loses_power:
            member.cut_power()
        member.server.kill()
    for member in members:
        member.server.start()


@pytest.mark.parametrize("rounds", [1, pytest.param(8, marks=pytest.mark.long)])
def test_the_counter_is_linearizable_through_faults(network, program, rounds):  # noqa: F811
    numbers = itertools.count(1)
    members = [Member(network, program, next(numbers)) for _ in range(3)]
    with contextlib.closing(Clients(members)) as clients:
        for _ in range(rounds):
            clients.await_increments(500)
            restart([leader_of(members)])
            clients.await_increments(500)

            isolated, hosts = leader_of(members).host, [member.host for member in members]
            network.set_links([isolated], hosts, loss_percent=100)
            clients.await_increments(500)
            network.set_links(hosts)

            clients.await_increments(CALLS_PER_SNAPSHOT)
            for _ in range(2):
                restart(members, loses_power=True)
                clients.await_increments(500)

            old, new = leader_of(members), Member(network, program, next(numbers))
            members.append(new)
            assert old.ask("add", new.id, new.address) == old.ask("remove", old.id) == ("+", b"")
            assert "installs a snapshot" in new.server.log.read_text()
            members.remove(old)
            old.server.kill()
        members[0].server.kill()  # so the majority needs the new member
        clients.await_increments(500)
    print(f"{len(clients.calls)} calls, {sum(call.value is None for call in clients.calls)} of unknown outcome")
    assert violation(clients.calls) is None


class LocalGroup:
    """Three counters on loopback, and eight clients that increment."""

    def __init__(self, program, folder, cleanup):
        self.ports, addresses = [free_port() for _ in range(3)], [f"127.0.0.1:{free_port()}" for _ in range(3)]
        self.members = [cleanup.enter_context(Process([program, id_, port, *addresses], folder / f"{id_}.log", cwd=folder))
                        for id_, port in enumerate(self.ports, 1)]  # fmt: skip
        self.values, self.times, self.doubts, self.done = [], [], [], threading.Event()
        threads = cleanup.enter_context(ThreadPoolExecutor(8))
        cleanup.callback(self.done.set)
        self.clients = [threads.submit(self._increment) for _ in range(8)]

    def _increment(self):
        for port in itertools.takewhile(lambda _: not self.done.is_set(), itertools.cycle(self.ports)):
            with contextlib.suppress(OSError), contextlib.closing(Connection(port)) as connection:
                while not self.done.is_set() and (reply := connection.call("incr"))[0] == "+":
                    self.values.append(int(reply[1]))
                    self.times.append(time.monotonic())
                if not self.done.is_set() and reply[0] == "-" and not reply[1].endswith(b"nothing was done"):
                    self.doubts.append(reply[1])

    def ask(self, member, *command):
        with contextlib.suppress(OSError), contextlib.closing(Connection(self.ports[self.members.index(member)])) as connection:
            return connection.call(*command)
        return None, None

    def leader(self):
        leader = eventually(lambda: next((member for member in self.members if self.ask(member, "get")[0] == "+"), None))
        assert leader
        return leader

    def await_progress(self):
        count = len(self.values)
        assert eventually(lambda: len(self.values) > count + 200)

    def restart(self, member, program, how=signal.SIGTERM):
        """Returns the longest time without a reply, in seconds."""
        self.await_progress()
        first = len(self.times) - 1
        member.process.send_signal(how)
        member.process.wait(30)
        member.command[0] = program
        member.start()
        self.await_progress()
        return max(after - before for before, after in itertools.pairwise(sorted(self.times[first:])))

    def await_copy(self, member):
        goal = max(self.values)
        assert eventually(lambda: (reply := self.ask(member, "peek"))[0] == "+" and int(reply[1]) >= goal)

    def stop_clients(self):
        """Returns the counter's value."""
        self.done.set()
        for client in self.clients:
            client.result()
        return int(self.ask(self.leader(), "get")[1])


def test_a_rolling_restart_needs_no_election_timeout_and_leaves_no_doubt(program, folder, cleanup):
    group, pauses = LocalGroup(program, folder, cleanup), []
    group.await_progress()
    for _ in range(5):
        leader = group.leader()
        pauses.append(group.restart(leader, program))
        group.await_copy(leader)
    print("pauses in ms:", [round(1000 * pause) for pause in pauses])
    assert (group.stop_clients(), group.doubts) == (len(group.values), [])
    assert sorted(pauses)[2] < 0.3  # a follower waits that long before it replaces a dead leader


@pytest.mark.long
def test_members_of_release_1_2_are_upgraded_one_by_one(program, folder, cleanup):
    """each of them comes back through a snapshot, and both releases lead"""
    (old := folder / "old").mkdir()
    commit = subprocess.check_output(["git", "log", "-1", "--format=%p", "-Gdefine SESHAT_VERSION_MAJOR", "include/seshat/version.hpp"], cwd=ROOT, text=True)
    subprocess.run(["tar", "-x"], input=subprocess.check_output(["git", "archive", commit.strip(), "include", "docs/examples"], cwd=ROOT), cwd=old, check=True)
    subprocess.run(["sh", "-ec", BUILD_COMMANDS], cwd=old, env=os.environ | {"SESHAT": str(old)}, check=True)
    group, leading_programs = LocalGroup(old / "counter", folder, cleanup), set()
    for member in group.members:
        group.await_progress()
        member.kill()
        assert eventually(lambda goal=len(group.values) + 5 * CALLS_PER_SNAPSHOT: len(group.values) > goal, 300)
        group.restart(member, program)
        group.await_copy(member)
        assert "installs a snapshot" in member.log.read_text()
        for _ in range(4):
            leading_programs.add((leader := group.leader()).command[0])
            group.restart(leader, leader.command[0], signal.SIGKILL)
    assert group.stop_clients() >= len(set(group.values)) == len(group.values)
    assert len(leading_programs) == 2 and not any("WARNING" in member.log.read_text() for member in group.members)


def test_the_leader_finds_a_restarted_member_without_dns(network, program):  # noqa: F811
    members = [Member(network, program, number) for number in (1, 2, 3)]
    assert eventually(lambda: all("the leader is" in member.server.log.read_text() for member in members))
    leader = leader_of(members)
    first, second = (member for member in members if member is not leader)
    for is_dead in False, True:  # the first restart makes sure that the leader has dialled
        network.dns.is_dead, count = is_dead, first.server.log.read_text().count("the leader is")
        restart([first])
        assert eventually(lambda: first.server.log.read_text().count("the leader is") > count)  # noqa: B023
    second.server.kill()
    assert leader.ask("incr") == ("+", b"1")

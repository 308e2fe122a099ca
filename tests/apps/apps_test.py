"""Runs applications that people put on Redis, unchanged.

Each application does its typical job, with several clients on all nodes. Then the leader gets kill -9, and the application has
to continue with all its data. packages.txt names the applications with their packages and versions. Debian's are installed by
`scripts/deps.sh --with-apps`, those of npm here, into build/apps (or SESHAT_APPS).
"""

import concurrent.futures
import fcntl
import os
import re
import signal
import subprocess
import threading

import pytest
from nodes import SESHAT

from . import targets
from .packages import MODULES, install, read_packages, what_is_missing

HERE = os.path.dirname(os.path.abspath(__file__))
APPLICATION_LIMIT_S = 240
REFUSAL = re.compile(r"(\b(ERR|(?!ECONN)[A-Z]{5,}) \w|unknown command).*")  # such as ERR, MOVED and CLUSTERDOWN
TWO_DATABASES = {"django-redis", "laravel-cache", "laravel-queue"}
LANGUAGES = {".py": ["/usr/bin/python3", "-B"], ".js": ["node"], ".rb": ["ruby"], ".php": ["php"]}
PACKAGES = read_packages()
SCRIPTS = {os.path.splitext(file)[0]: os.path.join(HERE, file) for file in os.listdir(HERE)}
SHARDS = 12
pytestmark = pytest.mark.long


@pytest.fixture(autouse=True, scope="module")
def installed_packages():
    os.makedirs(MODULES, exist_ok=True)
    with open(os.path.join(MODULES, "lock"), "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        install([package for packages in PACKAGES.values() for package in packages])


def run_application(name, directory, server, databases=(0, 1)):
    environment = dict(
        os.environ, APP_NODES=" ".join(server.addresses), APP_SENTINELS=" ".join(server.sentinels),
        APP_DATABASES=" ".join(map(str, databases)), APP_DIRECTORY=str(directory), NODE_PATH=os.path.join(MODULES, "node_modules"),
        PYTHONPATH=os.path.join(HERE, "support"), PYTHONDONTWRITEBYTECODE="1", PYTHONWARNINGS="ignore",
    )
    script, log, progress = SCRIPTS[name], directory / "application.log", Progress(lambda step: print(f"{name}: {step}"))
    with open(log, "wb") as errors:  # in a session of its own, so that its workers end with it
        process = subprocess.Popen([*LANGUAGES[os.path.splitext(script)[1]], script], stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                                   stderr=errors, text=True, cwd=directory, env=environment, start_new_session=True)  # fmt: skip
    timer = threading.Timer(APPLICATION_LIMIT_S, end_session, [process])
    timer.start()
    try:
        progress.read(process, server)
    finally:
        timer.cancel()
        end_session(process)
        process.wait()
    assert progress.end == "done", f"{name}: {progress.step}: {progress.end}{last_refusal(log, progress.end)}"
    assert progress.leader_was_killed, f"{name} did not ask for another leader"


class Progress:
    """Reads the progress of an application from the lines that it prints: see support/app.py."""

    def __init__(self, tell_step):
        self.step, self.end, self.leader_was_killed = "it starts", "it ended too early, or took too long", False
        self._tell_step = tell_step

    def read(self, process, server):
        for line in process.stdout:
            word, _, text = line.rstrip("\n").partition(" ")
            if word == "step":
                self.step = text
                self._tell_step(text)
            elif word == "kill":
                server.kill_leader()
                self.leader_was_killed = True
                process.stdin.write("killed\n")
                process.stdin.flush()
            elif word in ("done", "failed"):
                self.end = text or word
                return
            else:
                self.end = f"printed {line!r}"
                return


def end_session(process):
    """Ends a process that began a session, and its children. Call it before wait(), which frees the process id."""
    try:
        os.killpg(process.pid, signal.SIGKILL)
    except ProcessLookupError:
        pass


def last_refusal(log, known):
    """What the server refused last: workers only log it, and the application then waits in vain."""
    if REFUSAL.search(known):
        return ""
    with open(log, errors="replace") as file:
        found = [match[0] for match in map(REFUSAL.search, file) if match]
    return f"; the server said: {found[-1]}" if found else ""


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

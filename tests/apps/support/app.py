"""What the Python applications share. They report their progress to `run`, in lines on stdout:

    step <claim>      what is tried next, so that a failure can be named
    kill leader       `run` kills the leader, and answers with a line; a cluster of one node is started again
    failed <reason>   and the script ends
    done              everything holds
"""

import os
import subprocess
import sys
import time
import traceback

LIMIT_S = int(os.environ["APP_LIMIT_S"])  # for every wait, including elections


def _addresses(name):
    return [(host, int(port)) for host, port in (text.split(":") for text in os.environ[name].split())]


NODES = _addresses("APP_NODES")  # the leader is the last one
SENTINELS = _addresses("APP_SENTINELS")
# The application's database, and a second one if it has asked for it in `run`.
DATABASES = [int(number) for number in os.environ["APP_DATABASES"].split()]
DATABASE = DATABASES[0]
DIRECTORY = os.environ["APP_DIRECTORY"]
RELEASED = os.path.join(DIRECTORY, "released")


def node(number):
    """Host and port. Numbers wrap around if there are fewer nodes. Of three nodes, only the last one is killed."""
    return NODES[number % len(NODES)]


def url(number, database=0):
    return "redis://{}:{}/{}".format(*node(number), DATABASES[database])


def step(claim):
    print("step", claim, flush=True)


def kill_leader():
    print("kill leader", flush=True)
    sys.stdin.readline()


def done():
    print("done", flush=True)


def equal(found, expected):
    if found != expected:
        raise AssertionError(f"expected {expected!r}, found {found!r}")


def eventually(call, wanted=None):
    """Repeats a call, also after errors, until it returns `wanted` or, without `wanted`, a true value."""
    deadline = time.monotonic() + LIMIT_S
    while True:
        try:
            found = call()
            if found == wanted if wanted is not None else found:
                return found
            problem = AssertionError(f"expected {'it' if wanted is None else repr(wanted)}, found {found!r}")
        except Exception as error:
            problem = error
        if time.monotonic() > deadline:
            raise problem
        time.sleep(0.05)


def start(*command, **options):
    """Another process of this application. `run` ends it, with all others, when this script has ended."""
    return subprocess.Popen(list(map(str, command)), stdin=subprocess.DEVNULL, stdout=sys.stderr, **options)


def supervise(*command):
    """Starts a process again whenever it ends, as systemd does: some workers end when they lose their server."""
    start("sh", "-c", 'while :; do "$@"; sleep 0.3; done', "sh", *command)


def work(number, held=False):
    """What jobs do. Workers write it to a file, because the store is what is tested."""
    if held:
        _record(f"begun {number}")
        while not os.path.exists(RELEASED):
            time.sleep(0.02)
    _record(f"done {number}")


def release():
    """Ends jobs that are held."""
    open(RELEASED, "w").close()


def _record(line):
    with open(os.path.join(DIRECTORY, "record"), "a") as file:
        file.write(f"{line}\n")


def jobs(state="done"):
    """The sorted numbers of jobs that are done or, if they are held, were begun."""
    try:
        with open(os.path.join(DIRECTORY, "record")) as file:
            lines = [line.split() for line in file]
    except FileNotFoundError:
        return []
    return sorted(int(number) for word, number in lines if word == state)


def _fail(kind, error, trace):
    traceback.print_exception(kind, error, trace)
    print("failed", " | ".join(f"{kind.__name__}: {error}".splitlines()), flush=True)


sys.excepthook = _fail

"""Runs the commands of the documentation, and compares their output with what the pages show.

The output must match line by line. Spaces and numbers (times, process ids, counts) may differ, except in replies
of redis-cli. Lines counted by `uniq -c` may be missing, because an election can be over before anyone asks.

README.md and docs/guide.md run from top to bottom (tour.py). The other pages also give instructions in sentences,
so each has a module that follows it (reader.py). A command of such a page that its module neither runs nor skips
is a failure.

The commands of each page run in a copy of this directory, and in separate Linux namespaces. So the ports of the
pages are free, and their commands cannot kill other processes. If the system does not allow namespaces, the test
is skipped. docs/deploy.md also needs root.

The C++ program is an example, which tests/install builds and runs.
"""

import fcntl
import os
import re
import shutil
import socket
import struct
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import pytest
import skips

from . import deploy, recovery, shards, sql, tour
from .pages import Skipped, Wrong

ROOT = Path(__file__).resolve().parents[2]
PAGES = {"README.md": tour, "docs/guide.md": tour, "docs/deploy.md": deploy, "docs/shards.md": shards,
         "docs/sql.md": sql, "docs/recovery.md": recovery}  # fmt: skip
SKIPPED = 77  # an exit code


class Report:
    """Prints the commands of one page, and counts those that fail."""

    def __init__(self):
        self.began, self.passed, self.failed = time.monotonic(), 0, 0

    def show(self, command, printed):
        print(f"$ {command}  # at {time.monotonic() - self.began:.1f} s", *printed, sep="\n", flush=True)

    def passes(self):
        self.passed += 1

    def fails(self, why):
        self.failed += 1
        print(why, file=sys.stderr)

    def skips(self, why):
        print(f"left out: {why}", flush=True)
        if refusal := skips.refusal(" ".join(why.split())):
            self.fails(refusal)


# ---- One page, in its namespaces ------------------------------------------------------------------------


def raise_loopback():
    """Enables 127.0.0.1, which is down in a new namespace."""
    set_flags, up_and_running = 0x8914, 0x41
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket:
        fcntl.ioctl(any_socket, set_flags, struct.pack("16sh14x", b"lo", up_and_running))


def copy_to(folder):
    """Copies the files that git tracks, with their current contents, and links the build directory."""
    listed = subprocess.run(["git", "ls-files", "-z"], cwd=ROOT, capture_output=True, text=True)
    files = listed.stdout.split("\0") if listed.returncode == 0 else []
    if not any(files):  # not a git repository, but an archive of a release
        ignored = shutil.ignore_patterns("build", "seshat-data", "seshat-cluster", "data-*")
        shutil.copytree(ROOT, folder, dirs_exist_ok=True, ignore=ignored)
    for file in filter(None, files):
        if (ROOT / file).exists():
            (folder / file).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(ROOT / file, folder / file)
    (folder / "build").symlink_to(ROOT / "build")
    if (ROOT / "seshat").exists():  # `make` would make a hard link, which fails on another file system
        (folder / "seshat").unlink(missing_ok=True)
        (folder / "seshat").symlink_to(ROOT / "seshat")


def clean_environment():
    """Removes the user's settings, and two things that come from `make readme-test`.

    `make run` would pass ARGS to the node. The job server may be a named pipe, which blocks in an overlay.
    """
    for name in [name for name in os.environ if name.startswith(("SESHAT_", "PG")) or name == "ARGS"]:
        del os.environ[name]
    os.environ["MAKEFLAGS"] = re.sub(r" (ARGS|--jobserver-auth)=(\\.|\S)*", "", os.environ.get("MAKEFLAGS", ""))


def run_page(page):
    raise_loopback()
    clean_environment()
    report = Report()
    with tempfile.TemporaryDirectory(prefix="seshat-readme-") as name:
        folder = Path(name)
        copy_to(folder)
        try:
            PAGES[page].follow((folder / page).read_text(), folder, report)
        except Wrong as wrong:
            report.fails(wrong)
        except Skipped as reason:
            print(reason, file=sys.stderr)
            return SKIPPED
    return 1 if report.failed or not report.passed else 0


# ---- All pages ------------------------------------------------------------------------------------------


def find_unshare():
    """The command that runs a program in new namespaces, or None if the system allows none.

    Root needs no user namespace, and can't have one in a chroot. In a user namespace, the program must not be root:
    a node would start PostgreSQL as another user, and there is none.
    """
    command = ["unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
    in_chroot = ["--propagation=unchanged"]  # its root is no mount point; the new /proc is private all the same
    nobody = 65534
    as_user = [f"--map-user={os.getuid() or nobody}", f"--map-group={os.getgid() or nobody}", "--keep-caps"]
    for options in ([], in_chroot, as_user) if shutil.which("unshare") else ():
        if subprocess.run([*command, *options, "true"], capture_output=True, check=False).returncode == 0:
            return [*command, *options]
    return None


# The tours depend on the timing of elections. deploy.md builds a package, as tests/install does.
MARKS = {tour: pytest.mark.alone, deploy: [pytest.mark.xdist_group("make"), pytest.mark.nightly], recovery: pytest.mark.long,
         sql: [pytest.mark.waits, pytest.mark.nightly], shards: [pytest.mark.waits, pytest.mark.nightly]}  # fmt: skip


@pytest.mark.parametrize("page", [pytest.param(page, marks=MARKS[module]) for page, module in PAGES.items()])
def test_the_commands_of_a_page_work(page):
    if not (unshare := find_unshare()):
        pytest.skip("the system allows no namespaces (unshare), in which the ports of the pages are free")
    done = subprocess.run([*unshare, sys.executable, "-B", "-m", __name__, page], cwd=ROOT, stdin=subprocess.DEVNULL,
                          stderr=subprocess.PIPE, text=True, check=False)  # fmt: skip
    if done.returncode == SKIPPED:
        pytest.skip(done.stderr)
    if done.returncode != 0:
        pytest.fail(done.stderr, pytrace=False)


if __name__ == "__main__":
    sys.exit(run_page(sys.argv[1]))

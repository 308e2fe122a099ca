"""Throw-away copies of this system, each with a host name and a network address of its own.

  Machine kv-1 (192.0.2.1) ──┐    Each is an overlay of /, whose changes are in memory. Call this only in
  Machine kv-2 (192.0.2.2) ──┤    the namespaces of a page: their end removes all mounts and processes.
  ...                    bridge

The programs in stand-ins/ replace sudo and systemd, which a chroot or a container may lack. tests/install checks
the package with the real systemd.
"""

import os
import shutil
import subprocess
from pathlib import Path

from .pages import Skipped

STAND_INS = Path(__file__).resolve().parent / "stand-ins"
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
# In a chroot, a new mount may also appear outside of our namespace. Below our own /proc, it never does.
SCRATCH = Path("/proc/fs")
MAX_MACHINES = 9


def prepare(*command):
    """Runs a command that the system may forbid."""
    command = [str(word) for word in command]
    done = subprocess.run(command, env={"PATH": PATH}, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise Skipped(f"this system does not allow `{' '.join(command)}`: {done.stderr.strip()}")


def need(*programs):
    for program in programs:
        if not shutil.which(program, path=PATH):
            raise Skipped(f"{program} is not installed")


class Network:
    def __init__(self, shared_folders):
        """All machines can read and write `shared_folders`."""
        if os.geteuid() != 0:
            raise Skipped("it needs root")
        need("mount", "ip", "nsenter", "chroot")
        self.shared_folders = shared_folders
        prepare("mount", "--no-mtab", "-t", "tmpfs", "-o", "mode=700", "tmpfs", SCRATCH)
        prepare("ip", "link", "add", "switch", "up", "type", "bridge")

    def add(self, number, copy_of=None):
        """Returns machine kv-`number`: a new one, or one with the files that `copy_of` has now."""
        machine = Machine(number)
        machine.mount(self.shared_folders, copy_of)
        if not copy_of:
            machine.set_up()
        machine.connect()
        return machine


class Machine:
    def __init__(self, number):
        self.number = number
        self.changes, self.work, self.root = (SCRATCH / f"{number}-{name}" for name in ("changes", "work", "root"))
        # This process holds the namespaces. It prints a line when they exist, and ends with this program.
        self.holder = subprocess.Popen(
            ["unshare", "--net", "--uts", "sh", "-c", f"hostname kv-{number} && echo && exec cat"],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE)  # fmt: skip
        if not self.holder.stdout.readline():
            raise Skipped("this system does not allow another host name")
        self.enter = ["nsenter", f"--target={self.holder.pid}", "--net", "--uts"]

    def path(self, path):
        """Where the test finds a file of this machine."""
        return self.root / Path(path).relative_to("/")

    def shell(self, folder):
        """The words before a command line that runs in `folder` of this machine."""
        return ["env", f"PATH={PATH}", *self.enter, "chroot", self.root, "env", f"--chdir={folder}", "bash", "-c"]

    def mount(self, shared_folders, copy_of):
        def mount_at(path, *what):
            self.path(path).mkdir(parents=True, exist_ok=True)
            prepare("mount", "--no-mtab", *what, self.path(path))

        if copy_of:
            prepare("cp", "--archive", copy_of.changes, self.changes)
        else:
            self.changes.mkdir()
            self.changes.chmod(0o755)
        self.work.mkdir()
        mount_at("/", "-t", "overlay", "-o", f"lowerdir=/,upperdir={self.changes},workdir={self.work}", "overlay")
        mount_at("/proc", "-t", "proc", "proc")
        for path in ("/dev", "/run", "/var/lib/apt/lists"):  # apt is faster without its lists
            mount_at(path, "-t", "tmpfs", "-o", "mode=755", "tmpfs")
        prepare("cp", "--archive", "/dev/null", "/dev/zero", "/dev/random", "/dev/urandom", self.path("/dev"))
        for name, target in {"fd": "fd", "stdin": "fd/0", "stdout": "fd/1", "stderr": "fd/2"}.items():
            self.path(f"/dev/{name}").symlink_to(f"/proc/self/{target}")
        self.path("/run/systemd/system").mkdir(parents=True)  # the package looks for it
        for folder in shared_folders:
            mount_at(folder, "--bind", folder)

    def set_up(self):
        for program in STAND_INS.iterdir():
            self.path(f"/usr/bin/{program.name}").unlink(missing_ok=True)
            shutil.copy(program, self.path("/usr/bin"))
        names = "".join(f"192.0.2.{number} kv-{number}\n" for number in range(1, MAX_MACHINES + 1))
        self.path("/etc/hosts").write_text(f"127.0.0.1 localhost\n{names}")
        self.path("/usr/sbin/policy-rc.d").unlink(missing_ok=True)  # in containers, it forbids restarts
        self.path("/var/lib/man-db/auto-update").unlink(missing_ok=True)  # takes seconds
        for path in ("/etc/seshat", "/var/lib/seshat"):  # this system may have a node
            shutil.rmtree(self.path(path), ignore_errors=True)

    def connect(self):
        cable = f"kv-{self.number}"
        prepare("ip", "link", "add", cable, "type", "veth", "peer", "name", "eth0", "netns", self.holder.pid)
        prepare("ip", "link", "set", cable, "master", "switch", "up")
        prepare(*self.enter, "ip", "address", "add", f"192.0.2.{self.number}/24", "dev", "eth0")
        for device in ("lo", "eth0"):
            prepare(*self.enter, "ip", "link", "set", device, "up")

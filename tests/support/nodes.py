"""Starts nodes of Seshat on free ports of 127.0.0.1, for all tests and benchmarks. SESHAT_BIN names the program.

    with Cluster(3, "--shards=12") as cluster:
        cluster.await_writer().kill()
"""

import contextlib
import os
import signal
import subprocess
import tempfile
import weakref
from pathlib import Path

from ports import free_port
from resp import Connection
from waiting import eventually

HOST = "127.0.0.1"
SESHAT = os.path.abspath(os.environ.get("SESHAT_BIN") or Path(__file__).resolve().parents[2] / "seshat")


def ask(port, *command):
    """The reply, or None if there is none."""
    with contextlib.suppress(OSError), contextlib.closing(Connection(port)) as connection:
        return connection.call(*command)
    return None


def newest_cluster_version():
    """That of the program, such as "2.0"."""
    return subprocess.check_output([SESHAT, "--version"], text=True).split()[1].rpartition(".")[0]


_servers = weakref.WeakSet()


def ends_of_logs():
    """Returns a title and a text for each server whose log still exists."""
    return sorted((str(each.log), each.end_of_log()) for each in _servers if each.log.exists())


class Process:
    """A server whose output goes to a file. `with` starts and kills it. `options` are those of Popen."""

    def __init__(self, command, log, **options):
        self.command, self.log, self._options, self.process = command, Path(log), options, None
        _servers.add(self)

    def __enter__(self):
        return self.start()

    def __exit__(self, *_):
        self.kill()

    def start(self):
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen([*map(str, self.command)], stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                                            **self._options)  # fmt: skip
        return self

    def runs(self):
        return self.process is not None and self.process.poll() is None

    def check(self):
        if not self.runs():
            raise OSError(f"a server has ended with {self.process.returncode}; {self.end_of_log()}")

    def stop(self, how=signal.SIGKILL):
        """Returns the exit code."""
        self.process.send_signal(how)
        return self.process.wait(120)

    def pause(self):
        """Returns when all threads have stopped. On a busy machine, they may run for a while after the signal."""
        self.process.send_signal(signal.SIGSTOP)
        os.waitpid(self.process.pid, os.WUNTRACED)

    def kill(self):
        if self.runs():
            self.stop()

    def end_of_log(self):
        text = self.log.read_text(errors="replace") if self.log.exists() else ""
        return f"the end of {self.log.name}:\n{text[-int(os.environ.get('LOG_BYTES', 2500)):]}"


class Node(Process):
    """Its data and its log are in `folder`. It founds a cluster alone, unless founders() or a flag says otherwise."""

    def __init__(self, number, folder, *flags, program=SESHAT, data=None):
        self.id, self.data = number, Path(folder, data or f"node-{number}")
        self.port, self.peer_port, self.http_port = (free_port() for _ in range(3))
        self.peer_addr = f"{HOST}:{self.peer_port}"
        own = [f"--{key}={value}" for key, value in self.own_settings().items()]
        super().__init__([program, *own, *flags], Path(folder, f"node-{number}.log"))

    def own_settings(self):
        return {"node.id": self.id, "node.data_dir": str(self.data), "node.client_addr": f"{HOST}:{self.port}",
                "node.internal_addr": self.peer_addr, "admin.http_addr": f"{HOST}:{self.http_port}",
                "limits.min_free_disk_mb": 0}  # fmt: skip

    def seshat(self, *words, **variables):
        """Runs a subcommand against this node."""
        return subprocess.run([SESHAT, *map(str, words), "--addr", f"{HOST}:{self.port}"], capture_output=True, text=True,
                              check=False, env={**os.environ, **variables})  # fmt: skip


def founders(count, folder, *flags, program=SESHAT):
    """The nodes of a new cluster, numbered from 1. They are not started."""
    nodes = [Node(number, folder, *flags, program=program) for number in range(1, count + 1)]
    for node in nodes:
        node.command.append("--cluster.initial_members=" + ",".join(f"{each.id}={each.peer_addr}" for each in nodes))
    return nodes


def tls_flags(folder):
    """Makes certificates in `folder`, and returns the flags with which a node shows them to its clients."""
    subprocess.run([Path(__file__).parents[1] / "clients/certificates.sh", folder], check=True, capture_output=True)
    return [f"--client.tls_{name}_file={folder}/{file}" for name, file in (("ca", "ca.crt"), ("cert", "node.crt"), ("key", "node.key"))]


def await_writer(nodes, key="probe"):
    """The node that takes a write of this key. The write deletes it."""
    found = eventually(lambda: next((node for node in nodes if (ask(node.port, "DEL", key) or "-")[0] == ":"), None), 60)
    if not found:
        raise AssertionError(f"no node takes a write of {key}")
    return found


class Cluster:
    """Use it with `with`, which shows the logs after an error. `nodes`: by their numbers."""

    def __init__(self, count, *flags, own_flags=list):
        """`own_flags` is called for each founder, and returns more flags."""
        self._flags, self._folder = flags, tempfile.TemporaryDirectory(prefix="seshat-")
        self.nodes = {node.id: node for node in founders(count, self._folder.name, *flags)}
        for node in self.nodes.values():
            node.command += own_flags()
            node.start()

    def __enter__(self):
        return self

    def __exit__(self, error, *_):
        for node in self.nodes.values():
            node.kill()
            if error:
                print(node.end_of_log())
        self._folder.cleanup()

    def running(self):
        return [node for node in list(self.nodes.values()) if node.runs()]

    def await_writer(self, key="probe"):
        return await_writer(self.running(), key)

    def await_newest_version(self):
        newest = newest_cluster_version().encode()
        assert eventually(lambda: all(b"cluster_version:" + newest in (ask(node.port, "INFO", "raft") or ("", b""))[1] for node in self.running()))

    def join(self, number, *flags):
        self.nodes[number] = Node(number, self._folder.name, "--join", self.running()[0].peer_addr, *self._flags, *flags).start()

    def leave(self, number):
        other = next(node for node in self.running() if node.id != number)
        other.seshat("leave", number, "--timeout", 60).check_returncode()
        self.nodes[number].process.wait(30)

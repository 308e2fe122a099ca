"""Checks the Debian package in a cluster of three: one node is the package's service, two are plain processes."""

import contextlib
import itertools
import os
import shlex
import shutil
import socket
import subprocess
import threading
import urllib.request

import pytest
from ports import free_port

from .machine import Machine, run, wait_until
from .service_test import PATIENCE_S, ROOT, need

SETTINGS = """
[node]
id = {node}
client_addr = "127.0.0.1:{client}"
internal_addr = "127.0.0.1:{peer}"
data_dir = "{data}"
[cluster]
initial_members = [{members}]
[client]
on_follower = "forward"
[limits]
min_free_disk_mb = 0
[admin]
http_addr = "{http}"
"""
pytestmark = pytest.mark.xdist_group("make")  # tests that call make take turns


class Load:
    """Writes each key once, by four connections at a time, to whichever node accepts it."""

    def __init__(self, ports):
        self.ports = ports
        self.numbers = itertools.count()
        self.written = []
        self.stopped = threading.Event()
        self.threads = [threading.Thread(target=self.write) for _ in range(4)]

    def __enter__(self):
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self.stop()

    def stop(self):
        self.stopped.set()
        for thread in self.threads:
            thread.join()

    def write(self):
        number = next(self.numbers)
        for port in itertools.cycle(self.ports):
            with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), PATIENCE_S) as client:
                while not self.stopped.is_set():
                    client.sendall(f"SET key:{number} {number}\r\n".encode())
                    if client.recv(1000) != b"+OK\r\n":
                        break
                    self.written.append(number)
                    number = next(self.numbers)
            if self.stopped.wait(0.01):
                return

    def continues(self):
        """Waits for 100 further writes."""
        count = len(self.written)
        wait_until(lambda: len(self.written) >= count + 100, "clients can write")


def stored(port, numbers):
    """Those numbers whose keys are in a node's own copy of the data."""
    with socket.create_connection(("127.0.0.1", port), PATIENCE_S) as client, client.makefile("rb") as replies:
        client.sendall(b"READONLY\r\n" + b"".join(b"GET key:%d\r\n" % number for number in numbers))
        assert replies.readline() == b"+OK\r\n"
        return {int(replies.readline()) for _ in numbers if replies.readline() != b"$-1\r\n"}


class Cluster:
    """Node 1 is the service of the package. Nodes 2 and 3 run the same program outside of its system."""

    def __init__(self, machine, program, folder):
        self.program = program
        self.clients, peers = ({node: free_port() for node in (1, 2, 3)} for _ in range(2))
        self.http = free_port()
        members = ", ".join(f'{{id = {node}, addr = "127.0.0.1:{port}"}}' for node, port in peers.items())
        self.files = {1: machine.path("/etc/seshat/seshat.toml"), 2: folder / "2.toml", 3: folder / "3.toml"}
        for node, file in self.files.items():
            data, http = ("/var/lib/seshat", f"127.0.0.1:{self.http}") if node == 1 else (folder / str(node), "")
            file.write_text(SETTINGS.format(node=node, client=self.clients[node], peer=peers[node], data=data,
                                            members=members, http=http))

    @contextlib.contextmanager
    def node(self, node):
        with subprocess.Popen([self.program, "--config", self.files[node]], stderr=subprocess.DEVNULL) as process:
            try:
                yield process
            finally:
                process.kill()

    def transfer_leader(self, node):
        run(self.program, "transfer-leader", node, "--addr", f"127.0.0.1:{self.clients[2]}")

    def is_ready(self):
        """Whether node 1 serves and has caught up. An operator waits for that before the next upgrade."""
        with contextlib.suppress(OSError), urllib.request.urlopen(f"http://127.0.0.1:{self.http}/ready", timeout=5):
            return True
        return False


def older(package, folder):
    """The same package with a lower version and other settings. As in earlier releases, they are a conffile."""
    run("dpkg-deb", "--raw-extract", package, folder)
    control = folder / "DEBIAN/control"
    control.write_text(control.read_text().replace("\nVersion: ", "\nVersion: 0~"))
    (folder / "etc/seshat/seshat.toml").write_text("# the settings of an earlier release\n")
    (folder / "DEBIAN/conffiles").write_text("/etc/seshat/seshat.toml\n")
    run("dpkg-deb", "--build", folder, f"{folder}.deb")
    return f"{folder}.deb"


@pytest.mark.nightly
def test_debian_package_in_a_cluster(prefix, folder):
    need("dpkg-deb", "dpkg-shlibdeps", "strip", "systemctl", "unshare", "nsenter")
    if os.geteuid() != 0:
        pytest.skip("it needs root")
    os.environ["DPKG_DEB_COMPRESSOR_TYPE"] = "none"  # half of the time
    run(*shlex.split(os.environ.get("MAKE", "make")), "-C", ROOT, "deb", "VARIANT=release")
    package, = (ROOT / "build/deb").glob("*.deb")
    with Machine(folder) as machine:
        shutil.copy(older(package, folder / "older"), machine.path("/old.deb"))
        shutil.copy(package, machine.path("/new.deb"))
        machine.run("dpkg", "--purge", "seshat")  # this system may have it
        installing_protects_settings_and_data(machine)
        purging_leaves_nothing(machine)
        machine.run("dpkg", "--no-triggers", "--install", "/old.deb")
        upgrading_loses_no_write(machine, Cluster(machine, prefix / "bin/seshat", folder))
        a_crash_restarts_the_node(machine)
        removing_keeps_settings_and_data(machine)
        purging_leaves_nothing(machine)


def installing_protects_settings_and_data(machine):
    machine.run("dpkg", "--no-triggers", "--install", "/new.deb")
    assert 'data_dir = "/var/lib/seshat"' in machine.path("/etc/seshat/seshat.toml").read_text()
    owners = machine.run("stat", "--format=%U:%G %a", "/etc/seshat/seshat.toml", "/var/lib/seshat")
    assert owners == "root:seshat 640\nseshat:seshat 700\n", owners
    assert machine.service("ActiveState") == "inactive", "the first start creates a cluster"


def upgrading_loses_no_write(machine, cluster):
    """The leader is upgraded while clients write."""
    machine.run("systemctl", "enable", "--now", "seshat")  # returns without a majority
    with cluster.node(2), cluster.node(3) as third, Load(cluster.clients.values()) as load:
        load.continues()
        cluster.transfer_leader(1)
        process = machine.service("MainPID")
        settings = cluster.files[1].read_text()
        # A question fails without a terminal, unless the settings of dpkg answer it.
        machine.run("dpkg", "--no-triggers", "--refuse-confold,confnew,confdef", "--install", "/new.deb")
        assert cluster.files[1].read_text() == settings
        assert machine.service("MainPID") not in ("0", process), "the old program still runs"
        assert machine.service("NRestarts") == "0", "the old program has failed"
        wait_until(cluster.is_ready, "the upgraded node is ready")
        third.terminate()
        load.continues()  # so the upgraded node belongs to the majority
        load.stop()
        lost = set(load.written) - stored(cluster.clients[1], load.written)
        assert not lost, f"{len(lost)} of {len(load.written)} writes are lost"


def a_crash_restarts_the_node(machine):
    machine.run("systemctl", "kill", "--signal=KILL", "seshat")
    wait_until(lambda: machine.service("NRestarts") == "1", "systemd has noticed the crash")
    wait_until(lambda: machine.service("ActiveState") == "active", "the node runs again")


def removing_keeps_settings_and_data(machine):
    machine.run("dpkg", "--no-triggers", "--remove", "seshat")
    assert machine.service("ActiveState") == "inactive"
    assert machine.path("/etc/seshat/seshat.toml").exists() and machine.path("/var/lib/seshat/rocksdb").exists()


def purging_leaves_nothing(machine):
    machine.run("dpkg", "--no-triggers", "--purge", "seshat")
    left = [path for path in ("/etc/seshat", "/var/lib/seshat") if machine.path(path).exists()]
    assert not left and "seshat" not in machine.path("/etc/passwd").read_text(), left

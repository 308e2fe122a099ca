"""What a program without the secret gets from the peer port, and how a running cluster changes its protection."""

import contextlib
import json
import os
import re
import select
import signal
import socket
import socketserver
import ssl
import struct
import threading

import pytest
from backups import client, done, seshat
from catch2 import BUILD
from nodes import HOST, SESHAT, Node, ask, await_writer, founders, newest_cluster_version
from waiting import eventually

from .certificates import peer_tls

pytestmark = pytest.mark.waits

SECRET, VALUE = "the-secret-of-this-cluster", "a confidential value"
WITH_SECRET = f"--cluster.secret={SECRET}"
HOLD = "--cluster.auto_upgrade=false"
SNAPSHOTS = "--raft.snapshot_interval_bytes=1000000", "--raft.max_log_size_bytes=1000000"
TLS, HTTP2 = b"\x16\x03", b"PR"  # how connections begin
# The first frame of an HTTP/2 server. It lets gRPC send binary headers as they are.
SETTINGS = bytes.fromhex("000006040000000000fe0300000001")
LAST_RELEASE = os.environ.get("SESHAT_LAST_RELEASE")
needs_last_release = pytest.mark.skipif(not LAST_RELEASE, reason="run it with `make upgrade-test`")


class Tap(socketserver.ThreadingTCPServer):
    """Records what callers send. It relays to a port, or else answers like a node of 1.1, with TLS if it has a context."""

    daemon_threads = True

    def __init__(self, relays_to=None, context=None):
        super().__init__((HOST, 0), None)
        self.relays_to, self.context, self.heard, self.addr = relays_to, context, [], f"{HOST}:{self.server_address[1]}"
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def finish_request(self, caller, _):
        self.heard.append(heard := bytearray())
        with contextlib.suppress(OSError):
            (self.relay if self.relays_to else self.answer)(caller, heard)

    def answer(self, caller, heard):
        with self.context.wrap_socket(caller, server_side=True) if self.context else caller as connection:
            connection.sendall(SETTINGS)
            while b"seshat-" not in heard[:-100] and (data := connection.recv(65536)):
                heard += data

    def relay(self, caller, heard):
        with socket.create_connection((HOST, self.relays_to)) as called:
            for each in caller, called:
                each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := (source := select.select([caller, called], [], [])[0][0]).recv(65536):
                heard += data if source is caller else b""
                (called if source is caller else caller).sendall(data)

    def await_calls(self):
        self.heard = []
        assert eventually(lambda: len(self.heard) > 3)


def protocols(taps):
    return {bytes(heard[:2]) for tap in taps for heard in tap.heard if heard}


def have_heard(taps, text):
    return any(text.encode() in heard for tap in taps for heard in tap.heard)


def accepts_plaintext(node):
    with socket.create_connection((HOST, node.peer_port), 30) as connection, contextlib.suppress(ConnectionResetError):
        connection.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        return connection.recv(9)[3:4] == SETTINGS[3:4]
    return False


class Tapped:
    """Three nodes, with a relay in front of each."""

    def __init__(self, folder, cleanup, *flags, program=SESHAT):
        self.nodes, self.writes = founders(3, folder), 0
        self.taps = [cleanup.enter_context(Tap(node.peer_port)) for node in self.nodes]
        for node in self.nodes:
            dial = ",".join(f"{other.id}={tap.addr}" for other, tap in zip(self.nodes, self.taps) if other is not node)
            node.own_flags = [*node.command[1:], f"--cluster.dial={dial}"]
            node.command = [program, *node.own_flags, *flags]
            cleanup.enter_context(node)
        self.check()

    def check(self):
        """Each node must reach both others, and get a new write."""
        self.writes += 1
        assert eventually(lambda: any(ask(node.port, "SET", self.writes, VALUE) == ("+", b"OK") for node in self.nodes))
        for node in self.nodes:
            assert eventually(lambda: f"db0:keys={self.writes},".encode() in info(node, "keyspace"))
            assert eventually(lambda: all(reaches(node, other) for other in self.nodes if other is not node))

    def restart(self, node, *flags, program=SESHAT):
        if node.runs():
            assert node.stop(signal.SIGTERM) == 0
        node.log.unlink()
        node.command = [program, *node.own_flags, *flags]
        node.start()

    def roll(self, *flags, program=SESHAT):
        for node in self.nodes:
            self.restart(node, *flags, program=program)
            self.check()

    def await_risen_version(self):
        newest = f"cluster_version:{newest_cluster_version()}".encode()
        assert eventually(lambda: all(newest in info(node, "raft") for node in self.nodes))

    def check_refused(self, reason, *flags, program=SESHAT):
        self.restart(self.nodes[2], *flags, program=program)
        assert eventually(lambda: reason in self.nodes[2].log.read_text())
        assert not reaches(self.nodes[2], self.nodes[0])


def info(node, section):
    return (ask(node.port, "INFO", section) or ("", b""))[1] or b""


def reaches(node, other):
    lines = [line for line in node.log.read_text().splitlines() if "peer is " in line and f" peer={other.id} " in line]
    return bool(lines) and "peer is up" in lines[-1]


def doctor(node, *flags):
    return seshat("doctor", *node.own_flags, *flags).stdout


def test_a_relay_sees_only_tls(folder, cleanup):
    """this covers the join requests of new nodes, streams, heartbeats, a snapshot, and the calls of a tool"""
    flags = WITH_SECRET, "--cluster.auto_join=true", *SNAPSHOTS
    cluster = Tapped(folder, cleanup, *flags)
    send_snapshot(cluster, *flags)
    assert "can't be reached" not in doctor(cluster.nodes[0], WITH_SECRET)
    for mistake in [WITH_SECRET, "--unknown=1"], [f"--cluster.secret_file={folder}/missing"]:
        report = doctor(cluster.nodes[0], *mistake)
        assert "the other nodes were not checked" in report and "be reached" not in report
    assert protocols(cluster.taps) == {TLS}
    assert not have_heard(cluster.taps, SECRET) and not have_heard(cluster.taps, VALUE)
    assert not any(map(accepts_plaintext, cluster.nodes))
    cluster.check_refused("both nodes need the same secret", "--cluster.secret=the-secret-of-another-cluster")
    for mistake in ["--cluster.secret=a-secret-that-no-node-has"], []:
        report = doctor(cluster.nodes[0], *mistake)
        assert "perhaps because of a secret" in report and "seshat recover" not in report
    cluster.check_refused("this node has neither a secret nor peer_tls")


def send_snapshot(cluster, *flags, program=SESHAT):
    """Restarts node 3 when the log no longer has what it has missed."""
    cluster.nodes[2].stop(signal.SIGTERM)
    with client(await_writer(cluster.nodes[:2]).port) as call:
        for _ in range(400):  # a leader keeps 16 MB of its log in memory
            call("SET", 1, VALUE * 3000)
    cluster.restart(cluster.nodes[2], *flags, program=program)
    cluster.check()
    assert eventually(lambda: re.search(rb"store_snapshots_installed:[1-9]", info(cluster.nodes[2], "persistence")))


@pytest.mark.parametrize("auto_join", ["true", "false"])
@pytest.mark.parametrize("has_tls", [False, True], ids=["plaintext", "another authority"])
def test_a_new_node_tells_an_impostor_nothing(folder, cleanup, auto_join, has_tls):
    peer_tls(folder)
    tap, node = cleanup.enter_context(Tap(context=server_context(folder) if has_tls else None)), Node(1, folder)
    node.own_flags = [*node.command[1:], WITH_SECRET, f"--cluster.auto_join={auto_join}", f"--cluster.initial_members=1={node.peer_addr},2={tap.addr},3={HOST}:1"]
    node.command = [SESHAT, *node.own_flags]
    with node:
        tap.await_calls()
    assert protocols([tap]) == (set() if has_tls else {TLS})
    assert "can't be reached" in doctor(node)
    assert not have_heard([tap], SECRET)


def server_context(folder):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "node.crt", folder / "node.key")
    context.set_alpn_protocols(["h2"])
    return context


def test_the_secret_is_not_sent_inside_tls_either(folder, cleanup):
    flags = peer_tls(folder)
    tap = cleanup.enter_context(Tap(context=server_context(folder)))
    with Node(1, folder, WITH_SECRET, *flags, "--join", tap.addr):
        assert eventually(lambda: have_heard([tap], "seshat-proof-bin"))
    assert not have_heard([tap], SECRET)


def test_simultaneous_handshakes_and_reloads_do_not_crash_a_node(folder):
    """only a newer gRPC than Debian's begins handshakes on several threads; scripts/newest-libraries has one"""
    with contextlib.suppress(ssl.SSLWantReadError):
        ssl.create_default_context().wrap_bio(ssl.MemoryBIO(), sent := ssl.MemoryBIO(), server_hostname="any").do_handshake()
    hello = sent.read()
    with Node(1, folder, WITH_SECRET) as node:
        await_writer([node])
        for number in range(1000):
            with contextlib.ExitStack() as stack:
                callers = [stack.enter_context(socket.create_connection((HOST, node.peer_port), 30)) for _ in range(8)]
                for caller in callers:
                    caller.sendall(hello)
                assert all(caller.recv(2) == TLS for caller in callers)
            if number % 200 == 0:
                node.process.send_signal(signal.SIGHUP)
        assert node.stop(signal.SIGTERM) == 0


def test_a_failed_handshake_is_explained_in_the_format_of_the_log(folder):
    context = ssl.create_default_context()
    with Node(1, folder, WITH_SECRET, "--log.format=json") as node:
        await_writer([node])
        with socket.create_connection((HOST, node.peer_port), 30) as caller, pytest.raises(ssl.SSLCertVerificationError):
            context.wrap_socket(caller, server_hostname="any")
        assert eventually(lambda: "TLS handshake failed" in node.log.read_text())
        assert node.stop(signal.SIGTERM) == 0
    assert all(json.loads(line)["level"] for line in node.log.read_text().splitlines())


def test_a_secret_works_whatever_the_clocks_say(folder, cleanup):
    nodes = founders(3, folder, WITH_SECRET)[:2]
    for node, years in zip(nodes, (-40, 100)):
        (clock := folder / f"clock-{node.id}").write_bytes(struct.pack("q", years * 365 * 86400))
        node.command[:0] = ["env", f"LD_PRELOAD={BUILD.resolve() / 'clock_skew_shim.so'}", f"SESHAT_CLOCK_FILE={clock}"]
        cleanup.enter_context(node)
    assert eventually(lambda: reaches(*nodes) and reaches(*reversed(nodes)))
    assert int(nodes[1].log.read_text()[:4]) - int(nodes[0].log.read_text()[:4]) > 100


@pytest.mark.nightly
def test_a_new_secret_node_by_node(folder, cleanup):
    new = "the-secret-from-now-on"
    cluster = Tapped(folder, cleanup, WITH_SECRET)
    for secrets in f"{SECRET} {new}", f"{new} {SECRET}", new:
        cluster.roll(f"--cluster.secret={secrets}")
    cluster.check_refused("can't reach peer", f"--cluster.secret={SECRET} {new}")


def test_a_reload_replaces_the_secret_but_does_not_remove_it(folder, cleanup):
    file = folder / "seshat.toml"
    file.write_text('cluster.secret = "the-secret-until-now"')
    cluster = Tapped(folder, cleanup, "--config", file)
    for count, text in enumerate([f'cluster.secret = "{SECRET}"', ""], 1):
        file.write_text(text)
        for node in cluster.nodes:
            node.process.send_signal(signal.SIGHUP)
            assert eventually(lambda: node.log.read_text().count("was reloaded") == count)
    assert "needs a restart" in cluster.nodes[0].log.read_text()
    cluster.restart(cluster.nodes[2], WITH_SECRET)
    cluster.check()


@pytest.mark.nightly
def test_own_certificates_node_by_node(folder, cleanup):
    """afterwards, a node needs both the certificate and the secret"""
    cluster, certificates = Tapped(folder, cleanup, WITH_SECRET), peer_tls(folder)
    transition = WITH_SECRET, *certificates, "--peer_tls.transition=true"
    assert "can't be reached" not in doctor(cluster.nodes[0], *transition)
    cluster.roll(*transition)
    cluster.roll(WITH_SECRET, *certificates)
    assert protocols(cluster.taps) == {TLS}
    cluster.check_refused("certificate is not accepted", WITH_SECRET)
    cluster.check_refused("do not have the same secret", *certificates)


@pytest.mark.long
def test_from_only_certificates_to_only_a_secret_and_back(folder, cleanup):
    certificates = peer_tls(folder)
    cluster = Tapped(folder, cleanup, *certificates)
    for goal in [WITH_SECRET], certificates:
        cluster.roll(WITH_SECRET, *certificates, "--peer_tls.transition=true")
        cluster.roll(*goal)


@pytest.mark.long
@needs_last_release
@pytest.mark.parametrize("has_certificates", [False, True])
def test_upgrade_and_the_way_back(folder, cleanup, has_certificates):
    flags = [WITH_SECRET, *SNAPSHOTS, *(peer_tls(folder) if has_certificates else [])]
    cluster = Tapped(folder, cleanup, *flags, program=LAST_RELEASE)
    assert "can't be reached" not in doctor(cluster.nodes[0], *flags)
    send_snapshot(cluster, *flags, HOLD)
    cluster.roll(*flags, HOLD)
    send_snapshot(cluster, *flags, program=LAST_RELEASE)
    cluster.roll(*flags, program=LAST_RELEASE)
    cluster.roll(*flags)
    cluster.await_risen_version()
    cluster.check()
    assert protocols(cluster.taps) == {TLS}


@pytest.mark.long
@needs_last_release
def test_nodes_join_during_an_upgrade(folder, cleanup):
    """an upgraded node that has lost its disk replaces itself, and an upgraded leader admits both releases"""
    flags = WITH_SECRET, "--cluster.auto_join=true"
    cluster = Tapped(folder, cleanup, *flags, program=LAST_RELEASE)
    upgraded = cluster.nodes[2]
    upgraded.kill()
    upgraded.data.rename(folder / "lost")
    cluster.restart(upgraded, *flags)
    cluster.check()
    assert eventually(lambda: upgraded.seshat("members").stdout.count("active") == 3)
    done(upgraded.seshat("transfer-leader", 3))
    for number, program in (4, SESHAT), (5, LAST_RELEASE):
        cluster.nodes.append(cleanup.enter_context(Node(number, folder, WITH_SECRET, "--join", upgraded.peer_addr, program=program)))
        cluster.check()

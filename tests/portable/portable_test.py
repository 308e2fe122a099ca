"""Checks that two builds of Seshat work together: with other libraries, or for another processor.

SESHAT_BIN is the first build, and --other the command of the other one, such as 'qemu-aarch64 ./seshat-arm64'.

  data     A data directory moves from one build to the other and back, after a clean stop and after kill -9.
  cluster  Two nodes of the first build and one of the other run scripts, and each node gets the same results.
           Then the other build leads, and each build sends a snapshot to the other.
  renewal  After SIGHUP, the peer port of the other build shows the new certificate.
"""

import shlex
import signal
import socket
import ssl
import subprocess
from pathlib import Path

import nodes
import pytest
from resp import OK, Connection, is_error, show
from waiting import eventually

TESTS = Path(__file__).resolve().parents[1]
pytestmark = [pytest.mark.long, pytest.mark.alone]
PATIENCE_S = 120  # an emulator is slow
# Everything here would depend on the processor or on the C library, if Seshat left it to Lua.
SCRIPT = """
local out, tables = {1 % 0.1 .. '', 0 / 0 .. '', math.sqrt(-1) .. '', struct.pack('d', math.huge * 0)}, {}
for i = 1, 100 do tables[{}] = i end
for _, i in pairs(tables) do out[#out + 1] = i end
for i = 1, 900 do
  out[#out + 1] = string.format('%.17g %.17g %.17g %d', (i * 1.1) % 0.3, (i / 7) ^ (i / 300),
    math.sin(i) * math.exp(i / 90) + math.log(i), math.random(1000))
end
redis.call('set', KEYS[1], table.concat(out, ' '))
return redis.call('get', KEYS[1])
"""


@pytest.fixture
def first():
    return shlex.quote(nodes.SESHAT)


@pytest.fixture
def other(options):
    return options.other or pytest.skip("it needs --other")


class Node(nodes.Node):
    def __init__(self, folder, number, *flags):
        super().__init__(number, folder, *flags)
        self._flags = self.command[1:]

    def start(self, command, *first):
        self.command = [*shlex.split(command), *first, *self._flags]
        super().start()
        self.waits_for("EXISTS", "any")

    def ask(self, *command):
        """Reads use the node's own copy."""
        connection = Connection(self.port)
        try:
            connection.call("READONLY")
            return connection.call(*command)
        finally:
            connection.close()

    def waits_for(self, *command, wanted=lambda reply: not is_error(reply)):
        def answers():
            assert self.process.poll() is None, f"node {self.id} has ended:\n{self.log.read_text()[-2000:]}"
            try:
                return wanted(self.ask(*command))
            except OSError:
                return False

        assert eventually(answers, PATIENCE_S), f"node {self.id}, {command}:\n{self.log.read_text()[-2000:]}"

    def shows(self, section, text):
        self.waits_for("INFO", section, wanted=lambda reply: text.encode() in reply[1])


def keys_of(life):
    return [f"{{k}}{life}:{i}" for i in range(2000)]


def test_data(folder, first, other, cleanup):
    node = Node(folder, 1)
    cleanup.callback(node.kill)
    lives = [(command, how) for how in (signal.SIGTERM, signal.SIGKILL, signal.SIGTERM) for command in (other, first)]
    for life, (command, how) in enumerate(lives):
        node.start(command)
        for earlier in range(life):
            values = [value[1] for value in node.ask("MGET", *keys_of(earlier))[1]]
            assert values == [key.encode() * 20 for key in keys_of(earlier)], f"{command} reads other values"
            assert node.ask("GET", f"blob{earlier}")[1] == b"%d" % earlier * 50_000
        node.shows("raft", f"raft_cluster_version:{nodes.newest_cluster_version()}")
        assert node.ask("SET", f"blob{life}", str(life) * 50_000) == OK
        assert node.ask("MSET", *(word for key in keys_of(life) for word in (key, key * 20))) == OK
        node.stop(how)
    assert list(node.data.rglob("*.blob"))


def join(node, command, leader):
    node.start(command, "join", leader.peer_addr)
    voters = ",".join(map(str, range(1, node.id + 1)))
    leader.shows("raft", f"raft_group_1_voters:{voters}\r")


def check_script(leader, nodes, key):
    reply = leader.ask("EVAL", SCRIPT, 1, key)
    assert not is_error(reply), show(reply)
    for node in nodes:
        assert node.ask("GET", key) == reply, f"node {node.id} has another result than node {leader.id}"


def compact(leader):
    """Afterwards, a new node needs a snapshot."""
    for i in range(300):
        assert leader.ask("SET", "filler", str(i) * 20_000) == OK


def test_cluster(folder, first, other, cleanup):
    flags = ["--raft.snapshot_interval_entries=50", "--raft.snapshot_interval_bytes=1000000",
             "--raft.max_log_size_bytes=1000000", "--raft.election_timeout_min_ms=3000",
             "--raft.election_timeout_max_ms=6000", "--storage.memory_mb=64",
             "--limits.max_request_size_bytes=1000000"]
    nodes = one, two, three = [Node(folder, number, *flags) for number in (1, 2, 3)]
    for node in nodes:
        cleanup.callback(node.kill)
    one.start(first)
    compact(one)
    join(two, other, one)
    check_script(one, [one, two], "before")
    subprocess.run([*shlex.split(first), "transfer-leader", "2", "--addr", f"127.0.0.1:{one.port}"], check=True,
                   stdout=subprocess.DEVNULL, timeout=PATIENCE_S)
    compact(two)
    join(three, first, two)
    check_script(two, nodes, "after")
    assert three.ask("GET", "before") == two.ask("GET", "before")
    for node in two, three:
        assert b"store_snapshots_installed:0" not in node.ask("INFO", "persistence")[1], "it needed no snapshot"


def test_renewal(folder, other, cleanup):
    def make_certificates():
        subprocess.run([TESTS / "clients/certificates.sh", folder], check=True)
        return ssl.PEM_cert_to_DER_cert(Path(folder, "node.crt").read_text())

    def shown():
        context = ssl.create_default_context(cafile=f"{folder}/ca.crt")
        context.verify_flags = ssl.VERIFY_DEFAULT
        context.load_cert_chain(f"{folder}/client.crt", f"{folder}/client.key")
        context.set_alpn_protocols(["h2"])
        try:
            with context.wrap_socket(socket.create_connection(node.peer_addr.split(":")), server_hostname="localhost") as tls:
                return tls.getpeercert(binary_form=True)
        except ssl.SSLError:
            return None

    node = Node(folder, 1, f"--peer_tls.cert_file={folder}/node.crt", f"--peer_tls.key_file={folder}/node.key",
                f"--peer_tls.ca_file={folder}/ca.crt")
    cleanup.callback(node.kill)
    old = make_certificates()
    node.start(other)
    assert shown() == old, "the peer port shows another certificate than its own"
    new = make_certificates()
    node.process.send_signal(signal.SIGHUP)
    assert eventually(lambda: shown() == new), "the peer port still shows the old certificate"

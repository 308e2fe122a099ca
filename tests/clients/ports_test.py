"""Each port is one kind of server, whatever a client has sent (docs/guide.md#connect-your-program)."""

import re
import socket
import ssl

import pytest
from nodes import HOST, ask, tls_flags
from ports import free_port
from resp import OK, Connection, is_error, plain
from waiting import eventually

from .three_ports import info, leader_first, started

DISABLED = ("-", b"ERR This instance has cluster support disabled")


@pytest.fixture(scope="module")
def nodes():
    with started(3, "--applications") as running:
        yield running


@pytest.fixture(scope="module")
def sharded():
    with started(3, "--applications", "--shards=3", "--client.notify_keyspace_events=KA") as running:
        assert eventually(lambda: all(len({slots[2][1] for slots in slot_map(node)}) == 3 for node in running)), "each node leads a shard"
        yield running


def slot_map(node):
    return [[*slots[:2], slots[2][:2]] for slots in plain(ask(node.cluster_port, "CLUSTER", "SLOTS"))]


def roles(client):
    in_info = plain(client.call("INFO", "replication")).split("role:")[1].split()[0]
    return in_info, plain(client.call("ROLE"))[0], plain(client.call("HELLO"))["role"]


def kind_for_stackexchange(client):
    """Replays the handshake of StackExchange.Redis 2.8, and draws that client's conclusion."""
    databases, masters, server, topology = (client.call(*command.split()) for command in (
        "CONFIG GET databases", "SENTINEL MASTERS", "INFO server", "CLUSTER NODES"))  # fmt: skip
    if not is_error(topology) and is_error(databases):
        return "cluster"
    if not is_error(server):
        return re.search(r"redis_mode:(\w+)", plain(server))[1]
    return "standalone" if is_error(masters) else "sentinel"


def test_stackexchange_finds_the_kind_of_each_port(nodes):
    for node in nodes:
        kinds = [kind_for_stackexchange(Connection(port)) for port in (node.port, node.cluster_port, node.sentinel_port)]
        assert kinds == ["standalone", "cluster", "sentinel"]


@pytest.mark.parametrize("rule", ["-@admin", "-@dangerous"])
def test_a_user_with_few_rights_finds_a_standalone_server(nodes, rule):
    client = Connection(nodes[0].port)
    assert client.call("ACL", "SETUSER", "app", "reset", "on", ">secret", "~*", "+@all", rule) == OK
    assert client.call("AUTH", "app", "secret") == OK
    assert kind_for_stackexchange(client) == "standalone"


@pytest.mark.parametrize("probe", ["NODES", "SLOTS", "SHARDS", "INFO"])
def test_a_probe_changes_nothing_at_a_standalone_port(nodes, probe):
    follower = leader_first(nodes)[-1]
    client = Connection(follower.port, 3)
    assert client.call("CLUSTER", probe) == DISABLED
    assert client.read_all([("SELECT", 3), ("MSET", "a", 1, "b", 2), ("READONLY",), ("EXISTS", "a", "b")]) == b"+OK\r\n" * 3 + b":2\r\n"
    assert roles(client) == ("master", "master", "master")
    assert client.read_all([("RESET",), ("SET", "a", 1)]) == b"+RESET\r\n+OK\r\n"
    assert eventually(lambda: follower.log.read_text().count("client.cluster_port_offset") == 1), "the log says once what to set"


def test_cluster_fails_alone_inside_a_transaction_of_a_standalone_port(nodes):
    commands = [("MULTI",), ("CLUSTER", "KEYSLOT", "a"), ("CLUSTER", "NODES"), ("SET", "a", 1), ("EXEC",)]
    client = Connection(nodes[0].port)
    assert [client.call(*command) for command in commands][-1] == ("*", [DISABLED, DISABLED, OK])


def test_a_standalone_client_survives_a_handover(nodes):
    leader, follower, _ = leader_first(nodes)
    client, blocked = Connection(leader.port), Connection(leader.port)
    kind_for_stackexchange(client)
    kind_for_stackexchange(blocked)
    blocked.send("BLPOP", "handover", 0)
    leader.seshat("transfer-leader", follower.id).check_returncode()
    assert client.call("RPUSH", "handover", "x") == (":", 1)
    assert plain(blocked.read()) == ["handover", "x"]


def test_a_cluster_port_is_a_cluster_on_every_connection(nodes):
    leader, follower, _ = leader_first(nodes)
    assert "cluster_state:ok" in plain(ask(follower.cluster_port, "CLUSTER", "INFO"))
    assert plain(ask(follower.cluster_port, "SET", "k", 1)) == f"MOVED 7629 {HOST}:{leader.cluster_port}"
    assert roles(Connection(follower.cluster_port, 3)) == ("slave", "slave", "replica")
    assert info(follower.cluster_port, "replication")["master_port"] == str(leader.cluster_port)
    ports = sorted(node.cluster_port for node in nodes)
    assert sorted(map(int, re.findall(r":(\d+)@", plain(ask(follower.cluster_port, "CLUSTER", "NODES"))))) == ports
    assert sorted(node[1] for node in plain(ask(follower.cluster_port, "CLUSTER", "SLOTS"))[0][2:]) == ports
    assert sorted(node["port"] for node in plain(Connection(follower.cluster_port, 3).call("CLUSTER", "SHARDS"))[0]["nodes"]) == ports


def test_a_sentinel_port_names_main_ports_and_other_sentinels(nodes):
    leader, follower, third = leader_first(nodes)
    client = Connection(follower.sentinel_port, 3)
    assert plain(client.call("ROLE")) == ["sentinel", ["mymaster"]]
    assert plain(client.call("HELLO"))["mode"] == "sentinel"
    assert plain(client.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")) == [HOST, str(leader.port)]
    assert plain(client.call("SENTINEL", "REPLICAS", "mymaster")) == [], "all nodes call themselves masters"
    assert {int(each["port"]) for each in plain(Connection(follower.port, 3).call("SENTINEL", "REPLICAS", "mymaster"))} == {follower.port, third.port}
    assert {int(each["port"]) for each in plain(client.call("SENTINEL", "SENTINELS", "mymaster"))} == {leader.sentinel_port, third.sentinel_port}
    assert info(follower.sentinel_port, "sentinel")["master0"] == f"name=mymaster,status=ok,address={HOST}:{leader.port},slaves=0,sentinels=3"


@pytest.mark.parametrize("command", ["GET k", "SET k 1", "EVAL return 0", "PUBLISH a b", "MULTI", "SESHAT.FORWARD", "CLUSTER NODES", "MONITOR"])
def test_a_sentinel_port_serves_no_keys(nodes, command):
    assert plain(ask(nodes[0].sentinel_port, *command.split())).startswith("ERR unknown command")


@pytest.mark.parametrize("command", ["KILL TYPE normal", "PAUSE 1", "TRACKING ON BCAST"])
def test_a_sentinel_port_leaves_the_other_clients_alone(nodes, command):
    assert plain(Connection(nodes[0].sentinel_port, 3).call("CLIENT", *command.split())).startswith("ERR unknown subcommand")


def test_a_sentinel_port_answers_while_the_other_clients_are_paused():
    with started(1, "--applications") as [node]:
        assert ask(node.port, "CLIENT", "PAUSE", 600_000) == OK
        assert plain(ask(node.sentinel_port, "ROLE")) == ["sentinel", ["mymaster"]]


def test_a_sentinel_port_sends_only_its_own_events(nodes):
    leader, follower, _ = leader_first(nodes)
    subscriber = Connection(follower.sentinel_port)
    subscriber.call("PSUBSCRIBE", "*")
    assert ask(follower.port, "PUBLISH", "news", "x") == (":", 0)
    leader.seshat("transfer-leader", follower.id).check_returncode()
    assert plain(subscriber.read())[2:] == ["+switch-master", f"mymaster {HOST} {leader.port} {HOST} {follower.port}"]


@pytest.mark.parametrize("shards", [1, 3])
def test_replicated_has_exactly_one_master_and_still_forwards(shards):
    with started(3, "--client.mode=replicated", f"--shards={shards}") as running:
        def masters():
            return [node for node in running if roles(Connection(node.port, 3)) == ("master", "master", "master")]

        assert eventually(lambda: masters() == leader_first(running)[:1])
        assert [ask(node.port, "MSET", "a", 1, "b", 2) for node in running] == [OK] * 3
        assert {kind_for_stackexchange(Connection(node.port)) for node in running} == {"standalone"}
        assert eventually(lambda: len({each["port"] for each in plain(Connection(running[0].sentinel_port, 3).call("SENTINEL", "MASTERS"))}) == 1)


@pytest.mark.nightly
def test_shards_serve_plain_clients_and_cluster_clients_at_once(sharded):
    for key in "a", "b", "c":
        assert [ask(node.port, "SET", key, 1) for node in sharded] == [OK] * 3
        replies = {node.cluster_port: plain(ask(node.cluster_port, "GET", key)) for node in sharded}
        master, = (port for port, reply in replies.items() if reply == "1")
        assert all(reply.endswith(f":{master}") for port, reply in replies.items() if port != master)
    slot = plain(ask(master, "CLUSTER", "KEYSLOT", "c"))
    assert plain(ask(master, "CLUSTER", "GETKEYSINSLOT", slot, 1)) == ["c"]
    assert ask(master, "CLUSTER", "COUNTKEYSINSLOT", slot)[1] >= 1
    assert sum(plain(ask(node.cluster_port, "DBSIZE")) for node in sharded) == plain(ask(sharded[0].port, "DBSIZE"))


def test_each_kind_of_client_gets_each_notification_once(sharded):
    plain_clients = [Connection(node.port) for node in sharded]
    cluster_clients = [Connection(node.cluster_port) for node in sharded]
    for client in plain_clients + cluster_clients:
        client.call("PSUBSCRIBE", "__keyspace@0__:{*}told")
    keys = [f"{{{tag}}}told" for tag in "abc"]
    for key in keys:
        assert ask(sharded[0].port, "SET", key, 1) == OK
    for client in plain_clients:
        assert sorted(plain(client.read())[2].rpartition(":")[2] for _ in keys) == keys
    received = b"".join(client.hang_up() for client in cluster_clients)  # each node has delivered all by now
    assert [received.count(key.encode()) for key in keys] == [1, 1, 1]


def test_a_tls_client_is_sent_to_tls_ports(start_cluster, folder):
    tls_port = free_port()
    offset = free_port(30000, 32700) - tls_port
    node = start_cluster(1, *tls_flags(folder), "--client.tls_only=true", f"--client.tls_port={tls_port}", "--client.tls_auth_clients=no",
                         "--applications", f"--client.cluster_port_offset={offset}").nodes[1]  # fmt: skip
    assert eventually(lambda: "ready for clients" in node.log.read_text())
    context = ssl.create_default_context(cafile=folder / "ca.crt")
    context.check_hostname = False
    with context.wrap_socket(socket.create_connection((HOST, tls_port + offset), 10)) as client:
        client.sendall(b"CLUSTER NODES\r\n")
        assert f"{HOST}:{tls_port + offset}@".encode() in client.recv(4096)

"""Copies of data directories, nodes that move, and old disks."""

import shutil
import signal

import pytest
import redis
from nodes import SESHAT, newest_cluster_version
from waiting import eventually

from .cluster import FOUNDERS, SETTINGS, Node, Writer, await_ready, hosts_of, leader_first, start_three, write_bulk
from .hosts import Host

pytestmark = pytest.mark.waits


def await_formed(nodes):
    """Waits until each node has the record of all members. A founder is ready a moment earlier."""
    newest = newest_cluster_version()
    for node in await_ready(nodes):
        assert eventually(lambda node=node: str(node.client().info("raft")["raft_cluster_version"]) == newest, 30, 0.1)
    return nodes


def copy_of(node, *flags, name=None):
    """Returns a node on another host, with a snapshot of the disk."""
    copy = Node(node.host.network, node.id, *flags, name=name or f"kv-{node.id}.staging")
    node.server.process.send_signal(signal.SIGSTOP)
    shutil.copytree(node.data, copy.data)
    node.server.process.send_signal(signal.SIGCONT)
    return copy


def offline(node, *words):
    return node.host.run(SESHAT, *words, f"--id={node.id}", f"--data-dir={node.data}", *SETTINGS, *node.flags)


def is_refused(node, reason):
    return node.start().server.process.wait(30) == 1 and node.logs(reason) and node.logs("seshat fork")


@pytest.mark.nightly
def test_copies_start_only_as_a_cluster_of_their_own(network):
    flags = ["--cluster.auto_join=true", "--shards=2"]
    originals, copies = await_formed(start_three(network, *flags)), []
    for node in originals:  # each copy has a write more
        node.client().incr("count")
        copies.append(copy_of(node, FOUNDERS.replace(".test", ".staging"), *flags))
    with Writer(lambda: [originals[0].host.ip]) as writer:
        assert all(is_refused(copy, f"at kv-{copy.id}.test:7379, but") for copy in copies)
        assert "seshat fork" in offline(copies[0], "doctor").stdout
        assert offline(copies[0], "fork").returncode == 1
        for copy in copies:
            offline(copy, "fork", "--yes").check_returncode()
        assert copies[0].start() and copies[1].start().logs("all nodes of the fork; missing: 3=")
        copies[2].start()
        assert await_ready(copies)[0].client().get("count") in (b"2", b"3")
        copies[1].lose_disk()  # it replays the records of the original
        await_ready([copies[1].start()])[0].client().flushall()
    writer.check_keys()
    assert originals[0].client().get("count") == b"3"
    assert ".test" not in copies[1].seshat("members").stdout
    assert not any("refused a peer" in node.server.log.read_text() for node in originals)


def test_a_clone_with_the_same_settings_does_not_replace_an_original_that_is_down(network):
    *others, original = await_formed(start_three(network))
    clone = copy_of(original, FOUNDERS)
    original.server.kill()
    assert clone.start().logs(f"leads to another machine ({original.host.ip})") and clone.logs("seshat fork")
    assert all(node.logs("does not answer at kv-3.test:7379") for node in (clone, *others)) and not clone.is_ready()
    network.dns.names[original.host.name] = clone.host.ip  # now it is the same node with a new IP address
    await_ready([clone])


def test_a_clone_stays_out_while_the_name_of_its_original_has_vanished(network):
    """Kubernetes removes the name of a pod that is down."""
    *others, original = await_formed(start_three(network))
    clone = copy_of(original, FOUNDERS)
    original.server.kill()
    del network.dns.names[original.host.name]
    assert clone.start().logs("DNS does not know its name")
    assert all(node.logs("does not answer at kv-3.test:7379") for node in (clone, *others)) and not clone.is_ready()
    network.dns.names[original.host.name] = clone.host.ip
    await_ready([clone])


def test_a_second_process_with_the_same_name_never_counts(network):
    leader, follower, _ = leader_first(await_formed(start_three(network)))
    twin = copy_of(follower, FOUNDERS, name=follower.host.name)  # its /etc/hosts gives it the name
    network.dns.names[follower.host.name] = follower.host.ip
    assert is_refused(twin, f"another process already runs as node {follower.id}")
    assert "peer is down" not in follower.server.log.read_text()
    follower.server.kill()
    assert is_refused(twin, "another directory serves as")
    assert "--force" in offline(follower, "fork", "--yes").stderr
    await_ready([leader, follower.start()])


def test_a_clone_that_claims_the_name_does_not_replace_an_original_that_is_down(network):
    leader, follower, other = leader_first(await_formed(start_three(network)))
    twin = copy_of(follower, FOUNDERS, name=follower.host.name)
    network.dns.names[follower.host.name] = follower.host.ip
    write_bulk(leader, 50)
    assert eventually(lambda: follower.of_groups("commit_index") == leader.of_groups("commit_index"))
    follower.server.stop(signal.SIGTERM)  # it sends a last status
    other.server.kill()  # it forgets that status
    other.start()
    assert eventually(lambda: other.host.run("curl", "-f", "localhost:9090/health").returncode == 0, 30, 0.1)
    twin.start()
    assert all(node.logs("has an old copy of the data") for node in (twin, leader, other))
    leader.server.kill()
    with pytest.raises(redis.RedisError):
        other.client().set("with the twin", 1)
    await_ready([leader.start(), other, follower.start()])
    assert twin.server.process.wait(30) == 1


def test_a_node_that_has_lost_power_returns_at_a_new_ip_address(network):
    first, second, third = await_formed(start_three(network))
    third.host.unplug()
    third.server.kill()
    third.host = Host(network, third.host.name)
    await_ready([third.start()])
    second.server.stop(signal.SIGTERM)
    assert first.client().set("key", 1)


@pytest.mark.parametrize("size", [1, 3])
def test_an_old_line_in_etc_hosts_stops_no_node(network, size):
    node = await_formed(start_three(network) if size == 3 else [Node(network, 1, "--advertise-addr=kv-1.test:7379").start()])[0]
    node.server.stop(signal.SIGTERM)
    node.host.unplug()
    old_lines, node.host = (node.host.folder / "hosts").read_text(), Host(network, node.host.name)
    (node.host.folder / "hosts").write_text(old_lines)
    assert await_ready([node.start()])[0].client().set("key", 1)


@pytest.mark.parametrize("is_founder", [True, False])
def test_a_member_keeps_its_name_when_the_setting_is_removed(network, is_founder):
    first, _, node = await_formed(start_three(network))
    if not is_founder:
        [node] = await_ready([Node(network, 4, "--join=kv-1.test:7379", "--advertise-addr=kv-4.test:7379").start()])
    node.server.stop(signal.SIGTERM)
    node.flags = []
    await_ready([node.start("sh", "-c", 'hostname machine; exec "$@"', "sh")])
    assert node.logs("keeps its address") and f"kv-{node.id}.test:7379" in first.seshat("members").stdout


def container(network, name, previous=None):
    """Returns node 2 under a host name that no setting gives. `previous`: the node whose volume it gets."""
    node = Node(network, 2, "--join=kv-1.test:7379", name=name)
    node.data = previous.data if previous else node.data
    return node


def test_a_container_with_a_random_host_name_restarts_without_a_command(network):
    [first] = await_formed([Node(network, 1, "--advertise-addr=kv-1.test:7379").start()])
    [node] = await_ready([container(network, "3f2a").start()])
    for name, how in ("9c1b", signal.SIGTERM), ("77de", signal.SIGKILL):
        write_bulk(first, 50)
        node.server.stop(how)
        node.host.unplug()
        del network.dns.names[node.host.name]
        [node] = await_ready([container(network, name, node).start()])
        assert eventually(lambda name=name: f"{name}:7379" in first.seshat("members").stdout, 30, 0.1)


@pytest.mark.parametrize("dns_code", [2, 3], ids=["SERVFAIL", "NXDOMAIN"])
def test_a_container_takes_its_new_name_when_dns_forgets_the_old_one_later(network, dns_code):
    [first] = await_formed([Node(network, 1, "--advertise-addr=kv-1.test:7379").start()])
    [old] = await_ready([container(network, "3f2a").start()])
    old.server.stop(signal.SIGTERM)
    old.host.unplug()
    node = container(network, "9c1b", old).start()
    assert node.logs("keeps its address for peers")
    network.dns.code_for_unknown_names = dns_code
    del network.dns.names["3f2a"]
    await_ready([node])
    assert eventually(lambda: "9c1b:7379" in first.seshat("members").stdout, 30, 0.1)


def test_a_single_node_continues_its_backups_when_dns_learns_its_new_ip_address_later(network):
    flag, folder = "--advertise-addr=db:7379", network.folder / "backups"
    [old] = await_formed([Node(network, 1, flag, name="db").start()])
    old.seshat("backup", "--once", "--every=1s", "--keep=1", folder).check_returncode()
    first_files = set(folder.glob("*.backup"))
    old.server.stop(signal.SIGTERM)
    old.host.unplug()
    node = Node(network, 1, flag, name="rebooted")
    node.data = old.data
    assert node.start().logs("begin a series of their own")
    del network.dns.names["db"]
    lookups = network.dns.unknown_name_count
    assert eventually(lambda: network.dns.unknown_name_count > lookups + 8, 30, 0.1)
    assert "continue their series" not in node.server.log.read_text(), "the original may only be restarting"
    network.dns.names["db"] = node.host.ip
    assert node.logs("continue their series")
    assert eventually(lambda: node.seshat("backup", "--once", "--every=1s", "--keep=1", folder) and not first_files & set(folder.glob("*.backup")), 30, 0.2)


@pytest.mark.parametrize("dns_delay_s", [0, 1.5])
@pytest.mark.nightly
def test_a_clone_of_a_stopped_member_stays_out_while_the_old_host_name_exists(network, dns_delay_s):
    [first] = await_formed([Node(network, 1, "--advertise-addr=kv-1.test:7379").start()])
    [node] = await_ready([container(network, "machine-2").start()])
    for each in node, first:
        each.server.stop(signal.SIGTERM)
    clone = copy_of(node, *node.flags, name="staging")
    network.dns.delay_s = dns_delay_s
    assert first.start() and clone.start().logs("does not answer at machine-2:7379") and not clone.is_ready()
    await_ready([first, node.start()])


@pytest.mark.parametrize(("does_original_run", "is_name_configured"), [(True, False), (True, True), (False, True)])
def test_a_clone_of_a_single_node_deletes_no_backup(network, does_original_run, is_name_configured):
    flags = ["--advertise-addr=machine-1:7379"] if is_name_configured else []
    [original] = await_formed([Node(network, 1, *flags, name="machine-1").start()])
    folder = network.folder / "backups"

    def back_up(node):
        before = set(folder.glob("*.backup"))
        assert eventually(lambda: node.seshat("backup", "--once", "--every=1s", "--keep=1", folder) and set(folder.glob("*.backup")) - before, 30, 0.2)
        return set(folder.glob("*.backup"))

    files = back_up(original)
    original.server.stop(signal.SIGTERM)
    clone = copy_of(original, *flags, name="staging")
    original.data.rename(elsewhere := original.data.with_name("on another machine"))
    original.data = elsewhere
    if does_original_run:
        await_ready([original.start()])
        assert is_refused(clone, "another process already runs as this node")
    else:
        await_ready([clone.start()])
        assert files < back_up(clone)
        assert files < (remaining := back_up(clone)) and len(remaining) == 2


def stopped_after_a_copy(network, leader, node, *flags):
    """Returns a copy that lacks the last writes of the stopped node."""
    copy = copy_of(node, *flags, name="staging")
    write_bulk(leader, 50)
    assert eventually(lambda: node.of_groups("commit_index") == leader.of_groups("commit_index"))
    node.server.stop(signal.SIGTERM)  # it sends a last status
    return copy


def test_an_old_copy_under_another_host_name_does_not_replace_a_container(network):
    [first] = await_formed([Node(network, 1, "--advertise-addr=kv-1.test:7379").start()])
    [node] = await_ready([container(network, "3f2a").start()])
    copy = stopped_after_a_copy(network, first, node, *node.flags)
    del network.dns.names[node.host.name]
    assert copy.start().logs("has an old copy of the data") and not copy.is_ready()
    network.dns.names[node.host.name] = node.host.ip
    await_ready([first, node.start()])
    assert copy.server.process.wait(30) == 1


def test_relocate_does_not_let_an_old_copy_replace_a_member_that_restarts(network):
    leader, follower, other = leader_first(await_formed(start_three(network)))
    copy = stopped_after_a_copy(network, leader, follower, "--advertise-addr=staging:7379")
    other.server.kill()  # it forgets how far the member's log went
    other.start()
    assert eventually(lambda: other.host.run("curl", "-f", "localhost:9090/health").returncode == 0, 30, 0.1)
    offline(copy, "relocate", "--yes").check_returncode()
    network.set_links([copy.host], [leader.host], round_trip_ms=200)
    assert all(node.logs("has an old copy of the data") for node in (copy.start(), leader, other)) and not copy.is_ready()
    await_ready([leader, other, follower.start()])
    assert "staging" not in leader.seshat("members").stdout


def test_a_leader_that_has_restarted_learns_from_its_peer_that_a_copy_is_old(network):
    witness, follower, leader = leader_first(await_formed(start_three(network)))
    copy = stopped_after_a_copy(network, witness, follower, "--advertise-addr=staging:7379")
    leader.server.kill()
    await_ready([leader.start()])
    witness.seshat("transfer-leader", str(leader.id)).check_returncode()
    offline(copy, "relocate", "--yes").check_returncode()
    network.set_links([copy.host], [witness.host], loss_percent=100)
    assert all(node.logs("has an old copy of the data") for node in (copy.start(), leader)) and not copy.is_ready()
    await_ready([leader, witness, follower.start()])


def test_a_node_moves_with_one_command_and_its_old_directory_stays_out(network):
    first, second, old = await_formed(start_three(network))
    first.client().set("key", 1)
    old.server.stop(signal.SIGTERM)
    moved = copy_of(old, "--advertise-addr=new.test:7379", name="new.test")
    assert is_refused(moved, "seshat relocate")
    offline(moved, "relocate", "--yes").check_returncode()
    assert await_ready([moved.start()])[0].client().get("key") == b"1"
    assert eventually(lambda: all("new.test:7379" in node.seshat("members").stdout for node in (first, second)), 30, 0.1)
    for node in moved, first, second:
        node.server.stop(signal.SIGTERM)
    await_ready([first.start(), second.start()])
    assert is_refused(old, "has moved away from kv-3.test:7379")


def set_back_leader(network, *flags):
    """Returns the only node that has the key `kept`, and the two others, which are down."""
    leader, witness, absent = leader_first(await_formed(start_three(network, *flags)))
    leader.client().set("early", 1)
    snapshot = copy_of(leader)
    absent.server.kill()
    write_bulk(leader, 50)
    leader.client().set("kept", 1)
    assert witness.client().get("kept") == b"1"
    assert eventually(lambda: witness.of_groups("commit_index") == leader.of_groups("commit_index"))
    leader.server.kill()
    leader.data = snapshot.data
    return witness, [leader, absent]


def test_an_old_disk_loses_nothing_while_a_node_with_all_writes_answers(network):
    witness, others = set_back_leader(network)
    assert await_ready([witness] + [node.start() for node in others])[1].client().get("kept") == b"1"


@pytest.mark.parametrize("is_compacted", [False, pytest.param(True, marks=pytest.mark.long)])
def test_two_histories_are_kept_until_the_operator_chooses(network, is_compacted):
    witness, others = set_back_leader(network, "--cluster.auto_join=true", "--raft.snapshot_interval_entries=100")
    network.set_links([witness.host], hosts_of(others), loss_percent=100)
    await_ready([node.start() for node in others])[0].client().set("other", 1)
    if is_compacted:  # only a snapshot could reach the witness
        assert eventually(lambda: write_bulk(others[0], 50) or min(node.of_groups("first_index")[1] for node in others) > 100, 60, 0.2)
        for node in others:
            node.server.stop(signal.SIGTERM)
        await_ready([node.start() for node in others])
    network.set_links([witness.host], hosts_of(others))
    for node in witness, *others:
        assert node.logs("has two histories")
        with pytest.raises(redis.ResponseError, match="two histories"):
            node.client().get("kept")
        assert eventually(lambda node=node: not node.is_ready())
    assert eventually(lambda: "two-histories" in witness.seshat("status").stdout)
    for node in witness, *others:
        assert node.server.stop(signal.SIGTERM) == 0
        assert sum("two histories" in line and "group=1" in line for line in node.server.log.read_text().splitlines()) == 1
    offline(witness, "recover", "--yes").check_returncode()
    await_ready([node.start() for node in (witness, *others)])
    assert [node.client().mget("kept", "other") for node in (witness, others[0])] == [[b"1", None], [None, b"1"]]


@pytest.mark.nightly
def test_a_disk_from_when_a_node_was_alone_halts_only_that_node(network):
    [first] = await_formed([Node(network, 1, "--advertise-addr=kv-1.test:7379").start()])
    snapshot = copy_of(first)
    others = await_ready([Node(network, number, "--join=kv-1.test:7379", f"--advertise-addr=kv-{number}.test:7379").start() for number in (2, 3)])
    write_bulk(first, 50)
    first.server.stop(signal.SIGTERM)
    network.set_links([first.host], hosts_of(others), loss_percent=100)
    first.data = snapshot.data
    await_ready([first.start()])
    network.set_links([first.host], hosts_of(others))
    assert first.logs("has two histories")
    with Writer(lambda: [others[0].host.ip]) as writer:  # for longer than the interval of status reports
        assert eventually(lambda: len(writer.keys) > 200, 30, 0.1)
    assert others[1].client().exists("bulk:49")

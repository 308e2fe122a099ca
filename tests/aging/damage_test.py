"""Files of a node that are damaged or missing, and a disk that fails to read."""

import concurrent.futures
import os
import re
import signal
import subprocess
from pathlib import Path

import pytest
from backups import client, done
from nodes import SESHAT, Process, ask, await_writer
from ports import free_port
from waiting import eventually

from .small_disks_test import is_ready, page

pytestmark = pytest.mark.waits
IN_BLOB_FILE, IN_TABLE = 16_000, 1000  # sizes of values
SHIM = Path(os.environ.get("SESHAT_BUILD", "build/release"), "failing_read_shim.so").resolve()


def compact(node):
    """The overwritten keys give the compaction a reason to read all files."""
    for number in range(100):
        ask(node.port, "SET", f"k{number}", "short")
    return ask(node.port, "SESHAT.COMPACT")


READERS = {
    "get": (IN_BLOB_FILE, lambda node: ask(node.port, "GET", "k150")),
    "scan": (IN_TABLE, lambda node: ask(node.port, "KEYS", "*")),
    "backup": (IN_BLOB_FILE, lambda node: node.seshat("backup", node.data.with_name("backup"))),
    "compaction of blob files": (IN_BLOB_FILE, compact),
    "compaction of tables": (IN_TABLE, compact),
}


def count(node, metric):
    return int(re.search(rf"^seshat_{metric}_total (\d+)", page(node, "/metrics"), re.MULTILINE)[1])


def stopped_with_files(cluster, size_bytes=IN_BLOB_FILE):
    """Returns the stopped node 1, and the values in its files."""
    cluster.await_newest_version()
    node, values = cluster.nodes[1], {f"k{number}": os.urandom(size_bytes) for number in range(300)}
    with client(node.port) as call:
        for key, value in values.items():
            call("SET", key, value)
        call("GET", "k299")  # so this node has applied all
        call("SESHAT.COMPACT")
    assert node.stop(signal.SIGTERM) == 0
    return node, values


def flip_a_bit(node, value, in_log=False):
    """Changes the value either in the data or in the Raft log."""
    [file] = [file for file in (node.data / "rocksdb").iterdir() if file.suffix in (".sst", ".blob")
              and value[500:532] in (content := file.read_bytes()) and (b"log:0" in content) == in_log]  # fmt: skip
    file.write_bytes(file.read_bytes().replace(value[500:532], bytes([value[500] ^ 1]) + value[501:532]))
    return file


def lead(node):
    assert eventually(lambda: is_ready(node), 60, 0.05)
    assert eventually(lambda: node.seshat("transfer-leader", node.id).returncode == 0, 60, 0.05)
    return await_writer([node])


@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("fault", ["is missing", "has 1000"])
def test_a_node_without_its_whole_blob_file_does_not_start(start_cluster, size, fault):
    node, values = stopped_with_files(start_cluster(size))
    file = max(node.data.glob("rocksdb/*.blob"), key=os.path.getsize)
    content = file.read_bytes()
    if fault == "is missing":
        file.unlink()
    else:
        os.truncate(file, 1000)
    assert node.start().process.wait(30) == 1
    assert f"{file.name} should have {len(content)} bytes, but {fault}" in node.log.read_text()
    doctor = subprocess.run([SESHAT, "doctor", *node.command[1:]], capture_output=True, text=True, check=False).stdout
    assert file.name in doctor and "has no data" not in doctor
    file.write_bytes(content)
    assert ask(lead(node.start()).port, "MGET", *values)[1] == [("$", value) for value in values.values()]


def test_a_node_without_a_table_names_the_file_and_the_page(start_cluster):
    node, _ = stopped_with_files(start_cluster(1), IN_TABLE)
    file = max(node.data.glob("rocksdb/*.sst"), key=os.path.getsize)
    file.unlink()
    assert node.start().process.wait(30) == 1
    assert re.search(rf"{file.name}.*docs/recovery.md", node.log.read_text())


def test_a_single_node_starts_with_zeros_in_place_of_a_lost_blob_file(start_cluster):
    """This is the way out that recovery.md gives."""
    node, _ = stopped_with_files(start_cluster(1))
    for file in node.data.glob("rocksdb/*.blob"):
        file.write_bytes(bytes(file.stat().st_size))
    assert ask(lead(node.start()).port, "GET", "k150") == ("-", b"ERR storage failure")
    assert ask(node.port, "DEL", *(f"k{number}" for number in range(300))) == (":", 300)
    done(node.seshat("backup", node.data.with_name("backup")))


@pytest.mark.parametrize("reader", READERS)
def test_a_replica_with_damage_gives_way_whoever_finds_it(start_cluster, reader):
    (size_bytes, read), cluster = READERS[reader], start_cluster(3)
    node, values = stopped_with_files(cluster, size_bytes)
    flip_a_bit(node, values["k150"])
    read(lead(node.start()))
    assert node.process.wait(30) == 1
    assert "group 1 could not be read: Corruption" in node.log.read_text()
    assert ask(cluster.await_writer().port, "GET", "k150") == ("$", values["k150"])


def test_a_replica_gives_way_if_a_snapshot_finds_its_damage(start_cluster):
    cluster = start_cluster(3, "--raft.snapshot_interval_bytes=1000000")
    node, values = stopped_with_files(cluster)
    flip_a_bit(node, values["k150"])
    lead(node.start())
    assert eventually(lambda: "first_index:1\r" not in ask(node.port, "INFO", "raft")[1].decode().split("raft_group_1_", 1)[1])
    cluster.join(4)
    assert node.process.wait(30) == 1
    assert "group 1 could not be read: Corruption" in node.log.read_text()
    assert eventually(lambda: cluster.await_writer().seshat("members").stdout.count(" active ") == 4, 60, 0.1)


def test_a_replica_with_damage_stays_while_its_group_needs_it_but_does_not_lead(start_cluster):
    cluster = start_cluster(3, "--client.mode=standalone")
    node, values = stopped_with_files(cluster)
    flip_a_bit(node, values["k150"])
    lead(node.start())
    lost = next(other for other in cluster.running() if other is not node)
    log_size = len(node.log.read_text())
    lost.kill()
    assert eventually(lambda: "peer is down" in node.log.read_text()[log_size:])
    assert ask(node.port, "GET", "k150") == ("-", b"ERR storage failure")
    assert eventually(lambda: "this node stops if the others can go on" in node.log.read_text())
    assert eventually(lambda: ask(node.port, "GET", "k150") == ("$", values["k150"])), "the other node leads, and reads it"
    assert ask(node.port, "SET", "key", 1) == ("+", b"OK")
    lost.start()
    assert node.process.wait(30) == 1


@pytest.mark.nightly
def test_a_replica_with_damage_stays_while_the_others_do_not_reach_each_other(start_cluster):
    cluster = start_cluster(3, "--client.mode=standalone")
    node, values = stopped_with_files(cluster)
    flip_a_bit(node, values["k150"])
    for own, other in (2, 3), (3, 2):
        cluster.nodes[own].stop(signal.SIGTERM)
        cluster.nodes[own].command.append(f"--cluster.dial={other}=127.0.0.1:{free_port()}")
        cluster.nodes[own].start()
    assert ask(lead(node.start()).port, "GET", "k150") == ("-", b"ERR storage failure")
    with pytest.raises(subprocess.TimeoutExpired):  # Nothing shows that a node has decided to stay.
        node.process.wait(6)
    assert ask(cluster.await_writer().port, "SET", "key", 1) == ("+", b"OK")


@pytest.mark.nightly
def test_a_single_node_whose_damaged_key_was_deleted_can_get_peers(start_cluster):
    cluster = start_cluster(1)
    node, values = stopped_with_files(cluster)
    flip_a_bit(node, values["k150"])
    assert ask(lead(node.start()).port, "GET", "k150") == ("-", b"ERR storage failure")
    assert ask(node.port, "DEL", "k150") == (":", 1)
    for number in 2, 3:
        cluster.join(number)
    assert eventually(lambda: node.seshat("members").stdout.count(" active ") == 3, 60, 0.1)
    with pytest.raises(subprocess.TimeoutExpired):
        node.process.wait(5)


@pytest.mark.nightly
def test_two_damaged_replicas_do_not_leave_the_group_to_each_other(start_cluster):
    cluster = start_cluster(3)
    first, values = stopped_with_files(cluster)
    second = lead(cluster.nodes[2])
    ask(second.port, "SESHAT.COMPACT")
    second.stop(signal.SIGTERM)
    for node in first, second:
        flip_a_bit(node, values["k150"])
        node.start()
    await_writer([first, second, cluster.nodes[3]])
    cluster.nodes[3].kill()
    for node in first, second:
        assert ask(lead(node).port, "GET", "k150") == ("-", b"ERR storage failure")
    lead(cluster.nodes[3].start())
    with pytest.raises(subprocess.TimeoutExpired):  # Nothing shows that a node has decided to stay.
        first.process.wait(5)
    assert second.runs() and ask(cluster.await_writer().port, "SET", "key", 1) == ("+", b"OK")


@pytest.mark.parametrize("reader", READERS)
def test_a_single_node_reports_damage_and_serves_its_other_keys(start_cluster, reader):
    size_bytes, read = READERS[reader]
    node, values = stopped_with_files(start_cluster(1), size_bytes)
    flip_a_bit(node, values["k150"])
    for start in 1, 2:
        read(lead(node.start()))
        assert eventually(lambda start=start: node.log.read_text().count("some data is damaged") >= start)
        assert eventually(lambda: count(node, "damaged_reads") > 0)
        assert ask(node.port, "GET", "k299") == ("$", values["k299"]) and ask(node.port, "SET", "new", start) == ("+", b"OK")
        assert node.stop(signal.SIGTERM) == 0


def test_a_single_node_goes_on_after_rocksdb_has_met_damage_in_its_log(start_cluster):
    node, values = stopped_with_files(start_cluster(1))
    lead(node.start())
    for _ in range(150):  # so that a start does not load the entries before these
        assert ask(node.port, "SET", "large", "x" * 60_000) == ("+", b"OK")
    ask(node.port, "SESHAT.COMPACT")
    assert node.stop(signal.SIGTERM) == 0
    flip_a_bit(node, values["k150"], in_log=True)
    lead(node.start())
    # The end of a read's snapshot makes RocksDB rewrite the oldest tables of the log.
    assert eventually(lambda: ask(node.port, "GET", "k150") == ("$", values["k150"]) and count(node, "damaged_reads") > 0)
    assert eventually(lambda: "some data is damaged" in node.log.read_text())
    assert ask(node.port, "SET", "new", 1) == ("+", b"OK") and node.stop(signal.SIGTERM) == 0


def test_the_only_replica_of_a_shard_stays_although_the_cluster_has_other_nodes(start_cluster):
    cluster = start_cluster(3, "--shards=3", "--cluster.replication_factor=1")
    assert eventually(lambda: all(map(is_ready, cluster.running())), 60, 0.05)
    node, values = stopped_with_files(cluster)
    for file in node.data.glob("rocksdb/*.blob"):
        file.write_bytes(bytes(file.stat().st_size))
    node.start()
    assert eventually(lambda: any(ask(node.port, "GET", key) == ("-", b"ERR storage failure") for key in values), 60)
    assert eventually(lambda: "some data is damaged" in node.log.read_text()) and node.runs()


def test_a_blob_file_that_vanishes_later_is_damage(start_cluster):
    node, _ = stopped_with_files(start_cluster(3))
    lead(node.start())
    for file in node.data.glob("rocksdb/*.blob"):
        file.unlink()
    ask(node.port, "GET", "k150")
    assert node.process.wait(30) == 1 and ".blob: No such file" in node.log.read_text()


@pytest.fixture
def failing_leader(start_cluster, folder, cleanup):
    """A leader that can't read its blob files while `folder` has the file "fails", and its values."""
    node, values = stopped_with_files(start_cluster(3))
    variables = {**os.environ, "LD_PRELOAD": str(SHIM), "SESHAT_READ_FAILS_IF": str(folder / "fails")}
    node.process = cleanup.enter_context(Process(node.command, node.log, env=variables)).process
    lead(node)
    (folder / "fails").touch()
    return node, values


@pytest.mark.parametrize("command", [("GET", "k150"), ("APPEND", "k150", "")])
def test_a_read_error_that_passes_ends_no_node(failing_leader, folder, command):
    node, values = failing_leader
    with concurrent.futures.ThreadPoolExecutor() as pool:
        reply = pool.submit(ask, node.port, *command)
        assert eventually(lambda: "a read from the disk has failed" in node.log.read_text())
        (folder / "fails").unlink()
    assert reply.result() in (("$", values["k150"]), (":", IN_BLOB_FILE))
    assert eventually(lambda: count(node, "disk_read_errors") > 0) and count(node, "damaged_reads") == 0 and is_ready(node)


@pytest.mark.nightly
def test_a_read_error_that_stays_is_damage(failing_leader):
    node, _ = failing_leader
    ask(node.port, "GET", "k150")
    assert node.process.wait(30) == 1 and "Input/output error" in node.log.read_text().split("could not be read")[1]

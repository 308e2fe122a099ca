"""Backups and recoveries of clusters without SQL."""

import os
import re
import shutil
import signal

import pytest
from backups import check_restore, client, done, refused, seshat
from nodes import HOST, SESHAT, Node, Process, ask, await_writer
from resp import plain
from waiting import eventually


@pytest.mark.nightly
def test_the_largest_values_of_applications_are_restored(start_cluster):
    cluster = start_cluster(1, "--applications", "--limits.max_request_size_bytes=12000000", "--limits.max_value_size_bytes=9000000")
    cluster.await_newest_version()
    check_restore(cluster.await_writer().port, "--applications")


def test_a_restore_warns_if_the_newest_backup_has_a_date_in_the_future(start_cluster, folder):
    done(start_cluster(1).await_writer().seshat("backup", "--every", "1h", "--once", folder / "all"))
    [file] = (folder / "all").glob("*.backup")
    file = file.rename(file.with_stem(f"{file.stem}-from-seshat-prod"))  # the date is only at the start of the name
    on_time = seshat("restore", folder / "all", "--data-dir", folder / "first")
    assert done(on_time) and "future" not in on_time.stderr
    shutil.copy(file, file.with_name(file.name.replace("seshat-20", "seshat-21")))
    ahead = seshat("restore", folder / "all", "--data-dir", folder / "second")
    assert done(ahead) and re.search("seshat-21.* has a date in the future", ahead.stderr)


def test_a_sparse_string_stays_sparse(start_cluster, folder):
    source, target = (cluster.await_newest_version() or cluster.await_writer() for cluster in [start_cluster(1, "--applications") for _ in range(2)])
    with client(source.port) as call:
        for i in range(40):
            call("SETBIT", f"high{i}", 128_000_000, 1)
            call("SETBIT", "many", i * 1_000_003, 1)
        call("SETBIT", "many", 50_000_000, 0)
        call("PEXPIREAT", "many", 2**50)
        call("SET", "short", "value")
        call("RESTORE", "late", 2**63 - 1, call("DUMP", "short")[1])
    done(source.seshat("backup", folder / "file"))
    assert (folder / "file").stat().st_size < 2000
    done(seshat("restore", folder / "file", "--into", f"{HOST}:{target.port}"))
    for words in ("GET many", "PEXPIRETIME many", "BITPOS high7 1", "PEXPIRETIME late"):
        assert ask(target.port, *words.split()) == ask(source.port, *words.split())
    assert sum(file.stat().st_size for file in target.data.rglob("*")) < 5_000_000


def test_a_restricted_default_user_stays_restricted(start_cluster, folder):
    node, restored = start_cluster(1).await_writer(), Node(1, folder)
    ask(node.port, "SET", "key", "value")
    ask(node.port, "ACL", "SETUSER", "ops", "on", ">secret", "~*", "+seshat.backup", "+get")
    ask(node.port, "ACL", "SETUSER", "default", "off", "-@all")
    done(node.seshat("backup", "--every", "1h", "--once", folder / "all", "--user", "ops", SESHAT_CLIENT_REQUIREPASS="secret"))
    assert "restored 1 keys, 2 users" in done(seshat("restore", folder / "all", "--data-dir", restored.data))
    with restored:
        assert eventually(lambda: ask(restored.port, "AUTH", "ops", "secret") == ("+", b"OK"))
        assert ask(restored.port, "GET", "key")[1].startswith(b"NOAUTH")


def test_users_may_be_created_again_as_after_a_restore_of_1_0(start_cluster):
    cluster = start_cluster(1)
    cluster.await_newest_version()
    with client(cluster.await_writer().port) as call:
        first, second = (call("ACL", "SETUSER", "ann", "(~a +get)", "(~b +set)") and plain(call("ACL", "LIST")) for _ in range(2))
    assert first == second and first[0].count("(") == 2


def test_a_backup_without_its_users_fails(start_cluster, folder):
    node = start_cluster(1).await_writer()
    ask(node.port, "ACL", "SETUSER", "default", "-seshat.backup", "+seshat.backup|begin", "+seshat.backup|read")
    assert "users can't be copied" in refused(node.seshat("backup", folder / "file"))


def test_rotation_deletes_backups_of_1_0_only_if_they_are_its_own(start_cluster, folder):
    lost, new = (cluster.await_newest_version() or cluster.await_writer() for cluster in [start_cluster(1), start_cluster(1)])
    files = [folder / f"seshat-2020-01-0{day}T000000Z.backup" for day in (1, 2)]
    for node, file in zip((lost, new), files):
        done(node.seshat("backup", file))
    done(new.seshat("backup", "--every", "1h", "--keep", 1, "--once", folder))
    assert [file.exists() for file in files] == [True, False]


def test_a_wrong_destination_is_refused(start_cluster, folder):
    address = f"{HOST}:{start_cluster(1).await_writer().port}"
    for words in (["s3://bucket/file"], ["--every", "1h", "s3://bucket/kv"]):
        assert "needs the program rclone" in refused(seshat("backup", *words, "--addr", address, cwd=folder, env={"PATH": str(folder)}))
    assert "a URL must begin with" in refused(seshat("backup", "ftp://host/file", "--addr", address, cwd=folder))
    assert "would be a local file" in refused(seshat("backup", "remote:file", "--addr", address, cwd=folder))
    assert os.listdir(folder) == []
    (folder / "seshat.toml").write_text("[node]")
    assert "is not a backup" in refused(seshat("backup", "seshat.toml", "--addr", address, cwd=folder))
    for _ in range(2):
        done(seshat("backup", "at-12:30", "--addr", address, cwd=folder))


@pytest.mark.waits
@pytest.mark.skipif(not shutil.which("rclone"), reason="rclone is not installed")
def test_regular_backups_to_a_url_survive_their_node(start_cluster, folder, monkeypatch):
    monkeypatch.setenv("RCLONE_CONFIG_FAR_TYPE", "local")
    cluster, url = start_cluster(3), f"rclone://far/{folder}"
    cluster.await_newest_version()
    first, foreign = cluster.await_writer(), folder / "seshat-2020-01-01T000000Z-00000000.backup"
    foreign.touch()
    assert "last backup" not in done(first.seshat("status"))
    with Process([SESHAT, "backup", "--every", "2s", "--keep", 1, url, "--addr", f"{HOST}:{first.port}"], folder / "log") as schedule:
        assert eventually(lambda: ": 0 keys" in schedule.log.read_text(), 60)
        ask(first.port, "SET", "key", "value")
        first.kill()
        assert eventually(lambda: re.search(": 1 keys.*\ndeleted", schedule.log.read_text()), 60)
    assert "last backup: " in done(cluster.await_writer().seshat("status"))
    assert "backups of several clusters" in refused(seshat("backup", "verify", url))
    foreign.unlink()
    assert ": 1 keys" in done(seshat("backup", "verify", url))


def test_a_schedule_says_that_its_user_may_not_list_the_other_nodes(start_cluster, folder):
    node = start_cluster(1, "--applications").await_writer()
    ask(node.port, "ACL", "SETUSER", "default", "-@all", "+seshat.backup")
    with Process([SESHAT, "backup", "--every", "1h", folder, "--addr", f"{HOST}:{node.port}"], folder / "log") as schedule:
        assert eventually(lambda: re.search(r"grant \+sentinel\n.*: 0 keys", schedule.log.read_text(), re.DOTALL), 60)


def test_the_log_says_who_has_changed_what(start_cluster):
    node = start_cluster(1).await_writer()
    with client(node.port) as call:
        call("ACL", "SETUSER", "ann", "on", ">hunter2", "~*", "+@all")
        call("AUTH", "ann", "hunter2")
        for words in (["MULTI"], ["FLUSHDB"], ["EXEC"], ["EVAL", "redis.call('FLUSHALL')", 0], ["ACL", "DELUSER", "bob"]):
            call(*words)
        ask(node.port, "SESHAT.LEAVE", 7)
        call("CONFIG", "SET", "requirepass", "hunter2")
    node.stop(signal.SIGTERM)
    found = re.findall(rf"a client requests (\S+) node=1 user=(\w+) client={HOST}:\d+", node.log.read_text())
    assert found == [("acl|setuser", "default"), ("flushdb", "ann"), ("flushall", "ann"), ("acl|deluser", "ann"),
                     ("seshat.leave", "default"), ("config|set", "ann")]  # fmt: skip
    assert "hunter2" not in node.log.read_text()


@pytest.mark.waits
def test_a_survivor_keeps_its_keys_after_a_move(start_cluster):
    """The simulator tries all other moments (tests/sim/lost_majority.hpp)."""
    cluster = start_cluster(3, "--shards=2")
    cluster.await_newest_version()
    survivor = [cluster.await_writer(tag) for tag in ("{a}", "{b}")][-1]
    with client(survivor.port) as call:
        call("MSET", *range(2000))
    done(survivor.seshat("reshard", 3))
    for node in cluster.nodes.values():
        node.kill()
    assert "LOST" not in done(seshat("recover", "--data-dir", survivor.data, "--yes"))
    done(await_writer([survivor.start()]).seshat("reshard", 1))
    with client(survivor.port) as call:
        assert plain(call("MGET", *range(0, 2000, 2))) == [str(number) for number in range(1, 2000, 2)]


@pytest.mark.waits
def test_a_survivor_without_some_shards_needs_force(start_cluster):
    cluster = start_cluster(4, "--shards=4")
    cluster.await_newest_version()
    survivor = cluster.nodes[4]
    assert eventually(lambda: len(re.findall(r" \d,\d,\d ", survivor.seshat("shards").stdout)) == 4, 60, pause_s=0.1)
    assert eventually(lambda: "deleted its replica" in survivor.log.read_text(), 60)
    for node in cluster.nodes.values():
        node.kill()
    recover = ["recover", "--data-dir", survivor.data, "--yes"]
    assert re.search(r"LOST: all keys of slots \d.*nothing was changed", refused(seshat(*recover)), re.DOTALL)
    done(seshat(*recover, "--force"))
    with client(await_writer([survivor.start()]).port) as call:
        assert plain(call("MSET", *range(200))) == "OK"

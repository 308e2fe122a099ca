"""The drill: regular backups go to S3 while a node dies. Then all nodes are lost, and docs/recovery.md brings everything back.

--mb is the size of the keys (default: 2000), and SQL has half of it. It needs 15 times that in TMPDIR.
"""

import contextlib
import itertools
import json
import os
import shlex
import subprocess
import threading
import time
from pathlib import Path

import psycopg2
import pytest
from backups import client, done, refused, seshat
from nodes import HOST, SESHAT, Process
from ports import free_port
from programs import from_conda
from resp import OK, Connection

from ..readme.pages import Page
from ..sql.cluster import Cluster, require
from ..sql.restores_test import await_archive
from .large_test import Values

RUNBOOK = Page((Path(__file__).resolve().parents[2] / "docs/recovery.md").read_text())
URL, SHARDS = "s3://drill/kv", 4
SHOP = {"user": "shop", "dbname": "shop", "password": "of-shop"}
DIGEST = "SELECT count(*), sum(hashtext(id || md5(body))) FROM bulk"


@pytest.fixture
def s3(folder, cleanup, monkeypatch):
    weed = from_conda("seaweedfs", "weed") or pytest.skip("there is no SeaweedFS: install micromamba")
    user = {"name": "drill", "credentials": [{"accessKey": "drill", "secretKey": "for-tests"}], "actions": ["Admin"]}
    (folder / "s3.json").write_text(json.dumps({"identities": [user]}))
    ports = {f"{part}.port{kind}": free_port() for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")}
    cleanup.enter_context(Process([weed, "server", f"-dir={folder}", f"-ip={HOST}", f"-ip.bind={HOST}", "-s3", "-s3.config=s3.json",
                                   "-volume.max=500", "-master.volumeSizeLimitMB=1000", "-master.telemetry=false", "-s3.port.iceberg=0",
                                   *(f"-{name}={port}" for name, port in ports.items())], folder / "s3.log", cwd=folder))  # fmt: skip
    monkeypatch.delenv("AWS_CA_BUNDLE", raising=False)  # rclone 1.60 fails with it, and this server has no TLS
    for name, value in {"AWS_ACCESS_KEY_ID": "drill", "AWS_SECRET_ACCESS_KEY": "for-tests", "TMPDIR": str(folder),
                        "RCLONE_S3_ENDPOINT": f"http://{HOST}:{ports['s3.port']}"}.items():  # fmt: skip
        monkeypatch.setenv(name, value)
    require(lambda: subprocess.run(["rclone", "-q", "mkdir", ":s3,env_auth=true:drill"], check=False).returncode == 0, "S3 serves", 120)


class Orders(threading.Thread):
    """The load: each order is a row, and by at_commit a member of a set. `acknowledged`: their ids."""

    def __init__(self, nodes):
        super().__init__(daemon=True)
        self.nodes, self.stops, self.acknowledged = nodes, threading.Event(), []

    def run(self):
        ids, nodes = itertools.count(), itertools.cycle(self.nodes)
        while not self.stops.wait(0.05):
            with contextlib.suppress(psycopg2.Error), contextlib.closing(next(nodes).connect(**SHOP)) as connection:
                while not self.stops.wait(0.005):
                    id_ = next(ids)
                    connection.cursor().execute(f"INSERT INTO orders VALUES ({id_}); SELECT seshat.at_commit('SADD', 'orders', '{id_}')")
                    self.acknowledged.append(id_)


def fill(node, values, count):
    node.add_user("shop", "seshat_keys", password=SHOP["password"])
    node.sql("CREATE TABLE orders (id int PRIMARY KEY)", "CREATE TABLE bulk (id serial PRIMARY KEY, body bytea)", "CREATE EXTENSION pgcrypto",
             *["INSERT INTO bulk (body) SELECT gen_random_bytes(1000) FROM generate_series(1, 10000)"] * (count * values.size // 20_000_000), **SHOP)  # fmt: skip
    with client(node.port) as call:
        call("ACL", "SETUSER", "cart", "on", ">of-cart", "~cart:*", "+@read")
        call("ACL", "SETUSER", "default", "-flushall")
        call("FUNCTION", "LOAD", "#!lua name=kept\nredis.register_function('answer', function() return 42 end)")
    with contextlib.closing(Connection(node.port)) as connection:
        connection.call("SESHAT.FORWARD")
        for first in range(0, count, 50):
            assert connection.read_all(["SET", number, values.of(number)] for number in range(first, first + 50)) == b"+OK\r\n" * 50


def back_up_while_a_node_dies(cluster, orders, archive, folder):
    """Returns the orders that were acknowledged before the last backup began."""
    asked = cluster.primary()
    command = [SESHAT, "backup", "--every", "10s", "--keep", 1, URL, "--archive", archive, "--addr", f"{HOST}:{asked.port}"]
    with Process(command, folder / "backups.log") as schedule:
        count = lambda text: schedule.log.read_text().count(text)  # noqa: E731
        require(lambda: count("taken at") == 1, "the first backup is complete", 900)
        require(lambda: asked.superuser("SELECT FROM pg_stat_progress_basebackup"), "the second backup runs")
        before = list(orders.acknowledged)
        asked.lose_disk()
        require(lambda: count("taken at") == 2 and count("deleted") == 1, "another node has made a backup", 900)
    print(schedule.log.read_text())
    return before


def killed_and_repeated(start, node, has_begun, more=""):
    """Runs a command of the runbook."""
    where = {"BACKUP": URL, "DIR": node.data, "ID": node.id, "FILE": node.config}
    words = [where.get(word, word) for word in shlex.split(f"{RUNBOOK.take(start)} {more}")[1:]]
    with Process([SESHAT, *words], node.disk / "killed.log") as killed:
        require(lambda: killed.check() or has_begun(), f"`{start}` is under way", 600)
    began = time.monotonic()
    print(done(seshat(*words)).strip(), f"({time.monotonic() - began:.0f} s)")


def restore(cluster, archive, folder):
    first = cluster.nodes[0]
    killed_and_repeated("seshat backup verify", first, lambda: any(folder.glob("seshat-verify-*/data/restoring/sql/data/base")))
    killed_and_repeated("seshat restore BACKUP --data-dir DIR --id ID", first, (first.data / "restoring/node/rocksdb").exists,
                        RUNBOOK.quote("--archive ARCHIVE --until latest").replace("ARCHIVE", str(archive)))  # fmt: skip
    require(first.start().postmaster, "PostgreSQL starts")
    first.stop()
    first.start()
    cluster.primary()
    for node in (cluster.join(), cluster.join()):
        require(lambda node=node: node.count("state=cloning"), "the node copies the database", 600)
        node.stop()
        node.start()
    cluster.await_healthy(900)
    require(lambda: time.sleep(1) or first.seshat("shards").stdout.count(" 1,2,3 ") == SHARDS, "all shards have three replicas", 900)


@pytest.mark.long
@pytest.mark.alone
@pytest.mark.usefixtures("s3")
def test_drill(options, folder):
    values, archive = Values(20_000), folder / "archive"
    count = (options.mb or 2000) * 50
    # Three nodes and S3 share one disk, which can stall for seconds.
    settings = {"cluster.shards": SHARDS, "sql.archive_dir": str(archive), "storage.memory_mb": 512,
                "raft.election_timeout_min_ms": 2000, "raft.election_timeout_max_ms": 4000}  # fmt: skip
    with Cluster(3, settings) as old:
        fill(old.await_healthy(), values, count)
        digest, users, orders = old.primary().sql(DIGEST, **SHOP), old.primary().redis("ACL", "LIST"), Orders(old.nodes)
        orders.start()
        in_backup = back_up_while_a_node_dies(old, orders, archive, folder)
        orders.stops.set()
        orders.join()
        await_archive(old.primary(), archive)
    assert "rclone has failed" in refused(seshat("backup", "verify", URL, env={**os.environ, "AWS_SECRET_ACCESS_KEY": "wrong"}))
    with Cluster(1, settings, starts=False) as new:
        began = time.monotonic()
        restore(new, archive, folder)
        print(f"three nodes have all data after {time.monotonic() - began:.0f} s, with each step killed once")
        new.nodes[0].lose_disk()
        node = new.primary()
        assert node.sql(DIGEST, **SHOP) == digest
        assert {id_ for (id_,) in node.sql("TABLE orders", **SHOP)} >= set(orders.acknowledged)
        require(lambda: node.redis("DBSIZE") == count + 1, "all shards serve their keys")
        assert in_backup and {int(id_) for _, id_ in node.redis("SMEMBERS", "orders")} >= set(in_backup)
        assert (node.redis("ACL", "LIST"), node.redis("FCALL", "answer", 0)) == (users, 42)
        with client(node.port) as call:
            assert [number for number in range(count) if call("GET", number)[1] != values.of(number)] == []
            assert call("AUTH", "cart", "of-cart") == OK

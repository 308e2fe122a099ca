"""Compares SQL on three nodes with PostgreSQL's own synchronous replication to one of two standbys.

Both run on this machine, in alternating rounds; each figure is the median. `failover` needs the packages patroni,
etcd-server and python3-etcd for the comparison with Patroni. One comparison needs haproxy. `make deps` installs the rest.
"""

import contextlib
import json
import os
import re
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import psycopg2
from ports import free_port
from waiting import eventually

from ..sql.cluster import HOST, Cluster, children_of, postgres_dir, require, signal_all

BIN = postgres_dir()
HAPROXY = shutil.which("haproxy", path=os.environ["PATH"] + ":/usr/sbin")
AS_USER = {"user": "nobody", "group": 65534, "extra_groups": [], "cwd": "/"} if os.geteuid() == 0 else {}
QUIET = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}


@contextlib.contextmanager
def processes():
    """Yields a directory for PostgreSQL's user, and a function that starts a program until the end."""
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory, contextlib.ExitStack() as stack:
        if AS_USER:
            shutil.chown(directory, "nobody")

        def start(*command, ends_by=signal.SIGQUIT):
            process = stack.enter_context(subprocess.Popen(command, **QUIET, **AS_USER))
            stack.callback(process.send_signal, ends_by)
            return process

        yield Path(directory), start


def try_sql(address, statement):
    """The first value, or True; None after an error."""
    with contextlib.suppress(psycopg2.Error), contextlib.closing(psycopg2.connect(address, connect_timeout=5)) as connection:
        connection.autocommit = True
        cursor = connection.cursor()
        cursor.execute(statement)
        return cursor.fetchone()[0] if cursor.description else True
    return None


@contextlib.contextmanager
def own_replication():
    """With the settings that Seshat's servers have, too. Yields the address of the primary."""
    with processes() as (directory, start):
        port = free_port()
        address = f"host={HOST} port={port} user=app dbname=postgres"
        subprocess.run([BIN / "initdb", "-kU", "app", "--locale=C", "-E", "UTF8", directory / "0"], check=True, **QUIET, **AS_USER)
        settings = ["-k", directory, "-c", "wal_keep_size=512MB"]
        start(BIN / "postgres", "-D", directory / "0", "-p", str(port), *settings, "-c", "synchronous_standby_names=ANY 1 (*)")
        require(lambda: try_sql(address, "SELECT 1"), "PostgreSQL runs")
        for standby in "12":
            subprocess.run([BIN / "pg_basebackup", "-Rc", "fast", "-d", address, "-D", directory / standby], check=True, **AS_USER)
            start(BIN / "postgres", "-D", directory / standby, "-p", str(free_port()), *settings)
        require(lambda: try_sql(address, "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'") == 2, "two stream")
        yield address


@contextlib.contextmanager
def behind_haproxy(address):
    """Clients of Patroni reach its primary this way. Yields their address."""
    with processes() as (directory, start):
        server, port = re.search(r"port=(\d+)", address), free_port()
        (directory / "haproxy.cfg").write_text(
            "global\n maxconn 100\nlisten primary\n mode tcp\n timeout connect 5s\n timeout client 1h\n timeout server 1h\n"
            f" bind {HOST}:{port}\n server one {HOST}:{server[1]}\n")  # fmt: skip
        start(HAPROXY, "-f", directory / "haproxy.cfg", ends_by=signal.SIGTERM)
        address = address.replace(server[0], f"port={port}")
        require(lambda: try_sql(address, "SELECT 1"), "HAProxy runs")
        yield address


def address_of(node, replica=False):
    return f"host={HOST} port={node.replica_port if replica else node.sql_port} user=app dbname=app"


def pgbench(address, seconds, *flags):
    said = subprocess.run([BIN / "pgbench", "-nT", str(seconds), *flags, address], capture_output=True, text=True, check=True)
    return float(re.search(r"tps = ([\d.]+)", said.stdout)[1])


def load(address):
    """Seconds for a million rows with their index."""
    began = time.monotonic()
    subprocess.run([BIN / "pgbench", "-is", "10", address], check=True, **QUIET)
    return time.monotonic() - began


def sets_per_second(node, while_):
    def count():
        return int(re.search(rb"cmdstat_set:calls=(\d+)", node.redis("INFO", "commandstats") + b"cmdstat_set:calls=0")[1])

    with subprocess.Popen(["redis-benchmark", "-p", str(node.port), "-t", "set", "-r", "100000", "-l", "-n", "1000000"], **QUIET) as sets:
        before, began = require(count, "SETs begin"), time.monotonic()
        while_()
        rate = (count() - before) / (time.monotonic() - began)
        sets.kill()
    return rate


def lag_p99_ms(primary, replica, samples=200):
    with contextlib.closing(primary.connect()) as writer, contextlib.closing(replica.connect(replica=True)) as reader:
        writes, reads, lags = writer.cursor(), reader.cursor(), []
        writes.execute("CREATE TABLE lag (n int)")
        for n in range(samples + 1):
            writes.execute(f"INSERT INTO lag VALUES ({n})")
            began = time.monotonic()
            eventually(lambda: reads.execute("SELECT to_regclass('lag')") or reads.fetchone()[0])
            eventually(lambda n=n: reads.execute(f"SELECT FROM lag WHERE n = {n}") or reads.rowcount)
            lags.append(1000 * (time.monotonic() - began))
    return sorted(lags[1:])[samples * 99 // 100 - 1]


def compare(name, rounds, measure_ours, measure_other, unit, must=None):
    pairs = [(measure_ours(), measure_other()) for _ in range(rounds)]
    ours, other = (statistics.median(values) for values in zip(*pairs))
    print(f"{name:44}{ours / other:6.2f}x   {ours:.4g} and {other:.4g} {unit}" + (f"; must: {must}x" if must else ""), flush=True)


def speed(rounds, seconds):
    with Cluster(3) as cluster, own_replication() as own:
        primary = cluster.await_healthy()
        ours, follower = address_of(primary), cluster.replicas()[0]
        primary.seshat("transfer-leader", primary.id)  # for the keys, too
        compare("time to load a million rows / own", rounds, lambda: load(ours), lambda: load(own), "s")
        for clients in ("16", "1"):
            flags = seconds, "-Nc", clients
            compare(f"pgbench -N -c {clients} / own", rounds, lambda f=flags: pgbench(ours, *f), lambda f=flags: pgbench(own, *f), "a second")
        if HAPROXY:
            with behind_haproxy(own) as proxied:
                compare("pgbench -N -c 16 / own behind HAProxy", rounds, lambda: pgbench(ours, seconds, "-Nc", "16"),
                        lambda: pgbench(proxied, seconds, "-Nc", "16"), "a second", 0.95)  # fmt: skip
        else:
            print("left out: the comparison behind HAProxy: apt-get install haproxy")
        compare("pgbench -S -c 1, a follower / the leader", rounds, lambda: pgbench(address_of(follower), seconds, "-S"),
                lambda: pgbench(ours, seconds, "-S"), "a second", 0.55)  # fmt: skip
        reads = seconds, "-Sc", "8"
        direct = f"host={primary.data / 'sql'} user=seshat_admin dbname=app options=-csearch_path=public"
        for name, address in (("the leader", ours), ("a follower", address_of(follower))):
            compare(f"SELECT by key through {name} / direct", rounds, lambda a=address: pgbench(a, *reads), lambda: pgbench(direct, *reads), "a second")
        compare("SET during that load / without", rounds, lambda: sets_per_second(primary, lambda: load(ours)),
                lambda: sets_per_second(primary, lambda: time.sleep(seconds)), "a second")  # fmt: skip
        print(f"{'lag of a replica, p99':44}{lag_p99_ms(primary, follower):6.0f} ms")
        print(f"{'changes of the primary':44}{primary.status()[primary.id]['timeline'] - 1:6}")


def seconds_to_commit(kill, addresses):
    began = time.monotonic()
    kill()
    assert eventually(lambda: any(try_sql(address, "CREATE TEMP TABLE t (); SELECT 1") for address in addresses), 120)
    return time.monotonic() - began


def patroni_failover():
    """Its default settings. The node dies: Patroni and its server."""
    with processes() as (directory, start):
        etcd, peers, nodes = f"{HOST}:{free_port()}", f"http://{HOST}:{free_port()}", {}
        start("etcd", "--enable-v2", "--data-dir", directory / "etcd", "--listen-client-urls", f"http://{etcd}", "--advertise-client-urls",
              f"http://{etcd}", "--listen-peer-urls", peers, ends_by=signal.SIGKILL)  # fmt: skip
        for name in "abc":
            api, port = f"{HOST}:{free_port()}", free_port()
            (directory / f"{name}.yml").write_text(json.dumps({
                "scope": "bench", "name": name, "etcd": {"host": etcd}, "restapi": {"listen": api, "connect_address": api},
                "bootstrap": {"dcs": {}, "initdb": [{"auth": "trust"}, {"locale": "C"}]},
                "postgresql": {"listen": f"{HOST}:{port}", "connect_address": f"{HOST}:{port}", "data_dir": str(directory / name),
                               "bin_dir": str(BIN), "pgpass": str(directory / f"{name}.pass"),
                               "parameters": {"unix_socket_directories": str(directory)},
                               "authentication": {"superuser": {"username": "app"}, "replication": {"username": "copy"}}}}))  # fmt: skip
            process = start("patroni", directory / f"{name}.yml", ends_by=signal.SIGTERM)
            nodes[f"host={HOST} port={port} user=app dbname=postgres"] = (process, directory / name)
        streams = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming' AND application_name != 'pg_basebackup'"
        leader = require(lambda: next((address for address in nodes if try_sql(address, streams) == 2), None), "Patroni is ready", 120)
        process, data = nodes.pop(leader)
        server = int((data / "postmaster.pid").read_text().partition("\n")[0])
        return seconds_to_commit(lambda: signal_all([process.pid, server, *children_of(server)], signal.SIGKILL), nodes)


def failover(rounds):
    with Cluster(3) as cluster:
        times = []
        for _ in range(3 * rounds):
            primary = cluster.await_healthy()
            times.append(seconds_to_commit(primary.stop, [address_of(cluster.replicas()[0])]))
            primary.start()
    print(f"{'kill -9 until the next commit':44}{statistics.median(times):6.2f} s   longest of {len(times)}: {max(times):.2f} s", flush=True)
    if shutil.which("patroni") and shutil.which("etcd"):
        print(f"{'the same with Patroni, once':44}{patroni_failover():6.2f} s")


def main(parser):
    parser.add_argument("--only", choices=["speed", "failover"])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=5, help="of each run of pgbench")
    options = parser.parse_args()
    if options.rounds < 1 or options.seconds < 1:
        parser.error("--rounds and --seconds must be at least 1")
    if not BIN:
        sys.exit("PostgreSQL is not installed: run scripts/deps.sh")
    if options.only != "failover":
        speed(options.rounds, options.seconds)
    if options.only != "speed":
        failover(options.rounds)

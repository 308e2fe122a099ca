"""Nodes of Seshat with PostgreSQL on this machine, for the tests and measurements of SQL."""

import contextlib
import functools
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import tempfile
import time
import urllib.request
from pathlib import Path

import nodes
import psycopg2
import pytest
from limits import can_mount
from nodes import HOST, SESHAT
from ports import free_port
from resp import Connection
from waiting import eventually

if "SESHAT_PG_BIN" in os.environ:  # the programs of another PostgreSQL
    os.environ["PATH"] = os.environ["SESHAT_PG_BIN"] + os.pathsep + os.environ["PATH"]

ADMIN = {"user": "postgres", "dbname": "postgres", "password": "for-tests"}
WITH_ADMIN = {"sql.admin_password": ADMIN["password"]}


@functools.cache
def postgres_dir():
    """The directory with the programs of PostgreSQL, as `seshat doctor` finds it; None: there is none."""
    with tempfile.TemporaryDirectory() as empty:
        said = subprocess.run([SESHAT, "doctor", "--sql.enabled", "true", "--data-dir", empty], capture_output=True,
                              text=True, check=False).stdout  # fmt: skip
    found = re.search(r"^checked +PostgreSQL \S+ in (.*)$", said, re.MULTILINE)
    return Path(found[1]) if found else None


def require(condition, what, limit_s=60):
    """Waits for the condition, and returns its result."""
    result = eventually(lambda: condition() or time.sleep(0.03), limit_s)  # most conditions keep a node busy
    if not result:
        raise AssertionError(f"after {limit_s} s, it is not true that {what}")
    return result


def children_of(pid):
    children = []
    for process in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError):  # it has just ended
            if int(Path(f"/proc/{process}/stat").read_bytes().rpartition(b")")[2].split()[1]) == pid:
                children.append(int(process))
    return children


@contextlib.contextmanager
def paused(pids):
    signal_all(pids, signal.SIGSTOP)
    try:
        yield
    finally:
        signal_all(pids, signal.SIGCONT)


def signal_all(pids, number):
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)


class Node(nodes.Node):
    """Its settings are in a file, so that SIGHUP can change them."""

    def __init__(self, number, directory, settings):
        super().__init__(number, directory, data=f"{number}/data")
        self.settings, self.sql_port, self.replica_port = dict(settings), free_port(), free_port()
        self.disk, self.config = self.data.parent, directory / f"{number}.toml"
        self.disk.mkdir()
        self.command = [SESHAT, "--config", self.config]

    def write_config(self, **tables):
        settings = {**self.own_settings(), "sql.enabled": True, "sql.addr": f"{HOST}:{self.sql_port}",
                    "sql.replica_addr": f"{HOST}:{self.replica_port}", **self.settings}  # fmt: skip
        lines = [f"{key} = {json.dumps(value)}" for key, value in settings.items()]
        self.config.write_text("\n".join(lines + [f"cluster.{key} = {text}" for key, text in tables.items() if text]) + "\n")

    def postmaster(self):
        """The pid of its PostgreSQL; None: none runs."""
        with contextlib.suppress(OSError, ValueError):
            pid = int((self.data / "sql/data/postmaster.pid").read_text().partition("\n")[0])
            return pid if self.runs() and pid in children_of(self.process.pid) else None
        return None

    def servers(self):
        """The pids of all processes of its PostgreSQL."""
        server = self.postmaster()
        return [server, *children_of(server)] if server else []

    @contextlib.contextmanager
    def stalled_disk(self):
        assert os.path.ismount(self.disk)
        subprocess.run(["fsfreeze", "--freeze", self.disk], check=True)
        try:
            yield
        finally:
            subprocess.run(["fsfreeze", "--unfreeze", self.disk], check=True)

    def fill_disk(self, left_mb):
        """Until a user other than root has only this much. Returns the file."""
        with open(self.disk / "filler", "ab") as filler, contextlib.suppress(OSError):
            os.posix_fallocate(filler.fileno(), filler.tell(), shutil.disk_usage(self.disk).free - (left_mb << 20))
        return self.disk / "filler"

    def lose_disk(self):
        servers = self.servers()
        self.stop()
        signal_all(servers, signal.SIGKILL)
        require(lambda: shutil.rmtree(self.data, ignore_errors=True) or not self.data.exists(), "its files are gone")

    def count(self, text):
        """In its log."""
        return self.log.read_text(errors="replace").count(text)

    def superuser(self, statement, dbname="postgres"):
        with contextlib.closing(psycopg2.connect(host=self.data / "sql", port=5432, user="seshat_admin", dbname=dbname)) as connection:
            connection.autocommit = True
            cursor = connection.cursor()
            cursor.execute("SET search_path = public, extensions")
            cursor.execute(statement)
            return cursor.fetchall() if cursor.description is not None else None

    def add_user(self, name, *roles, password=ADMIN["password"]):
        """Creates a user with a private database of the same name. Returns how to log in."""
        self.superuser(f"CREATE USER {name} CREATEDB PASSWORD '{password}' " + (f"IN ROLE {', '.join(roles)}" if roles else ""))
        self.superuser(f"CREATE DATABASE {name} OWNER {name}")
        self.superuser(f"REVOKE CONNECT ON DATABASE {name} FROM PUBLIC")
        return {"user": name, "dbname": name, "password": password}

    def postgres_log(self):
        return "".join(file.read_text(errors="replace") for file in sorted(self.data.glob("sql/postgresql.log*"), reverse=True))

    def connect(self, replica=False, **parameters):
        parameters = {"user": "app", "dbname": "app", "connect_timeout": 5, **parameters}
        connection = psycopg2.connect(host=HOST, port=self.replica_port if replica else self.sql_port, **parameters)
        connection.autocommit = True
        return connection

    def sql(self, *statements, **parameters):
        """The rows of the last statement."""
        with contextlib.closing(self.connect(**parameters)) as connection, connection.cursor() as cursor:
            for statement in statements:
                cursor.execute(statement)
            return cursor.fetchall() if cursor.description is not None else None

    def run_tool(self, program, *arguments, user="postgres"):
        """Runs a program of PostgreSQL against this node."""
        variables = {"PGHOST": HOST, "PGPORT": str(self.sql_port), "PGUSER": user, "PGPASSWORD": ADMIN["password"]}
        return subprocess.run([postgres_dir() / program, *arguments], env=variables, capture_output=True, text=True, check=False, timeout=120)

    def try_sql(self, *statements, **parameters):
        """The same, but None after an error."""
        with contextlib.suppress(psycopg2.Error):
            return self.sql(*statements, **parameters)
        return None

    def redis(self, *command):
        with contextlib.closing(Connection(self.port)) as connection:
            connection.call("SESHAT.FORWARD")
            return connection.call(*command)[1]

    def status(self):
        """By node: what `seshat sql status` says. Empty: this node does not answer."""
        with contextlib.suppress(OSError), contextlib.closing(Connection(self.port, 3)) as connection:
            kind, rows = connection.call("SESHAT.SQL", "STATUS")
            text = lambda value: value.decode() if isinstance(value, bytes) else value  # noqa: E731
            rows = [{text(name[1]): text(value[1]) for name, value in row[1]} for row in rows] if kind == "*" else []
            return {row["node"]: row for row in rows}
        return {}

    def page(self, path):
        """Empty after an error."""
        with contextlib.suppress(OSError), urllib.request.urlopen(f"http://{HOST}:{self.http_port}{path}", timeout=10) as answer:
            return answer.read().decode()
        return ""

    def own(self, field):
        return self.status().get(self.id, {}).get(field, "")


class Cluster:
    """Use it with `with`. `each`: more settings, by node. `disk_mb`: each node gets a disk of its own, which needs root."""

    def __init__(self, founders=3, settings=None, each=None, disk_mb=0, starts=True):
        if disk_mb and not can_mount():
            pytest.skip("it needs root and loop devices")
        self._directory = tempfile.TemporaryDirectory(prefix="seshat-sql-")
        self.directory, self._settings, self._mounted = Path(self._directory.name), settings or {}, []
        self.nodes = [Node(number, self.directory, {**self._settings, **(each or {}).get(number, {})})
                      for number in range(1, founders + 1)]  # fmt: skip
        members = ", ".join(f'{{id = {node.id}, addr = "{HOST}:{node.peer_port}"}}' for node in self.nodes)
        self._founders = {node: f"[{members}]" for node in self.nodes if founders > 1}
        self._nowhere = socket.socket()  # refuses connections
        self._nowhere.bind((HOST, 0))
        for node in self.nodes if disk_mb else []:
            image = self.directory / f"{node.id}.disk"
            subprocess.run(["mkfs.ext4", "-q", "-E", "lazy_journal_init", image, f"{disk_mb}m"], check=True, stdout=subprocess.DEVNULL)
            subprocess.run(["mount", "-o", "loop", image, node.disk], check=True)
            self._mounted.append(node.disk)
        self.write_configs()
        for node in self.nodes if starts else []:
            node.start()

    def __enter__(self):
        return self

    def __exit__(self, error, *_):
        servers = [node.postmaster() for node in self.nodes]
        for node in filter(Node.runs, self.nodes):
            node.stop()
        for pid in filter(None, servers):  # they end with their nodes
            eventually(lambda pid=pid: not children_of(pid), 10)
        for log in sorted([*self.directory.glob("*.log"), *self.directory.glob("*/data/sql/postgresql.log")]) if error else []:
            print(f"the end of {log.relative_to(self.directory)}:\n{log.read_text(errors='replace')[-int(os.environ.get('LOG_BYTES', 2500)):]}")
        for disk in self._mounted:
            subprocess.run(["umount", "--lazy", disk], check=False)
        self._nowhere.close()
        subprocess.run(["rm", "-rf", self.directory], check=False, stderr=subprocess.DEVNULL)
        self._directory.cleanup()

    def write_configs(self, cut_off=None):
        for node in self.nodes:
            apart = [other for other in self.nodes if other is not node and cut_off in (node, other)]
            dial = ", ".join(f'{other.id} = "{HOST}:{self._nowhere.getsockname()[1]}"' for other in apart)
            node.write_config(initial_members=self._founders.get(node), dial=dial and f"{{{dial}}}")

    def cut_off(self, node):
        """None: all nodes reach each other again. All must have started."""
        self.write_configs(node)
        for each in filter(Node.runs, self.nodes):
            each.process.send_signal(signal.SIGHUP)

    def join(self, instead_of=None):
        """`instead_of`: a node that is gone. The new one gets its disk."""
        member = next(filter(Node.runs, self.nodes))
        node = Node(self.nodes[-1].id + 1, self.directory, {**self._settings, "cluster.join_addr": f"{HOST}:{member.peer_port}"})
        if instead_of:
            node.disk, node.data = instead_of.disk, instead_of.data
        self.nodes = [each for each in self.nodes if each is not instead_of] + [node]
        node.write_config()
        node.start()
        return node

    def primary(self, among=None):
        """Waits until it admits clients."""

        def find():
            for node in filter(Node.runs, among or self.nodes):
                if node.page("/sql") == "ready, primary\n":
                    return node
            return None

        return require(find, "a node has the primary")

    def replicas(self):
        primary = self.primary()
        return [node for node in self.nodes if node is not primary and node.runs()]

    def await_healthy(self, limit_s=90):
        """Until one running node has the primary, and all others have a replica."""

        def is_healthy():
            states = sorted(node.own("state") for node in self.nodes if node.runs())
            return states == ["primary"] + ["replica"] * (len(states) - 1)

        require(is_healthy, "all nodes have a primary or a replica", limit_s)
        return self.primary()

    def copies_made(self):
        return sum(node.count("state=rewinding") + node.count("state=cloning") for node in self.nodes)

    def await_equal(self, query, **parameters):
        """Until all replicas give the answer of the primary. Returns it."""
        rows = self.await_healthy().sql(query, **parameters)
        for node in self.replicas():
            require(lambda node=node: node.try_sql(query, replica=True, **parameters) == rows, f"node {node.id} has {rows}")
        return rows

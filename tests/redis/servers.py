"""Starts what is compared, each on a free port of 127.0.0.1 and with nothing in it: a `redis-server`
and a Seshat of one or several nodes. `stop()` ends exactly the process that was started."""

import functools
import itertools
import re
import shutil
import signal
import subprocess
import time
from pathlib import Path

from nodes import Node, Process
from ports import free_port
from programs import from_conda
from resp import Connection

START_LIMIT_S = 20


class Server:
    def __init__(self, name, processes, password=None):
        """`self.port` is that of the leader."""
        self.name, self._processes, self._password = name, [each.start() for each in processes], password
        self.log, self.pid = str(processes[0].log), processes[0].process.pid
        try:
            self._await_writes()
        except BaseException:
            self.stop()
            raise

    def _await_writes(self):
        deadline = time.monotonic() + START_LIMIT_S
        for process in itertools.cycle(self._processes):
            process.check()
            try:
                connection = Connection(process.port)
                if self._password:
                    connection.call("AUTH", self._password)
                reply = connection.call("SET", "started", "1")
                connection.call("DEL", "started")
                connection.close()
                if reply == ("+", b"OK"):
                    self.port = process.port
                    return
            except OSError:
                pass
            if time.monotonic() > deadline:
                raise OSError(f"{self.name} takes no writes after {START_LIMIT_S} s: see {self.log}")
            time.sleep(0.02)

    def stop(self):
        for process in self._processes:
            process.stop(signal.SIGTERM)


@functools.cache
def release(name):
    """The program of a release such as "redis-7.4" or "valkey-9.1", which micromamba installs in build/servers. A path
    stands for itself. None: there is no micromamba."""
    return name if "/" in name else from_conda(name.replace("-", "-server="), "redis-server")


def redis_executable():
    """Redis 7.4, or else that of this machine. Debian's redis-tools has the server, too, by another name: it goes by the
    name it is called with. Its package redis-server would start one on port 6379 with the machine."""
    return release("redis-7.4") or shutil.which("redis-server") or shutil.which("redis-check-rdb")


def redis_version():
    """Such as 7.4.7; None if there is no redis-server."""
    if not redis_executable():
        return None
    told = subprocess.run(
        ["redis-server", "--version"], executable=redis_executable(), capture_output=True, text=True
    )
    found = re.search(r"v=(\S+)", told.stdout)
    return found[1] if found else None


class RedisProcess(Process):
    def __init__(self, directory, port, *options, program=None):
        self.port, self.dump = port, f"{directory}/dump.rdb"
        command = ["redis-server", "--bind", "127.0.0.1", "--port", port, "--save", "", "--dir", directory,
                   "--repl-diskless-sync-delay", 0, *options]  # fmt: skip
        super().__init__(command, f"{directory}/redis-{port}.log", executable=program or redis_executable(), cwd=directory)


def redis_server(directory, *options, name="redis", password=None, program=None):
    options += ("--requirepass", password) if password else ()
    return Server(name, [RedisProcess(directory, free_port(), *options, program=program)], password)


def seshat(directory, binary, *options, password=None):
    options += ("--client.requirepass", password) if password else ()
    return Server("seshat", [Node(1, directory, *options, program=binary, data="data")], password)

"""What the applications connect to: nodes of Seshat, or a redis-server.

    addresses, sentinels   "host:port" of the nodes, with the leader last, and of those that know the leader
    kill_leader()          kill -9. A server that was alone is started again.
    stop()                 ends exactly the processes that were started here
"""

import concurrent.futures
import os
import re
import threading
import time

import waiting
from limits import small_disk
from nodes import HOST, Node, Process, ask, await_writer, founders
from ports import free_port
from resp import plain

from ..redis.servers import RedisProcess, redis_executable

START_LIMIT_S = 90
SENTINEL_FILE = """port {port}
bind 127.0.0.1
dir {directory}
sentinel monitor mymaster 127.0.0.1 {master} 1
sentinel down-after-milliseconds mymaster 3600000
"""


def eventually(call, what):
    """Repeats `call` until it returns a true value, and returns that."""
    found = waiting.eventually(call, START_LIMIT_S)
    if not found:
        raise OSError(f"{what} after {START_LIMIT_S} s")
    return found


class Servers:
    """The servers of one test. Subclasses define `_start()`. If it fails, the processes that it started are ended."""

    def __init__(self, directory, *arguments):
        self._directory, self._processes = directory, []
        try:
            self._start(*arguments)
        except BaseException:
            self.stop()
            raise

    def _run(self, process):
        self._processes.append(process.start())
        return self._processes[-1]

    def pids(self):
        return [each.process.pid for each in self._processes if each.runs()]

    def stop(self):
        for process in self._processes:
            process.kill()


class Redis(Servers):
    """One server, whatever the number of nodes: applications then see its address several times. It syncs every
    write to its disk, because nothing that was acknowledged may be lost when it is killed."""

    def _start(self, count):
        self.commands = set()  # what the application sent, and what its scripts called
        self._port, sentinel = free_port(), free_port()
        self._server = self._run(RedisProcess(self._directory, self._port, "--appendonly", "yes", "--appendfsync", "always"))
        file = os.path.join(self._directory, "sentinel.conf")
        with open(file, "w") as out:
            out.write(SENTINEL_FILE.format(port=sentinel, directory=self._directory, master=self._port))
        self._run(Process(["redis-sentinel", file], f"{self._directory}/sentinel.log", executable=redis_executable()))
        self.addresses = [f"{HOST}:{self._port}"] * count
        self.sentinels = [f"{HOST}:{sentinel}"]
        eventually(self._serves, "redis-server takes no writes")
        eventually(lambda: ask(sentinel, "PING"), "the sentinel does not answer")

    def _serves(self):
        self._server.check()
        return ask(self._port, "DEL", "started") == (":", 0)

    def note_commands(self):
        reply = ask(self._port, "INFO", "commandstats")
        if reply and reply[0] == "$":
            self.commands.update(re.findall(r"cmdstat_([^:]+):", reply[1].decode()))

    def kill_leader(self):
        self.note_commands()
        self._server.kill()
        self._server.start()


class Seshat(Servers):
    """Every node is its own Sentinel."""

    def _start(self, binary, count, *flags):
        nodes = founders(count, self._directory, "--applications", *flags, program=binary)
        self._start_nodes(nodes)

    def _start_nodes(self, nodes):
        self._nodes = {node.port: self._run(node) for node in nodes}
        self._leader = eventually(self._find_leader, "the nodes do not agree who leads")
        ports = sorted(self._nodes, key=lambda port: port == self._leader)
        self.addresses = self.sentinels = [f"{HOST}:{port}" for port in ports]

    def _find_leader(self):
        """The port of the leader, if all nodes are connected and agree on it. Otherwise None."""
        leaders = set()
        for port, node in self._nodes.items():
            node.check()
            replies = [ask(port, "SENTINEL", question, "mymaster") for question in ("GET-MASTER-ADDR-BY-NAME", "CKQUORUM")]
            if not all(reply and reply[1] for reply in replies) or not plain(replies[1]).startswith(f"OK {len(self._nodes)} "):
                return None
            leaders.add(int(plain(replies[0])[1]))
        return leaders.pop() if len(leaders) == 1 else None

    def kill_leader(self):
        leader = eventually(self._find_leader, "the nodes do not agree who leads")
        self._nodes[leader].kill()
        # Applications rely on the others. On a busy machine another one may have been elected since the start.
        if len(self._nodes) == 1 or leader != self._leader:
            self._nodes[leader].start()


class SmallDisks(Seshat):
    """Three nodes with a file system each. A leader that is killed is started again when another node has taken over."""

    def _start(self, binary, cleanup, disk_mb, *flags):
        self.nodes = founders(3, self._directory, "--applications", *flags, program=binary)
        self.outages = []  # the port, the time of the kill, and the time at which the node took writes again
        for node in self.nodes:
            cleanup.enter_context(small_disk(node.data, disk_mb))
        self._start_nodes(self.nodes)

    def kill_leader(self):
        leader = self._nodes[eventually(self._find_leader, "the nodes do not agree who leads")]
        killed_at = time.time()
        leader.kill()
        await_writer([node for node in self.nodes if node is not leader])
        await_writer([leader.start()])
        self.outages.append((leader.port, killed_at, time.time()))


class ManyShards(Seshat):
    """Three nodes for all applications. The last one is killed once, when all of them are ready for it."""

    DATABASES = 32

    def _start(self, binary, shards, applications):
        self._not_ready, self._changed = set(applications), threading.Condition()
        super()._start(binary, 3, "--shards", str(shards), "--client.databases", str(self.DATABASES))

    def _find_leader(self):
        """The last node, once all nodes lead a part of the shards."""
        for node in self._nodes.values():
            node.check()
        roles = [ask(port, "INFO", "raft") for port in self._nodes]
        return list(self._nodes)[-1] if all(role and re.search(rb"raft_group_(?![01]_)\d+_role:leader", role[1]) for role in roles) else None

    def is_ready(self, application):
        """Call it also when an application has ended."""
        with self._changed:
            is_last = self._not_ready == {application}
            self._not_ready.discard(application)
            if is_last:
                self._kill()
                self._changed.notify_all()

    def _kill(self):
        self._nodes[self._leader].kill()

    def await_kill(self):
        with self._changed:
            self._changed.wait_for(lambda: not self._not_ready)


class Resharding(ManyShards):
    """Grows while the applications do their jobs, and shrinks while they continue after the kill."""

    def _start(self, binary, shards, applications):
        super()._start(binary, 3, applications)  # a cluster that is founded with one shard has too few databases
        self._first, self._worker = next(iter(self._nodes.values())), concurrent.futures.ThreadPoolExecutor(1)
        self._administer("reshard", 1)
        self._change = self._worker.submit(self._grow, binary, shards)

    def _administer(self, *words):
        result = self._first.seshat(*words, "--timeout", 120)
        if result.returncode != 0:
            raise OSError(result.stderr)
        print(f"          {result.stdout.strip()}", flush=True)

    def _grow(self, binary, shards):
        for number in (4, 5, 6):
            self._run(Node(number, self._directory, "--applications", "--client.databases", self.DATABASES, "--join",
                           self._first.peer_addr, program=binary))  # fmt: skip
        self._administer("reshard", shards, "--force")

    def _shrink(self, growth):
        growth.result()
        self._nodes[self._leader].start()
        self._administer("reshard", 1)
        for number in (4, 5, 6):
            self._administer("leave", number)

    def _kill(self):
        super()._kill()
        self._change = self._worker.submit(self._shrink, self._change)

    def await_end(self):
        self._change.result()


class Share:
    """One application's view of ManyShards."""

    def __init__(self, cluster, application):
        self._cluster, self._application = cluster, application
        self.addresses = self.sentinels = cluster.addresses

    def kill_leader(self):
        self._cluster.is_ready(self._application)
        self._cluster.await_kill()

    def stop(self):
        self._cluster.is_ready(self._application)

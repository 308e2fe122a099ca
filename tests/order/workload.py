"""Runs clients and subscribers on all nodes, injects faults, and records the history."""

import contextlib
import itertools
import math
import threading
from random import Random

from nodes import ask

from . import history
from .cluster import Client, wait_until
from .pipelines import CHANNEL, KEYS, LARGE_KEY, LARGE_VALUE, QUEUE, TAKEN, WEIGHTS, Pipeline

CLIENTS = 6
STOP = b"stop"


class Workload:
    """The clients run inside `with`. The seed fixes their requests, but not the timing."""

    def __init__(self, cluster, seed, has_faults):
        self._cluster, self._random, self._has_faults = cluster, Random(seed), has_faults
        # A script's message keeps its place for only 2 s, and a failover may take longer.
        self._weights = WEIGHTS | {"publishing_script": 0} if has_faults else WEIGHTS
        self._names, self._connections = map(b"%d".__mod__, itertools.count()), itertools.count(1)
        self._operations, self._publishers, self._inboxes, self._errors, self._origins = [], [], [], [], {}
        self._serving = {node: node.process for node in cluster.running()}  # excludes a node from its kill until it is back
        self._pipelines = dict.fromkeys(self._serving, 0)  # that each node has answered
        self._rare_requests = ["slow_script", "large_read", "slow_read"]  # even the shortest run has these
        self._stop, self._clients, self._subscribers = threading.Event(), [], []

    def __enter__(self):
        nodes = self._cluster.running()
        with contextlib.closing(Client(nodes[0])) as client:
            client("SET", LARGE_KEY, LARGE_VALUE)
        self._subscribers = [self._start(self._subscribe, node) for node in nodes]
        wait_until(lambda: len(self._inboxes) >= len(nodes), "all nodes have a subscriber")
        self._clients = [self._start(self._send_pipelines, nodes[number % len(nodes)]) for number in range(CLIENTS)]
        return self

    def __exit__(self, *_):
        self._stop.set()
        for thread in self._clients:
            thread.join()
        try:
            if not self._has_faults and not self._errors:
                wait_until(lambda: min(map(len, self._inboxes)) >= len(self._publishers), "all messages have arrived")
        finally:
            print(*self._errors, sep="\n")
            wait_until(self._stop_subscribers, "the subscribers have stopped")

    def await_pipelines(self, count):
        """Waits until each serving node has answered this many more."""
        goals = {node: self._pipelines[node] + count for node in self._serving}
        wait_until(lambda: self._errors or all(self._pipelines[node] >= goals[node] for node in goals), "all nodes have answered")

    def kill_leader(self):
        node = self._cluster.leader(self._random.randrange(self._cluster.shards))
        del self._serving[node]
        node.kill()
        self.await_pipelines(5)
        self._cluster.await_service(node.start())
        self._serving[node] = node.process

    def transfer_leadership(self):
        place = self._random.randrange(self._cluster.shards)
        followers = set(self._cluster.column("replicas")[place]) - {self._cluster.leader(place).id}
        self._cluster.transfer_leadership(self._cluster.nodes[self._random.choice(sorted(followers))], place)

    def move_slots(self):
        self._cluster.reshard(2 if self._cluster.shards == 3 else 3)

    def check(self, is_strict):
        keys = [*KEYS, QUEUE, TAKEN]
        with contextlib.closing(Client(self._cluster.running()[0])) as client:
            lists = dict(zip(keys, client.pipeline([("MULTI",), *(("LRANGE", key, 0, -1) for key in keys), ("EXEC",)])[-1]))
        lists[QUEUE] = lists[TAKEN] + lists[QUEUE]
        print(f"{len(self._operations)} operations, {len(lists[TAKEN])} pops, {sum(map(len, self._inboxes))} messages received")
        history.check(self._operations + self._unanswered_pops(lists[TAKEN]), lists, is_strict)
        history.check_messages(self._operations, self._inboxes)
        assert not self._errors, "clients of surviving nodes failed:\n" + "\n".join(self._errors[:10])
        assert all(lists.values()) and any(self._inboxes), "the history lacks writes, pops or messages"

    def _unanswered_pops(self, taken):
        """Returns an operation for each element that no client received. Only a pop without a reply can explain one."""
        pops = [each for each in self._operations if each.text.startswith("BLMOVE")]
        missing = set(taken) - {each.appends.get(TAKEN) for each in pops}
        assert len(missing) <= sum(each.answered_s == math.inf for each in pops), f"no client received {missing}"
        return [history.Operation(f"the receiver of {element}", "BLMOVE", appends={TAKEN: element}) for element in missing]

    def _start(self, session, node):
        thread = threading.Thread(target=self._keep_connected, args=(session, node, Random(self._random.random())), daemon=True)
        thread.start()
        return thread

    def _keep_connected(self, session, node, random):
        while not self._stop.wait(0.02):
            if process := self._serving.get(node):
                name = f"connection {next(self._connections)} to node {node.id}"
                try:
                    with contextlib.closing(Client(node)) as client:
                        session(node, client, name, random)
                except Exception as error:  # check() reports it
                    if self._serving.get(node) is process or not isinstance(error, OSError):
                        self._errors.append(f"{name}: {error!r}")

    def _send_pipelines(self, node, client, name, random):
        while not self._stop.wait(random.choice([0, 0, 0.05])):
            pipeline = Pipeline(name, random, self._names, self._origins)
            kinds = random.choices(list(self._weights), self._weights.values(), k=random.choice([1, 2, 5, 10, 30]))
            if len(kinds) >= 5:
                with contextlib.suppress(IndexError):
                    kinds[2] = self._rare_requests.pop()
            for kind in kinds:
                getattr(pipeline, kind)()
            self._run(pipeline, client)
            self._pipelines[node] += 1

    def _subscribe(self, node, reader, name, random):
        """Reads all lists after each message."""
        with contextlib.closing(Client(node)) as subscriber:
            subscriber("SUBSCRIBE", CHANNEL)
            self._inboxes.append(inbox := [])
            while (element := subscriber.result()[2]) != STOP:
                inbox.append(self._origins[element])
                pipeline = Pipeline(name, random, self._names, self._origins)
                for key in random.sample(KEYS, len(KEYS)):
                    pipeline.read(key).cause = inbox[-1]
                self._run(pipeline, reader)

    def _run(self, pipeline, client):
        self._operations.extend(pipeline.operations)
        self._publishers.extend(pipeline.publishers)
        pipeline.run(client)

    def _stop_subscribers(self):
        for port in self._cluster.ports():
            ask(port, "PUBLISH", CHANNEL, STOP)
        return not any(thread.is_alive() for thread in self._subscribers)

"""prometheus-redis-exporter reads the metrics of every node."""

import re
import socket
import urllib.request

import redis

from app import DATABASE, NODES, done, equal, eventually, kill_leader, node, start, step, url


def free_port():
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return probe.getsockname()[1]


def metrics(address):
    """Of the server at that address, as Prometheus asks for them."""
    target = f"http://{exporter}/scrape?target={address}"
    with urllib.request.urlopen(target, timeout=10) as answer:
        return dict(re.findall(r"^(redis_[^ ]+) (\S+)$", answer.read().decode(), re.MULTILINE))


exporter = f"127.0.0.1:{free_port()}"
start("prometheus-redis-exporter", "-redis.addr", "", "-web.listen-address", exporter)
client = redis.Redis(*node(0), DATABASE)
KEYS, EXPIRING = (f'redis_db_{name}{{db="db{DATABASE}"}}' for name in ("keys", "keys_expiring"))
client.mset({f"key:{number}": number for number in range(25)})
client.set("soon", "gone", ex=1000)

step("each node has metrics")
for number in range(len(NODES)):
    # A follower counts a key when it has applied the write, which may be a moment after the reply.
    eventually(lambda: metrics(url(number)).get(EXPIRING), "1")
    found = metrics(url(number))
    equal(found["redis_up"], "1")
    equal(found[KEYS], "26")
    equal(found[EXPIRING], "1")
    equal(float(found["redis_connected_clients"]) >= 1, True)
    equal(float(found["redis_memory_used_bytes"]) > 0, True)
    equal(any(name.startswith("redis_commands_total{") for name in found), True)

step("a node has metrics after the leader was killed")
kill_leader()
eventually(lambda: metrics(url(0)).get("redis_up"), "1")
eventually(lambda: client.incr("after"))
eventually(lambda: metrics(url(0)).get(KEYS), "27")
done()

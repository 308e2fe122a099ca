"""Counts with redis-py's RedisCluster until its input ends; see tests/shards/clients_test.py. Arguments: the ports of the nodes."""

import collections
import json
import logging
import sys
import threading
import time

from redis import ConnectionPool
from redis.cluster import ClusterNode, RedisCluster

KEYS, THREADS = 48, 4
acknowledged, errors, violations, rounds = collections.Counter(), collections.Counter(), [], [0] * THREADS
stop = threading.Event()
logging.disable()  # redis-py logs every attempt
sys.unraisablehook = lambda _: None  # and version 4.3 fails in destructors
# After MOVED to a node that is down, it puts the old connection into the pool of that node, and is then redirected for ever.
ConnectionPool.owns_connection = lambda pool, connection: connection.port == pool.connection_kwargs["port"]


def connect():
    # Without the option, redis-py 4.3 stops for good when it loses a node; see tests/clients/redis_py_cluster.py.
    return RedisCluster(startup_nodes=[ClusterNode("127.0.0.1", int(port)) for port in sys.argv[1:]], dynamic_startup_nodes=False)


def count(thread, writer, reader):
    while not stop.is_set():
        key = f"redis-py:{(rounds[thread] * THREADS + thread) % KEYS}"
        try:
            value = writer.incr(key)
            if value <= acknowledged[key]:
                violations.append(f"INCR {key} returned {value} after {acknowledged[key]}")
            acknowledged[key] = value
            if (read := int(reader.get(key) or 0)) < value:
                violations.append(f"GET {key} returned {read} after {value}")
            rounds[thread] += 1
        except Exception as error:  # noqa: BLE001 (the test decides which are allowed)
            errors[f"{type(error).__name__}: {error}"] += 1
            time.sleep(0.05)


threads = [threading.Thread(target=count, args=(thread, connect(), connect())) for thread in range(THREADS)]
for thread in threads:
    thread.start()
for _ in sys.stdin:
    print(json.dumps({"rounds": min(rounds), "errors": dict(errors)}), flush=True)
stop.set()
for thread in threads:
    thread.join()
print(json.dumps({"acknowledged": acknowledged, "errors": errors, "violations": violations}))

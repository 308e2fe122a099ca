"""redis-py. See ../clients.py."""

import json
import sys

from redis.cluster import RedisCluster

port, count = map(int, sys.argv[1:])
client, reader = (RedisCluster("127.0.0.1", port, read_from_replicas=each) for each in (False, True))
keys = [b"key:%d" % i for i in range(count)]
for key in keys:
    client.set(key, key)
found = list(client.scan_iter(count=50))
size = client.dbsize(target_nodes=RedisCluster.PRIMARIES)
print(json.dumps([len(found), len(set(found)), size, sum(reader.get(key) == key for key in keys)]))

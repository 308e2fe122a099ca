"""Increments a counter with redis-py, without retries. See ../libraries_test.py."""

import os
from pathlib import Path

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

client = redis.Redis("127.0.0.1", int(os.environ["PORT"]), retry=Retry(NoBackoff(), 0))
count = 0
while not Path("stop").exists():
    assert client.incr("redis-py") == count + 1
    count += 2
    assert client.pipeline().incr("redis-py").get("redis-py").execute() == [count, b"%d" % count]
print(count)

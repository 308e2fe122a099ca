#!/usr/bin/env python3
"""A lock with fencing for processes on several machines, similar to flock(1).

    python3 lock.py 127.0.0.1:6379 nightly -- ./backup.sh

runs ./backup.sh while it holds the lock `nightly`. $FENCE contains the fencing token. The exit code is that of the
command, or 75 if the lock was not free within --wait seconds.
"""

import argparse
import os
import random
import subprocess
import sys
import time
import uuid

import redis

from leader import connect, transaction


class Lock:
    """One attempt to hold the lock. Do not share it between threads."""

    def __init__(self, client, name, ttl_ms):
        self._client, self._ttl_ms = client, ttl_ms
        self._key, self._fence_key = f"lock:{name}", f"lock:{name}:fence"
        self._token = uuid.uuid4().hex  # identifies this holder

    def acquire(self):
        """Returns a fencing token, larger than that of every earlier holder, or None if the lock is taken.

        Both commands form one transaction, so tokens have the same order as holders.
        """
        commands = self._client.pipeline()
        commands.set(self._key, self._token, px=self._ttl_ms, nx=True)
        commands.incr(self._fence_key)
        taken, fence = commands.execute()
        return fence if taken else None

    def acquire_within(self, seconds):
        """Retries for up to `seconds`, with random pauses, so that waiting clients do not collide."""
        deadline = time.monotonic() + seconds
        while True:
            fence = self.acquire()
            if fence is not None or time.monotonic() > deadline:
                return fence
            time.sleep(random.uniform(0.002, 0.02))

    def release(self):
        """Returns False if the lock had already expired."""
        return delete_if_equal(self._client, self._key, self._token)


def delete_if_equal(client, key, value):
    """Uses DELEX, or WATCH on servers without it (Redis before 8.4)."""
    try:
        return client.execute_command("DELEX", key, "IFEQ", value) == 1
    except redis.ResponseError as error:
        if "unknown command" not in str(error):
            raise
    try:
        with transaction(client) as commands:
            commands.watch(key)
            if commands.get(key) != value.encode():
                return False
            commands.multi()
            commands.delete(key)
            return commands.execute() == [1]
    except redis.WatchError:
        return False


def main():
    parser = argparse.ArgumentParser(description="Runs a command while it holds a lock.")
    parser.add_argument("address", help="host:port, or a comma-separated list of all nodes")
    parser.add_argument("name", help="the name of the lock")
    parser.add_argument("--ttl", type=float, default=60, help="seconds until the lock expires (60)")
    parser.add_argument("--wait", type=float, default=0, help="seconds to wait for the lock (0)")
    parser.add_argument("command", nargs="+")
    options = parser.parse_args()
    lock = Lock(connect(options.address), options.name, int(options.ttl * 1000))
    fence = lock.acquire_within(options.wait)
    if fence is None:
        print(f"{options.name} is taken", file=sys.stderr)
        return 75
    try:
        return subprocess.run(options.command, env={**os.environ, "FENCE": str(fence)}).returncode
    finally:
        try:
            if not lock.release():
                print(f"{options.name} expired before the command ended", file=sys.stderr)
        except (redis.ConnectionError, redis.TimeoutError) as error:
            print(f"{options.name} may stay taken until it expires: {error}", file=sys.stderr)


if __name__ == "__main__":
    sys.exit(main())

"""Several workers change an account, one at a time, with the Lock of redis-py."""

import threading

import redis
from redis.exceptions import LockError, LockNotOwnedError

from app import DATABASE, done, equal, eventually, kill_leader, node, step

clients = [redis.Redis(*node(number), DATABASE) for number in range(3)]

step("only one worker at a time has the lock")
balance, problems = 0, []


def work(client):
    global balance
    try:
        for _ in range(10):
            with client.lock("account", timeout=30, sleep=0.005, blocking_timeout=20):
                read = balance
                threading.Event().wait(0.001)
                balance = read + 1
    except Exception as error:
        problems.append(error)


workers = [threading.Thread(target=work, args=(client,)) for client in clients]
for worker in workers:
    worker.start()
for worker in workers:
    worker.join()
if problems:
    raise problems[0]
equal(balance, 30)

step("a lock can be extended, and only its owner can release it")
held = clients[0].lock("report", timeout=10)
equal(held.acquire(), True)
equal(held.extend(600), True)
equal(clients[1].ttl("report") > 500, True)
thief = clients[1].lock("report")
equal(thief.acquire(blocking=False), False)
thief.local.token = b"guessed"
try:
    thief.release()
    raise AssertionError("another one released the lock")
except LockNotOwnedError:
    pass

step("the lock is still held after the leader was killed")
kill_leader()
eventually(held.owned)
equal(clients[0].lock("report").acquire(blocking=False), False)
held.release()
equal(clients[0].lock("report", timeout=10).acquire(blocking=False), True)
try:
    held.release()
    raise AssertionError("a lock was released twice")
except LockError:
    pass
done()

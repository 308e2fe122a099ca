"""Celery with many tasks: see ../large_test.py. Its workers keep the tasks for later in their own memory."""

import os
import sys
from datetime import datetime, timezone

import redis
from celery import Celery, group

from app import done, equal, eventually, kill_leader, start, step, url, work
from tasks import letter

JOBS = int(os.environ["APP_JOBS"])
application = Celery("mail", broker=os.environ.get("APP_BROKER", url(1)))
application.conf.update(task_acks_late=True, broker_connection_retry_on_startup=True)


@application.task(bind=True)
def send(self, number, text):
    if number % 10 == 0 and self.request.retries == 0:
        raise self.retry(countdown=0)
    equal(len(text), 1000)
    work(number)


def add(numbers, **options):
    group(send.s(number, letter()) for number in numbers).apply_async(**options)


def start_workers():
    return [start(sys.executable, __file__, number, env=dict(os.environ, APP_BROKER=url(number % 2))) for number in range(4)]


def main():
    client = redis.Redis.from_url(url(1))

    step("the jobs are added")
    add(range(JOBS // 2))
    add(range(JOBS // 2, JOBS), eta=datetime.now(timezone.utc))
    equal(client.llen("celery"), JOBS)

    step("the jobs are processed")
    workers = start_workers()
    eventually(lambda: client.llen("celery") < JOBS * 0.75)
    kill_leader()
    eventually(lambda: client.llen("celery"), 0)
    for worker in workers:
        worker.terminate()
    for worker in workers:
        worker.wait()

    step("the queue is purged")
    add(range(JOBS // 10))
    waiting = client.llen("celery")
    equal(application.control.purge(), waiting)
    done()


if sys.argv[1:]:
    application.worker_main(["worker", "-n", f"{sys.argv[1]}@%h", "-P", "solo", "-l", "warning", "--without-mingle", "--without-gossip"])
else:
    main()

"""RQ with many jobs: see ../large_test.py."""

import os
import sys
from datetime import datetime, timezone

import redis
from rq import Queue
from rq.scheduler import RQScheduler

from app import done, equal, eventually, kill_leader, release, start, step, url
from tasks import letter, send_letter

JOBS = int(os.environ["APP_JOBS"])
BATCH = JOBS // 4
queue = Queue("mail", connection=redis.Redis.from_url(url(1)))
scheduled, failed = queue.scheduled_job_registry, queue.failed_job_registry


def enqueue_batch(first):
    queue.enqueue_many([Queue.prepare_data(send_letter, (first + i, letter())) for i in range(BATCH)])


def start_workers():
    """They end when the queue is empty, or when they lose their server. The default worker would fork for each job."""
    return [start(sys.executable, "-m", "rq.cli", "worker", "--url", url(number % 2), "--burst", "--quiet",
                  "--worker-class", "rq.SimpleWorker", "mail") for number in range(4)]  # fmt: skip


def finish(workers):
    while True:
        for worker in workers:
            worker.wait()
        if eventually(lambda: [queue.count]) == [0]:
            return
        workers = start_workers()


step("the jobs are added")
enqueue_batch(0)
enqueue_batch(BATCH)
now = datetime.now(timezone.utc)
for number in range(JOBS // 2, JOBS):
    queue.enqueue_at(now, send_letter, number, letter())
equal([queue.count, scheduled.count], [JOBS // 2, JOBS // 2])

step("the jobs are processed")
scheduler = RQScheduler([queue], queue.connection)
scheduler.acquire_locks()
while scheduled.count:
    scheduler.enqueue_scheduled_jobs()
running = start_workers()
eventually(lambda: queue.count < JOBS * 0.75)
kill_leader()
finish(running)

step("the failed jobs are retried")
release()
for job in failed.get_job_ids():
    failed.requeue(job)
finish([])

step("one job starts many others, and the queue is emptied")
first = Queue("first", connection=queue.connection).enqueue(len, "")
for _ in range(JOBS // 20):
    queue.enqueue(len, letter(), depends_on=first)
start(sys.executable, "-m", "rq.cli", "worker", "--url", url(0), "--burst", "first").wait()
equal(first.get_status(), "finished")
enqueue_batch(0)
equal(queue.empty(), JOBS // 20 + BATCH)
done()

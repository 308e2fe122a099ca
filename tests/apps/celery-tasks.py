"""Workers on all nodes process tasks of Celery. One of them finds the leader with Sentinel."""

import os
import sys

from celery import Celery, chord

from app import DATABASE, LIMIT_S, SENTINELS, done, equal, eventually, jobs, kill_leader, release, start, step, url, work

BROKER = os.environ.get("APP_BROKER", url(1))
application = Celery("mail", broker=BROKER, backend=BROKER)
application.conf.update(
    broker_transport_options={"master_name": "mymaster", "visibility_timeout": 5},
    result_backend_transport_options={"master_name": "mymaster"},
    task_acks_late=True, worker_prefetch_multiplier=1, broker_connection_retry_on_startup=True,
)


@application.task
def send(number, held=False):
    work(number, held)
    return number * number


@application.task
def total(numbers):
    return sum(numbers)


@application.task(bind=True, max_retries=3)
def flaky(self):
    if self.request.retries < 2:
        raise self.retry(countdown=0.1)
    return "done"


def worker(name, broker):
    start(sys.executable, __file__, "worker", name, env=dict(os.environ, APP_BROKER=broker))


def main():
    worker("first", url(0))
    worker("second", ";".join("sentinel://{}:{}/{}".format(*address, DATABASE) for address in SENTINELS))

    step("each task is processed once, and returns its result")
    results = [send.delay(number) for number in range(20)]
    equal([result.get(timeout=LIMIT_S) for result in results], [number * number for number in range(20)])
    equal(jobs(), list(range(20)))

    step("a task that fails is tried again, and one with a countdown waits")
    later = send.apply_async((20,), countdown=1)
    equal([flaky.delay().get(timeout=LIMIT_S), later.get(timeout=LIMIT_S)], ["done", 400])

    step("a chord adds up what its tasks return")
    equal(chord(send.s(number) for number in range(21, 31))(total.s()).get(timeout=LIMIT_S),
          sum(number * number for number in range(21, 31)))

    step("no task is lost when the leader is killed")
    for number in range(40, 60):
        send.delay(number, held=number < 44)
    # Celery loses a task whose worker waits for the reply to BRPOP. All four processes are busy now.
    eventually(lambda: jobs("begun"), [40, 41, 42, 43])
    kill_leader()
    release()
    eventually(lambda: set(range(40, 60)) <= set(jobs()))
    eventually(lambda: send.delay(99))
    eventually(lambda: 99 in jobs())
    done()


if sys.argv[1:2] == ["worker"]:
    application.worker_main(["worker", "-n", f"{sys.argv[2]}@%h", "-c", "2", "-l", "warning"])
else:
    main()

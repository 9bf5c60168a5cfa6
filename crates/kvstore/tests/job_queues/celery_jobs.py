"""Celery with the server as its broker and result backend."""

import time

from celery import Celery, chord

import harness
from harness import DEADLINE, DELAY, URL, expect, wait_until, worker

app = Celery("celery_jobs", broker=URL, backend=URL)
app.conf.update(
    task_acks_late=True,
    broker_connection_timeout=DEADLINE,
    redis_socket_connect_timeout=DEADLINE,
    broker_transport_options={
        "socket_timeout": DEADLINE,
        "socket_connect_timeout": DEADLINE,
        "visibility_timeout": 1 if harness.IS_REPLACEMENT else 3600,
        "unacked_restore_interval": 1,
        "unacked_restore_throttle": 1,
        "unacked_mutex_expire": 5,
    },
)
WORKER = "celery --app celery_jobs worker --concurrency 1 --task-events --without-mingle"


@app.task
def add(a, b):
    return a + b


@app.task
def total(numbers):
    return sum(numbers)


@app.task
def clock():
    return time.time()


@app.task(autoretry_for=[RuntimeError], default_retry_delay=0.1)
def flaky():
    return harness.fail_twice()


@app.task
def hanging():
    return harness.hang_once()


def main():
    # The backlog is too large for one entry.
    backlog = [add.apply_async((number, 1), priority=number % 2 * 9) for number in range(20)]
    with worker(WORKER):
        expect([job.get(DEADLINE) for job in backlog], list(range(1, 21)))
        due = time.time() + DELAY
        delayed, retried, failed = clock.apply_async(countdown=DELAY), flaky.delay(), add.delay(1, "a")
        expect(chord(add.s(number, number) for number in range(5))(total.s()).get(DEADLINE), 20)
        assert delayed.get(DEADLINE) >= due
        expect(retried.get(DEADLINE), 3)
        expect(type(failed.get(DEADLINE, propagate=False)), TypeError)
        wait_until("the worker answers a broadcast", lambda: app.control.ping(limit=1))
        abandoned = hanging.delay()
        harness.wait_until_job_hangs()
    with worker(WORKER, is_replacement=True):
        expect(abandoned.get(DEADLINE), "recovered")


if __name__ == "__main__":
    main()

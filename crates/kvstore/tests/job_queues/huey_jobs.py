"""Huey with a list as its queue, or with a sorted set if HUEY_CLASS is PriorityRedisHuey."""

import os
import time

import huey as library

import harness
from harness import DEADLINE, DELAY, PATIENT_URL, expect, worker

huey = getattr(library, os.environ["HUEY_CLASS"])("jobs", url=PATIENT_URL)
WORKER = "huey_consumer huey_jobs.huey --workers 1"


@huey.task()
def add(a, b):
    return a + b


@huey.task()
def clock():
    return time.time()


@huey.task(retries=2, retry_delay=1)
def flaky():
    return harness.fail_twice()


@huey.task(retries=2)
def hanging():
    return harness.hang_once()


def result(job):
    return job.get(blocking=True, timeout=DEADLINE)


def main():
    backlog = [add(str(number), "x" * 500) for number in range(50)]
    expect((huey.pending_count(), len(huey.pending())), (50, 50))
    with worker(WORKER):
        # Reading the last result first lets the hash of results grow too large for one entry.
        expect([result(job) for job in backlog[::-1]], [str(number) + "x" * 500 for number in range(50)][::-1])
        due = time.time() + DELAY
        delayed, retried = clock.schedule(delay=DELAY), flaky()
        assert result(delayed) >= due
        # Each failed attempt stores its error as the result.
        harness.wait_until("the retry has succeeded", lambda: huey.get(retried.id, peek=True) == 3)
        abandoned = hanging()
        harness.wait_until_job_hangs()
    # Huey removes a job before it runs the job, so the job of a killed worker is lost, as it is with Redis.
    with worker(WORKER):
        expect(result(add(2, 3)), 5)
    expect((abandoned.get(), len(harness.attempts("hanging")), huey.pending_count(), huey.scheduled_count()), (None, 1, 0, 0))


if __name__ == "__main__":
    # Huey names a task after its module, so the worker would not know the tasks of __main__.
    import huey_jobs

    huey_jobs.main()

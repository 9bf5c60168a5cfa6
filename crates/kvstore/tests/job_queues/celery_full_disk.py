"""Celery on a full disk. The step `fill` runs before the disk is full, and `drain` runs afterward."""

import sys
from unittest import TestCase

from redis import Redis

from celery_jobs import WORKER, add, app, flaky
from harness import DEADLINE, PATIENT_URL, attempts, expect, wait_until, worker

if sys.argv[1] == "fill":
    for number in range(20):
        add.apply_async((number, 1), task_id=f"job-{number}")
    for number in range(5):
        add.apply_async((number, 1), queue="later")
    flaky.apply_async(queue="later")
else:
    with TestCase().assertRaisesRegex(Exception, "free disk space"):
        add.apply_async((0, 0), retry=False)
    # Subscribe before any result is published, as the producer of these jobs did.
    jobs = [app.backend.add_pending_result(app.AsyncResult(f"job-{number}")) for number in range(20)]
    redis = Redis.from_url(PATIENT_URL)
    wait_until("the subscriptions are active", lambda: len(redis.pubsub_channels("*-job-*")) == 20)
    with worker(WORKER):
        expect([job.get(DEADLINE) for job in jobs], list(range(1, 21)))
        wait_until("all jobs are acknowledged", lambda: not redis.exists("celery", "unacked"))
    # Once another application has used up the allowance, results are lost, but all jobs still run.
    with TestCase().assertRaisesRegex(Exception, "free disk space"):
        for number in range(999):
            redis.sadd(number, "x" * 60_000)
    with worker(f"{WORKER} --queues later"):
        wait_until("the job has been retried twice", lambda: len(attempts("flaky")) >= 3)
        wait_until("all jobs are acknowledged", lambda: not redis.exists("later", "unacked"))

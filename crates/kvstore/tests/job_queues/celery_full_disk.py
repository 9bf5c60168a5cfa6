"""Celery on a full disk. The step `fill` runs before the disk is full, and `drain` runs afterward."""

import sys
from unittest import TestCase

from redis import Redis

from celery_jobs import WORKER, add, app
from harness import DEADLINE, PATIENT_URL, expect, wait_until, worker

if sys.argv[1] == "fill":
    for number in range(20):
        add.apply_async((number, 1), task_id=f"job-{number}")
else:
    with TestCase().assertRaisesRegex(Exception, "free disk space"):
        add.apply_async((0, 0), retry=False)
    with worker(WORKER):
        results = [app.AsyncResult(f"job-{number}").get(DEADLINE) for number in range(20)]
        expect(results, list(range(1, 21)))
        redis = Redis.from_url(PATIENT_URL)
        wait_until("all jobs are acknowledged", lambda: not redis.exists("celery", "unacked"))

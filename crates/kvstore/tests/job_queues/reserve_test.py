"""Fills the disk under a running producer, and lets a worker with the reserve permission drain the queue.

Each library's program enqueues numbered jobs, of which every fourth fails once. It records their numbers in the
files `accepted`, `rejected`, `failed` and `done`.
"""

import os
import sys
from pathlib import Path

from harness import expect, wait_until, worker

WORKER_URL = os.environ["REDIS_URLS"].split()[1]
PYTHON = "python reserve_jobs.py"
PRODUCER, WORKER = {
    "celery": (PYTHON, "celery --app reserve_jobs worker --concurrency 1 --without-mingle"),
    "rq": (PYTHON, f"rq worker --quiet --with-scheduler --worker-class rq.SimpleWorker --url {WORKER_URL}"),
    "huey": (PYTHON, "huey_consumer reserve_jobs.app --quiet --workers 2"),
    "dramatiq": (PYTHON, "dramatiq reserve_jobs --processes 1 --threads 2"),
    "sidekiq": ("/usr/bin/ruby reserve_jobs.rb", "/usr/bin/ruby /usr/bin/sidekiq --require ./reserve_jobs.rb"),
    "bullmq": ("node reserve_jobs.mjs", "node reserve_jobs.mjs work"),
}[os.environ["LIBRARY"]]
JOBS = int(os.environ.get("JOBS", "100"))


def numbers(name):
    return {int(line) for line in Path(name).read_text().split()} if Path(name).exists() else set()


with worker(PRODUCER):
    wait_until("there is a backlog", lambda: len(numbers("accepted")) >= JOBS)
    with open(f"{sys.argv[1]}/other", "w") as other:
        os.posix_fallocate(other.fileno(), 0, 180 << 20)
    wait_until("the producer is rejected", lambda: numbers("rejected"))
    with worker(f"env REDIS_URL={WORKER_URL} {WORKER}"):
        accepted = wait_until("every job is done", lambda: (jobs := numbers("accepted")) <= numbers("done") and jobs)
    rejected = numbers("rejected")
    wait_until("the producer is still rejected", lambda: numbers("rejected") > rejected)
expect(numbers("failed") & accepted, {number for number in accepted if number % 4 == 0})
expect(numbers("done") & rejected, set())

"""Clients with default settings, which run until they are killed. The argument selects one."""

import itertools
import sys
import time
from contextlib import suppress
from pathlib import Path

from celery import Celery
from redis import Redis, RedisError
from rq import Queue

from harness import URL

app = Celery("failover", broker=URL, backend=URL)
app.conf.task_acks_late = True


def record(file, number):
    with open(file, "a") as lines:
        lines.write(f"{number}\n")


@app.task
def job(number):
    record("celery", number)


def main(library):
    redis = Redis.from_url(URL)
    for number in itertools.count():
        if library == "celery":
            job.delay(number)
        elif library == "rq":
            Queue(connection=redis).enqueue("os.system", f"echo {number} >>rq")
        else:
            with suppress(RedisError):
                redis.incr(library)
                record(library, time.monotonic_ns() // 1_000_000)
        record(f"{library}.enqueued", number)
        # A slow worker would otherwise fall further behind for as long as a test runs.
        Path(library).touch()
        while library != "redis-py" and number > Path(library).read_text().count("\n") + 20:
            time.sleep(0.1)
        time.sleep(0.3 if library == "rq" else 0.03)


if __name__ == "__main__":
    main(sys.argv[1])

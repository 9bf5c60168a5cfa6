"""The jobs and the producer of `reserve_test.py` for the Python library that LIBRARY names."""

import itertools
import os
import time
from pathlib import Path

from harness import PATIENT_URL, URL

LIBRARY = os.environ["LIBRARY"]


def record(name, number):
    with open(name, "a") as file:
        file.write(f"{number}\n")


def perform(number, payload):
    if number % 4 == 0 and not Path(f"failed-{number}").exists():
        Path(f"failed-{number}").touch()
        record("failed", number)
        raise RuntimeError("a deliberate failure")
    record("done", number)
    return payload


if LIBRARY == "celery":
    from celery import Celery

    app = Celery("reserve_jobs", broker=URL, backend=URL)
    enqueue = app.task(autoretry_for=[RuntimeError], default_retry_delay=0.1)(perform).delay
elif LIBRARY == "huey":
    from huey import RedisHuey

    app = RedisHuey("jobs", url=PATIENT_URL)
    enqueue = app.task(retries=3, retry_delay=1)(perform)
elif LIBRARY == "dramatiq":
    import dramatiq
    from dramatiq.brokers.redis import RedisBroker

    dramatiq.set_broker(RedisBroker(url=PATIENT_URL))
    enqueue = dramatiq.actor(perform, min_backoff=100, max_backoff=200).send
else:
    from redis import Redis
    from rq import Queue, Retry

    queue = Queue(connection=Redis.from_url(PATIENT_URL))

    def enqueue(*arguments):
        queue.enqueue(perform, *arguments, retry=Retry(max=3, interval=1))


def produce():
    for number in itertools.count():
        try:
            enqueue(number, "x" * 10_000)
            record("accepted", number)
        except Exception as error:
            if "free disk space" not in str(error):
                raise
            record("rejected", number)
        time.sleep(0.02)


if __name__ == "__main__":
    # A task is named after its module, so the worker would not know the tasks of __main__.
    import reserve_jobs

    reserve_jobs.produce()

"""Dramatiq with the server as its broker and result backend."""

import time

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend

import harness
from harness import DEADLINE, DELAY, PATIENT_URL, expect, worker

recovery = {"heartbeat_timeout": 1000, "maintenance_chance": 1_000_000} if harness.IS_REPLACEMENT else {}
broker = RedisBroker(url=PATIENT_URL, **recovery)
broker.add_middleware(Results(backend=RedisBackend(url=PATIENT_URL), store_results=True))
dramatiq.set_broker(broker)
WORKER = "dramatiq dramatiq_jobs --processes 1 --threads 2"


@dramatiq.actor
def add(a, b):
    return a + b


@dramatiq.actor
def clock():
    return time.time()


@dramatiq.actor(max_retries=2, min_backoff=100, max_backoff=200)
def flaky():
    return harness.fail_twice()


@dramatiq.actor
def hanging():
    return harness.hang_once()


def result(message):
    return message.get_result(block=True, timeout=(DEADLINE - 10) * 1000)


def main():
    # The list of IDs and the hash of messages are both too large for one entry.
    backlog = [add.send(number, 1) for number in range(150)]
    with worker(WORKER):
        expect([result(message) for message in backlog], list(range(1, 151)))
        due = int(time.time() * 1000) / 1000 + DELAY
        delayed, retried = clock.send_with_options(delay=DELAY * 1000), flaky.send()
        assert result(delayed) >= due
        expect(result(retried), 3)
        abandoned = hanging.send()
        harness.wait_until_job_hangs()
    with worker(WORKER, is_replacement=True):
        expect(result(abandoned), "recovered")
        broker.join("default", timeout=DEADLINE * 1000)


if __name__ == "__main__":
    main()

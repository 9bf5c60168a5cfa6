"""Taskiq's RedisStreamBroker, which reads a stream through a consumer group."""

import asyncio

from redis import Redis
from taskiq import SimpleRetryMiddleware
from taskiq_redis import RedisAsyncResultBackend, RedisStreamBroker

import harness
from harness import DEADLINE, IS_REPLACEMENT, PATIENT_URL, expect, wait_until, worker

WORKER = "taskiq worker taskiq_jobs:broker --workers 1"
SHORT_TIMEOUT_MS = 1000

broker = (
    RedisStreamBroker(PATIENT_URL, idle_timeout=SHORT_TIMEOUT_MS if IS_REPLACEMENT else DEADLINE * 1000)
    .with_result_backend(RedisAsyncResultBackend(PATIENT_URL))
    .with_middlewares(SimpleRetryMiddleware())
)
redis = Redis.from_url(PATIENT_URL)


@broker.task("add")
def add(a, b):
    return a + b


@broker.task("flaky", retry_on_error=True, max_retries=3)
def flaky():
    return harness.fail_twice()


@broker.task("hanging")
def hanging():
    return harness.hang_once()


async def result(job):
    return (await job.wait_result(timeout=DEADLINE)).raise_for_error().return_value


def pending(idle=None):
    return redis.xpending_range(broker.queue_name, broker.consumer_group_name, "-", "+", 100, idle=idle)


async def main():
    await broker.startup()
    backlog = [await add.kiq(number, 1) for number in range(20)]
    with worker(WORKER):
        expect([await result(job) for job in backlog], list(range(1, 21)))
        expect(await result(await flaky.kiq()), 3)
        wait_until("all jobs are acknowledged", lambda: not pending())
        abandoned = await hanging.kiq()
        harness.wait_until_job_hangs()
    wait_until("the abandoned job has timed out", lambda: pending(idle=SHORT_TIMEOUT_MS))
    with worker(WORKER, is_replacement=True):
        # A worker looks for abandoned jobs only after it has received a new one.
        expect(await result(await add.kiq(2, 3)), 5)
        expect(await result(abandoned), "recovered")
        wait_until("all jobs are acknowledged", lambda: not pending())
    await broker.shutdown()


if __name__ == "__main__":
    asyncio.run(main())

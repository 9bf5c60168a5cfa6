"""Docket, which reads a stream through a consumer group. With the argument "work", this file runs a worker."""

import asyncio
import sys
import time
from datetime import UTC, datetime, timedelta

from docket import Docket, Retry, Worker

import harness
from harness import DEADLINE, DELAY, IS_REPLACEMENT, PATIENT_URL, expect, worker

WORKER = "python docket_jobs.py work"
THREE_ATTEMPTS = Retry(attempts=3)


async def add(a, b):
    return a + b


async def clock():
    return time.time()


async def flaky(_retry=THREE_ATTEMPTS):
    return harness.fail_twice()


async def hanging():
    return await asyncio.to_thread(harness.hang_once)


async def work(docket):
    for task in (add, clock, flaky, hanging):
        docket.register(task)
    timeout = timedelta(seconds=2 if IS_REPLACEMENT else DEADLINE)
    async with Worker(docket, redelivery_timeout=timeout) as consumer:
        await consumer.run_forever()


async def result(job):
    return await job.get_result(timeout=timedelta(seconds=DEADLINE))


async def wait_until_empty(docket):
    async with asyncio.timeout(DEADLINE):
        while (await docket.snapshot()).total_tasks:
            await asyncio.sleep(0.1)


async def check(docket):
    backlog = [await docket.add(add)(number, 1) for number in range(20)]
    expect((await docket.snapshot()).total_tasks, 20)
    with worker(WORKER):
        expect([await result(job) for job in backlog], list(range(1, 21)))
        due = datetime.now(UTC) + timedelta(seconds=DELAY)
        delayed, retried = await docket.add(clock, when=due)(), await docket.add(flaky)()
        assert await result(delayed) >= due.timestamp()
        expect(await result(retried), 3)
        await wait_until_empty(docket)
        abandoned = await docket.add(hanging)()
        harness.wait_until_job_hangs()
    expect([job.key for job in (await docket.snapshot()).running], [abandoned.key])
    with worker(WORKER, is_replacement=True):
        expect(await result(abandoned), "recovered")
        await wait_until_empty(docket)


async def main():
    async with Docket(name="jobs", url=PATIENT_URL) as docket:
        await (work if sys.argv[1:] == ["work"] else check)(docket)


if __name__ == "__main__":
    asyncio.run(main())

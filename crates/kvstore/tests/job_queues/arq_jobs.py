"""arq, which polls a sorted set and claims jobs with WATCH."""

import asyncio
import time
from dataclasses import replace

from arq import Retry, create_pool
from arq.connections import RedisSettings

import harness
from harness import DEADLINE, DELAY, URL, expect, worker

WORKER = "arq arq_jobs.WorkerSettings"


async def add(_context, a, b):
    return a + b


async def clock(_context):
    return time.time()


async def flaky(_context):
    try:
        return harness.fail_twice()
    except RuntimeError as error:
        raise Retry(defer=0.1) from error


async def hanging(_context):
    # This call blocks the event loop, so the job's timeout cannot end it.
    return harness.hang_once()


class WorkerSettings:
    functions = (add, clock, flaky, hanging)
    redis_settings = replace(RedisSettings.from_dsn(URL), conn_timeout=DEADLINE)
    poll_delay = 0.1
    # Another worker takes over a job ten seconds after this timeout.
    job_timeout = 2


async def result(job):
    return await job.result(DEADLINE, poll_delay=0.1)


async def main():
    pool = await create_pool(WorkerSettings.redis_settings)
    backlog = [await pool.enqueue_job("add", number, 1) for number in range(20)]
    expect(len(await pool.queued_jobs()), 20)
    expect(await pool.enqueue_job("add", 0, 0, _job_id=backlog[0].job_id), None)
    with worker(WORKER):
        expect([await result(job) for job in backlog], list(range(1, 21)))
        # arq rounds times to milliseconds.
        due = time.time() + DELAY - 0.002
        delayed, retried = await pool.enqueue_job("clock", _defer_by=DELAY), await pool.enqueue_job("flaky")
        assert await result(delayed) >= due
        expect(await result(retried), 3)
        abandoned = await pool.enqueue_job("hanging")
        harness.wait_until_job_hangs()
    with worker(WORKER):
        expect(await result(abandoned), "recovered")
    expect(await pool.queued_jobs(), [])
    await pool.aclose()


if __name__ == "__main__":
    asyncio.run(main())

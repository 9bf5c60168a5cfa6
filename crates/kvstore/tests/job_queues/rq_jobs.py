"""RQ with its scheduler and its result streams."""

import os
import signal
import time
from datetime import timedelta

from redis import Redis
from rq import Queue, Retry

import harness
from harness import DEADLINE, DELAY, PATIENT_URL, expect, wait_until, worker

WORKER = f"rq worker --with-scheduler --url {PATIENT_URL}"


def result(job):
    wait_until("the job has finished", lambda: job.is_finished)
    return job.return_value()


def main():
    queue = Queue(connection=Redis.from_url(PATIENT_URL))
    backlog = [queue.enqueue("operator.add", number, 1) for number in range(10)]
    expect((queue.count, queue.get_job_position(backlog[3])), (10, 3))
    with worker(WORKER):
        # This call blocks on the job's result stream.
        expect(backlog[-1].latest_result(timeout=DEADLINE - 10).return_value, 10)
        expect([result(job) for job in backlog], list(range(1, 11)))
        # RQ rounds the time of a scheduled job down to a whole second.
        due = int(time.time()) + DELAY + 1
        delayed = queue.enqueue_in(timedelta(seconds=DELAY + 1), "time.time")
        dependent = queue.enqueue("operator.add", 2, 3, depends_on=delayed)
        retried = queue.enqueue(harness.fail_twice, retry=Retry(max=2, interval=[0, 1]))
        failed = queue.enqueue("operator.add", 1, "a")
        assert result(delayed) >= due
        expect((result(dependent), result(retried)), (5, 3))
        wait_until("the job has failed", lambda: failed in queue.failed_job_registry)
        assert "TypeError" in failed.latest_result().exc_string
        abandoned = queue.enqueue(harness.hang_once, retry=Retry(max=1))
        child = harness.wait_until_job_hangs()
    # RQ runs each job in a separate process group.
    os.kill(child, signal.SIGKILL)
    # Workers run this cleanup themselves, but no setting makes a job count as abandoned in under a minute.
    queue.started_job_registry.cleanup(time.time() + 3600)
    with worker(WORKER):
        expect(result(abandoned), "recovered")
    expect(queue.count, 0)


if __name__ == "__main__":
    main()

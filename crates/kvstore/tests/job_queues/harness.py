"""Helpers for the Python scenarios. Each scenario is both a test and the module that its workers load."""

import os
import signal
import subprocess
import time
from contextlib import contextmanager, suppress
from pathlib import Path

URL = os.environ["REDIS_URL"]
# The longest wait for any reply or condition, in seconds.
DEADLINE = 90
# The client gives up after 5 s by default, which a loaded machine can take.
PATIENT_URL = f"{URL}?socket_timeout={DEADLINE}&socket_connect_timeout={DEADLINE}"
# A worker ends after this many seconds, even if its scenario was killed and cannot stop it.
WORKER_LIFETIME = 280
DELAY = 1
# Only the worker that replaces a killed one uses short timeouts, so a stall cannot repeat other jobs.
IS_REPLACEMENT = "IS_REPLACEMENT" in os.environ


def expect(found, expected):
    assert found == expected, f"{found!r} is not {expected!r}"


def wait_until(description, condition):
    """Returns the first true result of the condition."""
    deadline = time.monotonic() + DEADLINE
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out waiting until {description}"
        time.sleep(0.1)
    return result


def attempts(name):
    """Returns the IDs of the processes that started a job. They are in a file, independent of the server."""
    path = Path(f"{name}.attempts")
    return [int(line) for line in path.read_text().split()] if path.exists() else []


def record_attempt(name):
    with open(f"{name}.attempts", "a") as file:
        file.write(f"{os.getpid()}\n")
    return len(attempts(name))


def fail_twice():
    attempt = record_attempt("flaky")
    if attempt < 3:
        raise RuntimeError("a deliberate failure")
    return attempt


def hang_once():
    if record_attempt("hanging") == 1:
        time.sleep(WORKER_LIFETIME)
    return "recovered"


def wait_until_job_hangs():
    return wait_until("the job has started", lambda: attempts("hanging"))[0]


@contextmanager
def worker(command, *, is_replacement=False):
    """Runs a worker in its own process group, and kills the group with SIGKILL at the end of the block."""
    process = subprocess.Popen(
        ["timeout", "--signal=KILL", str(WORKER_LIFETIME), *command.split()],
        env=os.environ | ({"IS_REPLACEMENT": "1"} if is_replacement else {}),
        start_new_session=True,
    )
    try:
        yield
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()

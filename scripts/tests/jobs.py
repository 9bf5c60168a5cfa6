"""Runs commands and batches of Rust tests from one queue, so that no core stays idle."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import tempfile
import time
from collections import deque
from collections.abc import Generator
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

CORES = os.sched_getaffinity(0)
POLL_SECONDS = 0.02
# Another job starts if the cores were idle for this share of the last interval.
IDLE_SHARE_MIN = 0.1
IDLE_INTERVAL_SECONDS = 0.5
# A torture needs this long to stop its servers and unmount its disks.
CLEANUP_SECONDS = 10
# With one thread, a test program prints a test's name before it, and its verdict after it.
TEST_START = r"^test ({})(?: - should panic)? \.\.\. "
LAST_VERDICT = re.compile(r"(ok|FAILED)\n\n(failures:|test result:)")
PASSED_COUNT = re.compile(r"^test result: ok\. (\d+) passed", re.M)


@dataclass(frozen=True)
class Job:
    name: str
    command: list[str]
    directory: Path
    # The command gets these names as arguments. Tests of one job share PostgreSQL and Chromium.
    tests: list[str] = field(default_factory=list)
    # The limit for a command, or for each of the tests.
    seconds_max: float | None = None


@dataclass(frozen=True)
class Result:
    name: str
    seconds: float
    # It is empty if the command or test has passed.
    failure: str = ""
    is_test: bool = False


class Process:
    def __init__(self, job: Job, is_live: bool) -> None:
        self.job, self.is_live, self.output = job, is_live, ""
        # Unlike a pipe, a file cannot be kept open by a server that a crashed test leaves behind.
        with tempfile.NamedTemporaryFile() as log:
            self.log = open(log.name, errors="replace")
            self.child = subprocess.Popen(
                [*job.command, *job.tests],
                cwd=job.directory,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        # The start of the process, followed by the start of each further test.
        self.times = [time.monotonic()]
        self.is_hung = False

    def has_ended(self) -> bool:
        if self.job.seconds_max and time.monotonic() - self.times[-1] > self.job.seconds_max:
            self.is_hung = True
            stop([self])
        has_exited = self.child.poll() is not None
        if text := self.log.read():
            self.output += text
            print(text if self.is_live else "", end="")
            self.times += [time.monotonic()] * (len(self.started_tests()) - len(self.times))
        return has_exited

    def send(self, number: int) -> bool:
        """Signals the job's process group, and returns whether it still exists."""
        self.child.poll()
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(self.child.pid, number)
            return True
        return False

    def started_tests(self) -> dict[str, str]:
        """Returns each test with the text that follows its name."""
        names = "|".join(map(re.escape, self.job.tests))
        parts = re.split(TEST_START.format(names), self.output, flags=re.M)[1:] if names else []
        return dict(zip(parts[::2], parts[1::2], strict=True))

    def finish(self) -> tuple[list[Result], list[str]]:
        """Returns the results, and the tests that a crash or a hang has kept from starting."""
        self.send(signal.SIGKILL)
        self.log.close()
        job, code, times = self.job, self.child.returncode, [*self.times, time.monotonic()]
        ending = f"hung for {job.seconds_max} s" if self.is_hung else f"exited with {code}"
        is_complete = PASSED_COUNT.findall(self.output)[-1:] == [str(len(job.tests))]
        has_passed = code == 0 and not self.is_hung and (is_complete or not job.tests)
        # The output of a test's child processes can only confuse the search for what has failed.
        results, started = [], self.started_tests()
        for index, (test, text) in enumerate(started.items()):
            if index + 1 < len(started):
                failure = "" if text.endswith("ok\n") else "failed"
            elif verdict := LAST_VERDICT.search(text):
                failure = "" if verdict[1] == "ok" else "failed"
            else:
                failure = ending
            seconds = times[index + 1] - times[index]
            results.append(
                Result(f"{job.name}::{test}", seconds, "" if has_passed else failure, True)
            )
        left = [] if has_passed else [test for test in job.tests if test not in started]
        if any(result.failure for result in results) or (has_passed and job.tests):
            return results, left
        failure = "" if has_passed else f"{ending} before {left}" if left else ending
        return [*results, Result(job.name, times[-1] - times[0], failure)], []


def stop(processes: list[Process]) -> None:
    """Ends all processes of these jobs, after giving them time to clean up."""
    deadline = time.monotonic() + CLEANUP_SECONDS
    alive = [process for process in processes if process.send(signal.SIGTERM)]
    while alive and time.monotonic() < deadline:
        time.sleep(POLL_SECONDS)
        alive = [process for process in alive if process.send(0)]
    for process in alive:
        process.send(signal.SIGKILL)


def idle_seconds() -> float:
    """Returns how long this process's cores have been idle or waiting for a disk, on average."""
    rows = [line.split() for line in Path("/proc/stat").read_text().splitlines()]
    ticks = sum(int(row[4]) + int(row[5]) for row in rows if row[0] in {f"cpu{n}" for n in CORES})
    return ticks / os.sysconf("SC_CLK_TCK") / len(CORES)


def run_queue(
    jobs: list[Job], count: int | None, shows_output: bool
) -> Generator[Result, None, None]:
    """Runs `count` jobs at once. By default, it adds jobs for as long as they leave cores idle."""
    least, most = (count, count) if count else (len(CORES) + 1, 4 * len(CORES))
    waiting, running = deque(jobs), list[Process]()
    sampled_at, idle = time.monotonic(), idle_seconds()
    try:
        while waiting or running:
            wanted = least
            if (interval := time.monotonic() - sampled_at) > IDLE_INTERVAL_SECONDS:
                sampled_at, earlier, idle = time.monotonic(), idle, idle_seconds()
                wanted = len(running) + (idle - earlier > IDLE_SHARE_MIN * interval)
            while waiting and len(running) < min(wanted, most):
                running.append(Process(waiting.popleft(), is_live=count == 1))
            time.sleep(POLL_SECONDS)
            for process in [process for process in running if process.has_ended()]:
                running.remove(process)
                results, left = process.finish()
                waiting.extendleft([replace(process.job, tests=left)] if left else [])
                if count != 1 and (shows_output or any(result.failure for result in results)):
                    print(f"\n-- {process.job.name}\n{process.output}")
                yield from results
    finally:
        stop(running)

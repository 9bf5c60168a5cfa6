"""A job queue of entries and leases, shared with the JavaScript client. clients/README.md has the layout of its keys."""

from __future__ import annotations

import asyncio
import copy
import inspect
import itertools
import logging
import math
import random
import secrets
import threading
import time
from base64 import b64decode
from collections.abc import Awaitable
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import datetime, timedelta, timezone
from typing import Any, Callable

from . import calls
from .errors import ConditionFailed, KvError, LeaseLost
from .exchange import Flow, Options, Run, backoff
from .helper_keys import fit_key
from .lease import AsyncLease, Lease
from .lease_calls import lease_seconds
from .values import BYTES, Duration, Entry, Value, check_count, duration_of, namespace, to_base64

FIRST_SCAN_KEYS = 32
#: A scan has to skip the recently deleted jobs, so a lone worker runs jobs from one scan for this long.
SCAN_REUSE_SECONDS = 0.1
#: An idle worker's backoff ends at this step, below a second.
IDLE_STEPS_MAX = 3
BACKOFF_MAX = 3600
#: The length of `:due:TIME:ID`, which is the longest suffix of a queue's keys.
JOB_SUFFIX_CHARS = 62

log = logging.getLogger("kvstore_client")
#: Keeps the order of jobs that are added in one millisecond.
_added = itertools.count()


@dataclass(frozen=True)
class _Attempt:
    key: str
    revision: int
    task: Value
    number: int

    def task_for_handler(self) -> Value:
        """Returns a copy, so that a handler cannot change the task of the next attempt."""
        return copy.deepcopy(self.task)


@dataclass(frozen=True)
class _Scan:
    #: The first due jobs without a lease, oldest first.
    free: list[str]
    is_empty: bool
    #: The monotonic time at which the worker must scan again after a job.
    expires: float


class _Queue:
    """The logic that the synchronous and asyncio queues share."""

    def __init__(self, run: Run, options: Options, name: str, prefix: str, attempts: int, backoff: Duration, lease_ttl: Duration) -> None:
        self._run = run
        self._options = options
        self._prefix = fit_key(namespace(prefix, "queue:", name), JOB_SUFFIX_CHARS) + ":"
        self._attempts = 5 if attempts is None else attempts
        self._first_delay = duration_of("backoff", backoff, 1)
        self._lease_ttl = lease_seconds("lease_ttl", lease_ttl)
        check_count("attempts", self._attempts)
        check_count("lease_ttl", self._lease_ttl)
        self._patient = replace(options, timeout=self._lease_ttl, retries=math.inf, is_urgent=True)

    def item(self, task: Value, *, delay: Duration = 0) -> dict[str, Any]:
        """Returns a batch item that adds a job atomically with other writes."""
        job = f"{next(_added) % 2**32:08x}{secrets.token_hex(12)}"
        return {"key": self._due_key(job, duration_of("delay", delay, 0)), "value": {**_task_fields(task), "attempts": 0}}

    def _add(self, task: Value, delay: Duration) -> Flow[str]:
        item = self.item(task, delay=delay)
        yield from calls.put(self._options, item["key"], item["value"], None, None, {})
        return _id_of(item["key"])

    def _length(self) -> Flow[int]:
        return calls.count(self._options, {"prefix": f"{self._prefix}due:"})

    def _failed(self) -> Flow[list[Entry[Any]]]:
        entries = yield from calls.Pages(self._options, {"prefix": f"{self._prefix}failed:"}, None).all()
        return [replace(entry, value=_decoded(entry.value)) for entry in entries]

    def _due_key(self, job: str, delay: float) -> str:
        due = (datetime.now(timezone.utc) + timedelta(seconds=delay)).isoformat(timespec="milliseconds")
        return f"{self._prefix}due:{due.replace('+00:00', 'Z')}:{job}"

    def _lease_key(self, key: str) -> str:
        return f"{self._prefix}active:{_id_of(key)}"

    def _scan(self) -> Flow[_Scan]:
        """Finds the next jobs. Leases sort first, so one range covers both."""
        start, now = f"{self._prefix}active:", self._due_key("~", 0)
        query = {"start": start, "end": f"{self._prefix}due:~", "keys_only": True}
        limit = FIRST_SCAN_KEYS
        while True:
            keys = [entry.key for entry in (yield from calls.Pages(self._options, query, limit).all())]
            active = {_id_of(key) for key in keys if key.startswith(start)}
            free = [key for key in keys if key <= now and _id_of(key) not in active]
            if free or len(keys) < limit or keys[-1] > now:
                return _Scan(free, len(keys) == len(active), time.monotonic() + (0 if active else SCAN_REUSE_SECONDS))
            limit *= 4

    def _begin(self, key: str) -> Flow[_Attempt | None]:
        # The new version counts this attempt, also if the process dies.
        entry = yield from calls.patch(self._patient, key, {"ttl": None}, {})
        if entry is None:
            return None
        job = _decoded(entry.value) if isinstance(entry.value, dict) else {}
        attempt = _Attempt(key, entry.revision, job.get("task"), job.get("attempts", 0) + entry.version - 1)
        if attempt.number <= self._attempts:
            return attempt
        yield from self._finish(attempt, RuntimeError("the job's last worker stopped without a result"))
        return None

    def _finish(self, attempt: _Attempt, error: Exception | None) -> Flow[None]:
        if error is None:
            yield from calls.delete(self._patient, attempt.key, {})
            return
        job = _id_of(attempt.key)
        log.error("job %s%s failed at attempt %d", self._prefix, job, attempt.number, exc_info=error)
        delay = min(self._first_delay * 2 ** min(attempt.number - 1, 32), BACKOFF_MAX)
        key = self._due_key(job, delay) if attempt.number < self._attempts else f"{self._prefix}failed:{job}"
        # A surrogate in the message must not keep the failure from being recorded.
        message = f"{type(error).__name__}: {error}".encode(errors="backslashreplace").decode()
        value = {**_task_fields(attempt.task), "attempts": min(attempt.number, self._attempts), "error": message}
        items: list[dict[str, Any]] = [{"key": attempt.key, "delete": True, "if_revision": attempt.revision}, {"key": key, "value": value}]
        yield from calls.batch(self._patient, items)

    def _pause_after(self, error: KvError | LeaseLost, idle: int, until_empty: bool) -> float:
        if until_empty and isinstance(error, KvError) and not error.is_retryable:
            raise error
        log.error("the worker for %s continues after an error: %s", self._prefix, error)
        return backoff(idle, error if isinstance(error, KvError) else None)


class Queue(_Queue):
    """A job queue for threads."""

    def add(self, task: Value, *, delay: Duration = 0) -> str:
        """Adds a job whose task is bytes or JSON-serializable, and returns the job's ID."""
        return str(self._run(self._add(task, delay)))

    def length(self) -> int:
        """Returns the number of jobs that are waiting, delayed or running. Failed jobs do not count."""
        return int(self._run(self._length()))

    def failed(self) -> list[Entry[Any]]:
        """Yields the jobs that have no attempts left, with `task`, `attempts` and `error`. They remain until you delete them."""
        return list(self._run(self._failed()))

    def work(self, handle: Callable[[Any], object], *, stop: threading.Event | None = None, until_empty: bool = False) -> None:
        """Runs one job after the other, each at least once, until `stop` is set. Errors are logged, and a job that raises is retried."""
        if inspect.iscoroutinefunction(handle):
            raise TypeError("a coroutine function needs the queue of an AsyncKvStore")
        stop = stop or threading.Event()
        idle = 0
        while not stop.is_set():
            try:
                scan = self._run(self._scan())
                if scan.is_empty and until_empty:
                    return
                if self._take_from(scan, handle, stop):
                    idle = 0
                    continue
                pause = backoff(min(idle, IDLE_STEPS_MAX))
            except (KvError, LeaseLost) as error:
                pause = self._pause_after(error, idle, until_empty)
            idle += 1
            stop.wait(pause)

    def _take_from(self, scan: _Scan, handle: Callable[[Any], object], stop: threading.Event) -> bool:
        """Runs the oldest jobs. If another worker has the first, tries the rest at random, so that workers do not follow each other."""
        for index, key in enumerate(scan.free):
            if not self._take(key, handle):
                return index > 0 or any(self._take(other, handle) for other in _shuffled(scan.free[1:]))
            if stop.is_set() or time.monotonic() >= scan.expires:
                break
        return bool(scan.free)

    def _take(self, key: str, handle: Callable[[Any], object]) -> bool:
        with suppress(ConditionFailed), Lease(self._run, self._options, self._lease_key(key), self._lease_ttl, 0, "held") as lease:
            attempt = self._run(self._begin(key))
            if attempt is not None:
                lease.check()
                failure = None
                try:
                    if inspect.isawaitable(handle(attempt.task_for_handler())):
                        raise TypeError("the handler returned an awaitable, which needs the queue of an AsyncKvStore")
                except Exception as error:
                    failure = error
                self._run(self._finish(attempt, failure))
            return True
        return False


class AsyncQueue(_Queue):
    """A job queue for asyncio."""

    async def add(self, task: Value, *, delay: Duration = 0) -> str:
        """Adds a job whose task is bytes or JSON-serializable, and returns the job's ID."""
        return str(await self._run(self._add(task, delay)))

    async def length(self) -> int:
        """Returns the number of jobs that are waiting, delayed or running. Failed jobs do not count."""
        return int(await self._run(self._length()))

    async def failed(self) -> list[Entry[Any]]:
        """Yields the jobs that have no attempts left, with `task`, `attempts` and `error`. They remain until you delete them."""
        return list(await self._run(self._failed()))

    async def work(
        self, handle: Callable[[Any], Awaitable[object]], *, stop: asyncio.Event | None = None, until_empty: bool = False
    ) -> None:
        """Runs one job after the other, each at least once, until `stop` is set. Errors are logged, and a job that raises is retried."""
        stop = stop or asyncio.Event()
        idle = 0
        while not stop.is_set():
            try:
                scan = await self._run(self._scan())
                if scan.is_empty and until_empty:
                    return
                if await self._take_from(scan, handle, stop):
                    idle = 0
                    continue
                pause = backoff(min(idle, IDLE_STEPS_MAX))
            except (KvError, LeaseLost) as error:
                pause = self._pause_after(error, idle, until_empty)
            idle += 1
            with suppress(asyncio.TimeoutError):
                await asyncio.wait_for(stop.wait(), pause)

    async def _take_from(self, scan: _Scan, handle: Callable[[Any], Awaitable[object]], stop: asyncio.Event) -> bool:
        for index, key in enumerate(scan.free):
            if not await self._take_one([key], handle):
                return index > 0 or await self._take_one(_shuffled(scan.free[1:]), handle)
            if stop.is_set() or time.monotonic() >= scan.expires:
                break
        return bool(scan.free)

    async def _take_one(self, free: list[str], handle: Callable[[Any], Awaitable[object]]) -> bool:
        for key in free:
            with suppress(ConditionFailed):
                async with AsyncLease(self._run, self._options, self._lease_key(key), self._lease_ttl, 0, "held"):
                    attempt = await self._run(self._begin(key))
                    if attempt is not None:
                        failure = None
                        try:
                            result = handle(attempt.task_for_handler())
                            if inspect.isawaitable(result):
                                await result
                        except Exception as error:
                            failure = error
                        await self._run(self._finish(attempt, failure))
                return True
        return False


def _task_fields(task: Value) -> dict[str, Any]:
    return {"task": to_base64(task), "encoding": "base64"} if isinstance(task, BYTES) else {"task": task}


def _decoded(job: Any) -> Any:
    """Reverses `_task_fields` in a stored job."""
    if not isinstance(job, dict) or job.get("encoding") != "base64":
        return job
    fields = {name: value for name, value in job.items() if name != "encoding"}
    return {**fields, "task": b64decode(job["task"])}


def _shuffled(keys: list[str]) -> list[str]:
    return random.sample(keys, len(keys))


def _id_of(key: str) -> str:
    return key.rpartition(":")[2]

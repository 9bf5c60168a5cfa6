"""Sends the gets of one event loop iteration in one request.

Only gets with the same timeout and retry limit share a request. If it fails or is slow, each get is repeated alone, so that no key
decides the result of another.
"""

from __future__ import annotations

import asyncio
import copy
import time
from collections.abc import Coroutine
from dataclasses import replace
from typing import Any

from . import calls
from .errors import KvError
from .exchange import SECONDS_MAX, Options, Run, backoff, json_request, send
from .values import Entry, check_key

KEYS_MAX = 128
#: How long gets stay separate after an older server has refused to combine them.
UPGRADE_CHECK_SECONDS = 60


class CombinedGets:
    """The gets of one client and event loop that have not been sent yet."""

    def __init__(self) -> None:
        self._unsent: dict[tuple[float, float], list[_Group]] = {}

    async def get(self, run: Run, options: Options, key: str) -> Entry[Any] | None:
        if time.monotonic() < options.server.combines_after:
            return calls.entry_at(options, key, await run(calls.read(options, key)))
        limits = options.timeout, options.retries
        groups = self._unsent.get(limits)
        if groups is None:
            # The first get lets the other tasks of this iteration run, and then joins them.
            groups = self._unsent[limits] = []
            try:
                await asyncio.sleep(0)
            finally:
                del self._unsent[limits]
                for group in groups:
                    group.send_soon()
            if not groups or groups[-1].is_full:
                return calls.entry_at(options, key, await run(calls.read(options, key)))
        elif not groups or groups[-1].is_full:
            groups.append(_Group(run, options))
        return calls.entry_at(options, key, await groups[-1].read(key))


class _Group:
    def __init__(self, run: Run, options: Options) -> None:
        self._loop = asyncio.get_running_loop()
        self._gets: list[tuple[str, asyncio.Future[Any]]] = []
        self._run = run
        self._options = options
        self._end = time.monotonic() + min(options.timeout, SECONDS_MAX)
        self._callers = 0
        self._tasks: list[asyncio.Task[None]] = []
        self._is_separated = False

    @property
    def is_full(self) -> bool:
        return len(self._gets) == KEYS_MAX

    async def read(self, key: str) -> Any:
        check_key(key)
        result = self._loop.create_future()
        self._gets.append((key, result))
        self._callers += 1
        try:
            return await result
        finally:
            self._callers -= 1
            if not self._callers and not self._loop.is_closed():
                for task in self._tasks:
                    task.cancel()

    def send_soon(self) -> None:
        if not self._loop.is_closed():
            self._start(self._read_together())

    async def _read_together(self) -> None:
        attempt = 0
        try:
            while self._callers > 1 and not self._is_separated and (error := await self._attempt()):
                if error.code == "bad-query":
                    self._options.server.combines_after = time.monotonic() + UPGRADE_CHECK_SECONDS
                pause = backoff(attempt, error)
                may_wait = self._options.retries and pause < self._left()
                if may_wait and (error.status == 429 or error.retry_after):
                    await asyncio.sleep(pause)
                if error.status != 429 or self._is_separated:
                    break
                if not may_wait:
                    for _, result in self._waiting():
                        result.set_exception(copy.copy(error))
                    break
                attempt += 1
        except Exception:
            pass  # For example, the response was malformed. Each get now finds its own result or error.
        self._separate()

    async def _attempt(self) -> KvError | None:
        gets = self._waiting()
        request = json_request("POST", "read/?snapshot=false", {"keys": [key for key, _ in gets]}, is_write=False, expects="results")
        # The request stays open after this time, because the whole server may be slow instead of one key.
        slow = self._loop.call_later(self._left() / 2, self._separate)
        try:
            wires = (await self._run(send(replace(self._options, timeout=self._left(), retries=0), request)))["results"]
        except KvError as error:
            return error
        finally:
            slow.cancel()
        if len(wires) == len(gets):
            for (_, result), wire in zip(gets, wires):
                if not result.done():
                    result.set_result(wire)
        return None

    def _separate(self) -> None:
        if not self._is_separated:
            self._is_separated = True
            for key, result in self._waiting():
                self._start(self._read_alone(key, result))

    async def _read_alone(self, key: str, result: asyncio.Future[Any]) -> None:
        try:
            wire = await self._run(calls.read(replace(self._options, timeout=self._left()), key))
            if not result.done():
                result.set_result(wire)
        except Exception as error:
            if not result.done():
                result.set_exception(error)

    def _start(self, work: Coroutine[Any, Any, None]) -> None:
        self._tasks.append(self._loop.create_task(work))

    def _waiting(self) -> list[tuple[str, asyncio.Future[Any]]]:
        return [get for get in self._gets if not get[1].done()]

    def _left(self) -> float:
        return self._end - time.monotonic()

"""Sends the gets of one event loop iteration in one request.

Only gets with the same timeout and retry limit share a request. If it fails or is slow, each get is repeated alone, so that no key
decides the result of another.
"""

from __future__ import annotations

import asyncio
import copy
import time
from dataclasses import replace
from typing import Any

from . import calls
from .errors import KvError
from .exchange import SECONDS_MAX, Options, Run, backoff, json_request, send
from .group import Group, Member
from .send_order import SendOrder
from .values import Entry, check_key

KEYS_MAX = 128


class CombinedGets:
    """The gets of one client and event loop that have not been sent yet."""

    def __init__(self, order: SendOrder) -> None:
        self._order = order
        self._open: dict[tuple[float, float], _Gets] = {}

    async def get(self, run: Run, options: Options, key: str) -> Entry[Any] | None:
        """`run` must send requests at once, because each get waits for its turn here."""
        check_key(key)
        limits = options.timeout, options.retries
        group = self._open.get(limits)
        if group and len(group.members) < KEYS_MAX:
            return calls.entry_at(options, key, await group.result_of(group.join(key)))

        # The first get lets the other tasks of this iteration join it.
        group = self._open[limits] = _Gets(self._order, run, options)
        first = group.join(key)
        try:
            await asyncio.sleep(0)
        except BaseException:
            self._close(limits, group)
            group.abandon(first)
            raise
        self._close(limits, group)

        if len(group.members) == 1:
            await self._order.leave_in_order(group)
            return calls.entry_at(options, key, await run(calls.read(options, key)))

        group.send_soon()
        return calls.entry_at(options, key, await group.result_of(first))

    def _close(self, limits: tuple[float, float], group: _Gets) -> None:
        if self._open.get(limits) is group:
            del self._open[limits]


class _Gets(Group[str]):
    def __init__(self, order: SendOrder, run: Run, options: Options) -> None:
        super().__init__(order)
        self._run = run
        self._options = options
        self._end = 0.0

    def _close(self) -> None:
        # The time starts here, because the program may have blocked for longer than the timeout between two gets.
        self._end = self._end or time.monotonic() + min(self._options.timeout, SECONDS_MAX)

    async def _send_together(self) -> None:
        attempt = 0
        while error := await self._attempt():
            pause = backoff(attempt, error)
            may_wait = self._options.retries and pause < self._left()
            if may_wait and (error.status == 429 or error.retry_after):
                await asyncio.sleep(pause)
            if error.status != 429 or self._is_separated or len(self._waiting()) < 2:
                return

            if not may_wait:
                for member in self._waiting():
                    member.fail(copy.copy(error))
                return
            attempt += 1

    async def _attempt(self) -> KvError | None:
        gets = self._waiting()
        request = json_request("POST", "read/?snapshot=false", {"keys": [get.item for get in gets]}, is_write=False, expects="results")

        # The request stays open after this time, because the whole server may be slow instead of one key.
        slow = self._loop.call_later(self._left() / 2, self._separate)
        try:
            wires = (await self._run(send(replace(self._options, timeout=self._left(), retries=0), request)))["results"]
        except KvError as error:
            return error
        finally:
            slow.cancel()

        if len(wires) == len(gets):
            for get, wire in zip(gets, wires):
                get.finish(wire)
        return None

    async def _send_alone(self, member: Member[str]) -> object:
        try:
            return await self._run(calls.read(replace(self._options, timeout=self._left()), member.item))
        except KvError as error:
            if error.is_retryable:
                await self._wait_for_shared_request(member, self._left())
            raise

    def _left(self) -> float:
        return self._end - time.monotonic()

"""Limits a client's concurrent requests. The standard semaphores are not used, because they let new callers overtake waiting ones."""

from __future__ import annotations

import asyncio
import threading
import time
from collections import deque
from contextlib import suppress
from typing import Callable

from .transports import Attempt, NoResponse, Response

REQUESTS_MAX = 100


class Slots:
    """A first-in, first-out semaphore for threads, in which the oldest calls have the slots.

    A signal handler may raise an exception or make another call between any two statements, so there is neither a counter nor a mutex.
    Each call is instead represented by a lock that it holds while it runs. The interpreter releases that lock even if the call's own
    cleanup is interrupted, and other calls then remove it.
    """

    def __init__(self) -> None:
        self._calls: dict[threading.Lock, None] = {}
        #: The lock on which each waiting call blocks.
        self._turns: dict[threading.Lock, threading.Lock] = {}

    def run(self, send: Callable[[Attempt], Response], attempt: Attempt) -> Response:
        """Waits for a slot, and sends the attempt with the time that it has left."""
        call = threading.Lock()
        with call:
            try:
                self._calls[call] = None
                if len(self._calls) > REQUESTS_MAX:
                    attempt = self._wait(call, attempt)
                return send(attempt)
            finally:
                self._remove(call)
                if self._turns:
                    self._wake_oldest()

    def _wait(self, call: threading.Lock, attempt: Attempt) -> Attempt:
        end = time.monotonic() + attempt.timeout
        turn = threading.Lock()
        turn.acquire()
        self._turns[call] = turn

        # A slot may have become free before the turn was registered.
        self._wake_oldest()
        has_slot = turn.acquire(timeout=attempt.timeout)
        del self._turns[call]
        return _after_waiting(attempt, end, has_slot)

    def _wake_oldest(self) -> None:
        slots_left = REQUESTS_MAX
        for call in self._calls.copy():
            if not call.locked():
                self._remove(call)
                continue

            if turn := self._turns.get(call):
                # Another thread may have woken the call already.
                with suppress(RuntimeError):
                    turn.release()
            slots_left -= 1
            if not slots_left:
                return

    def _remove(self, call: threading.Lock) -> None:
        self._turns.pop(call, None)
        self._calls.pop(call, None)


class AsyncSlots:
    """A first-in, first-out semaphore for the tasks of one event loop."""

    def __init__(self) -> None:
        self._free = REQUESTS_MAX
        self._waiting: deque[asyncio.Future[bool]] = deque()

    @property
    def is_full(self) -> bool:
        return not self._free

    async def acquire(self, attempt: Attempt) -> Attempt:
        """Waits for a slot, and returns the attempt with the time that it has left."""
        if self._free:
            self._free -= 1
            return attempt
        loop = asyncio.get_running_loop()
        turn: asyncio.Future[bool] = loop.create_future()
        self._waiting.append(turn)
        end = time.monotonic() + attempt.timeout
        timer = loop.call_later(attempt.timeout, _wake, turn, False)
        try:
            return _after_waiting(attempt, end, await turn)
        except (asyncio.CancelledError, NoResponse):
            if not turn.cancelled() and turn.result():
                self.release()
            raise
        finally:
            timer.cancel()

    def release(self) -> None:
        while self._waiting:
            if _wake(self._waiting.popleft(), True):
                return
        self._free += 1


def _wake(turn: asyncio.Future[bool], has_slot: bool) -> bool:
    """Returns whether the caller was still waiting."""
    if turn.done():
        return False
    turn.set_result(has_slot)
    return True


def _after_waiting(attempt: Attempt, end: float, has_slot: bool) -> Attempt:
    left = end - time.monotonic()
    if not has_slot or left <= 0:
        raise NoResponse(f"all {REQUESTS_MAX} connections of this client were busy", was_sent=False, is_timeout=True)
    return attempt._replace(timeout=left)

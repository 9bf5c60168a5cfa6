"""Limits a client's concurrent requests. The standard semaphores are not used, because they let new callers overtake waiting ones."""

from __future__ import annotations

import asyncio
import threading
import time
from collections import deque

from .transports import Attempt, NoResponse

REQUESTS_MAX = 100


class Slots:
    """A first-in, first-out semaphore for threads."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._free = REQUESTS_MAX
        self._waiting: deque[threading.Event] = deque()

    def acquire(self, attempt: Attempt) -> Attempt:
        """Waits for a slot, and returns the attempt with the time that it has left."""
        with self._lock:
            if self._free:
                self._free -= 1
                return attempt
            turn = threading.Event()
            self._waiting.append(turn)
        end = time.monotonic() + attempt.timeout
        try:
            return _after_waiting(attempt, end, turn.wait(attempt.timeout))
        except BaseException:
            with self._lock:
                if not turn.is_set():
                    self._waiting.remove(turn)
            if turn.is_set():
                self.release()
            raise

    def release(self) -> None:
        with self._lock:
            if self._waiting:
                self._waiting.popleft().set()
            else:
                self._free += 1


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

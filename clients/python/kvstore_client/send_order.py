"""Calls that can share a request wait for the others of their event loop iteration. Later calls must not overtake them meanwhile."""

from __future__ import annotations

import asyncio
from collections import OrderedDict


class SendOrder:
    """A queue of calls and groups. Each of them is ready to run, so a wait lasts only a few iterations of the event loop."""

    def __init__(self) -> None:
        self._queue: OrderedDict[object, None] = OrderedDict()

    @property
    def is_busy(self) -> bool:
        return bool(self._queue)

    def enter(self, waiter: object) -> None:
        self._queue[waiter] = None

    def leave(self, waiter: object) -> None:
        self._queue.pop(waiter, None)

    async def leave_in_order(self, waiter: object) -> None:
        """Waits until all earlier waiters have left."""
        try:
            while next(iter(self._queue)) is not waiter:
                await asyncio.sleep(0)
        finally:
            self.leave(waiter)

    async def wait_for_turn(self) -> None:
        """Waits for the end of this iteration, and for all earlier waiters."""
        waiter = object()
        self.enter(waiter)
        try:
            await asyncio.sleep(0)
            await self.leave_in_order(waiter)
        finally:
            self.leave(waiter)

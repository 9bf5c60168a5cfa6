"""What combined gets and combined calls have in common: a group shares one request, and repeats its members alone if that fails."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from contextlib import suppress
from contextvars import copy_context
from typing import Any, Generic, TypeVar

from .send_order import SendOrder

Item = TypeVar("Item")


class Member(Generic[Item]):
    """One caller, which gets the first result of the shared request and of its own repeat."""

    __slots__ = ("context", "item", "repeat", "result")

    def __init__(self, item: Item, result: asyncio.Future[Any]) -> None:
        self.item = item
        self.result = result
        self.context = copy_context()
        self.repeat: asyncio.Task[None] | None = None

    def finish(self, result: object) -> None:
        if not self.result.done():
            self.result.set_result(result)

    def fail(self, error: Exception) -> None:
        if not self.result.done():
            self.result.set_exception(error)

    def cancel(self, _: object) -> None:
        """Ends the caller's wait if its repeat has ended without a result."""
        self.result.cancel()


class Group(ABC, Generic[Item]):
    """A group takes its place in `order` when it is created, so it must be sent even if it stays empty."""

    def __init__(self, order: SendOrder) -> None:
        self.members: list[Member[Item]] = []
        self._loop = asyncio.get_running_loop()
        self._order = order
        self._callers = 0
        self._task: asyncio.Task[None] | None = None
        self._is_separated = False
        order.enter(self)

    def join(self, item: Item) -> Member[Item]:
        member = Member(item, self._loop.create_future())
        self.members.append(member)
        self._callers += 1
        return member

    async def result_of(self, member: Member[Item]) -> Any:
        try:
            return await member.result
        finally:
            self._callers -= 1
            if member.repeat and not self._loop.is_closed():
                member.repeat.cancel()
            if not self._callers and self._task and not self._loop.is_closed():
                self._task.cancel()

    def abandon(self, member: Member[Item]) -> None:
        """Sends the group without the member that was going to send it."""
        member.result.cancel()
        self._callers -= 1
        self.send_soon()

    def send_soon(self) -> None:
        if not self._loop.is_closed():
            self._task = self._loop.create_task(self._send())
            self._task.add_done_callback(self._after_request)

    async def _send(self) -> None:
        await self._order.leave_in_order(self)
        self._close()

        waiting = self._waiting()
        if len(waiting) == 1 and waiting[0] is self.members[0]:
            # This task has the context of the first member.
            await self._finish_alone(waiting[0])
        elif len(waiting) > 1:
            # For example, the response may be malformed. Each member then finds its own result or error.
            with suppress(Exception):
                await self._send_together()

    def _after_request(self, _: object) -> None:
        """Also runs if the task was canceled before it started, so no caller is left waiting."""
        self._order.leave(self)
        self._close()
        self._separate()

    def _separate(self) -> None:
        if self._is_separated:
            return
        self._is_separated = True

        for member in self._waiting():
            member.repeat = member.context.run(self._loop.create_task, self._finish_alone(member))
            member.repeat.add_done_callback(member.cancel)

    async def _finish_alone(self, member: Member[Item]) -> None:
        try:
            member.finish(await self._send_alone(member))
        except Exception as error:
            member.fail(error)

    async def _wait_for_shared_request(self, member: Member[Item], seconds: float) -> None:
        """Gives the shared request the rest of a member's time after its repeat has failed."""
        if member.repeat and self._task:
            await asyncio.wait([self._task], timeout=max(seconds, 0))

    def _waiting(self) -> list[Member[Item]]:
        return [member for member in self.members if not member.result.done()]

    @abstractmethod
    def _close(self) -> None:
        """Accepts no more members, and starts the timeout. This may be called again."""

    @abstractmethod
    async def _send_together(self) -> None:
        """Gives the waiting members their results. Those that get none are repeated alone."""

    @abstractmethod
    async def _send_alone(self, member: Member[Item]) -> object: ...

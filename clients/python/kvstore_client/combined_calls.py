"""Sends the first attempts of concurrent calls in one request to `calls/`.

This works below the retry loop, so each call keeps its own timeout and idempotency key. If the shared request fails or is slow, each call
is repeated alone. A 429 is instead passed to each call, so that it waits before its retry.
"""

from __future__ import annotations

import asyncio
import json
import time
from base64 import b64encode
from collections.abc import Awaitable, Hashable
from typing import Any, Callable

from .errors import KvError
from .exchange import BASE, Answer, Request, Server, interpret
from .group import Group, Member
from .send_order import SendOrder
from .transports import Attempt, NoResponse, Response

#: With several lists in flight, the client works on one while the server works on another. Bodies are small, so a list also stays below
#: the 1 MiB that nginx accepts by default.
LIST_CALLS_MAX = 25
#: How long calls stay separate after the server or a proxy has refused the route.
REFUSAL_SECONDS = 60
#: Any other failure with a status counts as a refusal.
PASSING_STATUSES = (408, 502, 503, 504)
#: So do this many failures of any kind before the first success, because a proxy may block the route by resetting or stalling it.
FIRST_FAILURES_MAX = 3
LIST = Request("POST", "calls/", headers={"Content-Type": "application/json"}, expects="responses")

Send = Callable[[Attempt], Awaitable[Response]]


class CombinedCalls:
    """The attempts of one client and event loop that have a slot, but have not been sent yet."""

    def __init__(self) -> None:
        #: The groups that have not been sent.
        self.order = SendOrder()
        self._latest: dict[Hashable, _Calls] = {}

    async def send(self, send: Send, server: Server, attempt: Attempt) -> Response:
        group = self._latest.get(attempt.kind)
        if group and group.is_open:
            member = group.join(attempt)
        else:
            group = self._latest[attempt.kind] = _Calls(self.order, send, server, self._forget)
            member = group.join(attempt)
            group.send_soon()

        response: Response = await group.result_of(member)
        return response._replace(is_repeated=True) if member.repeat and group.may_have_run else response

    async def let_groups_leave(self) -> None:
        """Waits until the present groups have been sent. Later calls stay out of them, so that they do not overtake the caller."""
        if self.order.is_busy:
            self._latest.clear()
            await self.order.wait_for_turn()

    def _forget(self, group: _Calls) -> None:
        kind = group.members[0].item.kind
        if self._latest.get(kind) is group:
            del self._latest[kind]


class _Calls(Group[Attempt]):
    def __init__(self, order: SendOrder, send: Send, server: Server, on_close: Callable[[_Calls], None]) -> None:
        super().__init__(order)
        #: Whether the server may have received the shared request.
        self.may_have_run = False
        self._send_now = send
        self._server = server
        self._on_close = on_close
        self._started = 0.0
        #: The failures in the shared response that wait for the result of a repeat.
        self._failures: dict[Member[Attempt], Response] = {}

    @property
    def is_open(self) -> bool:
        return len(self.members) < LIST_CALLS_MAX and self._callers > 0

    async def _send(self) -> None:
        # An eager task starts at once, before the other callers of this iteration have joined.
        await asyncio.sleep(0)
        await super()._send()

    def _close(self) -> None:
        self._started = self._started or time.monotonic()
        self._on_close(self)

    async def _send_together(self) -> None:
        calls = self._waiting()
        timeouts = [call.item.timeout for call in calls]
        body = b'{"calls":[%s]}' % b",".join(_serialize(call.item) for call in calls)

        # The request stays open after this time, because the whole server may be slow instead of one call.
        slow = self._loop.call_later(min(timeouts) / 2, self._handle_delay)
        self.may_have_run = True
        try:
            answer: Answer = await self._send_now(Attempt(LIST.method, LIST.path, LIST.headers, body, max(timeouts), True, False))
        except NoResponse as error:
            answer = error
        finally:
            slow.cancel()

        if isinstance(answer, Response) and answer.status == 429:
            self._deliver(calls, [answer] * len(calls))
            return

        read = interpret(self._server, LIST.path, LIST, answer)
        if isinstance(read, KvError):
            self._handle_failure(read)
        elif len(read["responses"]) == len(calls):
            self._server.has_combined_calls = True
            self._deliver(calls, [_response_of(result) for result in read["responses"]])

    def _deliver(self, calls: list[Member[Attempt]], responses: list[Response]) -> None:
        for call, response in zip(calls, responses):
            if response.status < 300 or not call.repeat:
                call.finish(response)
            else:
                self._failures[call] = response

    def _handle_delay(self) -> None:
        self._record_failure(None)
        self._separate()

    def _handle_failure(self, error: KvError) -> None:
        self.may_have_run = error.outcome != "not_applied"
        # A request that was never sent says nothing about the route.
        if error.status or self.may_have_run:
            self._record_failure(error.status)

    def _record_failure(self, status: int | None) -> None:
        server = self._server
        server.failed_lists += 1
        never_worked = not server.has_combined_calls and server.failed_lists >= FIRST_FAILURES_MAX
        if never_worked or (status and status not in PASSING_STATUSES):
            server.combines_calls_after = time.monotonic() + REFUSAL_SECONDS

    async def _send_alone(self, member: Member[Attempt]) -> Response:
        """A success of either copy ends the attempt, but a failure waits for the other copy."""
        end = self._started + member.item.timeout
        try:
            answer: Answer = await self._send_now(member.item._replace(timeout=max(end - time.monotonic(), 0.001)))
        except NoResponse as error:
            answer = error
        if isinstance(answer, Response) and answer.status < 300:
            return answer

        await self._wait_for_shared_request(member, end - time.monotonic())
        answer = self._failures.get(member, answer)
        if isinstance(answer, Response):
            return answer
        answer.was_sent |= self.may_have_run
        raise answer


def _serialize(attempt: Attempt) -> bytes:
    head = json.dumps({"method": attempt.method, "path": BASE + attempt.target, "headers": attempt.headers}).encode()
    if attempt.body is None:
        return head
    if attempt.has_raw_body:
        return b'%s,"encoding":"base64","body":"%s"}' % (head[:-1], b64encode(attempt.body))
    return b'%s,"body":%s}' % (head[:-1], attempt.body)


def _response_of(result: dict[str, Any]) -> Response:
    return Response(int(result["status"]), dict(result["headers"]), b"", result.get("body"))

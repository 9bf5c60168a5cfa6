"""Connection pools.

Each process and event loop has its own pool, because two processes that shared a socket would read each other's responses.
"""

from __future__ import annotations

import asyncio
import os
import ssl
import sys
import threading
import weakref
from collections.abc import AsyncGenerator, Awaitable, Iterable
from contextlib import closing
from typing import Any, ClassVar

from .combined_calls import CombinedCalls
from .combined_gets import CombinedGets
from .exchange import BASE, Server, check_header
from .routes import Verify, async_transport_for, context_for, proxy_for, transport_for
from .send_order import SendOrder
from .slots import AsyncSlots, Slots
from .transports import AsyncTransport, Attempt, Response, Route, Transport


class Connections:
    """Opens pools on first use. A pickled copy contains only the settings."""

    def __init__(self, base: str, token: str | None, verify: Verify) -> None:
        self.base = base
        self._token = token
        self._verify = os.path.abspath(verify) if isinstance(verify, (str, os.PathLike)) else verify
        headers = {"Accept": "application/json", "User-Agent": "kvstore-client"}
        if token:
            # One that was read from a file ends with a line break.
            headers["Authorization"] = f"Bearer {token.strip()}"
        self.route = Route(base + BASE, headers, context_for(self._verify, base), proxy_for(base))
        # By process id, since not every fork runs Python's hooks. A child leaves its parent's entries alone, locks and sockets included.
        self._pools: dict[int, Pool] = {}

    def __reduce__(self) -> tuple[Any, ...]:
        if isinstance(self._verify, ssl.SSLContext):
            raise TypeError("an SSLContext can't be pickled; set verify= to the path of a PEM file")
        return Connections, (self.base, self._token, self._verify)

    def current_route(self) -> Route:
        """Returns the route for a new pool. If gevent has patched `ssl` since the client was created, the old context is unusable."""
        if not isinstance(self.route.context, ssl.SSLContext) and self.route.context is not self._verify:
            self.route = self.route._replace(context=context_for(self._verify, self.base))
        return self.route

    def pool(self) -> Pool:
        """Returns the pool of this process."""
        process = os.getpid()
        return self._pools.get(process) or self._pools.setdefault(process, Pool(self.current_route()))

    def async_pool(self) -> Awaitable[AsyncPool]:
        """Returns the pool of this process and the running event loop."""
        return _LoopPools.pool_of(self)


class Pool:
    """The connections of one client and process. They open again if the client is used after `close`."""

    def __init__(self, route: Route) -> None:
        self._route = route
        self._slots = Slots()
        # This holds at most one transport. A dict changes atomically, whereas an interruption could leave a lock held.
        self._shared: dict[None, Transport] = {}

    def send(self, attempt: Attempt) -> Response:
        if attempt.needs_new_connection:
            with closing(self._open()) as transport:
                return transport.send(attempt)
        if attempt.bypasses_pool:
            return self._send_now(attempt)
        return self._slots.run(self._send_now, attempt)

    def close(self) -> None:
        if transport := self._shared.pop(None, None):
            transport.close()

    def _send_now(self, attempt: Attempt) -> Response:
        transport = self._shared.get(None) or self._shared.setdefault(None, self._open())
        return transport.send(attempt)

    def _open(self) -> Transport:
        check_header("token", self._route.headers.get("Authorization", ""))
        return transport_for(self._route)(self._route)


class AsyncPool:
    """The connections of one client and event loop. They open again if the client is used after `close`."""

    def __init__(self, route: Route) -> None:
        self._route = route
        self._slots = AsyncSlots()
        self._transport: AsyncTransport | None = None
        # Calls pass two queues in the order in which they were made: one before they take a slot, and one before they are sent.
        self._order = SendOrder()
        self._calls = CombinedCalls()
        self.gets = CombinedGets(self._order)

    async def send(self, attempt: Attempt, has_had_turn: bool) -> Response:
        """Sends an attempt as its own request."""
        if self._order.is_busy and not has_had_turn:
            await self._order.wait_for_turn()
        if attempt.bypasses_pool:
            return await self._send_after_groups(attempt)

        attempt = await self._slots.acquire(attempt)
        try:
            return await self._send_after_groups(attempt)
        finally:
            self._slots.release()

    async def send_shared(self, server: Server, attempt: Attempt) -> Response:
        """Sends an attempt together with the others of this iteration, if there are any."""
        await self._order.wait_for_turn()
        attempt = await self._slots.acquire(attempt)
        try:
            if self._order.is_busy or self._calls.order.is_busy or self._slots.is_full:
                return await self._calls.send(self._send_now, server, attempt)
            return await self._send_now(attempt)
        finally:
            self._slots.release()

    async def _send_after_groups(self, attempt: Attempt) -> Response:
        await self._calls.let_groups_leave()
        return await self._send_now(attempt)

    async def _send_now(self, attempt: Attempt) -> Response:
        if not attempt.needs_new_connection:
            return await self._shared().send(attempt)

        transport = self._open()
        try:
            return await transport.send(attempt)
        finally:
            await transport.close()

    async def close(self) -> None:
        if self._transport:
            await self._transport.close()

    def _shared(self) -> AsyncTransport:
        if self._transport is None or self._transport.is_closed:
            self._transport = self._open()
        return self._transport

    def _open(self) -> AsyncTransport:
        check_header("token", self._route.headers.get("Authorization", ""))
        return async_transport_for(self._route)(self._route)


class _LoopPools:
    """The pools of one event loop. A loop has no shutdown hook, so this relies on `asyncio.run` closing its async generators."""

    _all: ClassVar[dict[tuple[int, asyncio.AbstractEventLoop], _LoopPools]] = {}

    def __init__(self) -> None:
        self._pools: dict[weakref.ref[Connections], AsyncPool] = {}
        # The clients that were garbage collected. A finalizer cannot await, so the next new client closes their pools.
        self._collected: list[weakref.ref[Connections]] = []
        self._loop = asyncio.get_running_loop()
        self._closer = self._close_at_shutdown()
        # Without the loop's finalizer, which would hand a task to a loop that never runs again, and warn of it.
        hooks = sys.get_asyncgen_hooks()
        sys.set_asyncgen_hooks(hooks.firstiter, lambda _: None)
        self._start = self._closer.__anext__()
        sys.set_asyncgen_hooks(*hooks)

    @classmethod
    async def pool_of(cls, client: Connections) -> AsyncPool:
        process = os.getpid()
        owner = process, asyncio.get_running_loop()
        if owner not in cls._all:
            for other in cls._all.copy():
                if other[0] == process and other[1].is_closed():
                    cls._all.pop(other, None)
            cls._all[owner] = cls()
            _this_thread.watcher.loops.add(owner[1])
            await cls._all[owner]._start
        pools = cls._all[owner]
        return pools._pools.get(weakref.ref(client)) or await pools._add(client)

    @classmethod
    def forget_stopped(cls, loops: Iterable[asyncio.AbstractEventLoop]) -> None:
        """Lets the garbage collector close the loops that an ended thread has left open, together with their sockets."""
        for loop in loops:
            if not loop.is_running():
                cls._all.pop((os.getpid(), loop), None)

    async def _add(self, client: Connections) -> AsyncPool:
        pool = self._pools[weakref.ref(client, self._forget)] = AsyncPool(client.current_route())
        while self._collected:
            if unused := self._pools.pop(self._collected.pop(), None):
                await unused.close()
        return pool

    def _forget(self, client: weakref.ref[Connections]) -> None:
        if self._loop.is_closed():
            self._pools.pop(client, None)
        else:
            self._collected.append(client)

    async def _close_at_shutdown(self) -> AsyncGenerator[None, None]:
        process = os.getpid()
        try:
            yield
        finally:
            while self._pools and os.getpid() == process:
                await self._pools.popitem()[1].close()


class _ThreadWatcher:
    """Only its thread refers to this object, so it is finalized when the thread ends."""

    def __init__(self) -> None:
        self.loops: weakref.WeakSet[asyncio.AbstractEventLoop] = weakref.WeakSet()
        weakref.finalize(self, _LoopPools.forget_stopped, self.loops).atexit = False


class _ThisThread(threading.local):
    def __init__(self) -> None:
        self.watcher = _ThreadWatcher()


_this_thread = _ThisThread()

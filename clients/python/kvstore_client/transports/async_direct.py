"""The transport of the asyncio client, if it uses no proxy."""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from ipaddress import ip_address
from typing import Any

from . import PIECE_BYTES, Attempt, NoResponse, Response, Route, pieces_of
from .messages import FAILURES, Origin, ResponseReader
from .sockets import AddressTurns, IdleConnections, look_up

LOOKUP_THREADS_MAX = 8


class AsyncDirectTransport:
    def __init__(self, route: Route) -> None:
        self.is_closed = False
        self._origin = Origin(route)
        self._idle: IdleConnections[_Connection] = IdleConnections()
        self._open: set[_Connection] = set()
        # In the loop's default executor, a lease's renewal would wait for the work that it guards. The threads start when they are
        # needed, and end when this object is collected.
        self._lookups = ThreadPoolExecutor(LOOKUP_THREADS_MAX, "kvstore lookup")

    async def send(self, attempt: Attempt) -> Response:
        connection = self._idle.take() or await self._connect(attempt.timeout)
        try:
            response = await connection.exchange(self._origin.head_of(attempt), attempt.body, attempt.timeout)
        except BaseException:
            connection.close()
            raise

        self._origin.remember_cookies(connection.reader)
        if connection.reader.is_reusable and not self.is_closed:
            self._idle.put(connection)
        else:
            connection.close()
        return response

    async def close(self) -> None:
        self.is_closed = True
        self._lookups.shutdown(wait=False)
        for connection in self._open.copy():
            connection.close()
        # The loop closes the sockets in its next iteration.
        await asyncio.sleep(0)

    async def _connect(self, timeout: float) -> _Connection:
        try:
            return await asyncio.wait_for(self._open_connection(timeout), timeout)
        except (asyncio.TimeoutError, *FAILURES) as error:
            is_timeout = isinstance(error, (asyncio.TimeoutError, socket.timeout))
            raise NoResponse(error, was_sent=False, is_timeout=is_timeout) from error

    async def _open_connection(self, timeout: float) -> _Connection:
        end = time.monotonic() + timeout
        opened = await _connect_to_any(AddressTurns(await self._look_up(), end))
        connected = _Socket(fileno=opened.detach())

        tls: dict[str, Any] = {}
        if self._origin.context:
            # The caller's timeout comes first.
            tls = {"ssl": self._origin.context, "server_hostname": self._origin.certified_name, "ssl_handshake_timeout": timeout + 1}
        loop = asyncio.get_running_loop()
        _, connection = await loop.create_connection(lambda: _Connection(self._open, connected), sock=connected, **tls)
        return connection

    async def _look_up(self) -> list[Any]:
        host, port = self._origin.host, self._origin.port
        try:
            ip_address(host)
        except ValueError:
            if self.is_closed:
                raise ConnectionAbortedError("the client was closed") from None
            return await asyncio.get_running_loop().run_in_executor(self._lookups, look_up, host, port)
        return look_up(host, port)


async def _connect_to_any(turns: AddressTurns) -> socket.socket:
    while True:
        opened = None
        try:
            opened, address, seconds = turns.open()
            opened.setblocking(False)
            await asyncio.wait_for(asyncio.get_running_loop().sock_connect(opened, address), seconds)
            return opened
        except BaseException as error:
            if opened:
                opened.close()
            if isinstance(error, asyncio.TimeoutError):
                turns.record_failure(socket.timeout("timed out"))
            elif isinstance(error, OSError):
                turns.record_failure(error)
            else:
                raise


class _Socket(socket.socket):
    """Discards what it cannot send to a closed connection.

    A server that refuses a large body may respond and close without reading it. After a failed send, asyncio would close the socket
    without reading that response. With this class, it keeps reading until it finds the response or the end of the connection.
    """

    has_discarded = False

    def send(self, data: Any, *options: Any) -> int:
        try:
            return super().send(data, *options)
        except ConnectionError:
            self.has_discarded = True
            return len(data)

    def sendmsg(self, buffers: Any, *options: Any) -> int:
        pieces = list(buffers)
        try:
            return super().sendmsg(pieces, *options)
        except ConnectionError:
            self.has_discarded = True
            return sum(map(len, pieces))


class _Connection(asyncio.Protocol):
    def __init__(self, all_open: set[_Connection], connected: _Socket) -> None:
        self.reader = ResponseReader()
        self.is_open = False
        self._all_open = all_open
        self._socket = connected
        self._loop = asyncio.get_running_loop()
        self._transport: Any = None
        #: The response of the current request, or None while the connection is idle.
        self._waiter: asyncio.Future[Response] | None = None
        #: The rest of a large body, which waits until the socket has room.
        self._unsent: Iterator[bytes] | None = None
        self._is_paused = False
        self._timeout = 0.0
        self._deadline = 0.0
        #: One timer serves many requests, because starting it costs a noticeable share of a request.
        self._timer: asyncio.TimerHandle | None = None

    def exchange(self, head: bytes, body: bytes | None, timeout: float) -> asyncio.Future[Response]:
        waiter = self._waiter = self._loop.create_future()
        if not self.is_open:
            self._fail(NoResponse("the server closed the connection", was_sent=False))
            return waiter

        self.reader.start()
        self._timeout = timeout
        self._deadline = self._loop.time() + timeout
        if self._timer is None or self._timer.when() > self._deadline:
            self._start_timer()

        if body and len(body) > PIECE_BYTES:
            self._transport.write(head)
            self._unsent = pieces_of(body)
            self.resume_writing()
        else:
            self._transport.write(head + (body or b""))
        return waiter

    def close(self) -> None:
        """Discards unsent data, because a normal close would wait forever for a peer that has stopped reading."""
        if self.is_open:
            self.is_open = False
            # Older versions of asyncio fail to abort a transport that has already closed.
            with suppress(AttributeError):
                self._transport.abort()
        self._fail(NoResponse("the client was closed"))

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport
        self.is_open = True
        self._all_open.add(self)

    def data_received(self, data: bytes) -> None:
        if self._waiter is None:
            # An idle connection gets data only before the server closes it.
            return self.close()

        try:
            response = self.reader.feed(data)
        except FAILURES as error:
            return self._fail(NoResponse(error), error)
        if response is None:
            self._deadline = self._loop.time() + self._timeout
            return

        # A server may refuse a large body without reading it.
        if self._unsent or self._transport.get_write_buffer_size() or self._socket.has_discarded:
            self.reader.is_reusable = False
        waiter, self._waiter = self._waiter, None
        if not waiter.done():
            waiter.set_result(response)

    def eof_received(self) -> None:
        self.data_received(b"")
        self.close()

    def connection_lost(self, error: Exception | None) -> None:
        self.is_open = False
        self._all_open.discard(self)
        if self._timer:
            self._timer.cancel()
        self._fail(NoResponse(error or "the server closed the connection"), error)

    def pause_writing(self) -> None:
        self._is_paused = True

    def resume_writing(self) -> None:
        self._is_paused = False
        self._deadline = self._loop.time() + self._timeout
        while self._unsent and not self._is_paused and not self._transport.is_closing():
            if piece := next(self._unsent, None):
                self._transport.write(piece)
            else:
                self._unsent = None

    def _start_timer(self) -> None:
        if self._timer:
            self._timer.cancel()
        self._timer = self._loop.call_at(self._deadline, self._check_deadline)

    def _check_deadline(self) -> None:
        self._timer = None
        if self._waiter is None:
            return
        if self._loop.time() < self._deadline:
            self._start_timer()
        else:
            self._fail(NoResponse("timed out", is_timeout=True))

    def _fail(self, failure: NoResponse, cause: BaseException | None = None) -> None:
        waiter, self._waiter = self._waiter, None
        if waiter and not waiter.done():
            failure.__cause__ = cause
            waiter.set_exception(failure)

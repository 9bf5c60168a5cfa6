"""The transport of the synchronous client, if it uses no proxy."""

from __future__ import annotations

import select
import selectors
import socket
import ssl
import time
import weakref
from contextlib import suppress
from functools import partial
from typing import Any, Callable

from . import PIECE_BYTES, Attempt, NoResponse, Response, Route
from .messages import FAILURES, Origin, ResponseReader
from .sockets import AddressTurns, IdleConnections, look_up

READ_BYTES = 1 << 16
NOT_READY = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)


class DirectTransport:
    def __init__(self, route: Route) -> None:
        self._origin = Origin(route)
        self._idle: IdleConnections[_Connection] = IdleConnections()
        self._is_closed = False
        # Closing a client is optional, so its sockets must not warn that they are still open.
        weakref.finalize(self, self._idle.close)

    def send(self, attempt: Attempt) -> Response:
        connection = self._idle.take() or self._connect(attempt.timeout)
        try:
            response = connection.exchange(self._origin.head_of(attempt), attempt.body, attempt.timeout)
        except BaseException as error:
            connection.close()
            if isinstance(error, FAILURES):
                raise NoResponse(error, is_timeout=isinstance(error, socket.timeout)) from error
            raise

        self._origin.remember_cookies(connection.reader)
        if connection.reader.is_reusable and not self._is_closed:
            self._idle.put(connection)
        else:
            connection.close()
        return response

    def close(self) -> None:
        self._is_closed = True
        self._idle.close()

    def _connect(self, timeout: float) -> _Connection:
        origin = self._origin
        try:
            connected = _connect_to_any(AddressTurns(look_up(origin.host, origin.port), time.monotonic() + timeout))
            connected.settimeout(timeout)
            if origin.context:
                connected = origin.context.wrap_socket(connected, server_hostname=origin.certified_name)
        except FAILURES as error:
            raise NoResponse(error, was_sent=False, is_timeout=isinstance(error, socket.timeout)) from error
        return _Connection(connected, timeout)


def _connect_to_any(turns: AddressTurns) -> socket.socket:
    while True:
        opened = None
        try:
            opened, address, seconds = turns.open()
            opened.settimeout(seconds)
            opened.connect(address)
            return opened
        except BaseException as error:
            if opened:
                opened.close()
            if not isinstance(error, OSError):
                raise
            turns.record_failure(error)


class _Connection:
    def __init__(self, connected: socket.socket, timeout: float) -> None:
        self.reader = ResponseReader()
        self._socket = connected
        self._timeout = timeout
        self._poll = _poller_of(connected)

    @property
    def is_open(self) -> bool:
        """An idle connection has something to read only if the server has closed it."""
        return not self._poll()

    def close(self) -> None:
        self._socket.close()

    def exchange(self, head: bytes, body: bytes | None, timeout: float) -> Response:
        if timeout != self._timeout:
            self._socket.settimeout(timeout)
            self._timeout = timeout
        self.reader.start()

        if body and len(body) > PIECE_BYTES:
            self._socket.sendall(head)
            if refusal := self._upload(body):
                self.reader.is_reusable = False
                return refusal
        else:
            self._socket.sendall(head + (body or b""))
        return self._receive()

    def _receive(self) -> Response:
        while (response := self.reader.feed(self._socket.recv(READ_BYTES))) is None:
            pass
        return response

    def _upload(self, body: bytes) -> Response | None:
        """Sends a large body. Returns the response if the server refuses the body without reading all of it."""
        unsent = memoryview(body)
        self._socket.setblocking(False)
        while unsent:
            try:
                unsent = unsent[self._socket.send(unsent[:PIECE_BYTES]) :]
            except NOT_READY:
                if response := self._wait_for_room():
                    return response
            except (ConnectionError, ssl.SSLError):
                # The server may have responded before it closed the connection.
                self._socket.settimeout(self._timeout)
                return self._receive()

        self._socket.settimeout(self._timeout)
        return None

    def _wait_for_room(self) -> Response | None:
        """Waits until the socket can send or receive, and returns the response if it is complete."""
        with selectors.DefaultSelector() as selector:
            selector.register(self._socket, selectors.EVENT_READ | selectors.EVENT_WRITE)
            if not selector.select(self._timeout):
                raise socket.timeout("timed out")

        # A readable socket may contain only TLS's own messages.
        with suppress(*NOT_READY):
            return self.reader.feed(self._socket.recv(READ_BYTES))
        return None


def _poller_of(connected: socket.socket) -> Callable[[], list[Any]]:
    """Returns a function whose result is empty unless the socket is readable. Only Windows lacks `poll`, and can select any socket."""
    if not hasattr(select, "poll"):
        return lambda: select.select([connected], [], [], 0)[0]
    poller = select.poll()
    poller.register(connected, select.POLLIN)
    return partial(poller.poll, 0)

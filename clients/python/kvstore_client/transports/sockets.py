"""Opens and keeps the sockets of direct connections, for both the blocking and the asyncio transport."""

from __future__ import annotations

import socket
import time
from collections import deque
from contextlib import suppress
from typing import Any, Generic, Protocol, TypeVar

from . import IDLE_SECONDS_MAX

#: The time that each address of a host gets at first to accept a connection.
FIRST_CONNECT_SECONDS = 0.5


def look_up(host: str, port: int) -> list[Any]:
    return socket.getaddrinfo(host, port, 0, socket.SOCK_STREAM)


class AddressTurns:
    """Gives each address of a host a short time to connect, which doubles, so that a dead one cannot use up the timeout."""

    def __init__(self, addresses: list[Any], end: float) -> None:
        self._waiting = deque((address, FIRST_CONNECT_SECONDS) for address in addresses)
        self._end = end

    def open(self) -> tuple[socket.socket, Any, float]:
        """Returns a socket, the address to which it must connect, and the time for that."""
        (family, kind, protocol, _, address), seconds = self._waiting[0]
        left = max(self._end - time.monotonic(), 0.001)
        opened = socket.socket(family, kind, protocol)
        opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return opened, address, min(seconds, left) if len(self._waiting) > 1 else left

    def record_failure(self, error: OSError) -> None:
        """Moves on to the next address, or raises the error if there is none or no time."""
        address, seconds = self._waiting.popleft()
        if isinstance(error, socket.timeout):
            self._waiting.append((address, 2 * seconds))
        if not self._waiting or time.monotonic() >= self._end - 0.001:
            raise error


class Closable(Protocol):
    @property
    def is_open(self) -> bool: ...

    def close(self) -> None: ...


C = TypeVar("C", bound=Closable)


class IdleConnections(Generic[C]):
    """Limits the idle connections by their age instead of their number. It takes no lock, because a forked child could inherit it locked."""

    def __init__(self) -> None:
        self._idle: deque[tuple[float, C]] = deque()

    def put(self, connection: C) -> None:
        self._idle.append((time.monotonic() + IDLE_SECONDS_MAX, connection))

    def take(self) -> C | None:
        """Returns the newest usable connection. At worst, a race between threads closes one too many."""
        try:
            while self._idle[0][0] < time.monotonic():
                self._idle.popleft()[1].close()
            while not (connection := self._idle.pop()[1]).is_open:
                connection.close()
        except IndexError:
            return None
        return connection

    def close(self) -> None:
        with suppress(IndexError):
            while True:
                self._idle.pop()[1].close()

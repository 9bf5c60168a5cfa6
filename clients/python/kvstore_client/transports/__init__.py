"""The transports, each of which sends a request exactly once, follows no redirect, and leaves the URL's encoding alone.

A direct connection uses a socket and the parser httptools, because an HTTP library would take most of a call's time. Proxies use httpx.
A transport opens as many connections as it has concurrent requests, because `connections.py` limits those.
"""

from __future__ import annotations

import ssl
from collections.abc import Hashable, Iterator, Mapping
from typing import Any, NamedTuple, Protocol

#: An older idle connection is closed, because a NAT gateway or a load balancer may have dropped it silently.
IDLE_SECONDS_MAX = 5
#: A larger body is sent in pieces, so that the timeout applies to each piece instead of the whole upload.
PIECE_BYTES = 1 << 15


class Route(NamedTuple):
    """How to reach a server."""

    #: The URL to which an attempt's target is appended.
    url: str
    headers: Mapping[str, str]
    context: ssl.SSLContext
    proxy: str | None


class Attempt(NamedTuple):
    """One HTTP request, which fails if it makes no progress for `timeout` seconds."""

    method: str
    target: str
    headers: Mapping[str, str]
    body: bytes | None
    timeout: float
    bypasses_pool: bool
    needs_new_connection: bool
    #: Whether a lease depends on the attempt.
    is_urgent: bool = False
    #: Attempts of the same kind may share a request. One without a kind travels alone.
    kind: Hashable = None
    has_raw_body: bool = False


class Response(NamedTuple):
    status: int
    #: The names are found in lower case.
    headers: Mapping[str, str]
    body: bytes
    #: The body, if it was parsed as a part of a shared response.
    parsed: Any = None
    #: Whether the attempt was sent twice. A failure of one copy then says nothing about the other.
    is_repeated: bool = False


class NoResponse(Exception):
    """An attempt failed. `was_sent` is false only if the server cannot have received the request."""

    def __init__(self, reason: object, *, was_sent: bool = True, is_timeout: bool = False) -> None:
        super().__init__(str(reason) or type(reason).__name__)
        self.was_sent = was_sent
        self.is_timeout = is_timeout


class Transport(Protocol):
    def send(self, attempt: Attempt) -> Response: ...

    def close(self) -> None: ...


class AsyncTransport(Protocol):
    @property
    def is_closed(self) -> bool: ...

    async def send(self, attempt: Attempt) -> Response: ...

    async def close(self) -> None: ...


def pieces_of(body: bytes) -> Iterator[bytes]:
    return (body[start : start + PIECE_BYTES] for start in range(0, len(body), PIECE_BYTES))

"""The transport of the asyncio client."""

from __future__ import annotations

import asyncio
import math
import socket
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import lru_cache
from typing import Any

import aiohttp
from aiohttp.abc import AbstractResolver, ResolveResult
from aiohttp.http import HttpProcessingError
from yarl import URL

from . import IDLE_SECONDS_MAX, PIECE_BYTES, Attempt, NoResponse, Response, Route, pieces_of

FAILURES = (aiohttp.ClientError, HttpProcessingError, asyncio.TimeoutError, OSError)
UNSENT = (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError, aiohttp.ClientHttpProxyError)
#: A proxy may add a security policy that exceeds the default limit.
HEADER_BYTES_MAX = 1 << 16
LOOKUP_THREADS_MAX = 8


class AiohttpTransport:
    def __init__(self, route: Route) -> None:
        self._url = str(URL(route.url))
        # The session's headers cost less than a request's, but aiohttp would send them to a proxy too.
        self._headers = route.headers if route.proxy else {}
        # Without the DNS cache, a retry finds a server that has moved.
        connector = _Connector(limit=0, ssl=route.context, keepalive_timeout=IDLE_SECONDS_MAX, use_dns_cache=False, resolver=_Resolver())
        # A load balancer may set a cookie. `unsafe` accepts it from an IP address too.
        cookies = aiohttp.CookieJar(unsafe=True, quote_cookie=False)
        self._session = aiohttp.ClientSession(
            connector=connector,
            headers=None if route.proxy else route.headers,
            proxy=route.proxy,
            cookie_jar=cookies,
            max_field_size=HEADER_BYTES_MAX,
            middlewares=[_without_retry],
        )
        # Closing a client is optional, so the session must not warn that it is still open.
        weakref.finalize(self, self._session.detach)

    @property
    def is_closed(self) -> bool:
        return self._session.closed

    async def send(self, attempt: Attempt) -> Response:
        url = URL(self._url + attempt.target, encoded=True)
        headers = {**self._headers, **attempt.headers}
        timeout = _timeout_of(math.ceil(attempt.timeout * 1000))
        upload = _Upload(attempt.body, attempt.timeout) if attempt.body and len(attempt.body) > PIECE_BYTES else None
        request = self._session.request(
            attempt.method, url, headers=headers, data=upload or attempt.body, timeout=timeout, allow_redirects=False
        )
        try:
            async with request as response:
                return Response(response.status, response.headers, await response.read())
        except FAILURES as error:
            raise _failure(error) from error
        finally:
            if upload:
                upload.discard_unsent()

    async def close(self) -> None:
        await self._session.close()


class _Resolver(AbstractResolver):
    """Looks up names on its own threads. In the loop's default executor, a lease's renewal would wait for the work that it guards."""

    def __init__(self) -> None:
        # The threads start when they are needed, and end when this object is collected.
        self._threads = ThreadPoolExecutor(LOOKUP_THREADS_MAX, "kvstore lookup")

    async def resolve(self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_INET) -> list[ResolveResult]:
        return await asyncio.get_running_loop().run_in_executor(self._threads, _look_up, host, port, family)

    async def close(self) -> None:
        self._threads.shutdown(wait=False)


def _look_up(host: str, port: int, family: socket.AddressFamily) -> list[ResolveResult]:
    results = []
    for found_family, _, protocol, _, address in socket.getaddrinfo(host, port, family, socket.SOCK_STREAM):
        # A link-local IPv6 address needs the number of its interface.
        numeric = f"{address[0]}%{address[3]}" if len(address) == 4 and address[3] else str(address[0])
        flags = socket.AI_NUMERICHOST | socket.AI_NUMERICSERV
        results.append(ResolveResult(hostname=host, host=numeric, port=int(address[1]), family=found_family, proto=protocol, flags=flags))
    return results


class _Upload(aiohttp.Payload):
    """A large body, with the write timeout that aiohttp lacks."""

    def __init__(self, body: bytes, timeout: float) -> None:
        super().__init__(body)
        self._body = body
        self._timeout = timeout
        self._socket: asyncio.Transport | None = None

    @property
    def size(self) -> int:
        return len(self._body)

    def decode(self, encoding: str = "utf-8", errors: str = "strict") -> str:
        return self._body.decode(encoding, errors)

    async def write(self, writer: Any) -> None:
        self._socket = writer.transport
        for piece in pieces_of(self._body):
            await writer.write(piece, drain=False)
            if writer.protocol.writing_paused:
                await asyncio.wait_for(writer.drain(), self._timeout)
        self._socket = None

    def discard_unsent(self) -> None:
        """Ends an unfinished upload. A normal close would wait forever for a peer that has stopped reading."""
        if self._socket:
            # Older versions of asyncio fail to abort a transport that has already closed.
            with suppress(AttributeError):
                self._socket.abort()


@lru_cache
def _timeout_of(milliseconds: int) -> aiohttp.ClientTimeout:
    return aiohttp.ClientTimeout(connect=milliseconds / 1000, sock_read=milliseconds / 1000, ceil_threshold=math.inf)


async def _without_retry(request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
    """Hides a lost connection from aiohttp, which would repeat a PUT or a DELETE and has no option to turn that off."""
    try:
        return await send(request)
    except FAILURES as error:
        raise _failure(error) from error


def _failure(error: Exception) -> NoResponse:
    # The text of this error includes the proxy's password.
    reason = f"the proxy returned HTTP {error.status}" if isinstance(error, aiohttp.ClientHttpProxyError) else error
    # Before Python 3.11, aiohttp wraps the timeout of an upload in another error.
    is_timeout = any(isinstance(each, asyncio.TimeoutError) for each in (error, error.__cause__))
    return NoResponse(reason, was_sent=not isinstance(error, UNSENT), is_timeout=is_timeout)


class _Connector(aiohttp.TCPConnector):
    def __del__(self, _warnings: object = None) -> None:
        """Does nothing. In a forked child, aiohttp's cleanup would remove the sockets from the parent's event loop."""

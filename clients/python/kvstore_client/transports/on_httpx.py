"""The slower transports, for HTTP, HTTPS and SOCKS proxies."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from typing import Any

import httpx

from . import IDLE_SECONDS_MAX, PIECE_BYTES, Attempt, NoResponse, Response, Route, pieces_of

UNSENT = (httpx.ConnectError, httpx.ConnectTimeout, httpx.ProxyError, ssl.SSLCertVerificationError)
#: The cost of each request grows with the number of idle connections.
IDLE_CONNECTIONS_MAX = 20
#: httpx gives each address of a host this time in turn, so a dead one must not get the whole timeout.
CONNECT_SECONDS_MAX = 5
#: httpx lets the errors of these libraries through. Any other error is the program's own, for example from a signal handler.
LIBRARIES = ("httpx", "httpcore", "h11", "anyio", "socksio", "idna")


class HttpxTransport:
    def __init__(self, route: Route) -> None:
        self._url = route.url
        self._client = httpx.Client(headers=route.headers, transport=httpx.HTTPTransport(**_settings(route)))

    def send(self, attempt: Attempt) -> Response:
        with _failures():
            response = self._client.request(**_arguments(self._url, attempt))
        return Response(response.status_code, response.headers, response.content)

    def close(self) -> None:
        self._client.close()


class AsyncHttpxTransport:
    def __init__(self, route: Route) -> None:
        self._route = route
        self._url = route.url
        self._client = httpx.AsyncClient(headers=route.headers, transport=httpx.AsyncHTTPTransport(**_settings(route)))

    @property
    def is_closed(self) -> bool:
        return self._client.is_closed

    async def send(self, attempt: Attempt) -> Response:
        if attempt.is_urgent:
            return await self._send_on_own_thread(attempt)

        arguments = _arguments(self._url, attempt)
        if attempt.body and len(attempt.body) > PIECE_BYTES:
            arguments.update(content=_stream_of(attempt.body), headers={**attempt.headers, "Content-Length": str(len(attempt.body))})
        with _failures():
            response = await self._client.request(**arguments)
        return Response(response.status_code, response.headers, response.content)

    async def close(self) -> None:
        await self._client.aclose()

    async def _send_on_own_thread(self, attempt: Attempt) -> Response:
        """httpx looks up names in the loop's default executor, where a lease's renewal would wait for the work that it guards."""
        thread = ThreadPoolExecutor(1, "kvstore lease")
        try:
            return await asyncio.get_running_loop().run_in_executor(thread, _send_once, self._route, attempt)
        finally:
            thread.shutdown(wait=False)


async def _stream_of(body: bytes) -> AsyncIterator[bytes]:
    for piece in pieces_of(body):
        yield piece


def _send_once(route: Route, attempt: Attempt) -> Response:
    with closing(HttpxTransport(route)) as transport:
        return transport.send(attempt)


def _settings(route: Route) -> dict[str, Any]:
    limits = httpx.Limits(max_connections=None, max_keepalive_connections=IDLE_CONNECTIONS_MAX, keepalive_expiry=IDLE_SECONDS_MAX)
    return {"verify": route.context, "proxy": route.proxy and httpx.Proxy(route.proxy), "limits": limits}


def _arguments(url: str, attempt: Attempt) -> dict[str, Any]:
    timeout = httpx.Timeout(attempt.timeout, connect=min(attempt.timeout, CONNECT_SECONDS_MAX))
    return dict(method=attempt.method, url=url + attempt.target, headers=attempt.headers, content=attempt.body, timeout=timeout)


@contextmanager
def _failures() -> Iterator[None]:
    try:
        yield
    except Exception as error:
        if not isinstance(error, (OSError, ValueError)) and type(error).__module__.partition(".")[0] not in LIBRARIES:
            raise
        raise NoResponse(error, was_sent=not isinstance(error, UNSENT), is_timeout=isinstance(error, httpx.TimeoutException)) from error

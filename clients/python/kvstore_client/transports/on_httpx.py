"""The slower transports for the routes that the other libraries lack, such as a SOCKS proxy."""

from __future__ import annotations

import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import httpx

from . import IDLE_SECONDS_MAX, Attempt, NoResponse, Response, Route

UNSENT = (httpx.ConnectError, httpx.ConnectTimeout, httpx.ProxyError, ssl.SSLCertVerificationError)
#: The cost of each request grows with the number of idle connections.
IDLE_CONNECTIONS_MAX = 20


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
        self._url = route.url
        self._client = httpx.AsyncClient(headers=route.headers, transport=httpx.AsyncHTTPTransport(**_settings(route)))

    @property
    def is_closed(self) -> bool:
        return self._client.is_closed

    async def send(self, attempt: Attempt) -> Response:
        with _failures():
            response = await self._client.request(**_arguments(self._url, attempt))
        return Response(response.status_code, response.headers, response.content)

    async def close(self) -> None:
        await self._client.aclose()


def _settings(route: Route) -> dict[str, Any]:
    limits = httpx.Limits(max_connections=None, max_keepalive_connections=IDLE_CONNECTIONS_MAX, keepalive_expiry=IDLE_SECONDS_MAX)
    return {"verify": route.context, "proxy": route.proxy and httpx.Proxy(route.proxy), "limits": limits}


def _arguments(url: str, attempt: Attempt) -> dict[str, Any]:
    return dict(method=attempt.method, url=url + attempt.target, headers=attempt.headers, content=attempt.body, timeout=attempt.timeout)


@contextmanager
def _failures() -> Iterator[None]:
    try:
        yield
    # httpx lets the errors of its TLS and SOCKS libraries through.
    except Exception as error:
        raise NoResponse(error, was_sent=not isinstance(error, UNSENT), is_timeout=isinstance(error, httpx.TimeoutException)) from error

"""The transport of the synchronous client."""

from __future__ import annotations

import socket
import time
from base64 import b64encode
from collections import deque
from contextlib import suppress
from http.client import HTTPException
from http.cookiejar import CookieJar
from queue import Empty, LifoQueue
from typing import Any
from urllib.parse import unquote_to_bytes
from urllib.request import Request

import urllib3
from urllib3.connection import HTTPConnection, HTTPSConnection
from urllib3.exceptions import ConnectTimeoutError, HTTPError
from urllib3.util import parse_url
from urllib3.util.ssl_ import is_ipaddress

from . import IDLE_SECONDS_MAX, PIECE_BYTES, Attempt, NoResponse, Response, Route, pieces_of

FAILURES = (HTTPError, HTTPException, OSError, ValueError)
NO_RETRIES = urllib3.Retry(False)
#: The time that each address of a host gets at first to accept a connection.
FIRST_CONNECT_SECONDS = 0.5


class Urllib3Transport:
    def __init__(self, route: Route) -> None:
        url = parse_url(route.url)
        # For a proxy, urllib3 would otherwise leave Nagle's algorithm on, which delays each body by 40 ms.
        settings: dict[str, Any] = {"ssl_context": route.context, "socket_options": HTTPConnection.default_socket_options}
        if url.scheme == "https" and not route.context.check_hostname:
            settings["assert_hostname"] = False
        manager = urllib3.PoolManager(**settings) if route.proxy is None else _proxy_manager(route.proxy, settings)
        manager.pool_classes_by_scheme = {"http": _Pool, "https": _TlsPool}
        self._pool = manager.connection_from_url(url.url)
        # Without TLS there is no tunnel, so a proxy needs the whole URL.
        self._prefix = url.url if route.proxy and url.scheme == "http" else url.request_uri
        self._headers = {"Accept-Encoding": "gzip, deflate", **route.headers}
        self._url = url.url
        # This stays None unless a load balancer sets a cookie.
        self._cookies: CookieJar | None = None

    def send(self, attempt: Attempt) -> Response:
        headers = {**self._headers, **attempt.headers}
        if self._cookies is not None:
            self._cookies.add_cookie_header(request := Request(self._url))
            headers.update(request.header_items())
        body: Any = attempt.body
        if body and len(body) > PIECE_BYTES:
            headers["Content-Length"] = str(len(body))
            body = pieces_of(body)
        target = self._prefix + attempt.target
        try:
            response: Any = self._pool.urlopen(
                attempt.method, target, body, headers, retries=NO_RETRIES, redirect=False, assert_same_host=False, timeout=attempt.timeout
            )
        except FAILURES as error:
            raise _failure(error, was_sent=True) from error
        if "Set-Cookie" in response.headers:
            self._cookies = CookieJar() if self._cookies is None else self._cookies
            self._cookies.extract_cookies(response, Request(self._url))
        return Response(response.status, response.headers, response.data)

    def close(self) -> None:
        self._pool.close()


def supports(route: Route) -> bool:
    """Version 1, which boto3 requires on Python 3.9, cannot check an IP address with the caller's TLS context."""
    url = parse_url(route.url)
    is_version_1 = not hasattr(urllib3, "BaseHTTPResponse")
    return not (is_version_1 and url.scheme == "https" and is_ipaddress((url.host or "").strip("[]")))


def _proxy_manager(proxy: str, settings: dict[str, Any]) -> urllib3.PoolManager:
    headers = {}
    if credentials := parse_url(proxy).auth:
        name, _, password = credentials.partition(":")
        headers["Proxy-Authorization"] = "Basic " + b64encode(unquote_to_bytes(f"{name}:{password}")).decode()
    return urllib3.ProxyManager(proxy, proxy_headers=headers, **settings)


def _failure(error: BaseException, was_sent: bool) -> NoResponse:
    # The system's error is clearer than urllib3's, which even classes a refused connection as a timeout.
    while isinstance(error, HTTPError) and error.__context__:
        error = error.__context__
    return NoResponse(error, was_sent=was_sent, is_timeout=isinstance(error, socket.timeout))


class _Connection(HTTPConnection):
    def connect(self) -> None:
        # urllib3 raises the same errors for a failed handshake or tunnel as for a lost response.
        try:
            super().connect()
        except FAILURES as error:
            raise _failure(error, was_sent=False) from error

    def _new_conn(self) -> socket.socket:
        timeout: Any = self.timeout
        try:
            connected = self._connect_to_any_address(time.monotonic() + timeout)
        finally:
            self.timeout = timeout
        connected.settimeout(timeout)
        return connected

    def _connect_to_any_address(self, end: float) -> socket.socket:
        """urllib3 gives each address in turn the whole timeout, so this calls it with a short one that doubles."""
        limit = FIRST_CONNECT_SECONDS
        while True:
            started = time.monotonic()
            self.timeout = max(min(limit, end - started), 0.001)
            try:
                return super()._new_conn()
            # urllib3 raises this class for every failure, and reports only that of the last address.
            except ConnectTimeoutError:
                now = time.monotonic()
                if now >= end - 0.001 or now - started < limit:
                    raise
            limit *= 2


class _TlsConnection(_Connection, HTTPSConnection):
    def connect(self) -> None:
        super().connect()
        # This only prevents a warning for each request of a caller who chose `verify=False`.
        self.is_verified = True


class _IdleConnections(LifoQueue[Any]):
    """Limits a pool's idle connections by their age instead of their number."""

    def __init__(self, maxsize: int) -> None:
        super().__init__()
        self._idle: deque[tuple[float, HTTPConnection]] = deque()

    def put(self, item: HTTPConnection | None, block: bool = True, timeout: float | None = None) -> None:
        if item is not None:
            self._idle.append((time.monotonic() + IDLE_SECONDS_MAX, item))

    def get(self, block: bool = True, timeout: float | None = None) -> HTTPConnection:
        # This takes no lock, because a forked child could inherit it locked. At worst, a race closes a usable connection.
        with suppress(IndexError):
            while self._idle[0][0] < time.monotonic():
                self._idle.popleft()[1].close()
            return self._idle.pop()[1]
        raise Empty


class _Pool(urllib3.HTTPConnectionPool):
    ConnectionCls = _Connection
    QueueCls: Any = _IdleConnections


class _TlsPool(urllib3.HTTPSConnectionPool):
    ConnectionCls = _TlsConnection
    QueueCls: Any = _IdleConnections

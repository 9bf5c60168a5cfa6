"""Writes the requests of a direct connection, and collects the responses that httptools parses. Nothing here does I/O."""

from __future__ import annotations

import gzip
import zlib
from email.message import Message
from http.cookiejar import CookieJar
from typing import Any
from urllib.parse import quote, unquote, urlsplit
from urllib.request import Request

from httptools import HttpParserCallbackError, HttpParserError, HttpParserUpgrade, HttpResponseParser

from . import Attempt, Response, Route

#: The errors of a socket, of TLS and of a malformed response. Any other error is the program's own, for example from a signal handler.
FAILURES = (OSError, ValueError, EOFError, zlib.error, HttpParserError, HttpParserUpgrade)


class Origin:
    """The server's address, and the headers that every request to it has."""

    def __init__(self, route: Route) -> None:
        url = urlsplit(route.url)
        is_secure = url.scheme == "https"
        self.host = unquote(url.hostname or "")
        self.port = url.port or (443 if is_secure else 80)
        self.context = route.context if is_secure else None
        # A certificate has neither the final dot of a domain nor the zone of an IPv6 address.
        self.certified_name = self.host.rstrip(".").partition("%")[0]

        name = f"[{self.certified_name}]" if ":" in self.host else self.host.encode("idna").decode()
        headers = {"Host": f"{name}:{url.port}" if url.port else name, "Accept-Encoding": "gzip", **route.headers}
        self._headers = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        self._path = quote(url.path, safe="/%!$&'()*+,;=:@")
        self._url = route.url
        # This stays None unless a load balancer sets a cookie.
        self._cookies: CookieJar | None = None

    def head_of(self, attempt: Attempt) -> bytes:
        """Returns the request up to its body. The attempt's target is already encoded, and its headers are checked."""
        head = f"{attempt.method} {self._path}{attempt.target} HTTP/1.1\r\n{self._headers}"
        for name, value in attempt.headers.items():
            head += f"{name}: {value}\r\n"
        if attempt.body is not None:
            head += f"Content-Length: {len(attempt.body)}\r\n"

        if self._cookies is not None:
            self._cookies.add_cookie_header(request := Request(self._url))
            if cookies := request.get_header("Cookie"):
                head += f"Cookie: {cookies}\r\n"
        return (head + "\r\n").encode("latin-1")

    def remember_cookies(self, reader: ResponseReader) -> None:
        if reader.cookies:
            self._cookies = CookieJar() if self._cookies is None else self._cookies
            response: Any = _CookieHeaders(reader.cookies)
            self._cookies.extract_cookies(response, Request(self._url))


class _CookieHeaders:
    """The part of a response that a `CookieJar` reads."""

    def __init__(self, cookies: list[str]) -> None:
        self._headers = Message()
        for cookie in cookies:
            self._headers["Set-Cookie"] = cookie

    def info(self) -> Message:
        return self._headers


class ResponseReader:
    """Reads the responses of one connection. The parser calls the methods that start with `on_`."""

    def __init__(self) -> None:
        self._parser = HttpResponseParser(self)
        # Proxies send folded headers and other forms that HTTP libraries accept. Strict parsing protects against smuggled messages, but a
        # client forwards none.
        self._parser.set_dangerous_leniencies(
            lenient_headers=True, lenient_optional_cr_before_lf=True, lenient_chunked_length=True, lenient_spaces_after_chunk_size=True
        )
        self.cookies: list[str] = []
        #: Whether the connection may carry another request.
        self.is_reusable = False
        self._headers: dict[str, str] = {}
        self._pieces: list[bytes] = []
        #: This is 0 until the headers of the final response are complete.
        self._status = 0
        self._is_complete = False

    def start(self) -> None:
        self.cookies = []
        self.is_reusable = False
        self._headers = {}
        self._status = 0
        self._is_complete = False

    def feed(self, data: bytes) -> Response | None:
        """Returns the response once it is complete. Empty data means that the server has closed the connection."""
        if not data:
            has_length = "content-length" in self._headers or "transfer-encoding" in self._headers
            if has_length or not self._status:
                raise ConnectionResetError("the connection was closed before the response was complete")
            return self._response()

        try:
            self._parser.feed_data(data)
        except HttpParserCallbackError as error:
            # A signal handler has interrupted one of the callbacks.
            raise error.__context__ or error from None
        return self._response() if self._is_complete else None

    def _response(self) -> Response:
        body = b"".join(self._pieces)
        self._pieces.clear()
        if body and self._headers.get("content-encoding", "").lower() == "gzip":
            body = gzip.decompress(body)
        return Response(self._status, self._headers, body)

    def on_message_begin(self) -> None:
        if self._is_complete:
            raise ValueError("the server sent two responses to one request")

    def on_header(self, name: bytes, value: bytes) -> None:
        key = name.lower().decode("latin-1")
        self._headers[key] = text = value.decode("latin-1").rstrip()
        if key == "set-cookie":
            self.cookies.append(text)

    def on_headers_complete(self) -> None:
        status = self._parser.get_status_code()
        # An informational response, such as 103 Early Hints, precedes the final one.
        if status < 200:
            self._headers = {}
        else:
            self._status = status

    def on_body(self, piece: bytes) -> None:
        self._pieces.append(piece)

    def on_message_complete(self) -> None:
        if self._status:
            self._is_complete = True
            self.is_reusable = self._parser.should_keep_alive()

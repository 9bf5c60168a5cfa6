"""Retries a request until it succeeds, fails or times out.

A flow is a generator that yields requests and delays, and receives responses. It performs no I/O, so both clients share it.
"""

from __future__ import annotations

import math
import random
import re
import time
import uuid
from collections.abc import Generator, Mapping
from dataclasses import dataclass, field
from email.utils import mktime_tz, parsedate_tz
from typing import Any, Callable, TypeVar, Union

import httpx

from .errors import ConditionFailed, KvError
from .json_forms import to_json
from .values import check_whole

T = TypeVar("T")
BASE = "/kv-store/v1/"
PROBLEM = "urn:kvstore:problem:"
#: After these statuses the same request may succeed a little later.
RETRYABLE = (429, 502, 503, 504)
FIRST_PAUSE = 0.1
PAUSE_MAX = 3.0
#: Longer times overflow the system's timers.
SECONDS_MAX = 2_000_000


@dataclass(frozen=True)
class Options:
    """Call options. `timeout` is in seconds, and `retries` limits the retries after transient errors other than status 429."""

    timeout: float = 30
    retries: float = math.inf
    #: Whether every value that is not a JSON document is returned as bytes.
    as_bytes: bool = False


@dataclass(frozen=True)
class Request:
    method: str
    path: str
    query: Mapping[str, Any] = field(default_factory=dict)
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes | None = None
    #: The code of the problem for which the answer is None.
    absent: str | None = None
    is_write: bool = True
    takes_idempotency_key: bool = True
    #: A retry would not get the first answer, so there is none after an unknown outcome.
    is_unsafe: bool = False
    timeout: float = 0


Answer = Union[httpx.Response, httpx.RequestError]
#: Requests and pauses in seconds go out; answers come in.
Flow = Generator[Union[Request, float], Any, T]
#: Runs a flow, and gives its result or an awaitable of it.
Run = Callable[[Flow[Any]], Any]


def json_request(method: str, path: str, body: Mapping[str, Any] | list[Any], **more: Any) -> Request:
    headers = {"Content-Type": "application/json", **more.pop("headers", {})}
    return Request(method, path, headers=headers, body=to_json(body).encode(), **more)


def send(options: Options, request: Request) -> Flow[Any]:
    """Returns the response, or None for an allowed 404. Retries reuse the idempotency key, so a write is applied only once."""
    key = {"Idempotency-Key": uuid.uuid4().hex} if request.is_write and request.takes_idempotency_key else {}
    end = time.monotonic() + options.timeout
    is_unknown = False
    attempt = failures = 0
    while True:
        limit = min(max(end - time.monotonic(), 0.001), SECONDS_MAX)
        headers = {"Accept": "application/json", **key, **request.headers}
        answer: Answer = yield Request(**{**vars(request), "headers": headers, "timeout": limit})
        read = _unanswered(answer) if isinstance(answer, httpx.RequestError) else _read(answer, request.absent)
        if not isinstance(read, KvError):
            return read
        # That the last attempt was not applied says nothing of an earlier one.
        is_unknown = is_unknown or read.outcome == "unknown"
        read.outcome = ("unknown" if is_unknown else "not_applied") if request.is_write else None
        pause = backoff(attempt, read)
        failures += read.status != 429
        is_over = not options.retries or failures > options.retries or time.monotonic() + pause >= end
        if is_over or not read.is_retryable or (is_unknown and request.is_unsafe):
            raise read
        attempt += 1
        yield pause


def backoff(attempt: int, error: KvError | None = None) -> float:
    """Returns the delay after a failed attempt, numbered from 0. It is added to `Retry-After` to spread out the clients' retries."""
    asked = min(error.retry_after, SECONDS_MAX) if error else 0
    return asked + min(FIRST_PAUSE * 2.0 ** min(attempt, 10), PAUSE_MAX) * random.uniform(0.5, 1)


def target_of(path: str, query: Mapping[str, Any]) -> str:
    """Returns a path with its query, omitting parameters that are None or False."""
    for value in query.values():
        check_whole(value)
    text = str(httpx.QueryParams({name: value for name, value in query.items() if value is not None and value is not False}))
    return path + (("&" if "?" in path else "?") + text if text else "")


def base_of(url: str) -> str:
    parsed = re.fullmatch(r"(https?://[^/?#@\s]+(?:/[^?#\s]*)?)", url)
    if parsed is None:
        raise ValueError(f"{url!r} is not a valid server URL; use the format http://host:port")
    return re.sub(r"/kv-store/v1$", "", url.rstrip("/"))


def _unanswered(error: httpx.RequestError) -> KvError:
    is_late = isinstance(error, httpx.TimeoutException)
    is_untrusted = isinstance(error, httpx.ConnectError) and _is_untrusted(error)
    is_malformed = isinstance(error, httpx.LocalProtocolError)
    # Without a connection nothing was sent.
    was_sent = not is_malformed and not isinstance(error, (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout, httpx.ProxyError))
    reason = "the request timed out" if is_late else str(error) or type(error).__name__
    advice = "; check the URL, and specify a private CA certificate with verify=" if is_untrusted else ""
    failed = KvError(
        f"no response from {error.request.url}: {reason}{advice}",
        code="timeout" if is_late else "unreachable",
        outcome="unknown" if was_sent else "not_applied",
        is_retryable=not (is_untrusted or is_malformed),
    )
    failed.__cause__ = error
    return failed


def _is_untrusted(error: BaseException) -> bool:
    """Returns whether a TLS failure is permanent, because the certificate is untrusted or the server speaks plain HTTP."""
    return re.search("CERTIFICATE_VERIFY_FAILED|WRONG_VERSION_NUMBER|RECORD_LAYER_FAILURE", str(error)) is not None


def _read(answer: httpx.Response, absent: str | None) -> Any:
    if answer.status_code == 204:
        return {}
    try:
        said = answer.json()
    except ValueError:
        said = None
    if answer.is_success and said is not None:
        return said
    error = _refused(answer, said if isinstance(said, dict) else {})
    return None if error.code == absent else error


def _refused(answer: httpx.Response, said: dict[str, Any]) -> KvError:
    status = answer.status_code
    kind = str(said.get("type", ""))
    is_problem = kind.startswith(PROBLEM)
    foreign = f"{answer.request.url} returned HTTP {status}, but not a kvstore response; check the URL"
    error = ConditionFailed if is_problem and status == 412 else KvError
    return error(
        str(said.get("detail")) if is_problem else foreign,
        code=kind[len(PROBLEM) :] if is_problem else "bad-answer",
        status=status,
        outcome=said.get("outcome") or ("unknown" if status >= 500 or answer.is_success else "not_applied"),
        is_retryable=status in RETRYABLE,
        retry_after=_retry_after(answer.headers),
        errors=said.get("errors") if is_problem else None,
        reason=said.get("reason"),
        request_id=said.get("request_id"),
    )


def _retry_after(headers: httpx.Headers) -> float:
    """Returns `Retry-After` in seconds. A date is compared with the server's clock."""
    text = headers.get("Retry-After", "0")
    try:
        seconds = float(text)
    except ValueError:
        then, now = parsedate_tz(text), parsedate_tz(headers.get("Date", ""))
        seconds = mktime_tz(then) - (mktime_tz(now) if now else time.time()) if then else 0
    return max(seconds, 0) if math.isfinite(seconds) else 0

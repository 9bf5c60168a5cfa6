"""Retries a request until it succeeds, fails or times out.

A flow is a generator that yields requests and delays, and receives responses. It performs no I/O, so both clients share it.
"""

from __future__ import annotations

import logging
import math
import os
import random
import re
import time
from collections.abc import Generator, Mapping
from dataclasses import dataclass
from email.utils import mktime_tz, parsedate_tz
from typing import Any, Callable, Literal, NamedTuple, TypeVar, Union
from urllib.parse import urlencode

from .errors import ConditionFailed, KvError
from .json_forms import check_whole, to_json
from .long_numbers import from_json
from .transports import Attempt, NoResponse, Response

T = TypeVar("T")
BASE = "/kv-store/v1/"
PROBLEM = "urn:kvstore:problem:"
#: After these statuses the same request may succeed a little later.
RETRYABLE = (429, 502, 503, 504)
FIRST_PAUSE = 0.1
PAUSE_MAX = 3.0
#: Longer times overflow the system's timers.
SECONDS_MAX = 2_000_000
#: An urgent request divides its time among this many attempts, unless they would be too short to cross a slow network.
URGENT_ATTEMPTS = 3
URGENT_ATTEMPT_SECONDS_MIN = 0.5
#: A call with a longer body would hold up the others in a shared request.
SHARED_BODY_BYTES_MAX = 8 << 10
#: For each error of strict verification, the certificate that causes it and the extension that it needs.
STRICT_CERTIFICATE_FAULTS = {
    "CA cert does not include key usage extension": ("the CA certificate", "keyUsage=critical,keyCertSign,cRLSign"),
    "Basic Constraints of CA cert not marked critical": ("the CA certificate", "basicConstraints=critical,CA:TRUE"),
    "Missing Authority Key Identifier": ("the server's certificate", "authorityKeyIdentifier=keyid"),
}

log = logging.getLogger("kvstore_client")


@dataclass
class Server:
    """What a client has learned about its server."""

    base: str
    #: Once kvstore has responded, another program's error page means an outage instead of a wrong URL.
    is_reached: bool = False
    #: The time on the monotonic clock before which calls other than gets are not combined.
    combines_calls_after: float = -math.inf
    has_combined_calls: bool = False
    failed_lists: int = 0
    has_warned: bool = False


@dataclass(frozen=True)
class Options:
    """Call options. `timeout` is in seconds, and `retries` limits the retries after transient errors other than status 429."""

    server: Server
    timeout: float = 30
    retries: float = math.inf
    #: Whether every value that is not a JSON document is returned as bytes.
    as_bytes: bool = False
    #: Whether a lease depends on the call. Neither a busy pool nor one dead connection may then use up its time.
    is_urgent: bool = False


class Request(NamedTuple):
    method: str
    path: str
    query: Mapping[str, Any] = {}
    headers: Mapping[str, str] = {}
    body: bytes | None = None
    #: The code of the problem for which the answer is None.
    absent: str | None = None
    is_write: bool = True
    #: What the route does with an idempotency key. Unless it is honored, a write is not retried after an unknown outcome.
    idempotency: Literal["honored", "ignored", "refused"] = "honored"
    is_long_poll: bool = False
    #: A field that tells the server's response, or its first item, from a proxy's own JSON.
    expects: str = "key"
    #: Whether the request writes one key and gets a short response, so that it may join a list of calls.
    may_share: bool = False


Answer = Union[Response, NoResponse]
#: Attempts and pauses in seconds go out; answers come in.
Flow = Generator[Union[Attempt, float], Any, T]
#: Runs a flow, and gives its result or an awaitable of it.
Run = Callable[[Flow[Any]], Any]


def json_request(method: str, path: str, body: Mapping[str, Any] | list[Any], **more: Any) -> Request:
    headers = {"Content-Type": "application/json", **more.pop("headers", {})}
    return Request(method, path, headers=headers, body=to_json(body).encode(), **more)


def send(options: Options, request: Request) -> Flow[Any]:
    """Returns the response, or None for an allowed 404. Retries reuse the idempotency key, so a write is applied only once."""
    first = _first_attempt(options, request)
    end = time.monotonic() + options.timeout
    share = max(options.timeout / URGENT_ATTEMPTS, URGENT_ATTEMPT_SECONDS_MIN) if options.is_urgent else math.inf
    attempt = first._replace(timeout=share) if share < first.timeout else first

    is_unknown = False
    number = failures = 0
    while True:
        answer: Answer = yield attempt
        read = interpret(options.server, attempt.target, request, answer)
        if not isinstance(read, KvError):
            return read

        # That the last attempt was not applied says nothing of an earlier one.
        is_unknown = is_unknown or read.outcome == "unknown" or (isinstance(answer, Response) and answer.is_repeated)
        read.outcome = ("unknown" if is_unknown else "not_applied") if request.is_write else None

        pause = backoff(number, read, min(share / URGENT_ATTEMPTS, PAUSE_MAX))
        failures += read.status != 429
        is_over = not options.retries or failures > options.retries or time.monotonic() + pause >= end
        if is_over or not read.is_retryable or (is_unknown and request.idempotency != "honored"):
            raise read

        if isinstance(answer, NoResponse):
            _warn_if_unreached(options.server, read)
        number += 1
        yield pause

        # If one connection has died silently, the idle ones probably have too.
        limit = min(max(end - time.monotonic(), 0.001), share, SECONDS_MAX)
        attempt = first._replace(timeout=limit, needs_new_connection=options.is_urgent, kind=None)


def _first_attempt(options: Options, request: Request) -> Attempt:
    headers = request.headers
    if request.is_write and request.idempotency != "refused":
        headers = {"Idempotency-Key": os.urandom(16).hex(), **headers}

    is_small = request.may_share and len(request.body or b"") <= SHARED_BODY_BYTES_MAX
    return Attempt(
        request.method,
        target_of(request.path, request.query),
        headers,
        request.body,
        timeout=min(max(options.timeout, 0.001), SECONDS_MAX),
        bypasses_pool=options.is_urgent or request.is_long_poll,
        needs_new_connection=False,
        is_urgent=options.is_urgent,
        # Only calls with the same timeout share a list, so that a short timeout does not hurry other calls.
        kind=options.timeout if is_small and not options.is_urgent else None,
        has_raw_body="raw" in request.query,
    )


def _warn_if_unreached(server: Server, error: KvError) -> None:
    if not server.is_reached and not server.has_warned:
        server.has_warned = True
        log.warning("kvstore: %s; retrying. Check that the server is running at %s", error, server.base)


def interpret(server: Server, target: str, request: Request, answer: Answer) -> Any:
    """Returns the parsed response, None for an allowed 404, or a `KvError`."""
    url = server.base + BASE + target
    return _unanswered(url, answer) if isinstance(answer, NoResponse) else _read(url, answer, request, server)


def backoff(attempt: int, error: KvError | None = None, longest: float = PAUSE_MAX) -> float:
    """Returns the delay after a failed attempt, numbered from 0. It is added to `Retry-After` to spread out the clients' retries."""
    asked = min(error.retry_after, SECONDS_MAX) if error else 0
    return asked + min(FIRST_PAUSE * 2.0 ** min(attempt, 10), longest) * random.uniform(0.5, 1)


def target_of(path: str, query: Mapping[str, Any]) -> str:
    """Returns a path with its query, omitting parameters that are None or False."""
    if not query:
        return path
    for value in query.values():
        check_whole(value)
    present = {name: "true" if value is True else value for name, value in query.items() if value is not None and value is not False}
    text = urlencode(present, doseq=True)
    return path + (("&" if "?" in path else "?") + text if text else "")


def base_of(url: str) -> str:
    parsed = re.fullmatch(r"(https?://[^/?#@\s]+(?:/[^?#\s]*)?)", url)
    if parsed is None:
        raise ValueError(f"{url!r} is not a valid server URL; use the format http://host:port")
    return re.sub(r"/kv-store/v1$", "", url.rstrip("/"))


def check_header(what: str, value: str) -> None:
    """Refuses a value that could end its header. The message omits it, because it may be a token."""
    if re.search(r"[^\t -~]", value):
        raise KvError(f"the {what} contains a character that is not allowed in an HTTP header", code="unreachable", outcome="not_applied")


def _unanswered(url: str, error: NoResponse) -> KvError:
    is_untrusted = _is_untrusted(error)
    reason = str(error)
    if error.is_timeout:
        reason = "the request timed out" if error.was_sent else f"the request timed out before it was sent ({error})"
    advice = f"; {_certificate_advice(reason)}" if is_untrusted else ""
    failed = KvError(
        f"no response from {url}: {reason}{advice}",
        code="timeout" if error.is_timeout else "unreachable",
        outcome="unknown" if error.was_sent else "not_applied",
        is_retryable=not is_untrusted,
    )
    failed.__cause__ = error.__cause__
    return failed


def _is_untrusted(error: NoResponse) -> bool:
    """Returns whether a TLS failure is permanent, because the certificate is untrusted or the server speaks plain HTTP."""
    return not error.was_sent and re.search("CERTIFICATE_VERIFY_FAILED|WRONG_VERSION_NUMBER|RECORD_LAYER_FAILURE", str(error)) is not None


def _certificate_advice(reason: str) -> str:
    for fault, (certificate, extension) in STRICT_CERTIFICATE_FAULTS.items():
        if fault in reason:
            remedy = f"create {certificate} again, with the same key and the openssl option -addext {extension}"
            return f"Python 3.13 and later are strict about this, so {remedy}"
    return "check the URL, and specify a private CA certificate with verify="


def _read(url: str, answer: Response, request: Request, server: Server) -> Any:
    try:
        said = {} if answer.status == 204 else from_json(answer.body.decode()) if answer.parsed is None else answer.parsed
    except ValueError:
        said = None
    first = said[0] if isinstance(said, list) and said else said
    is_deleted = answer.status == 204 and request.method == "DELETE"
    if is_deleted or (200 <= answer.status < 300 and isinstance(first, dict) and request.expects in first):
        server.is_reached = True
        return said
    error = _refused(url, answer, said if isinstance(said, dict) else {}, server)
    return None if error.code == request.absent else error


def _refused(url: str, answer: Response, said: dict[str, Any], server: Server) -> KvError:
    status = answer.status
    kind = str(said.get("type", ""))
    is_problem = kind.startswith(PROBLEM)
    server.is_reached |= is_problem
    is_refusal = 300 <= status < 500
    is_outage = server.is_reached and not is_problem and (not is_refusal or status in (404, 408))
    advice = "a proxy may be unable to reach the server" if is_outage else "check the URL"
    foreign = f"{url} returned HTTP {status}, but not a kvstore response; {advice}"
    error = ConditionFailed if is_problem and status == 412 else KvError
    return error(
        str(said.get("detail")) if is_problem else foreign,
        code=kind[len(PROBLEM) :] if is_problem else "bad-answer",
        status=status,
        outcome="not_applied" if said.get("outcome") == "not_applied" or (is_refusal and not is_outage) else "unknown",
        is_retryable=is_outage or status in RETRYABLE,
        retry_after=_retry_after(answer.headers),
        errors=said.get("errors") if is_problem else None,
        reason=said.get("reason"),
        request_id=said.get("request_id"),
    )


def _retry_after(headers: Mapping[str, str]) -> float:
    """Returns `Retry-After` in seconds. A date is compared with the server's clock."""
    text = headers.get("retry-after", "0")
    try:
        seconds = float(text)
    except ValueError:
        then, now = parsedate_tz(text), parsedate_tz(headers.get("date", ""))
        seconds = mktime_tz(then) - (mktime_tz(now) if now else time.time()) if then else 0
    return max(seconds, 0) if math.isfinite(seconds) else 0

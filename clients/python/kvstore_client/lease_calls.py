"""The requests that acquire, renew and release a lease."""

from __future__ import annotations

import random
import time
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any

from . import calls
from .errors import ConditionFailed
from .exchange import Flow, Options, Request, json_request, send
from .helper_keys import cache_lease_key
from .values import Duration, Entry, Value, check_has_value, duration_of, wire_ttl

DEFAULT_TTL = 30
#: A waiter's pauses double from the first to the longest, so it returns soon after a short computation too.
FIRST_PAUSE = 0.005
PAUSE_MAX = 1.0


@dataclass(frozen=True)
class Held:
    """An acquired lease. Renewals are conditional on `revision`, and the lease is exclusive until the time `until`."""

    revision: int
    until: float
    created_at: datetime


def lease_seconds(name: str, ttl: Duration | None) -> int:
    seconds: int = wire_ttl(duration_of(name, ttl, DEFAULT_TTL))
    return seconds


def acquire(options: Options, key: str, value: Value, ttl: int, wait: float) -> Flow[Held]:
    end = time.monotonic() + wait
    pause = FIRST_PAUSE
    while True:
        if held := (yield from _acquire_or_pause(options, key, value, ttl, end, pause)):
            return held
        pause = min(pause * 2, PAUSE_MAX)


def entry_or_lease(options: Options, key: str, ttl: int, wait: Duration) -> Flow[Entry[Any] | Held]:
    """Waits until another caller has cached a value, or until this caller may compute it."""
    end = time.monotonic() + duration_of("wait", wait, 60)
    pause = FIRST_PAUSE
    while True:
        if held := (yield from _acquire_or_pause(options, cache_lease_key(key), "held", ttl, end, pause)):
            return held
        if entry := (yield from calls.get(options, key)):
            check_has_value(entry)
            return entry
        pause = min(pause * 2, PAUSE_MAX)


def renew(options: Options, key: str, ttl: int, held: Held) -> Flow[Held]:
    """Renews the lease, or raises an error if it is lost."""
    # The server counts from when the request arrives, so the lease is given up before another can have it.
    sent = time.monotonic()
    # After a retry, `calls.patch` returns the current entry, which may belong to the next holder.
    request = json_request("PATCH", calls.path_of(key), {"ttl": ttl}, headers={"If-Match": str(held.revision)})
    wire = yield from send(replace(options, is_urgent=True), request)
    return Held(wire["revision"], sent + ttl, held.created_at)


def release(options: Options, key: str, held: Held) -> Flow[Any]:
    return send(replace(options, is_urgent=True), Request("DELETE", calls.path_of(key), headers={"If-Match": str(held.revision)}))


def _acquire_or_pause(options: Options, key: str, value: Value, ttl: int, end: float, pause: float) -> Flow[Held | None]:
    sent = time.monotonic()
    held = None
    try:
        wire = yield from send(options, calls.put_request(key, value, ttl, None, {"if_none_match": "*"}))
        entry = calls.entry_at(options, key, wire)
        assert entry is not None, "a put leaves an entry"
        held = Held(entry.revision, sent + ttl, entry.created_at)
        # After an outage the answer may be that of a lease which has ended since.
        return held if time.monotonic() - sent <= ttl / 3 else (yield from renew(options, key, ttl, held))
    except ConditionFailed as error:
        left = max(end - time.monotonic(), 0)
        if left == 0 and held is None:
            yield from calls.explain(options, error, key)
            raise
    yield min(random.uniform(0, pause), left)
    return None

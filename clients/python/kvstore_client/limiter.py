"""A sliding-window rate limiter that is compatible with the JavaScript client.

Each tenth of the window has a counter, and the oldest counter is included in full.
"""

from __future__ import annotations

import math
import time
from dataclasses import dataclass
from uuid import UUID

from . import calls
from .exchange import Flow, Options, Run
from .helper_keys import fit_key
from .values import Duration, check_count, name_of, namespace, seconds_of

SLICES = 10


@dataclass(frozen=True)
class Hit:
    """The limiter's decision, which is truthy if the hit is allowed."""

    allowed: bool
    #: Further hits that would be allowed now.
    remaining: int
    #: Of a refused hit: seconds until the next one is allowed.
    retry_after: float

    def __bool__(self) -> bool:
        return self.allowed


class _Limiter:
    def __init__(self, run: Run, options: Options, name: str, limit: int, window: Duration, prefix: str) -> None:
        window_ms = round(seconds_of(window) * 1000)
        check_count("limit", limit)
        check_count("window, in milliseconds,", window_ms)
        self._run = run
        self._options = options
        self._prefix = namespace(prefix, "limit:", name)
        self._limit = limit
        self._slice_ms = math.ceil(window_ms / SLICES)

    def _hit(self, visitor: str | int | UUID) -> Flow[Hit]:
        own = self._now()
        # Leave room for the latest slice that this hit may read.
        prefix = fit_key(f"{self._prefix}:{name_of(visitor)}", len(f":{own + SLICES + 1}")) + ":"
        ttl = math.ceil((SLICES + 2) * self._slice_ms / 1000)
        # Count, then read, later slices too: of two concurrent hits at least one sees the other.
        counted = yield from calls.increment(self._options, f"{prefix}{own}", 1, None, ttl, {})
        slices = range(own - SLICES, own + 2 + min(max(self._now() - own, 0), SLICES))
        entries = yield from calls.get_many(self._options, [f"{prefix}{number}" for number in slices])
        counts = [0 if entry is None else max(entry.value, 0) for entry in entries]
        counts[SLICES] = counted.value
        excess = sum(counts) - self._limit
        if excess <= 0:
            return Hit(True, -excess, 0)
        yield from calls.increment(self._options, f"{prefix}{own}", -1, None, ttl, {})
        last = next(number for at, number in enumerate(slices) if sum(counts[: at + 1]) >= excess)
        return Hit(False, 0, max((last + SLICES + 1) * self._slice_ms / 1000 - time.time(), 0.001))

    def _now(self) -> int:
        return int(time.time() * 1000) // self._slice_ms


class Limiter(_Limiter):
    """A rate limiter for threads."""

    def hit(self, visitor: str | int | UUID) -> Hit:
        """Returns whether a hit is allowed, and counts it if so."""
        hit: Hit = self._run(self._hit(visitor))
        return hit


class AsyncLimiter(_Limiter):
    """A rate limiter for asyncio."""

    async def hit(self, visitor: str | int | UUID) -> Hit:
        """Returns whether a hit is allowed, and counts it if so."""
        hit: Hit = await self._run(self._hit(visitor))
        return hit

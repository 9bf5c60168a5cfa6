"""Locks that expire if their holder dies. Each is a key with a TTL that is renewed while a block runs."""

from __future__ import annotations

import asyncio
import math
import os
import threading
import time
from contextlib import suppress
from types import TracebackType

from . import calls
from .errors import KvError, LeaseLost
from .exchange import Flow, Options, Run
from .values import Duration, Value, seconds_of, wire_condition, wire_ttl


class _Lease:
    """The state of a lease. `token` is a fencing token that increases with each holder, so other systems can reject stale writes."""

    token: int

    def __init__(self, run: Run, options: Options, key: str, ttl: Duration, wait: Duration, value: Value) -> None:
        self.key = key
        self._run = run
        self._options = options
        self._ttl: int = wire_ttl(ttl)
        self._acquire = calls.acquire(options, key, value, self._ttl, seconds_of(wait))
        self._held: calls.Held
        self._cause: KvError | None = None

    def _begin(self, held: calls.Held) -> None:
        self._held = held
        self.token = held.revision
        self._process = os.getpid()

    def _is_inherited(self) -> bool:
        """Returns whether this process was forked inside the block. Only the parent renews and releases the lease."""
        return self._process != os.getpid()

    def _until_renewal(self) -> float:
        return max(self._held.until - self._ttl * 2 / 3 - time.monotonic(), 0)

    def _renew(self) -> Flow[calls.Held]:
        return calls.renew(Options(self._held.until - time.monotonic(), math.inf), self.key, self._ttl, self._held)

    def _release(self) -> Flow[bool]:
        return calls.delete(self._options, self.key, wire_condition(self._held.revision, False, False))

    def _lost(self) -> LeaseLost:
        return LeaseLost(f"the lease {self.key!r} was lost: {self._cause}")


class Lease(_Lease):
    """A synchronous lease. Call `check()` periodically in a long block. Leaving the block also checks the lease."""

    def __enter__(self) -> Lease:
        self._begin(self._run(self._acquire))
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._keep, name=f"lease {self.key}", daemon=True)
        self._thread.start()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        if self._is_inherited():
            return
        self._ended.set()
        self._thread.join()
        self.check()
        try:
            self._run(self._release())
        except KvError:
            pass  # It ends by itself.

    def check(self) -> None:
        """Raises `LeaseLost` if the lease was lost."""
        if self._is_inherited():
            entry = self._run(calls.get(self._options, self.key))
            if entry is None or entry.created_at != self._held.created_at:
                raise LeaseLost(f"the lease {self.key!r} was lost, or released by process {self._process}")
        if self._cause is not None:
            raise self._lost() from self._cause

    def _keep(self) -> None:
        while not self._ended.wait(self._until_renewal()):
            try:
                self._held = self._run(self._renew())
            except KvError as error:
                self._cause = error
                return


class AsyncLease(_Lease):
    """An asyncio lease. If it is lost, the block is canceled and `LeaseLost` is raised."""

    async def __aenter__(self) -> AsyncLease:
        self._begin(await self._run(self._acquire))
        self._ended = asyncio.Event()
        block = asyncio.current_task()
        assert block is not None, "a coroutine runs in a task"
        self._block = block
        self._keeper = asyncio.ensure_future(self._keep())
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        if self._is_inherited():
            return
        self._ended.set()
        if self._cause is not None:
            # From Python 3.11 on a task counts who cancels it, and another may have done so too.
            if kind is asyncio.CancelledError and hasattr(self._block, "uncancel") and self._block.uncancel() > 0:
                return
            raise self._lost() from self._cause
        await self._keeper
        try:
            await self._run(self._release())
        except KvError:
            pass  # It ends by itself.

    async def _keep(self) -> None:
        while True:
            with suppress(asyncio.TimeoutError):
                await asyncio.wait_for(self._ended.wait(), self._until_renewal())
            if self._ended.is_set():
                return
            try:
                self._held = await self._run(self._renew())
            except KvError as error:
                self._cause = error
                if not self._ended.is_set():
                    self._block.cancel()
                return

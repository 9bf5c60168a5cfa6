"""Locks that expire if their holder dies. Each is a key with a TTL that is renewed while a block runs."""

from __future__ import annotations

import asyncio
import math
import os
import threading
import time
from contextlib import suppress
from dataclasses import replace
from types import TracebackType

from . import calls, lease_calls
from .errors import ConditionFailed, KvError, LeaseLost
from .exchange import Flow, Options, Run
from .lease_calls import Held, lease_seconds
from .values import Duration, Value, duration_of


class _Lease:
    """The state of a lease. `token` is a fencing token that increases with each holder, so other systems can reject stale writes."""

    token: int

    def __init__(
        self, run: Run, options: Options, key: str, ttl: Duration, wait: Duration, value: Value, acquired: Held | None = None
    ) -> None:
        self.key = key
        self._run = run
        self._options = options
        self._ttl = lease_seconds("ttl", ttl)
        self._wait = duration_of("wait", wait, 0)
        self._value = value
        self._acquired = acquired
        self._held: Held
        self._cause: Exception | None = None

    def _acquire(self) -> Flow[None]:
        self._held = self._acquired or (yield from lease_calls.acquire(self._options, self.key, self._value, self._ttl, self._wait))
        self.token = self._held.revision
        self._cause = None
        self._process = os.getpid()

    def _is_inherited(self) -> bool:
        """Returns whether this process was forked inside the block. Only the parent renews and releases the lease."""
        return self._process != os.getpid()

    def _until_renewal(self) -> float:
        return max(self._held.until - self._ttl * 2 / 3 - time.monotonic(), 0)

    def _is_overdue(self) -> bool:
        return time.monotonic() >= self._held.until

    def _renew(self) -> Flow[Held]:
        options = replace(self._options, timeout=self._held.until - time.monotonic(), retries=math.inf)
        return lease_calls.renew(options, self.key, self._ttl, self._held)

    def _release(self) -> Flow[None]:
        """Deletes the key, which proves that the lease was held throughout. If that fails, the key expires."""
        was_overdue = self._is_overdue()
        try:
            yield from lease_calls.release(self._options, self.key, self._held)
        except KvError as error:
            # A lease that expires while its release is delayed has still covered the block.
            if was_overdue or (isinstance(error, ConditionFailed) and not self._is_overdue()):
                self._cause = error

    def _lost(self) -> LeaseLost:
        return LeaseLost(f"the lease {self.key!r} was lost: {self._cause}")


class Lease(_Lease):
    """A synchronous lease. Call `check()` periodically in a long block. Leaving the block also checks the lease."""

    def __enter__(self) -> Lease:
        self._run(self._acquire())
        self._is_given_up = False
        self._open_blocks = _this_thread.leases
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._keep, name=f"lease {self.key}", daemon=True)
        try:
            self._open_blocks.add(self)
            self._thread.start()
        except BaseException:
            # After an interruption, `__exit__` is not called, so the thread would renew the lease forever.
            self._ended.set()
            self._open_blocks.discard(self)
            raise
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        if self._is_inherited():
            return
        self._ended.set()
        self._open_blocks.discard(self)
        self._thread.join()
        if self._cause is None and not (self._is_given_up and self._is_free()):
            self._run(self._release())
        if self._cause is not None:
            raise self._lost() from self._cause

    def check(self) -> None:
        """Raises `LeaseLost` if the lease was lost."""
        if self._is_inherited():
            entry = self._run(calls.get(self._options, self.key))
            if entry is None or entry.created_at != self._held.created_at:
                raise LeaseLost(f"the lease {self.key!r} was lost, or released by process {self._process}")
        elif self._cause is None and not self._ended.is_set() and self._is_overdue():
            # After the process was paused, the block may run before the renewing thread does.
            self._cause = TimeoutError("it was not renewed in time")
        if self._cause is not None:
            raise self._lost() from self._cause

    def _is_free(self) -> bool:
        with suppress(KvError):
            return not self._is_overdue() and self._run(calls.get(self._options, self.key)) is None
        return False

    def _keep(self) -> None:
        while not self._ended.wait(self._until_renewal()):
            try:
                self._held = self._run(self._renew())
            except Exception as error:
                self._cause = error
                return


class _ThreadLeases(threading.local):
    def __init__(self) -> None:
        self.leases: set[Lease] = set()


_this_thread = _ThreadLeases()


def record_delete(options: Options, key: str) -> None:
    """Notes that a block has deleted its own lease through the same client, so the missing key is no loss when the block ends."""
    for lease in tuple(_this_thread.leases):
        if lease.key == key and lease._options.server is options.server:
            lease._is_given_up = True


class AsyncLease(_Lease):
    """An asyncio lease. If it is lost, the block is canceled and `LeaseLost` is raised."""

    async def __aenter__(self) -> AsyncLease:
        await self._run(self._acquire())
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
        if self._cause is None:
            await self._run(self._release())
        if self._cause is not None and kind is not asyncio.CancelledError:
            raise self._lost() from self._cause

    async def _keep(self) -> None:
        while True:
            with suppress(asyncio.TimeoutError):
                await asyncio.wait_for(self._ended.wait(), self._until_renewal())
            if self._ended.is_set():
                return
            try:
                self._held = await self._run(self._renew())
            except Exception as error:
                self._cause = error
                if not self._ended.is_set():
                    self._block.cancel()
                return

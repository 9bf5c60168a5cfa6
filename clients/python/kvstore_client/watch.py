"""Reads the change feed by long polling, as individual events or as a live list."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import AsyncIterator, Iterator, Mapping
from dataclasses import replace
from typing import Any

from .errors import KvError
from .exchange import Flow, Options, Request, Run, backoff, send
from .values import Change, Entry, change_of

#: How long the server holds a request. Proxies mostly allow a minute.
WAIT = 25
SHOWN_KEYS_MAX = 100_000


class Feed:
    """The changes after a cursor."""

    def __init__(self, options: Options, query: Mapping[str, Any], cursor: str | None) -> None:
        self.cursor = cursor
        self._options = replace(options, timeout=max(options.timeout, WAIT + 15))
        self._query = query
        self._is_reached = self._is_current = False
        # Revisions of the entries that were shown before `current`: until then a change may follow an entry that has it already.
        self._shown: dict[str, int] = {}

    def next(self) -> Flow[list[Change[Any]]]:
        """Returns the next page of changes, and advances `cursor`."""
        page = yield from self._page()
        self.cursor = page["next_cursor"]
        is_reset = bool(page.get("reset"))
        self._is_current &= not is_reset
        if is_reset or len(self._shown) > SHOWN_KEYS_MAX:
            self._shown.clear()
        changes: list[Change[Any]] = [Change("reset")] if is_reset else []
        changes += filter(self._is_new, (change_of(wire, self._options.as_bytes) for wire in page["changes"]))
        if page.get("current") and not self._is_current:
            self._is_current = True
            self._shown.clear()
            changes.append(Change("current"))
        return changes

    def _page(self) -> Flow[Any]:
        attempt = 0
        while True:
            # After an error the answer comes at once, and shows that the server is back.
            wait = WAIT if self._is_reached and not attempt else 0
            request = Request(
                "GET",
                "changes/",
                {**self._query, "wait": wait, "cursor": self.cursor},
                is_write=False,
                is_long_poll=True,
                expects="changes",
            )
            sent = time.monotonic()
            try:
                page = yield from send(self._options, request)
                break
            except KvError as error:
                # A wrong URL ends a watch. A server that has answered, or asks to wait, comes back.
                if not (error.is_retryable and (self._is_reached or error.retry_after)):
                    raise
                yield backoff(attempt, error)
            attempt += 1
        self._is_reached = True
        # A server that is stopping, or a cache, holds no request.
        if wait and not page["changes"] and page["next_cursor"] == self.cursor and time.monotonic() - sent < 0.5:
            yield backoff(2)
        return page

    def _is_new(self, change: Change[Any]) -> bool:
        if self._is_current or not self._query.get("initial"):
            return True
        shown = self._shown.get(change.key, -1)
        if change.revision < shown or (change.revision == shown and change.type == "put"):
            return False
        if change.type == "put":
            self._shown[change.key] = change.revision
        else:
            self._shown.pop(change.key, None)
        return True


class LiveList:
    """The entries under a prefix, kept current."""

    def __init__(self, options: Options, prefix: str, keys_only: bool) -> None:
        self._feed = Feed(options, {"prefix": prefix, "initial": True, "keys_only": keys_only}, None)
        self._entries: dict[str, Entry[Any]] = {}
        self._is_current = False

    def next(self) -> Flow[list[Entry[Any]]]:
        """Waits for a change, and then returns all entries in key order."""
        while True:
            changes = yield from self._feed.next()
            for change in changes:
                if change.type == "reset":
                    self._entries.clear()
                    self._is_current = False
                elif change.type == "current":
                    self._is_current = True
                elif change.entry is None:
                    self._entries.pop(change.key, None)
                else:
                    self._entries[change.key] = change.entry
            if changes and self._is_current:
                return [self._entries[key] for key in sorted(self._entries)]


class _Watch:
    def __init__(self, run: Run, feed: Feed) -> None:
        #: The place after the latest change. Keep it once that is dealt with: a later watch goes on from it.
        self.cursor = feed.cursor
        self._run = run
        self._feed = feed
        # Kept from one loop over the watch to the next.
        self._pending: deque[Change[Any]] = deque()

    def _next(self) -> Flow[Change[Any]]:
        while not self._pending:
            self.cursor = self._feed.cursor
            self._pending.extend((yield from self._feed.next()))
        # The cursor moves with the last change of a page, so that none is missed from it.
        if len(self._pending) == 1:
            self.cursor = self._feed.cursor
        return self._pending.popleft()


class Watch(_Watch):
    """An iterator over changes."""

    def __iter__(self) -> Iterator[Change[Any]]:
        while True:
            yield self._run(self._next())


class AsyncWatch(_Watch):
    """An iterator over changes."""

    async def __aiter__(self) -> AsyncIterator[Change[Any]]:
        while True:
            yield await self._run(self._next())

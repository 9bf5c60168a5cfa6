"""The client for threads. `async_client.py` has the same calls, and a test holds them alike."""

from __future__ import annotations

import builtins
import time
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Callable, overload

import httpx

from . import access, calls
from .access import Access, Grant, Token
from .base_client import BaseClient
from .exchange import Answer, Flow, Request, T
from .helper_keys import cache_lease_key
from .jobs import Queue
from .lease import Lease
from .limiter import Limiter
from .values import NO_DEFAULT, Duration, Entries, Entry, Page, Plain, Value, wire_condition, wire_ttl
from .watch import Feed, LiveList, Watch


class KvStore(BaseClient):
    """A client of one server. Threads can share it, and it can be forked and pickled; `with` closes its connections."""

    @overload
    def get(self, key: str) -> Entry[Any] | None: ...

    @overload
    def get(self, key: str, default: object) -> Any: ...

    def get(self, key: str, default: object = NO_DEFAULT) -> Any:
        """Returns the entry, or None. With a `default`, it returns the value instead of the entry, or the default if the key is missing."""
        return self._run(calls.get_or_default(self._options, key, default))

    def exists(self, key: str) -> bool:
        """Returns whether the key exists, without transferring its value."""
        return self._run(calls.exists(self._options, key))

    def get_many(self, keys: Iterable[str]) -> Entries:
        """The entries of up to 1,000 keys at one moment, in the order of the keys, None for those that are absent."""
        return self._run(calls.get_many(self._options, keys))

    def put(
        self,
        key: str,
        value: Value,
        *,
        ttl: Duration | str | None = None,
        content_type: str | None = None,
        if_revision: int | None = None,
        if_absent: bool = False,
        if_present: bool = False,
    ) -> Entry[Any]:
        """Stores a text, bytes or a JSON document. Without `ttl` (seconds) an earlier expiry ends; "keep" keeps it."""
        condition = wire_condition(if_revision, if_absent, if_present)
        return self._run(calls.put(self._options, key, value, ttl, content_type, condition))

    def put_many(self, values: Any, *, prefix: str = "", ttl: Duration | None = None) -> int:
        """Stores a mapping, pairs, or the rows of a DataFrame by its index, in batches; not atomic. Gives their number."""
        return self._run(calls.put_many(self._options, values, prefix, ttl))

    def delete(self, key: str, *, if_revision: int | None = None) -> bool:
        """Whether the key was there."""
        return self._run(calls.delete(self._options, key, wire_condition(if_revision, False, False)))

    def increment(self, key: str, by: int = 1, *, ttl: Duration | None = None, initial_ttl: Duration | None = None) -> Entry[Any]:
        """Adds to a whole number; an absent key counts from 0. `initial_ttl` is for the entry that this call makes."""
        return self._run(calls.increment(self._options, key, by, ttl, initial_ttl))

    def merge(self, key: str, members: Value, *, ttl: Duration | None = None, if_revision: int | None = None) -> Entry[Any] | None:
        """Changes the members that are named, where None removes one. None where the key is absent."""
        body = {"merge": members, **calls.given(ttl=wire_ttl(ttl))}
        return self._run(calls.patch(self._options, key, body, wire_condition(if_revision, False, False)))

    def touch(self, key: str, ttl: Duration | None, *, if_revision: int | None = None) -> Entry[Any] | None:
        """Lets an entry live so many seconds from now, or with None for ever. None where the key is absent."""
        return self._run(calls.patch(self._options, key, {"ttl": wire_ttl(ttl)}, wire_condition(if_revision, False, False)))

    def batch(self, items: Iterable[Mapping[str, Any]]) -> Entries:
        """Puts, deletes, checks, increments and merges, all or nothing. An entry for each item that leaves one, None for the others."""
        return self._run(calls.batch(self._options, items))

    def list(
        self,
        *,
        prefix: str | None = None,
        contains: str | None = None,
        start: str | None = None,
        end: str | None = None,
        reverse: bool = False,
        keys_only: bool = False,
        limit: int | None = None,
    ) -> Iterator[Entry[Any]]:
        """The entries of a range, from the key `start` to the key `end`, in the order of their keys."""
        query = {"prefix": prefix, "contains": contains, "start": start, "end": end, "reverse": reverse, "keys_only": keys_only}
        pages = calls.Pages(self._options, query, limit)
        while not pages.is_done:
            yield from self._run(pages.next())

    def page(
        self,
        *,
        prefix: str | None = None,
        contains: str | None = None,
        start: str | None = None,
        end: str | None = None,
        reverse: bool = False,
        keys_only: bool = False,
        limit: int = 100,
        cursor: str | None = None,
    ) -> Page[Any]:
        """Returns up to `limit` entries of a range. To continue, repeat the call with the page's `next_cursor` as `cursor`."""
        query = {"prefix": prefix, "contains": contains, "start": start, "end": end, "reverse": reverse, "keys_only": keys_only}
        return self._run(calls.page(self._options, query, limit, cursor))

    def count(self, *, prefix: str | None = None, contains: str | None = None, start: str | None = None, end: str | None = None) -> int:
        """The number of keys in a range."""
        return self._run(calls.count(self._options, {"prefix": prefix, "contains": contains, "start": start, "end": end}))

    def delete_prefix(self, prefix: str) -> int:
        """Deletes the keys that begin with a prefix, 10,000 at a time. Gives their number, less those of an answer that was lost."""
        return self._run(calls.delete_prefix(self._options, prefix))

    def redis(self, command: Iterable[str | float]) -> Any:
        """Runs a Redis command and returns its reply. It is not retried if its outcome is unknown."""
        return self._run(calls.redis(self._options, command))

    def live(self, prefix: str, *, keys_only: bool = False) -> Iterator[builtins.list[Entry[Any]]]:
        """All entries under a prefix, in the order of their keys: now, and again after each change."""
        entries = LiveList(self._options, prefix, keys_only)
        while True:
            yield self._run(entries.next())

    def watch(self, *, prefix: str | None = None, cursor: str | None = None, initial: bool = False, keys_only: bool = False) -> Watch:
        """Changes as they happen, from now on, from a `cursor` on, or with `initial` from the entries on that are there.

        It goes on after a restart of the server.
        """
        query = {"prefix": prefix, "initial": initial, "keys_only": keys_only}
        return Watch(self._run, Feed(self._options, query, cursor))

    def lease(self, key: str, *, ttl: Duration = 30, wait: Duration = 0, value: Value = "held") -> Lease:
        """A lock for a `with` block, which is renewed until the block ends, and ends by itself `ttl` seconds after its holder died.

        Where another has it: `ConditionFailed`, after `wait` seconds.
        """
        return Lease(self._run, self._options, key, ttl, wait, value)

    @overload
    def cached(self, key: str, compute: Callable[[], Plain], *, ttl: Duration | None = None, wait: Duration = 60) -> Plain: ...

    @overload
    def cached(self, key: str, compute: Callable[[], Any], *, ttl: Duration | None = None, wait: Duration = 60) -> Any: ...

    def cached(self, key: str, compute: Callable[[], Any], *, ttl: Duration | None = None, wait: Duration = 60) -> Any:
        """The value of a key. Where it is absent one caller computes and stores it, and the others `wait`.

        A miss returns the same as a hit, so a date is returned as a string and a dataclass as a dict.
        """
        entry = self.get(key)
        if entry is None:
            with self.lease(cache_lease_key(key), wait=wait):
                entry = self.get(key)
                if entry is None:
                    return self._run(calls.fill_cache(self._options, key, compute(), ttl))
        return entry.value

    def queue(self, name: str, *, attempts: int = 5, backoff: Duration = 1, lease_ttl: Duration = 30, prefix: str = "queue:") -> Queue:
        """A job queue. The pause after a failed attempt doubles from `backoff`; the job of a worker that died is free after `lease_ttl`."""
        return Queue(self._run, self._options, name, prefix, attempts, backoff, lease_ttl)

    def limiter(self, name: str, *, limit: int, window: Duration, prefix: str = "limit:") -> Limiter:
        """A rate limiter that allows each visitor `limit` hits in any `window`."""
        return Limiter(self._run, self._options, name, limit, window, prefix)

    def link(self, key: str, *, ttl: Duration | None = None, filename: str | None = None) -> str:
        """A signed URL of a value, which needs no token for `ttl` (an hour). A download is saved as `filename`."""
        return self._run(access.link(self._options, self._connections.base, calls.path_of(key), {"raw": True}, ttl, filename))

    def changes_link(
        self,
        *,
        prefix: str | None = None,
        cursor: str | None = None,
        initial: bool = False,
        keys_only: bool = False,
        ttl: Duration | None = None,
    ) -> str:
        """A signed URL of the change feed, for an `EventSource`."""
        query = {"prefix": prefix, "cursor": cursor or None, "initial": initial, "keys_only": keys_only}
        return self._run(access.link(self._options, self._connections.base, "changes/", query, ttl, None))

    def create_token(
        self,
        name: str,
        *,
        rights: Iterable[str] = (),
        prefixes: Iterable[str] = (),
        grants: Iterable[Grant] = (),
        ttl: Duration | None = None,
        requests_per_second: int | None = None,
    ) -> Token:
        """Makes a token with `rights` over `prefixes`, or with `grants`. Its secret, `token`, is shown this once."""
        return self._run(access.create_token(self._options, name, Grant(rights, prefixes), grants, ttl, requests_per_second))

    def tokens(self) -> builtins.list[Token]:
        """The tokens of the store, without their secrets."""
        return self._run(access.tokens(self._options))

    def revoke_token(self, name: str) -> bool:
        """Whether there was such a token."""
        return self._run(access.revoke_token(self._options, name))

    def access(self) -> Access:
        """The rights of this client's token."""
        return self._run(access.own_rights(self._options))

    def close(self) -> None:
        """Closes the connections of this process."""
        self._connections.pool().close()

    def __enter__(self) -> KvStore:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _run(self, flow: Flow[T]) -> T:
        answer: Answer | None = None
        while True:
            try:
                step = flow.send(answer)
            except StopIteration as end:
                return end.value  # type: ignore[no-any-return]
            if isinstance(step, Request):
                answer = self._exchange(step)
            else:
                time.sleep(step)

    def _exchange(self, request: Request) -> Answer:
        pool = self._connections.pool()
        try:
            return pool.request(
                request.method, self._url_of(request), headers=request.headers, content=request.body, timeout=request.timeout
            )
        except httpx.RequestError as error:
            return error

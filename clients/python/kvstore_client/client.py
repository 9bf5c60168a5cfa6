"""The synchronous client. A test checks that it has the same methods as `async_client.py`."""

from __future__ import annotations

import builtins
import time
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Callable, overload

from . import access, calls
from .access import Access, Grant, Token
from .base_client import BaseClient
from .exchange import Answer, Flow, T
from .helper_keys import cache_lease_key, check_cache_key
from .jobs import Queue
from .lease import Lease, record_delete
from .lease_calls import Held, entry_or_lease, lease_seconds
from .limiter import Limiter
from .transports import Attempt, NoResponse
from .values import NO_DEFAULT, Duration, Entries, Entry, Page, Plain, Value, wire_condition, wire_ttl
from .watch import Feed, LiveList, Watch


class KvStore(BaseClient):
    """A synchronous client that can be shared by threads, forked and pickled. `with` closes its connections."""

    @overload
    def get(self, key: str) -> Entry[Any] | None: ...

    @overload
    def get(self, key: str, default: object) -> Any: ...

    def get(self, key: str, default: object = NO_DEFAULT) -> Any:
        """Returns the entry, or None. With a `default`, it returns the value instead of the entry, or the default if the key is missing."""
        return calls.result_of_get(self._run(calls.get(self._options, key)), default)

    def exists(self, key: str) -> bool:
        """Returns whether the key exists, without transferring its value."""
        return self._run(calls.exists(self._options, key))

    def get_many(self, keys: Iterable[str]) -> Entries:
        """Reads up to 1,000 keys atomically. Returns their entries in the requested order, with None for each missing key."""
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
        """Stores a string, bytes or a JSON document. `ttl` is in seconds. Omit it to clear the expiry, or pass "keep" to preserve it.

        Raises `ConditionFailed` if `if_revision`, `if_absent` or `if_present` is not met.
        """
        condition = wire_condition(if_revision, if_absent, if_present)
        return self._run(calls.put(self._options, key, value, ttl, content_type, condition))

    def put_many(self, values: Any, *, prefix: str = "", ttl: Duration | None = None) -> int:
        """Stores a mapping, pairs, or DataFrame rows keyed by their index, and returns their number. The call is not atomic."""
        return self._run(calls.put_many(self._options, values, prefix, ttl))

    def delete(self, key: str, *, if_revision: int | None = None, if_absent: bool = False, if_present: bool = False) -> bool:
        """Deletes a key and returns whether it existed."""
        existed = self._run(calls.delete(self._options, key, wire_condition(if_revision, if_absent, if_present)))
        if existed:
            record_delete(self._options, key)
        return existed

    def increment(
        self,
        key: str,
        by: int = 1,
        *,
        ttl: Duration | None = None,
        initial_ttl: Duration | None = None,
        if_revision: int | None = None,
        if_absent: bool = False,
        if_present: bool = False,
    ) -> Entry[Any]:
        """Adds to an integer and returns the entry. A missing key starts at 0, and `initial_ttl` applies only if this call creates the key."""
        condition = wire_condition(if_revision, if_absent, if_present)
        return self._run(calls.increment(self._options, key, by, ttl, initial_ttl, condition))

    def merge(
        self,
        key: str,
        members: Value,
        *,
        ttl: Duration | None = None,
        if_revision: int | None = None,
        if_absent: bool = False,
        if_present: bool = False,
    ) -> Entry[Any] | None:
        """Updates fields of a JSON object, and removes those that are set to None. Returns None if the key is missing."""
        body = {"merge": members, **calls.given(ttl=wire_ttl(ttl))}
        return self._run(calls.patch(self._options, key, body, wire_condition(if_revision, if_absent, if_present)))

    def touch(
        self, key: str, ttl: Duration | None, *, if_revision: int | None = None, if_absent: bool = False, if_present: bool = False
    ) -> Entry[Any] | None:
        """Sets a key's TTL in seconds, or clears it if `ttl` is None. Returns None if the key is missing."""
        condition = wire_condition(if_revision, if_absent, if_present)
        return self._run(calls.patch(self._options, key, {"ttl": wire_ttl(ttl)}, condition))

    def batch(self, items: Iterable[Mapping[str, Any]]) -> Entries:
        """Applies puts, deletes, checks, increments and merges atomically. Returns each item's resulting entry, or None if it has none.

        Items are dicts, such as `{"key": "a", "value": 1}` or `{"key": "b", "delete": True}`.
        """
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
        """Yields the entries of a range in key order. `start` and `end` are inclusive."""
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
        """Returns the number of keys in a range."""
        return self._run(calls.count(self._options, {"prefix": prefix, "contains": contains, "start": start, "end": end}))

    def delete_prefix(self, prefix: str) -> int:
        """Deletes all keys with a prefix, 10,000 at a time. Returns their number. It is not retried if its outcome is unknown."""
        return self._run(calls.delete_prefix(self._options, prefix))

    def redis(self, command: Iterable[str | bytes | float]) -> Any:
        """Runs a Redis command such as `["GET", "key"]`, and returns its reply. It is not retried if its outcome is unknown."""
        return self._run(calls.redis(self._options, command))

    def live(self, prefix: str, *, keys_only: bool = False) -> Iterator[builtins.list[Entry[Any]]]:
        """Yields all entries with a prefix in key order, first immediately and then after each change."""
        entries = LiveList(self._options, prefix, keys_only)
        while True:
            yield self._run(entries.next())

    def watch(self, *, prefix: str | None = None, cursor: str | None = None, initial: bool = False, keys_only: bool = False) -> Watch:
        """Yields changes as they happen, and reconnects if the server restarts.

        Pass `cursor` to resume an earlier watch, or `initial` to receive the existing entries first.
        """
        query = {"prefix": prefix, "initial": initial, "keys_only": keys_only}
        return Watch(self._run, Feed(self._options, query, cursor))

    def lease(self, key: str, *, ttl: Duration = 30, wait: Duration = 0, value: Value = "held") -> Lease:
        """Returns a lock for a `with` block. It is renewed until the block ends, and expires after `ttl` seconds without renewal.

        Entering the block raises `ConditionFailed` if another client still holds the lock after `wait` seconds.
        """
        return Lease(self._run, self._options, key, ttl, wait, value)

    @overload
    def cached(
        self, key: str, compute: Callable[[], Plain], *, ttl: Duration | None = None, wait: Duration = 60, lease_ttl: Duration = 30
    ) -> Plain: ...

    @overload
    def cached(
        self, key: str, compute: Callable[[], Any], *, ttl: Duration | None = None, wait: Duration = 60, lease_ttl: Duration = 30
    ) -> Any: ...

    def cached(
        self, key: str, compute: Callable[[], Any], *, ttl: Duration | None = None, wait: Duration = 60, lease_ttl: Duration = 30
    ) -> Any:
        """Returns a key's value. On a miss, one caller computes and stores the value while the others wait for up to `wait` seconds.

        A miss returns the same as a hit, so a date is returned as a string and a dataclass as a dict. If the computing process dies,
        another caller takes over after `lease_ttl`.
        """
        check_cache_key(key)
        seconds = lease_seconds("lease_ttl", lease_ttl)
        if entry := self.get(key):
            return entry.value
        found = self._run(entry_or_lease(self._options, key, seconds, wait))
        if not isinstance(found, Held):
            return found.value
        with Lease(self._run, self._options, cache_lease_key(key), seconds, 0, "held", found):
            entry = self.get(key)
            return entry.value if entry else self._run(calls.fill_cache(self._options, key, compute(), ttl))

    def queue(self, name: str, *, attempts: int = 5, backoff: Duration = 1, lease_ttl: Duration = 30, prefix: str = "queue:") -> Queue:
        """Returns a job queue. The retry delay starts at `backoff` and doubles. If a worker dies, its job is retried after `lease_ttl`."""
        return Queue(self._run, self._options, name, prefix, attempts, backoff, lease_ttl)

    def limiter(self, name: str, *, limit: int, window: Duration, prefix: str = "limit:") -> Limiter:
        """Returns a rate limiter that allows each visitor `limit` hits in any `window`."""
        return Limiter(self._run, self._options, name, limit, window, prefix)

    def link(self, key: str, *, ttl: Duration | None = None, filename: str | None = None) -> str:
        """Returns a signed URL for a value, valid for `ttl` (one hour by default). Browsers save the download as `filename`."""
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
        """Returns a signed URL of the change feed, for an `EventSource`."""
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
        """Creates a token with `rights` for `prefixes`, or with `grants`. Only this call returns the secret, in the field `token`."""
        return self._run(access.create_token(self._options, name, Grant(rights, prefixes), grants, ttl, requests_per_second))

    def tokens(self) -> builtins.list[Token]:
        """Returns all tokens, without their secrets."""
        return self._run(access.tokens(self._options))

    def revoke_token(self, name: str) -> bool:
        """Revokes a token and returns whether it existed."""
        return self._run(access.revoke_token(self._options, name))

    def access(self) -> Access:
        """Returns the permissions of this client's token."""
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
            if isinstance(step, Attempt):
                answer = self._exchange(step)
            else:
                time.sleep(step)

    def _exchange(self, attempt: Attempt) -> Answer:
        pool = self._connections.pool()
        try:
            return pool.send(attempt)
        except NoResponse as error:
            return error

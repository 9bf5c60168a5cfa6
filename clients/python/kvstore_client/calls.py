"""The API operations, written as generators that both clients can run."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any, Union
from urllib.parse import quote

from .errors import ConditionFailed, KvError
from .exchange import Flow, Options, Request, check_header, json_request, send
from .json_forms import check_whole, pairs_of, to_json
from .long_numbers import from_json
from .values import (
    BYTES,
    NO_DEFAULT,
    UNTYPED,
    Duration,
    Entries,
    Entry,
    Page,
    Value,
    check_count,
    check_has_value,
    check_key,
    entry_of,
    media_type_for_bytes,
    name_of,
    reply_of,
    to_base64,
    wire_item,
    wire_ttl,
)

PAGE_ENTRIES_MAX = 1000
COUNT_KEYS_MAX = 10_000
READ_KEYS_MAX = 1000
BATCH_ITEMS_MAX = 1000
BATCH_CHARS_MAX = 1 << 20
REWRITTEN_SEGMENTS = frozenset(("", ".", ".."))
ABSENT = "key-not-found"

Condition = Mapping[str, Union[int, str]]


def read(options: Options, key: str) -> Flow[Any]:
    """Returns an entry in the wire format, or None."""
    return send(options, Request("GET", path_of(key), absent=ABSENT, is_write=False))


def get(options: Options, key: str) -> Flow[Entry[Any] | None]:
    return entry_at(options, key, (yield from read(options, key)))


def result_of_get(entry: Entry[Any] | None, default: Any) -> Any:
    if entry is not None:
        check_has_value(entry)
    if default is NO_DEFAULT:
        return entry
    return default if entry is None else entry.value


def exists(options: Options, key: str) -> Flow[bool]:
    check_key(key)
    # Counting a range of one key does not transfer the value.
    return (yield from count(options, {"start": key, "end": key})) > 0


def get_many(options: Options, keys: Iterable[str]) -> Flow[Entries]:
    if isinstance(keys, str):
        raise TypeError(f"keys must be a list, such as [{keys!r}]")
    keys = list(keys)
    for key in keys:
        check_whole(key)
    answer = yield from send(options, json_request("POST", "read/", {"keys": keys}, is_write=False, expects="results"))
    return [wire and entry_of(wire, options.as_bytes) for wire in answer["results"]]


def put(
    options: Options, key: str, value: Value, ttl: Duration | str | None, content_type: str | None, condition: Condition
) -> Flow[Entry[Any]]:
    if isinstance(value, BYTES):
        value = bytes(value)
    wire = yield from _write(options, key, put_request(key, value, ttl, content_type, condition))
    _check_response_key(key, wire)
    return entry_of({**wire, "value": value, "encoding": None}, as_bytes=False)


def put_request(key: str, value: Value, ttl: Duration | str | None, content_type: str | None, condition: Condition) -> Request:
    # The value is here already.
    headers = {"Prefer": "return=minimal", **_headers(condition)}
    if isinstance(value, BYTES):
        data = bytes(value)
        headers["Content-Type"] = media_type_for_bytes(data, content_type) or UNTYPED
        check_header("content type", headers["Content-Type"])
        return Request("PUT", path_of(key), {"raw": "true", "ttl": wire_ttl(ttl)}, headers, data, may_share=True)

    path = path_of(key)
    body = {"value": value, **given(content_type=content_type, ttl=wire_ttl(ttl))}
    return json_request("PUT", path, body, headers=headers, may_share=True)


def fill_cache(options: Options, key: str, value: Value, ttl: Duration | None) -> Flow[Value]:
    """Stores a computed value, and returns it in the form that later reads return."""
    if not isinstance(value, BYTES):
        value = from_json(to_json(value))
    stored = (yield from put(options, key, value, ttl, None, {})).value
    if isinstance(stored, str) and options.as_bytes:
        return stored.encode()
    return stored


def put_many(options: Options, values: Any, prefix: str, ttl: Duration | None) -> Flow[int]:
    prefix = "" if prefix is None else prefix
    # All are serialized first, so that a bad value stops the call before any is stored.
    items = [to_json(wire_item({"key": prefix + name_of(name), "value": value, **given(ttl=ttl)})) for name, value in pairs_of(values)]
    headers = {"Content-Type": "application/json", "Prefer": "return=minimal"}
    start = 0
    while start < len(items):
        end, chars = start + 1, len(items[start])
        while end < min(len(items), start + BATCH_ITEMS_MAX) and (chars := chars + len(items[end])) <= BATCH_CHARS_MAX:
            end += 1
        body = '{"items":[' + ",".join(items[start:end]) + "]}"
        try:
            yield from send(options, Request("POST", "kv/batch/", headers=headers, body=body.encode(), expects="count"))
        except KvError as error:
            error.stored = start
            raise
        start = end
    return len(items)


def increment(
    options: Options, key: str, by: int, ttl: Duration | None, initial_ttl: Duration | None, condition: Condition
) -> Flow[Entry[Any]]:
    entry = yield from patch(options, key, {"increment": by, **given(ttl=wire_ttl(ttl), initial_ttl=wire_ttl(initial_ttl))}, condition)
    assert entry is not None, "an absent key counts from 0"
    return entry


def count(options: Options, query: Mapping[str, Any]) -> Flow[int]:
    return _total(options, Request("GET", "kv/", {**query, "count_only": True, "limit": COUNT_KEYS_MAX}, is_write=False, expects="count"))


def delete_prefix(options: Options, prefix: str) -> Flow[int]:
    check_key(prefix, "prefix")
    return _total(options, Request("DELETE", "kv/", {"prefix": prefix}, idempotency="refused", expects="deleted"))


def redis(options: Options, command: Iterable[str | bytes | float]) -> Flow[Any]:
    if isinstance(command, (str, *BYTES)):
        raise TypeError('a command must be a list, such as ["GET", "a"]')
    arguments = [{"base64": to_base64(argument)} if isinstance(argument, BYTES) else argument for argument in command]
    request = json_request("POST", "redis/", arguments, headers={"Upstash-Encoding": "base64"}, idempotency="refused", expects="result")
    response = yield from send(options, request)
    return reply_of(response["result"], options.as_bytes)


def delete(options: Options, key: str, condition: Condition) -> Flow[bool]:
    request = Request("DELETE", path_of(key), headers=_headers(condition), absent=ABSENT, may_share=True)
    return (yield from _write(options, key, request)) is not None


def patch(options: Options, key: str, body: Mapping[str, Any], condition: Condition) -> Flow[Entry[Any] | None]:
    # The response contains the whole value, which is known to be short only after an increment.
    request = json_request("PATCH", path_of(key), body, headers=_headers(condition), absent=ABSENT, may_share="increment" in body)
    wire = yield from _write(options, key, request)
    if wire is not None and "value" not in wire:
        # The answer to a repeat has no value, unless it counts.
        try:
            return (yield from _present(options, key, entry_at(options, key, wire)))
        except KvError as error:
            # The write was applied, so the caller must not conclude that it is safe to repeat.
            error.outcome = "unknown"
            raise
    return entry_at(options, key, wire)


def batch(options: Options, items: Iterable[Mapping[str, Any]]) -> Flow[Entries]:
    wires = [wire_item(item) for item in items]
    try:
        answers = yield from send(options, json_request("POST", "kv/batch/", {"items": wires}))
    except ConditionFailed as error:
        place = re.match(r"/items/(\d+)", error.errors[0]["pointer"]) if error.errors else None
        if place is not None:
            yield from explain(options, error, wires[int(place[1])]["key"])
        raise
    # The response to a retry omits merged values, so read them. The batch is already applied, so a failed read must not fail the call.
    omitted = [wire["key"] for item, wire in zip(wires, answers) if "merge" in item and "value" not in wire]
    current: dict[str, Entry[Any]] = {}
    with suppress(KvError):
        for start in range(0, len(omitted), READ_KEYS_MAX):
            entries = yield from get_many(options, omitted[start : start + READ_KEYS_MAX])
            current.update({entry.key: entry for entry in entries if entry})
    return [current.get(wire["key"], entry_of(wire, options.as_bytes)) if "revision" in wire else None for wire in answers]


class Pages:
    """Reads a range page by page, until `is_done` is true."""

    def __init__(self, options: Options, query: Mapping[str, Any], limit: int | None) -> None:
        self.is_done = limit is not None and limit <= 0
        self._options = options
        self._query = dict(query)
        self._left = float("inf") if limit is None else limit

    def next(self) -> Flow[list[Entry[Any]]]:
        query = {**self._query, "limit": int(min(self._left, PAGE_ENTRIES_MAX))}
        page = yield from send(self._options, Request("GET", "kv/", query, is_write=False, expects="results"))
        # A page may be empty though others follow.
        self._query["cursor"] = page.get("next_cursor")
        self._left -= len(page["results"])
        self.is_done = not page["has_more"] or self._left <= 0
        return [entry_of(wire, self._options.as_bytes) for wire in page["results"]]

    def all(self) -> Flow[list[Entry[Any]]]:
        entries: list[Entry[Any]] = []
        while not self.is_done:
            entries += yield from self.next()
        return entries

    @property
    def cursor(self) -> str | None:
        """The position after the latest page, or None at the end of the range."""
        return self._query.get("cursor")


def page(options: Options, query: Mapping[str, Any], limit: int, cursor: str | None) -> Flow[Page[Any]]:
    limit = 100 if limit is None else limit
    check_count("limit", limit)
    # A web form sends an empty cursor for the first page.
    pages = Pages(options, {**query, "cursor": cursor or None}, limit)
    entries = yield from pages.all()
    return Page(entries, pages.cursor)


def path_of(key: str) -> str:
    """Returns the URL path of a key. If a proxy might normalize that path, the key is sent in the query instead."""
    check_key(key)
    if not REWRITTEN_SEGMENTS.isdisjoint(key.split("/")):
        return f"kv/?key={quote(key, safe='')}"
    return f"kv/{quote(key)}/"


def given(**members: Any) -> dict[str, Any]:
    """Returns the arguments that are not None."""
    return {name: value for name, value in members.items() if value is not None}


def _headers(condition: Condition) -> dict[str, str]:
    names = {"if_match": "If-Match", "if_none_match": "If-None-Match"}
    for value in condition.values():
        check_header("revision", str(value))
    return {names[name]: str(value) for name, value in condition.items()}


def _total(options: Options, request: Request) -> Flow[int]:
    """Sums the expected field over all pages of a range."""
    total = 0
    while True:
        try:
            page = yield from send(options, request)
        except KvError as error:
            if request.is_write and total:
                error.outcome = "unknown"
            raise
        total += int(page[request.expects])
        if not page["has_more"]:
            return total
        request = request._replace(query={**request.query, "cursor": page["next_cursor"]})


def _write(options: Options, key: str, request: Request) -> Flow[Any]:
    try:
        answer = yield from send(options, request)
    except ConditionFailed as error:
        yield from explain(options, error, key)
        raise
    return answer


def entry_at(options: Options, key: str, wire: Any) -> Entry[Any] | None:
    """Parses an entry and checks that it has the expected key."""
    if wire is None:
        return None
    _check_response_key(key, wire)
    return entry_of(wire, options.as_bytes)


def _check_response_key(key: str, wire: Any) -> None:
    name = wire.get("key") if isinstance(wire, dict) else None
    if name != key:
        raise KvError(f"the response for {key!r} contains the key {name!r}; check whether a proxy rewrites paths", code="bad-answer")


def explain(options: Options, error: ConditionFailed, key: str) -> Flow[None]:
    """Adds the current entry to a failed condition."""
    error.key = key
    error.entry = yield from _present(options, key, None)


def _present(options: Options, key: str, otherwise: Entry[Any] | None) -> Flow[Entry[Any] | None]:
    """Returns the current entry, or `otherwise` if the token lacks the read permission."""
    try:
        return (yield from get(options, key))
    except KvError as error:
        if error.status != 403:
            raise
        return otherwise

"""Converts entries, values and conditions between Python and the wire format."""

from __future__ import annotations

import math
import operator
from base64 import b64decode, b64encode
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, Generic, Optional, TypeVar, Union
from uuid import UUID

from .errors import KvError
from .json_forms import check_whole, to_json

T = TypeVar("T")
#: A text, bytes, or anything that JSON has a form for.
Value = Any
#: Seconds, or a timedelta.
Duration = Union[float, timedelta]
BYTES = (bytes, bytearray, memoryview)
#: A type that a read returns as it was written.
Plain = TypeVar("Plain", bound=Union[str, float, list[Any], dict[str, Any], None])
#: Marks a call of `get` without a default, because None is a valid default.
NO_DEFAULT: Any = ...
JSON = "application/json"
UNTYPED = "application/octet-stream"
#: Ends the stored media type of bytes that are valid UTF-8, which the server would otherwise return just like a string.
BYTES_PARAMETER = "; kvstore=bytes"
CONDITIONS = ("if_revision", "if_absent", "if_present")
#: `if_match` is not listed, because a write must not lose its condition if a revision is missing.
OPTIONAL_FIELDS = ("value", "delete", "check", "increment", "merge", "ttl", "initial_ttl", "content_type", "encoding", "if_none_match")


@dataclass(frozen=True)
class Entry(Generic[T]):
    """A key with its value, revision and timestamps."""

    key: str
    #: A str, bytes, or a JSON document. It is None if only keys were requested, or if `elements_url` is set.
    value: T
    #: 1 at creation, one more at each update.
    version: int
    #: The write that made this state.
    revision: int
    created_at: datetime
    updated_at: datetime
    expires_at: datetime | None = None
    content_type: str | None = None
    #: Set if the key holds a large Redis collection, which has no value. This is the path from which its elements can be read.
    elements_url: str | None = None

    def __bytes__(self) -> bytes:
        """Returns the value as bytes. A document is serialized as JSON."""
        check_has_value(self)
        if isinstance(self.value, BYTES):
            return bytes(self.value)
        is_text = isinstance(self.value, str) and self.content_type != JSON
        return (str(self.value) if is_text else to_json(self.value)).encode()


#: For each key or item the entry, or None.
Entries = list[Optional[Entry[Any]]]


@dataclass(frozen=True)
class Page(Generic[T]):
    """One page of a listing."""

    entries: list[Entry[T]]
    #: Pass this as `cursor` to get the next page. It is None on the last page.
    next_cursor: str | None


@dataclass(frozen=True)
class Change(Generic[T]):
    """A `put`, `delete` or `expire` event.

    With `initial`, a `current` event follows the existing entries. After `reset`, discard your copy, because all entries are resent.
    """

    type: str
    key: str = ""
    revision: int = 0
    #: Of a `put`: the entry as it became.
    entry: Entry[T] | None = None


def entry_of(wire: Mapping[str, Any], as_bytes: bool) -> Entry[Any]:
    value: Any = wire.get("value")
    content_type = wire.get("content_type")
    if content_type and content_type.endswith(BYTES_PARAMETER):
        as_bytes = True
        content_type = None if content_type == UNTYPED + BYTES_PARAMETER else content_type.removesuffix(BYTES_PARAMETER)

    elements_url = wire.get("elements_url")
    if elements_url:
        value = None
    elif wire.get("encoding") == "base64":
        value = b64decode(value)
    elif as_bytes and isinstance(value, str) and content_type != JSON:
        value = value.encode()
    return Entry(
        key=wire["key"],
        value=value,
        version=wire["version"],
        revision=wire["revision"],
        created_at=time_of(wire["created_at"]),
        updated_at=time_of(wire["updated_at"]),
        expires_at=time_of(wire["expires_at"]) if "expires_at" in wire else None,
        content_type=content_type,
        elements_url=elements_url,
    )


def check_has_value(entry: Entry[Any]) -> None:
    if entry.elements_url:
        detail = f"{entry.key!r} holds a large collection, which has no single value; read its elements with redis()"
        raise KvError(detail, code="wrong-type")


def text_or_bytes(data: bytes) -> str | bytes:
    """Returns the text if the bytes are valid UTF-8."""
    try:
        return data.decode()
    except UnicodeDecodeError:
        return data


def media_type_for_bytes(data: bytes, content_type: str | None) -> str | None:
    """Returns the media type with which bytes must be stored so that they are read as bytes."""
    is_text = data.isascii() or isinstance(text_or_bytes(data), str)
    return (content_type or UNTYPED).strip() + BYTES_PARAMETER if is_text else content_type


def reply_of(wire: Any, as_bytes: bool) -> Any:
    """Decodes a Redis reply in which all strings but the status OK are base64. A binary string may also have the form `{"base64": ...}`."""
    if isinstance(wire, list):
        return [reply_of(element, as_bytes) for element in wire]
    if isinstance(wire, dict):
        return b64decode(wire["base64"])
    if not isinstance(wire, str):
        return wire
    try:
        data = b"OK" if wire == "OK" else b64decode(wire, validate=True)
    except ValueError:
        detail = "a Redis reply is not base64; check whether a proxy removes the Upstash-Encoding header"
        raise KvError(detail, code="bad-answer", outcome="unknown") from None
    return data if as_bytes else text_or_bytes(data)


def change_of(wire: Mapping[str, Any], as_bytes: bool) -> Change[Any]:
    entry = entry_of(wire, as_bytes) if wire["type"] == "put" else None
    return Change(wire["type"], wire["key"], wire["revision"], entry)


def seconds_of(duration: Duration) -> float:
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


def duration_of(name: str, duration: Duration | None, default: float) -> float:
    """Returns an optional duration in seconds."""
    seconds = default if duration is None else seconds_of(duration)
    if isinstance(seconds, str) or math.isnan(seconds):
        raise ValueError(f"{name} must be a number of seconds or a timedelta; got {duration!r}")
    return seconds


def wire_ttl(ttl: Any) -> Any:
    """Rounds a TTL up to whole seconds. None, "keep" and invalid values are passed on unchanged."""
    seconds = seconds_of(ttl)
    return math.ceil(seconds) if isinstance(seconds, float) and math.isfinite(seconds) else seconds


def check_key(key: str, what: str = "key") -> None:
    if not isinstance(key, str) or not key:
        raise ValueError(f"a {what} must be a non-empty str; got {key!r}")
    check_whole(key)


def check_count(name: str, count: int) -> None:
    if not isinstance(count, int) or count < 1:
        raise ValueError(f"{name} must be a positive integer; got {count!r}")


def name_of(name: Any) -> str:
    """Converts a string, an integer or a UUID to a key suffix."""
    if isinstance(name, UUID):
        return str(name)
    text: str = str(operator.index(name)) if hasattr(name, "__index__") else name
    check_key(text)
    return text


def namespace(prefix: str | None, default: str, name: str) -> str:
    """The prefix of the keys of a queue or a limiter, without the final colon."""
    check_key(name, "name")
    if ":" in name:
        raise ValueError(f"a name must not contain a colon; got {name!r}")
    check_whole(prefix)
    return f"{default if prefix is None else prefix}{name}"


def to_base64(data: bytes | bytearray | memoryview) -> str:
    return b64encode(bytes(data)).decode()


def wire_condition(if_revision: int | None, if_absent: bool, if_present: bool) -> dict[str, int | str]:
    condition: dict[str, int | str] = {}
    if if_revision is not None:
        condition["if_match"] = if_revision
    elif if_present:
        condition["if_match"] = "*"
    if if_absent:
        condition["if_none_match"] = "*"
    return condition


def wire_item(item: Mapping[str, Any]) -> dict[str, Any]:
    """Converts a batch item to the wire format. The server rejects unknown fields."""
    is_patch = item.get("merge") is not None or item.get("increment") is not None
    is_put = not (is_patch or item.get("delete") or item.get("check"))
    # None is a value in a put, and clears the expiry in a patch. In any other optional field, it means that the field is absent.
    nullable = "value" if is_put else "ttl" if is_patch else None
    wire = {
        name: value
        for name, value in item.items()
        if name not in CONDITIONS and (value is not None or name == nullable or name not in OPTIONAL_FIELDS)
    }
    check_whole(wire.get("key"))
    wire.update({name: wire_ttl(wire[name]) for name in ("ttl", "initial_ttl") if name in wire})
    if isinstance(wire.get("value"), BYTES):
        data = bytes(wire["value"])
        wire.update(value=to_base64(data), encoding="base64")
        if content_type := media_type_for_bytes(data, wire.get("content_type")):
            wire["content_type"] = content_type
    if "if_revision" in item and not isinstance(item["if_revision"], int):
        raise TypeError(f"if_revision must be the revision of an entry; got {item['if_revision']!r}")
    condition = wire_condition(item.get("if_revision"), item.get("if_absent", False), item.get("if_present", False))
    for name, value in condition.items():
        if wire.setdefault(name, value) != value:
            raise TypeError(f"{name} conflicts with another condition of the item; set only one")
    return wire


def time_of(text: str) -> datetime:
    # Python 3.9 and 3.10 don't read the Z.
    return datetime.fromisoformat(text.replace("Z", "+00:00"))

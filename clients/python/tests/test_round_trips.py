"""Checks that a value has the same type in the result of a write and in every later read."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from enum import Enum, IntEnum
from typing import Any
from uuid import UUID

import pydantic
import pydantic.v1

from kvstore_client import KvStore

from .servers import TOKEN, WithServer, cutting_proxy

DAY = date(2026, 1, 2)


class Color(Enum):
    RED = "red"


class Size(IntEnum):
    LARGE = 3


@dataclass
class Line:
    price: Decimal
    color: Color


class Order(pydantic.BaseModel):
    number: UUID = pydantic.Field(alias="orderNumber")
    day: date
    lines: list[Line]


class OldOrder(pydantic.v1.BaseModel):
    day: date


LINE = Line(Decimal("0.10000000000000000001"), Color.RED)
LINE_JSON = {"price": "0.10000000000000000001", "color": "red"}
ORDER = Order(orderNumber=UUID(int=1), day=DAY, lines=[LINE])
ORDER_JSON = {"orderNumber": str(UUID(int=1)), "day": "2026-01-02", "lines": [LINE_JSON]}
#: Each value with the form in which it is read. The tests compare representations, because 1, 1.0 and True are equal.
FORMS: list[tuple[Any, Any]] = [
    (DAY, "2026-01-02"),
    ((1, 1.0, True, 2**70), [1, 1.0, True, 2**70]),
    ({2: "b", 1: "a"}, {"2": "b", "1": "a"}),
    (Decimal("12.50"), "12.50"),
    (Color.RED, "red"),
    (Size.LARGE, 3),
    (LINE, LINE_JSON),
    (ORDER, ORDER_JSON),
    ([OldOrder(day=DAY)], [{"day": "2026-01-02"}]),
    (None, None),
]
BYTE_FORMS: list[tuple[Any, Any]] = [(b"<p>hi</p>", b"<p>hi</p>"), (b"", b""), (memoryview(b"a"), b"a"), (bytearray(b"\xff"), b"\xff")]


class RoundTrips(WithServer):
    async def test_cached_returns_the_same_on_a_miss_and_on_a_hit(self) -> None:
        for number, (value, form) in enumerate(FORMS + BYTE_FORMS):

            async def compute(value: Any = value) -> Any:
                return value

            found = [self.kv.cached(f"sync/{number}", lambda value=value: value) for _ in range(2)]
            found += [await self.async_kv.cached(f"async/{number}", compute) for _ in range(2)]
            self.assertEqual(repr(found), repr([form] * 4))

    def test_every_read_returns_the_same_form(self) -> None:
        queue = self.kv.queue("forms")
        for value, form in FORMS:
            self.kv.put("merged", {})
            self.kv.put_many({"many": value})
            queue.add(value)
            self.assertIs(self.kv.put("put", value).value, value)
            found = [self.kv.get("put", "missing"), self.kv.get("many", "missing")]
            found += [entry and entry.value for entry in self.kv.batch([{"key": "item", "value": value}])]
            merged = self.kv.merge("merged", {"field": [value]})
            found += merged.value["field"] if merged else []
            queue.work(found.append, until_empty=True)
            self.assertEqual(repr(found), repr([form] * 5))

    def test_a_retried_batch_returns_its_values(self) -> None:
        self.kv.put("retried/merged", {"a": 1})
        items: list[dict[str, Any]] = [
            {"key": "retried/day", "value": DAY},
            {"key": "retried/text", "value": b"abc"},
            {"key": "retried/binary", "value": b"\xff"},
            {"key": "retried/count", "increment": 2},
            {"key": "retried/merged", "merge": {"b": 2}},
            {"key": "retried/missing", "delete": True},
        ]
        with cutting_proxy(self.server.url) as proxy, KvStore(proxy.url, token=TOKEN) as kv:
            values = [entry and entry.value for entry in kv.batch(items)]
        self.assertEqual(values, ["2026-01-02", b"abc", b"\xff", 2, {"a": 1, "b": 2}, None])

    def test_a_model_is_restored_from_its_value_and_can_be_merged(self) -> None:
        self.kv.put_many({UUID(int=1): ORDER}, prefix="order:")
        key = f"order:{UUID(int=1)}"
        self.assertEqual(Order.model_validate(self.kv.get(key, None)), ORDER)
        self.kv.merge(key, LINE)
        self.assertEqual(self.kv.get(key, None), {**ORDER_JSON, **LINE_JSON})
        self.assertRaisesRegex(TypeError, "not JSON serializable", self.kv.put, key, Line)

    async def test_as_bytes_returns_bytes_from_every_read_and_from_a_watch(self) -> None:
        kv = self.kv.with_options(as_bytes=True)
        values = {"raw/1": b"abc", "raw/2": b"\xff", "raw/3": b"", "raw/4": {"a": "b"}}
        expected = list(values.values())
        for _ in range(2):
            self.assertEqual([kv.cached(key, lambda value=value: value) for key, value in values.items()], expected)
        reads: list[Any] = [
            kv.get_many(values),
            kv.list(prefix="raw/"),
            kv.page(prefix="raw/").entries,
            next(kv.live("raw/")),
            [kv.touch(key, None) for key in values],
            kv.batch({"key": key, "value": value} for key, value in values.items()),
            await self.async_kv.with_options(as_bytes=True).get_many(values),
        ]
        for entries in reads:
            self.assertEqual([entry.value for entry in entries], expected)
        self.assertEqual([kv.cached("text", lambda: "é") for _ in range(2)], ["é".encode()] * 2)
        self.assertEqual(self.kv.get("raw/1", None), b"abc")
        self.assertTrue(kv.limiter("raw", limit=1, window=60).hit(UUID(int=1)))

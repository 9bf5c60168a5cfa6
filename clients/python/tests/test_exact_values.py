"""Checks that a value comes back with its bytes and its type, and that bookkeeping never comes back as a value."""

from __future__ import annotations

import asyncio
import inspect
import random
from itertools import islice, product
from typing import Any

from kvstore_client import ConditionFailed, KvError, KvStore

from .servers import WithServer, scripted

SEEDED = random.Random(134)
TEXTS = ["", "OK", "T0s=", "12", "null", '{"tree":"a"}', "\x08\x01", "\0", "\ufeffa", "é\ufffd🎉", "\\ud83c", "a" * 70_000]
BINARY = [b"\xff\0", b"\xed\xa0\xbc", b"\xc3", *(b"\xff" + SEEDED.randbytes(size) for size in (1, 2, 3, 200, 70_000))]
BYTES = [text.encode() for text in TEXTS] + BINARY
MEDIA_TYPES = ["application/x-protobuf", "text/plain; charset=utf-8"]
LARGE = {
    "list": ["RPUSH", "large:list", *range(129)],
    "set": ["SADD", "large:set", *range(129)],
    "wide": ["RPUSH", "large:wide", "x" * 5000, "y"],
    "zset": ["ZADD", "large:zset", *(number // 2 for number in range(258))],
    "stream": ["XGROUP", "CREATE", "large:stream", "group", "$", "MKSTREAM"],
}


async def result_of(call: Any) -> Any:
    """Returns the result of a call of either client."""
    return await call if inspect.isawaitable(call) else call


async def first(items: Any, count: int) -> list[Any]:
    if not hasattr(items, "__aiter__"):
        return list(islice(items, count))
    iterator = items.__aiter__()
    return [await iterator.__anext__() for _ in range(count)]


class ExactValues(WithServer):
    def setUp(self) -> None:
        super().setUp()
        self.kv.redis(["FLUSHALL"])
        self.clients: list[Any] = [self.kv, self.async_kv]

    async def asyncSetUp(self) -> None:
        asyncio.get_running_loop().set_debug(False)

    def assert_same(self, found: list[Any], expected: list[Any]) -> None:
        self.assertEqual([type(value) for value in found], [type(value) for value in expected])
        self.assertTrue(found == expected, f"{found!r:.500}")

    async def reads(self, kv: Any, prefix: str, keys: list[str]) -> list[list[Any]]:
        """Returns the entries of all keys from each method that reads several keys. `keys` is sorted."""
        return [
            await result_of(kv.get_many(keys)),
            await first(kv.list(prefix=prefix), len(keys)),
            (await result_of(kv.page(prefix=prefix))).entries,
            (await first(kv.live(prefix), 1))[0],
            [change.entry for change in await first(kv.watch(prefix=prefix, initial=True), len(keys))],
            await asyncio.gather(*(result_of(kv.touch(key, 600)) for key in keys)),
        ]

    async def test_every_read_returns_what_every_write_stored(self) -> None:
        values = [*BYTES, *TEXTS, {"a": [1, "é"]}, 12, None]
        keys = [f"v:{number:02}" for number in range(len(values))]
        pairs = list(zip(keys, values))
        for kv, method in product(self.clients, ["put", "put_many", "batch"]):
            with self.subTest(client=type(kv).__name__, method=method):
                if method == "put":
                    await asyncio.gather(*(result_of(kv.put(key, value)) for key, value in pairs))
                else:
                    items = pairs if method == "put_many" else [{"key": key, "value": value} for key, value in pairs]
                    await result_of(getattr(kv, method)(items))

                gets = await asyncio.gather(*(result_of(kv.get(key)) for key in keys))
                for entries in [gets, *await self.reads(kv, "v:", keys)]:
                    self.assert_same([entry.value for entry in entries], values)
                    self.assertEqual({entry.content_type for entry in entries[:-3]}, {None})

    async def test_a_media_type_does_not_change_the_type(self) -> None:
        for kv, value, media_type in product(self.clients, [b"\x08\x01", b"\xff", b"", "\x08\x01"], MEDIA_TYPES):
            entries = [await result_of(kv.put("put", value, content_type=media_type)), self.kv.get("put")]
            entries += await result_of(kv.batch([{"key": "item", "value": value, "content_type": media_type}]))
            self.assertEqual([(entry.value, entry.content_type) for entry in entries], [(value, media_type)] * 3)

    def test_values_of_other_writers_are_text_if_they_are_utf_8(self) -> None:
        self.kv.redis(["SET", "o:1", "abc"])
        self.kv.batch([{"key": "o:2", "value": "YWJj", "encoding": "base64"}])
        self.kv.batch([{"key": "o:3", "value": "YWJj", "encoding": "base64", "content_type": "application/octet-stream"}])
        self.assertEqual([entry.value for entry in self.kv.list(prefix="o:")], ["abc"] * 3)

    async def test_helpers_return_bytes(self) -> None:
        for number, value in enumerate([b"\x08\x01", b"\xff", b"", "\x08\x01"]):
            found = [self.kv.cached(f"sync:{number}", lambda value=value: value) for _ in range(2)]
            found += [await self.async_kv.cached(f"async:{number}", lambda value=value: result_of(value)) for _ in range(2)]
            with self.kv.lease("lock", value=value), self.assertRaises(ConditionFailed) as failure:
                self.kv.put("lock", 1, if_absent=True)
            found.append(failure.exception.entry.value)
            self.assert_same(found, [value] * 5)

    async def test_a_retried_job_keeps_its_task(self) -> None:
        for number, (kv, task) in enumerate(product(self.clients, [b"\x08\x01", b"\xff", "CAE=", ["a"]])):
            queue = kv.queue(f"jobs{number}", attempts=2, backoff=0)
            found: list[Any] = []

            def handle(given: Any, found: list[Any] = found) -> None:
                found.append(given.copy() if isinstance(given, list) else given)
                if isinstance(given, list):
                    given.clear()
                raise OSError("half \ud83c")

            await result_of(queue.add(task))
            with self.assertLogs("kvstore_client"):
                await result_of(queue.work(handle, until_empty=True))
            (failed,) = await result_of(queue.failed())
            self.assert_same([*found, failed.value["task"]], [task] * 3)
            self.assertEqual(failed.value["error"], "OSError: half \\ud83c")

    async def test_redis_keeps_arguments_and_replies(self) -> None:
        for kv, as_bytes in product(self.clients, [False, True]):
            kv = kv.with_options(as_bytes=as_bytes)
            expected = BYTES if as_bytes else [*TEXTS, *BINARY]
            await result_of(kv.redis([b"RPUSH", b"\xfe", *BYTES, *map(bytearray, BYTES)]))
            self.assert_same([await result_of(kv.redis(["LPOP", b"\xfe"])) for _ in BYTES], expected)
            name, popped = await result_of(kv.redis(["LMPOP", 1, memoryview(b"\xfe"), "LEFT", "COUNT", 100]))
            self.assert_same([name, *popped], [b"\xfe", *expected])

            replies = [await result_of(kv.redis(command)) for command in (["SET", "a", 1], ["PING"], ["INCR", "a"], ["GET", "none"])]
            self.assert_same(replies, [b"OK", b"PONG", 2, None] if as_bytes else ["OK", "PONG", 2, None])

    def test_redis_returns_a_binary_value_of_a_put(self) -> None:
        self.kv.put("job", b"\xff\0")
        self.assertEqual(self.kv.redis(["GETDEL", "job"]), b"\xff\0")

    async def test_a_redis_string_in_the_form_of_an_object_is_read_as_bytes(self) -> None:
        for kv in self.clients:
            with scripted([(200, {}, {"result": [{"base64": "/wA="}, [{"base64": "/g=="}], 1, None]})], []) as mock:
                self.assertEqual(await result_of(type(kv)(mock.url).redis(["LPOP", "jobs", 2])), [b"\xff\0", [b"\xfe"], 1, None])

    def test_a_lone_surrogate_is_refused_before_anything_is_sent(self) -> None:
        requests: list[Any] = []
        with scripted([], requests) as mock, KvStore(mock.url, retries=0) as kv:
            calls: list[Any] = [
                lambda half: kv.put("k", half),
                lambda half: kv.put("k", {"a": [half]}),
                lambda half: kv.put("k", {half: 1}),
                lambda half: kv.put(half, b"a"),
                lambda half: kv.put_many({"a": 1, "b": half}),
                lambda half: kv.put_many({"a": 1}, prefix=half),
                lambda half: kv.batch([{"key": "k", "value": half}]),
                lambda half: kv.batch([{"key": "k", "merge": {"a": half}}]),
                lambda half: kv.merge("k", {"a": half}),
                lambda half: kv.redis(["SET", "k", half]),
                lambda half: kv.queue("q").add({"a": half}),
                lambda half: kv.queue("q", prefix=half * 200).add(1),
                lambda half: kv.limiter("l", limit=1, window=1).hit(half),
                lambda half: kv.lease("k", value=half).__enter__(),
                lambda half: kv.cached(half, int),
                lambda half: kv.link("k", filename=half),
                lambda half: kv.create_token("t", rights=["read"], prefixes=[half]),
                lambda half: kv.delete_prefix(half),
                lambda half: next(kv.list(contains=half)),
                lambda half: next(kv.live(half)),
            ]
            for (number, call), half in product(enumerate(calls), ["a\ud83c", "\udc80", "\ud83c\udf89"]):
                with self.subTest(call=number):
                    self.assertRaisesRegex(ValueError, "surrogate", call, half)
        self.assertEqual(requests, [])

    async def test_cached_refuses_the_key_of_a_lease(self) -> None:
        def compute() -> str:
            self.assertRaisesRegex(ValueError, ":lease", self.kv.cached, "search:car:lease", str)
            return "cars"

        self.assertEqual(self.kv.cached("search:car", compute), "cars")
        with self.assertRaisesRegex(ValueError, ":lease"):
            await self.async_kv.cached("search:bus:lease", lambda: result_of(1))
        self.assertEqual(self.kv.cached("search:lease:car", lambda: 1), 1)

    async def test_a_large_collection_has_no_value(self) -> None:
        for command in LARGE.values():
            self.kv.redis(command)
        keys = sorted(f"large:{name}" for name in LARGE)
        for kv in [*self.clients, self.kv.with_options(as_bytes=True)]:
            for key, call in product(keys, [kv.get, lambda key, kv=kv: kv.get(key, 0), lambda key, kv=kv: kv.cached(key, int)]):
                with self.assertRaisesRegex(KvError, "large collection") as refusal:
                    await result_of(call(key))
                self.assertEqual(refusal.exception.code, "wrong-type")

            with self.assertRaises(ConditionFailed) as failure:
                await result_of(kv.put(keys[0], 1, if_absent=True))
            for entries in [[failure.exception.entry], *await self.reads(kv, "large:", keys)]:
                for entry in entries:
                    self.assertIsNone(entry.value)
                    self.assertIn("/elements/", entry.elements_url)
                    self.assertRaisesRegex(KvError, "large collection", bytes, entry)

        gets = await asyncio.gather(self.async_kv.get(keys[0]), self.async_kv.get("none"), return_exceptions=True)
        self.assertEqual([type(result) for result in gets], [KvError, type(None)])

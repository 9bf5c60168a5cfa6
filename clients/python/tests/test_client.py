"""What cases can't say: repeats, restarts, leases, time limits, and mistakes of a caller."""

from __future__ import annotations

import asyncio
import inspect
import threading
import time
import unittest
from typing import Any

import httpx

from kvstore_client import AsyncKvStore, ConditionFailed, KvError, KvStore, LeaseLost

from .servers import TOKEN, Server, WithServer, cutting_proxy, eventually, scripted


class Repeats(WithServer):
    def test_a_write_whose_answer_is_lost_takes_effect_once(self) -> None:
        with cutting_proxy(self.server.url) as proxy, KvStore(f"{proxy.url}/db/", token=TOKEN) as through:
            self.assertEqual(through.increment("lost/count").value, 1)
            self.assertEqual(through.put("lost/made", "x", if_absent=True).value, "x")
            through.put("lost/document", {"a": 1})
            merged = through.merge("lost/document", {"b": 2})
            self.assertEqual(merged and merged.value, {"a": 1, "b": 2})
            self.assertTrue(through.delete("lost/made"))
        entry = self.kv.get("lost/document")
        self.assertEqual(entry and entry.version, 2)

    def test_a_server_that_asks_to_wait_is_asked_again_under_the_same_idempotency_key(self) -> None:
        busy = {"type": "urn:kvstore:problem:overloaded", "detail": "Busy.", "outcome": "not_applied"}
        requests: list[Any] = []
        with scripted([(503, {"Retry-After": "1"}, busy), (204, {}, "")], requests) as mock, KvStore(mock.url) as kv:
            begun = time.monotonic()
            self.assertTrue(kv.delete("k"))
            self.assertGreaterEqual(time.monotonic() - begun, 1)
        first, second = (request["Idempotency-Key"] for request in requests)
        self.assertRegex(first, "^[0-9a-f]{32}$")
        self.assertEqual(first, second)

    def test_a_token_that_may_write_and_not_read_is_told_of_conditions_and_of_no_values(self) -> None:
        headers = {"Authorization": f"Bearer {TOKEN}"}
        made = httpx.post(f"{self.server.url}/kv-store/v1/tokens/", headers=headers, json={"name": "writer", "rights": ["write"]})
        with KvStore(self.server.url, token=made.json()["token"]) as writer:
            writer.put("written", {"a": 1})
            with self.assertRaises(ConditionFailed) as raised:
                writer.put("written", 2, if_absent=True)
            self.assertIsNone(raised.exception.entry)
            merged = writer.merge("written", {"b": 2})
            self.assertEqual([entry and entry.version for entry in writer.batch([{"key": "written", "merge": {"c": 3}}])], [3])
        self.assertEqual(merged and (merged.version, merged.value), (2, None))

    def test_an_outcome_that_was_unknown_once_stays_so(self) -> None:
        def problem(outcome: str) -> dict[str, str]:
            return {"type": "urn:kvstore:problem:unavailable", "detail": "Away.", "outcome": outcome}

        answers: list[Any] = [(504, {}, problem("unknown")), (503, {}, problem("not_applied"))]
        with scripted(answers, []) as mock, KvStore(mock.url, retries=1) as kv, self.assertRaises(KvError) as raised:
            kv.put("k", 1)
        self.assertEqual((raised.exception.status, raised.exception.outcome, str(raised.exception)), (503, "unknown", "Away."))

    def test_a_call_ends_with_its_time(self) -> None:
        with scripted([None], []) as mock, KvStore(mock.url) as kv, self.assertRaises(KvError) as raised:
            kv.with_options(timeout=0.05).put("k", 1)
        self.assertEqual((raised.exception.code, raised.exception.outcome), ("timeout", "unknown"))


class Watches(unittest.IsolatedAsyncioTestCase):
    def setUp(self) -> None:
        self.server = Server()
        self.addCleanup(self.server.end)
        self.kv = KvStore(self.server.url)
        self.addCleanup(self.kv.close)

    def test_a_watch_outlives_a_restart_and_goes_on_from_its_cursor(self) -> None:
        watch = self.kv.watch(prefix="w/")
        seen: list[Any] = []

        def follow() -> None:
            for change in watch:
                seen.append(change)
                if len(seen) == 2:
                    return

        thread = threading.Thread(target=follow)
        thread.start()
        eventually("the cursor", lambda: watch.cursor)
        self.kv.put("w/1", "before")
        eventually("the first change", lambda: seen)
        self.server.kill()
        self.server.start()
        self.kv.put("other", "not shown")
        self.kv.put("w/2", "after")
        thread.join()
        self.assertEqual(
            [(change.type, change.key, change.entry.value) for change in seen], [("put", "w/1", "before"), ("put", "w/2", "after")]
        )
        self.kv.delete("w/1")
        change = next(iter(self.kv.watch(prefix="w/", cursor=watch.cursor)))
        self.assertEqual((change.type, change.key, change.entry), ("delete", "w/1", None))

    def test_a_watch_begins_with_what_is_there_and_goes_on_with_changes(self) -> None:
        self.kv.put("i/1", 1)
        self.kv.put("i/2", 2)
        seen = []
        for change in self.kv.watch(prefix="i/", initial=True):
            seen.append((change.type, change.key, change.entry and change.entry.value))
            if change.type == "current":
                self.kv.delete("i/1")
            if change.type == "delete":
                break
        self.assertEqual(seen, [("put", "i/1", 1), ("put", "i/2", 2), ("current", "", None), ("delete", "i/1", None)])

    def test_a_watch_says_where_what_it_showed_does_not_count_any_more(self) -> None:
        pages: list[dict[str, bool]] = [{"current": True}, {"current": True}, {"reset": True}, {"current": True}]
        answers: list[Any] = [(200, {}, {"changes": [], "next_cursor": "1-1", **page}) for page in pages]
        with scripted(answers, []) as mock, KvStore(mock.url) as kv:
            seen = [change.type for _, change in zip(range(3), kv.watch(initial=True))]
        self.assertEqual(seen, ["current", "reset", "current"])

    async def test_a_watch_for_asyncio_does_so_too(self) -> None:
        async with AsyncKvStore(self.server.url) as kv:
            watch = kv.watch(prefix="w/")
            changes = watch.__aiter__()
            first = asyncio.ensure_future(changes.__anext__())
            while watch.cursor is None:
                await asyncio.sleep(0.01)
            await asyncio.to_thread(self.server.kill)
            await asyncio.to_thread(self.server.start)
            await kv.put("w/1", b"\xff")
            change = await first
            self.assertEqual((change.key, change.entry and change.entry.value), ("w/1", b"\xff"))


class Leases(WithServer):
    def version(self, key: str) -> int:
        entry = self.kv.get(key)
        return entry.version if entry else 0

    def test_a_lease_is_renewed_while_its_block_runs_and_is_free_after_it(self) -> None:
        with self.kv.lease("lease/renewed", ttl=1, value="me") as first:
            with self.assertRaises(ConditionFailed) as raised, self.kv.lease("lease/renewed"):
                self.fail("two hold it")
            self.assertEqual(raised.exception.entry and raised.exception.entry.value, "me")
            # A third of a second each: it would have ended by now.
            eventually("renewals", lambda: self.version("lease/renewed") > 4)
            first.check()
        self.assertIsNone(self.kv.get("lease/renewed"))
        with self.kv.lease("lease/renewed") as second:
            self.assertGreater(second.token, first.token)

    def test_a_block_asks_whether_its_lease_was_lost_and_its_end_does(self) -> None:
        def is_lost(lease: Any) -> bool:
            try:
                lease.check()
            except LeaseLost:
                return True
            return False

        with self.assertRaises(LeaseLost), self.kv.lease("lease/lost", ttl=1) as lease:
            self.kv.delete("lease/lost")
            eventually("the loss", lambda: is_lost(lease))

    async def test_a_lease_for_asyncio_waits_for_its_holder(self) -> None:
        order = []
        async with AsyncKvStore(self.server.url, token=TOKEN) as kv:

            async def second() -> None:
                async with kv.lease("lease/waited", wait=60):
                    order.append("second")

            async with kv.lease("lease/waited", ttl=1):
                waiting = asyncio.ensure_future(second())
                while self.version("lease/waited") < 3:
                    await asyncio.sleep(0.02)
                order.append("first")
            await waiting
        self.assertEqual(order, ["first", "second"])

    async def test_a_block_for_asyncio_is_cancelled_where_its_lease_was_lost(self) -> None:
        async with AsyncKvStore(self.server.url, token=TOKEN) as kv:
            with self.assertRaises(LeaseLost):
                async with kv.lease("lease/cancelled", ttl=1):
                    await kv.delete("lease/cancelled")
                    await asyncio.Event().wait()
            # The task itself goes on.
            self.assertIsNone(await kv.get("lease/cancelled"))


class Mistakes(WithServer):
    def test_mistakes_are_told_before_anything_is_sent(self) -> None:
        mistakes: list[Any] = [
            (lambda: self.kv.get(""), ValueError, "must be a non-empty str"),
            (lambda: self.kv.get(None), ValueError, "must be a non-empty str"),  # type: ignore[arg-type]
            (lambda: self.kv.put("k", object()), TypeError, "not JSON serializable"),
            (lambda: self.kv.put("k", [float("nan")]), ValueError, "JSON"),
            (lambda: self.kv.put("k", 1, if_revison=1), TypeError, "if_revison"),  # type: ignore[call-arg]
            (lambda: self.kv.batch([{"key": "k", "value": 1, "if_revision": None}]), TypeError, "got None"),
            (lambda: KvStore("localhost:8000"), ValueError, "http://host:port"),
        ]
        for call, kind, message in mistakes:
            with self.subTest(message), self.assertRaisesRegex(kind, message):
                call()
        self.assertIsNone(self.kv.get("k"))

    def test_a_wrong_url_a_server_that_is_down_and_a_wrong_token_are_told(self) -> None:
        with scripted([(200, {}, "<html>"), (404, {}, "<html>"), (200, {}, {"ok": True})], []) as page, KvStore(page.url, retries=1) as kv:
            with self.assertRaisesRegex(KvError, "not a kvstore response; check the URL"):
                next(kv.list())
            for _ in range(2):
                with self.assertRaises(KvError) as raised:
                    kv.get("k")
                self.assertEqual(raised.exception.code, "bad-answer")
        with KvStore(page.url, retries=1) as kv, self.assertRaises(KvError) as raised:
            kv.put("k", 1)
        self.assertEqual((raised.exception.code, raised.exception.outcome), ("unreachable", "not_applied"))
        with KvStore(self.server.url) as kv, self.assertRaises(KvError) as raised:
            kv.get("k")
        self.assertEqual((raised.exception.status, raised.exception.code), (401, "unauthorized"))

    def test_both_clients_take_the_same(self) -> None:
        def calls(client: type) -> dict[str, str]:
            methods = {name: method for name, method in vars(client).items() if not name.startswith("_")}
            return {
                name: str(inspect.signature(method)).replace("Async", "").replace("Awaitable[Any]", "Any")
                for name, method in methods.items()
            }

        self.assertEqual(calls(KvStore), calls(AsyncKvStore))

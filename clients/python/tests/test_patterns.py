"""The calls that are made of several requests: queue, limiter, cache, ranges, tokens and links."""

from __future__ import annotations

import asyncio
import threading
import time
from datetime import timedelta
from typing import Any
from unittest.mock import patch

import httpx

from kvstore_client import Grant, KvError, KvStore

from .servers import WithServer, eventually, scripted


class Queues(WithServer):
    def test_jobs_run_in_order_and_a_delayed_one_not_before_its_time(self) -> None:
        queue = self.kv.queue("order")
        begun = time.time()
        queue.add("late", delay=timedelta(seconds=1))
        self.kv.batch(queue.item(number, delay=-60) for number in range(40))
        ran: dict[Any, float] = {}
        queue.work(lambda task: ran.setdefault(task, time.time()), until_empty=True)
        self.assertEqual(list(ran), [*range(40), "late"])
        self.assertGreaterEqual(ran["late"] - begun, 0.999)
        self.assertEqual(self.kv.count(prefix="queue:order:"), 0)

    def test_a_lone_worker_runs_several_jobs_from_one_recent_scan(self) -> None:
        for seconds, expected in [(3600, [0, 1, 2, "urgent"]), (0, [0, "urgent", 1, 2])]:
            queue, ran = self.kv.queue(f"reuse-{seconds}"), list[Any]()
            self.kv.batch(queue.item(number, delay=-1) for number in range(3))

            def handle(task: Any, queue: Any = queue, ran: list[Any] = ran) -> None:
                ran.append(task)
                if task == 0:
                    queue.add("urgent", delay=-60)

            with patch("kvstore_client.jobs.SCAN_REUSE_SECONDS", seconds):
                queue.work(handle, until_empty=True)
            self.assertEqual(ran, expected)

    async def test_a_stopped_worker_leaves_the_rest_of_its_scan(self) -> None:
        queue, stop, async_stop = self.kv.queue("stopped"), threading.Event(), asyncio.Event()
        self.kv.batch(queue.item(number, delay=-1) for number in range(5))

        async def handle(task: Any) -> None:
            async_stop.set()

        with patch("kvstore_client.jobs.SCAN_REUSE_SECONDS", 3600):
            queue.work(lambda task: stop.set(), stop=stop)
            await self.async_kv.queue("stopped").work(handle, stop=async_stop)
        self.assertEqual(queue.length(), 3)

    async def test_a_job_that_raises_is_retried_and_then_kept_as_failed(self) -> None:
        queue = self.async_kv.queue("failing", attempts=3, backoff=0.01)
        job = await queue.add("never")
        await queue.add("second time")
        ran: list[str] = []

        async def handle(task: str) -> None:
            ran.append(task)
            if task == "never" or ran.count(task) == 1:
                raise OSError("out of paper")

        with self.assertLogs("kvstore_client") as logged:
            await queue.work(handle, until_empty=True)
        self.assertEqual((ran.count("never"), ran.count("second time"), len(logged.records)), (3, 2, 4))
        failed = [(entry.key, entry.value) for entry in await queue.failed()]
        self.assertEqual(failed, [(f"queue:failing:failed:{job}", {"task": "never", "attempts": 3, "error": "OSError: out of paper"})])

    def test_a_job_that_ends_its_workers_is_not_run_for_ever(self) -> None:
        queue = self.kv.queue("fatal", attempts=2)
        queue.add("fatal")

        def die(task: str) -> None:
            raise SystemExit

        for _ in range(2):
            self.assertRaises(SystemExit, queue.work, die)
        with self.assertLogs("kvstore_client"):
            queue.work(die, until_empty=True)
        self.assertEqual([entry.value["attempts"] for entry in queue.failed()], [2])

    def test_a_job_behind_many_that_others_have_is_found(self) -> None:
        queue = self.kv.queue("busy")
        held = [queue.item("held") for _ in range(50)]
        self.kv.batch([*held, *({"key": f"queue:busy:active:{item['key'][-32:]}", "value": "held"} for item in held)])
        queue.add("free")
        stop, ran = threading.Event(), []
        queue.work(lambda task: (ran.append(task), stop.set()), stop=stop)
        self.assertEqual(ran, ["free"])

    def test_a_worker_logs_an_error_of_the_store_and_goes_on(self) -> None:
        answers: list[Any] = [(500, {}, ""), (200, {}, {"results": [], "has_more": False})] * 100
        stop, asked = threading.Event(), list[Any]()
        with scripted(answers, asked) as mock, KvStore(mock.url) as kv, self.assertLogs("kvstore_client"):
            worker = threading.Thread(target=kv.queue("errors").work, args=[print], kwargs={"stop": stop})
            worker.start()
            eventually("a scan after the error", lambda: len(asked) > 1)
            stop.set()
            worker.join()


class Limiters(WithServer):
    def test_hits_around_the_end_of_a_minute_are_not_allowed_twice(self) -> None:
        limiter = self.kv.limiter("edge", limit=3, window=timedelta(minutes=1))

        def hits(at: float, count: int) -> list[Any]:
            with patch("kvstore_client.limiter.time", time=lambda: 6000 + at):
                return [(hit.remaining if hit else -hit.retry_after) for hit in (limiter.hit(7) for _ in range(count))]

        self.assertEqual(hits(30, 1) + hits(59, 3), [2, 1, 0, -37])
        self.assertEqual(hits(61, 2) + hits(95, 1), [-35, -35, -1])
        self.assertEqual(hits(96, 2) + hits(120, 3), [0, -24, 1, 0, -42])

    async def test_of_concurrent_hits_as_many_as_the_limit_are_allowed(self) -> None:
        limiter = self.async_kv.limiter("burst", limit=10, window=60)
        with patch("kvstore_client.limiter.time", time=lambda: 6000):
            self.assertEqual(sum(map(bool, await asyncio.gather(*(limiter.hit("ada") for _ in range(30))))), 10)
            self.assertTrue(await limiter.hit("bob"))


class Calls(WithServer):
    async def test_a_cached_value_is_computed_once(self) -> None:
        kv = self.async_kv

        async def compute() -> int:
            return int((await kv.increment("computed")).value)

        self.assertEqual(await asyncio.gather(*(kv.cached("report", compute, ttl=600) for _ in range(6))), [1] * 6)
        self.assertEqual(self.kv.cached("report", lambda: 2), 1)
        self.assertEqual([self.kv.cached("nothing", lambda: None), self.kv.cached("nothing", lambda: 2)], [None, None])

    def test_more_values_than_a_batch_takes_are_stored_counted_and_deleted(self) -> None:
        self.assertEqual(self.kv.put_many(((number, b"\xff") for number in range(10_050)), prefix="many/"), 10_050)
        self.kv.put("many", "stays")
        self.assertEqual((self.kv.count(prefix="many/"), self.kv.count(prefix="many/", contains="1004")), (10_050, 11))
        self.assertEqual((self.kv.delete_prefix("many/"), self.kv.count(prefix="many")), (10_050, 1))
        self.assertRaisesRegex(ValueError, "must be a non-empty str", self.kv.delete_prefix, "")
        with self.assertRaises(KvError) as raised:
            self.kv.put_many({"a": "x" * 600_000, "b": "x" * 600_000, "c" * 300: "x" * 600_000})
        self.assertEqual(raised.exception.stored, 2)

    def test_a_token_reads_here_writes_there_and_signs_links(self) -> None:
        grants = [Grant(["read"], ["team/"]), Grant(["write"], ["team/ada/"])]
        made = self.kv.create_token("ada", grants=grants, ttl=timedelta(hours=1))
        self.assertNotIn(made.token, repr(made))
        self.assertEqual([(token.name, token.grants) for token in self.kv.tokens()], [("ada", grants)])
        with KvStore(self.server.url, token=f"{made.token}\n") as ada:
            self.assertEqual((ada.access().grants, ada.access().expires_at), (grants, made.expires_at))
            self.assertRaisesRegex(KvError, "team/ada/", ada.put, "team/bob/1", 1)
            for key in ("team/ada/o'brien +ü?", "team/ada//.."):
                ada.put(key, b"\xff")
                answer = httpx.get(ada.link(key, filename="a.bin", ttl=timedelta(minutes=1)))
                self.assertEqual((answer.content, "a.bin" in answer.headers["Content-Disposition"]), (b"\xff", True))
            self.assertEqual(len(httpx.get(ada.changes_link(prefix="team/", initial=True)).json()["changes"]), 2)
        self.assertEqual([self.kv.revoke_token("ada"), self.kv.revoke_token("ada")], [True, False])

    def test_a_prefix_given_as_a_str_is_not_taken_for_its_letters(self) -> None:
        self.assertEqual(self.kv.create_token("one", rights="read", prefixes="team/").grants, [Grant(["read"], ["team/"])])
        self.kv.revoke_token("one")

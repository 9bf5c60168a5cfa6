"""A server that is away, busy or not trusted, and proxies on the way to it."""

from __future__ import annotations

import asyncio
import logging
import os
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest.mock import patch

from kvstore_client import AsyncKvStore, KvError, KvStore
from kvstore_client.connections import proxy_for

from .servers import DEADLINE, TOKEN, Server, WithServer, cutting_proxy, eventually, scripted

OUTAGE = 10


def page(*changes: Any, cursor: str = "1", **more: bool) -> Any:
    return 200, {}, {"changes": changes, "next_cursor": cursor, **more}


def change(kind: str, key: str, revision: int) -> dict[str, Any]:
    times = dict.fromkeys(("created_at", "updated_at"), "2026-01-01T00:00:00.000000Z")
    return {"type": kind, "key": key, "revision": revision, "version": 1, "value": revision, **times}


class Enough(Exception):
    pass


def pauses(count: int, taken: list[float]) -> Any:
    """Notes the client's pauses in place of sleeping, and ends the call at the last one."""

    def sleep(seconds: float) -> None:
        taken.append(seconds)
        if len(taken) == count:
            raise Enough

    return patch("kvstore_client.client.time", sleep=sleep)


class Retries(WithServer):
    def test_a_watch_waits_as_long_as_it_is_asked_to(self) -> None:
        dates = {"Retry-After": "Thu, 01 Jan 2026 02:00:00 GMT", "Date": "Thu, 01 Jan 2026 00:00:00 GMT"}
        answers = [page(), (503, {"Retry-After": "3600"}, "maintenance"), (503, dates, ""), (502, {}, ""), page(), page()]
        taken: list[float] = []
        with scripted(answers, []) as mock, KvStore(mock.url, retries=0) as kv, pauses(4, taken), self.assertRaises(Enough):
            next(iter(kv.watch()))
        self.assertEqual([int(pause) for pause in taken], [3600, 7200, 0, 0])
        self.assertGreater(min(taken), 0.1)

    def test_a_429_uses_up_no_retry_and_a_number_of_retries_holds(self) -> None:
        answers: list[Any] = [(429, {"Retry-After": "1"}, "")] * 8 + [(503, {}, ""), (429, {}, "")] * 2
        taken: list[float] = []
        with scripted(answers, []) as mock, KvStore(mock.url, retries=1) as kv, pauses(0, taken):
            self.assertRaisesRegex(KvError, "503", kv.get, "k")
            self.assertRaisesRegex(KvError, "429", kv.with_options(retries=0).get, "k")
        self.assertEqual((answers, len(set(taken))), ([], 10))
        self.assertTrue(1 < taken[0] < 1.11 and 2.5 <= taken[7] <= 4, taken)

    async def test_calls_beyond_the_rate_of_a_token_all_succeed(self) -> None:
        token = self.kv.create_token("limited", rights=["write"], requests_per_second=5).token
        async with AsyncKvStore(self.server.url, token=token, retries=1, timeout=DEADLINE) as kv:
            await asyncio.gather(*(kv.put(f"limited:{number}", number) for number in range(16)))
        self.assertEqual(self.kv.count(prefix="limited:"), 16)

    def test_a_redis_command_is_retried_only_if_it_was_not_applied(self) -> None:
        answers: list[Any] = [(503, {}, {"outcome": "not_applied"}), (502, {}, ""), (200, {}, {"result": 2})]
        with scripted(answers, []) as mock, KvStore(mock.url) as kv, self.assertRaises(KvError) as raised:
            kv.redis(["INCR", "n"])
        self.assertEqual((raised.exception.outcome, len(answers)), ("unknown", 1))

    def test_a_token_whose_answer_was_lost_is_not_asked_for_again(self) -> None:
        with cutting_proxy(self.server.url) as proxy, KvStore(f"{proxy.url}/db", token=TOKEN) as kv, self.assertRaises(KvError) as raised:
            kv.create_token("lost", rights=["read"])
        self.assertEqual((raised.exception.code, raised.exception.outcome), ("unreachable", "unknown"))

    def test_a_lease_whose_answer_came_after_its_end_is_taken_again(self) -> None:
        taken: list[float] = []

        def outage(seconds: float) -> None:
            if not taken:
                eventually("the end of the lease", lambda: self.kv.get("late") is None)
            taken.append(seconds)

        with cutting_proxy(self.server.url) as proxy, KvStore(f"{proxy.url}/db", token=TOKEN) as kv:
            with patch("kvstore_client.client.time", sleep=outage), kv.lease("late", ttl=3):
                self.assertIsNotNone(self.kv.get("late"))

    def test_a_watch_shows_no_change_twice_and_loses_none_between_loops(self) -> None:
        first = page(change("put", "a", 9), change("put", "b", 3), change("delete", "a", 7))
        second = page(change("put", "a", 9), change("expire", "b", 3), cursor="2", current=True)
        with scripted([first, second], []) as mock, KvStore(mock.url) as kv:
            watch = kv.watch(initial=True)
            seen = [next(iter(watch)) for _ in range(4)]
        self.assertEqual([(each.type, each.key) for each in seen], [("put", "a"), ("put", "b"), ("expire", "b"), ("current", "")])

    def test_a_live_list_shows_nothing_between_a_reset_and_its_end(self) -> None:
        answers = [
            page(change("put", "a", 1), current=True),
            page(change("put", "c", 2), reset=True),
            page(change("put", "b", 3), current=True),
        ]
        with scripted(answers, []) as mock, KvStore(mock.url) as kv:
            lists = kv.live("")
            self.assertEqual([[entry.key for entry in next(lists)] for _ in range(2)], [["a"], ["b", "c"]])


class Routes(WithServer):
    def test_loopback_is_not_asked_for_through_a_proxy(self) -> None:
        asked: list[Any] = []
        with scripted([(204, {}, "")], asked) as proxy:
            for setting in ({"all_proxy": "socks://127.0.0.1:1/"}, {"all_proxy": "socks5://127.0.0.1:1"}, {"http_proxy": proxy.url}):
                with patch.dict(os.environ, setting, clear=True), KvStore(self.server.url, token=TOKEN) as kv:
                    self.assertIsNone(kv.get("direct"))
                    self.assertIsNone(asyncio.run(AsyncKvStore(self.server.url, token=TOKEN).get("direct")))
            self.assertEqual(asked, [])
            # Any other server still is, whatever the proxies for other schemes are.
            with patch.dict(os.environ, {"http_proxy": proxy.url, "all_proxy": "socks://127.0.0.1:1/"}, clear=True):
                with KvStore("http://store.invalid") as kv:
                    self.assertTrue(kv.delete("k"))
            self.assertEqual([request["Host"] for request in asked], ["store.invalid"])

    def test_no_proxy_is_followed(self) -> None:
        direct = ["localhost:1", "a.localhost", "127.1.2.3", "[::1]:1", "[::ffff:127.0.0.1]", "db.corp.invalid", "kv.invalid:8000"]
        with patch.dict(os.environ, {"all_proxy": "socks://proxy.invalid", "no_proxy": ".corp.invalid, kv.invalid:8000,"}, clear=True):
            self.assertEqual({proxy_for(f"http://{host}") for host in direct}, {None})
            others = ["localhost.invalid", "mycorp.invalid", "kv.invalid:9000"]
            self.assertEqual({proxy_for(f"http://{host}") for host in others}, {"socks5://proxy.invalid"})

    def test_a_certificate_that_is_not_trusted_is_final_and_verify_names_it(self) -> None:
        server = Server({}, "--tls-self-signed")
        self.addCleanup(server.end)
        with KvStore(server.url) as kv, pauses(1, []), self.assertRaisesRegex(KvError, "verify=") as raised:
            kv.put("k", 1)
        self.assertEqual((raised.exception.outcome, raised.exception.is_retryable), ("not_applied", False))
        with self.assertRaisesRegex(KvError, "verify="):
            asyncio.run(AsyncKvStore(server.url).put("k", 1))
        certificate = server.data / "tls/cert.pem"
        with patch.dict(os.environ, KVSTORE_URL=server.url, KVSTORE_CA_FILE=str(certificate)), KvStore.from_env(token="") as kv:
            self.assertFalse(kv.exists("k"))
        with KvStore(server.url, verify=certificate) as kv:
            self.assertEqual(kv.increment("k").value, 1)
        self.assertEqual(asyncio.run(AsyncKvStore(server.url, verify=str(certificate)).increment("k")).value, 2)
        self.assertRaisesRegex(ValueError, "not a PEM file", KvStore, server.url, verify=server.data / "none.pem")


class Restart(unittest.TestCase):
    def test_workers_watches_and_calls_outlive_a_restart_of_ten_seconds_and_do_nothing_twice(self) -> None:
        server = Server()
        self.addCleanup(server.end)
        kv, other = KvStore(server.url, timeout=DEADLINE), AsyncKvStore(server.url, timeout=DEADLINE)
        self.addCleanup(kv.close)
        logging.disable()
        self.addCleanup(logging.disable, logging.NOTSET)
        kv.batch(kv.queue("restart").item(number) for number in range(20))
        ran: list[int] = []
        killed = threading.Event()

        def handle(number: int) -> None:
            ran.append(number)
            # Two jobs end while the server is away.
            if number >= 5:
                killed.wait(DEADLINE)
            kv.increment(f"done:{number}")

        def follow() -> list[str]:
            changes = (change for change in kv.watch(prefix="done:", initial=True) if change.type == "put")
            return [next(changes).key for _ in range(21)]

        async def follow_async() -> int:
            return await (len(entries) async for entries in other.live("done:") if len(entries) == 21).__anext__()

        with ThreadPoolExecutor(5) as threads:
            watched, listed = threads.submit(follow), threads.submit(asyncio.run, follow_async())
            workers = [
                threads.submit(kv.queue("restart", lease_ttl=DEADLINE).work, handle, until_empty=True),
                threads.submit(
                    asyncio.run, other.queue("restart", lease_ttl=DEADLINE).work(lambda n: asyncio.to_thread(handle, n), until_empty=True)
                ),
            ]
            eventually("two jobs under way", lambda: sum(number >= 5 for number in ran) == 2)
            server.kill()
            killed.set()
            call = threads.submit(kv.increment, "done:call")
            time.sleep(OUTAGE)
            server.start()
            self.assertEqual([worker.result(DEADLINE) for worker in workers], [None, None])
            self.assertEqual((call.result(DEADLINE).value, sorted(ran)), (1, list(range(20))))
            self.assertEqual((len(set(watched.result(DEADLINE))), listed.result(DEADLINE)), (21, 21))
        self.assertEqual({entry.value for entry in kv.list(prefix="done:")}, {1})

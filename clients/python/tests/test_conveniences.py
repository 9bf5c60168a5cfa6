"""Tests the constructor that reads the environment, large pages, `exists` with a restricted token, and the length of a queue."""

from __future__ import annotations

import os
from typing import Any
from unittest.mock import patch

from kvstore_client import AsyncKvStore, KvError, KvStore

from .servers import TOKEN, WithServer, scripted


class Environment(WithServer):
    def setUp(self) -> None:
        super().setUp()
        environment = patch.dict(os.environ, KVSTORE_URL=self.server.url, KVSTORE_TOKEN=TOKEN, KVSTORE_RETRIES="", KVSTORE_CA_FILE="")
        environment.start()
        self.addCleanup(environment.stop)

    async def test_variables_select_the_server_and_arguments_take_precedence(self) -> None:
        with KvStore.from_env() as kv, KvStore.from_env(token="wrong") as stranger:
            kv.put("env", "text")
            self.assertRaises(KvError, stranger.get, "env")
        async with AsyncKvStore.from_env(as_bytes=True) as async_kv:
            self.assertEqual(await async_kv.get("env", None), b"text")

    def test_a_variable_limits_the_retries(self) -> None:
        requests: list[Any] = []
        with scripted([(503, {}, "")] * 3, requests) as mock, patch.dict(os.environ, KVSTORE_URL=mock.url, KVSTORE_RETRIES="1"):
            with KvStore.from_env() as kv:
                self.assertRaises(KvError, kv.get, "k")
        self.assertEqual(len(requests), 2)

    def test_an_invalid_variable_is_named(self) -> None:
        secure = self.server.url.replace("http:", "https:")
        for name, value in [("KVSTORE_URL", "no-scheme"), ("KVSTORE_RETRIES", "-1"), ("KVSTORE_CA_FILE", __file__)]:
            with patch.dict(os.environ, {"KVSTORE_URL": secure, name: value}):
                self.assertRaisesRegex(ValueError, name, KvStore.from_env)


class Reads(WithServer):
    def test_a_page_can_be_larger_than_one_request(self) -> None:
        self.kv.put_many({f"{number:04}": number for number in range(1200)}, prefix="large/")
        first = self.kv.page(prefix="large/", limit=1100)
        second = self.kv.page(prefix="large/", limit=1100, cursor=first.next_cursor)
        self.assertEqual(([entry.value for entry in first.entries + second.entries], second.next_cursor), (list(range(1200)), None))
        self.assertEqual(len(self.kv.page(prefix="large/").entries), 100)
        self.assertRaisesRegex(ValueError, "limit must be a positive integer", self.kv.page, limit=0)

    def test_a_token_with_a_prefix_can_use_exists_and_cache_a_long_key(self) -> None:
        token = self.kv.create_token("team", rights=["read", "write"], prefixes=["team/"]).token
        key = "team/".ljust(255, "x")
        with KvStore(self.server.url, token=token) as kv:
            self.assertEqual([kv.exists(key), kv.cached(key, lambda: 1), kv.exists(key)], [False, 1, True])
            self.assertRaises(KvError, kv.exists, "other")

    def test_the_length_of_a_queue_counts_running_jobs_but_not_failed_ones(self) -> None:
        queue = self.kv.queue("q" * 255, attempts=1)
        self.kv.batch([queue.item(1), queue.item(2)])
        lengths: list[int] = []

        def fail(_: int) -> None:
            lengths.append(queue.length())
            raise OSError("out of paper")

        with self.assertLogs("kvstore_client"):
            queue.work(fail, until_empty=True)
        self.assertEqual((lengths, queue.length(), len(queue.failed())), ([2, 1], 0, 2))

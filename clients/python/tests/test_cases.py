"""The cases that all clients share: clients/cases.json. Both clients of this package run them."""

from __future__ import annotations

import asyncio
import inspect
import json
import re
import unittest
from base64 import b64decode
from pathlib import Path
from typing import Any

import kvstore_client
from kvstore_client import AsyncKvStore, KvStore

from .servers import Server

CASES = json.loads((Path(__file__).parents[2] / "cases.json").read_text(encoding="utf-8"))


def snake(name: str) -> str:
    return re.sub("[A-Z]", lambda letter: f"_{letter[0].lower()}", name)


def given(value: Any, results: dict[str, Any], is_item: bool = False) -> Any:
    """What a case means by its `$` members. Members of a batch's items are named as in Python."""
    if isinstance(value, list):
        return [given(item, results, is_item) for item in value]
    if not isinstance(value, dict):
        return value
    if "$bytes" in value:
        return b64decode(value["$bytes"])
    if "$revision" in value:
        return results[value["$revision"]].revision
    if "$cursor" in value:
        return results[value["$cursor"]].next_cursor
    if "$text" in value:
        return "".join(part if isinstance(part, str) else part[0] * part[1] for part in value["$text"])
    return {snake(name) if is_item else name: given(member, results) for name, member in value.items()}


async def finished(result: Any) -> Any:
    """Returns the result of a call of either client."""
    return await result if inspect.isawaitable(result) else result


async def perform(kv: Any, call: str, arguments: list[Any], options: dict[str, Any]) -> Any:
    """Runs one step. The steps that use helpers have no method of the same form."""
    is_async = isinstance(kv, AsyncKvStore)
    if call == "cached":
        return await finished(kv.cached(arguments[0], lambda: finished(arguments[1]) if is_async else arguments[1], wait=0))
    if call == "hit":
        return await finished(kv.limiter(arguments[0], limit=1, window=600_000).hit(arguments[1]))
    if call == "enqueue":
        await finished(kv.queue(arguments[0]).add(arguments[1]))
        return await finished(kv.queue(arguments[0]).length())
    found = await finished(getattr(kv, snake(call))(*arguments, **options))
    if call == "list":
        return [entry async for entry in found] if is_async else list(found)
    return found


class Cases(unittest.TestCase):
    def matches(self, found: Any, expected: Any, at: str) -> None:
        """Entries and errors have more members than a case names; values must be equal."""
        if isinstance(expected, list):
            self.assertEqual(len(found), len(expected), at)
            for index, item in enumerate(expected):
                self.matches(found[index], item, f"{at}[{index}]")
        elif not isinstance(expected, dict):
            self.assertEqual(found, expected, at)
        elif "$any" in expected:
            self.assertIsNotNone(found, at)
        else:
            for name, member in expected.items():
                of = getattr(found, snake(name))
                if name == "value":
                    self.assertEqual(of, given(member, {}), f"{at}.value")
                else:
                    self.matches(of, member, f"{at}.{name}")

    async def run_case(self, kv: Any, steps: list[Any]) -> None:
        results: dict[str, Any] = {}
        for index, step in enumerate(steps):
            at = f"step {index}, {step['call']}"
            arguments = given(step.get("args", []), results, is_item=step["call"] == "batch")
            options = {snake(name): given(value, results) for name, value in step.get("options", {}).items()}
            try:
                found = await perform(kv, step["call"], arguments, options)
            except kvstore_client.KvError as error:
                self.assertIn("fails", step, f"{at}: {error!r}")
                expected = dict(step["fails"])
                self.assertEqual(type(error).__name__, expected.pop("error"), at)
                self.matches(error, expected, at)
                continue
            self.assertNotIn("fails", step, f"{at} did not fail")
            if "gives" in step:
                self.matches(found, step["gives"], at)
            if "as" in step:
                results[step["as"]] = found

    def test_threads(self) -> None:
        server = Server()
        self.addCleanup(server.end)
        with KvStore(server.url) as kv:
            for case in CASES:
                with self.subTest(case["name"]):
                    asyncio.run(self.run_case(kv, case["steps"]))

    def test_asyncio(self) -> None:
        server = Server()
        self.addCleanup(server.end)

        async def run(steps: list[Any]) -> None:
            async with AsyncKvStore(server.url) as kv:
                await self.run_case(kv, steps)

        for case in CASES:
            with self.subTest(case["name"]):
                asyncio.run(run(case["steps"]))

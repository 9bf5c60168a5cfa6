"""Checks that no read, write or read-modify-write changes a number."""

from __future__ import annotations

import asyncio
import copy
import json
import pickle
import statistics
from dataclasses import dataclass
from decimal import Decimal
from itertools import product
from pathlib import Path
from typing import Any

import httpx

from .servers import TOKEN, WithServer
from .test_exact_values import first, result_of

NUMBERS = json.loads((Path(__file__).parents[2] / "tests/numbers.json").read_text())
TEXTS = [*NUMBERS["small"], *NUMBERS["long_integers"], *NUMBERS["long_decimals"]]
LONG = "0.12345678901234567891"


@dataclass
class Price:
    amount: float


def document_of(text: str) -> str:
    return f'{{"n":{text},"deep":[{{"list":[{text}]}}],"text":"{text}"}}'


class Numbers(WithServer):
    def setUp(self) -> None:
        super().setUp()
        headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json"}
        self.http = httpx.Client(base_url=f"{self.server.url}/kv-store/v1/kv/", headers=headers, trust_env=False)
        self.addCleanup(self.http.close)

    def store(self, key: str, text: str) -> None:
        self.http.put(f"/{key}/?raw=true", content=text).raise_for_status()

    def stored(self, key: str) -> str:
        return self.http.get(f"/{key}/?raw=true").text

    def test_a_read_modify_write_keeps_each_number(self) -> None:
        for text in TEXTS:
            with self.subTest(text[:50]):
                self.store("one", document_of(text))
                entry = self.kv.get("one")
                self.kv.put("one", {**entry.value, "visits": 2}, if_revision=entry.revision)
                self.assertEqual(self.stored("one"), document_of(text)[:-1] + ',"visits":2}')

                self.store("single", text)
                entry = self.kv.get("single")
                self.kv.put("single", entry.value)
                self.assertEqual([self.stored("single"), bytes(entry).decode()], [text, text])

    async def test_every_read_and_every_write_keeps_the_numbers(self) -> None:
        document = "{" + ",".join(f'"n{10 + at}":{text}' for at, text in enumerate(TEXTS)) + "}"
        self.store("all", document)
        for kv in self.kv, self.async_kv:
            entries = [
                (await asyncio.gather(result_of(kv.get("all")), result_of(kv.get("none"))))[0],
                *await result_of(kv.get_many(["all"])),
                *await first(kv.list(prefix="all"), 1),
                (await first(kv.watch(prefix="all", initial=True), 1))[0].entry,
                await result_of(kv.merge("all", {})),
                *await result_of(kv.batch([{"key": "all", "merge": {}}])),
            ]
            self.assertEqual({bytes(entry).decode() for entry in entries}, {document})

            value = entries[0].value
            self.kv.delete_prefix("copy:")
            self.kv.put("copy:merge", {})
            await asyncio.gather(result_of(kv.put("copy:put", value)), result_of(kv.delete("none")))
            await result_of(kv.put_many({"copy:many": value}))
            await result_of(kv.batch([{"key": "copy:batch", "value": value}]))
            await result_of(kv.merge("copy:merge", value))
            await result_of(kv.cached("copy:cached", lambda kv=kv, value=value: value if kv is self.kv else result_of(value)))
            for name in "put", "many", "batch", "merge", "cached":
                self.assertEqual(self.stored(f"copy:{name}"), document, name)

    def test_a_number_that_fits_has_a_plain_type(self) -> None:
        for text in NUMBERS["small"] + NUMBERS["long_integers"] + NUMBERS["other_spellings"]:
            self.store("plain", text)
            value = self.kv.get("plain").value
            self.assertEqual((type(value), value), (type(json.loads(text)), json.loads(text)))

    def test_a_long_number_works_as_a_float_and_survives_copies(self) -> None:
        self.store("long", LONG)
        number, rounded = self.kv.get("long").value, float(LONG)
        self.assertEqual(
            [number, number * 2, statistics.mean([number]), json.dumps(number)], [rounded, rounded * 2, rounded, repr(rounded)]
        )
        self.assertEqual(Decimal(str(number)), Decimal(LONG))

        self.kv.put("long", [copy.deepcopy(number), pickle.loads(pickle.dumps(number)), (number,), Price(number), number + 0])
        self.assertEqual(self.stored("long"), f'[{LONG},{LONG},[{LONG}],{{"amount":{LONG}}},{rounded}]')
        self.assertRaisesRegex(ValueError, "NaN or infinity", self.kv.put, "long", [number, float("inf")])

    async def test_a_job_keeps_its_numbers_in_each_attempt(self) -> None:
        def handle(_: Any) -> None:
            raise OSError("again")

        for kv, task in product((self.kv, self.async_kv), (LONG, document_of("1e-400"))):
            queue = kv.queue("numbers", attempts=2, backoff=0)
            self.store(queue.item(0)["key"], f'{{"task":{task},"attempts":0}}')
            with self.assertLogs("kvstore_client"):
                await result_of(queue.work(handle, until_empty=True))

            (failed,) = await result_of(queue.failed())
            text = self.stored(failed.key)
            self.kv.delete(failed.key)
            self.assertEqual(text, f'{{"task":{task},"attempts":2,"error":"OSError: again"}}')

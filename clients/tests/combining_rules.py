"""Concurrent gets travel together, but no result depends on the other gets."""

import asyncio
import json

from fault_proxy import problem
from fixture import RULES, step

PAIR = step("get", "r/text", default=None), step("get", "r/count", default=None)


class Combining:
    async def asyncSetUp(self):
        await super().asyncSetUp()
        self.options = {"combineGets": True}

    async def read_pair(self):
        self.assertEqual([await self.gives(call) for call in self.start(*PAIR)], ["old", 1])

    def methods_seen(self):
        return [seen.method for seen in self.proxy.seen]

    async def test_the_option_and_its_default(self):
        for option, combines in (None, self.client != "fetch"), (False, False), (True, True):
            self.proxy.reset()
            self.options = {"combineGets": option}
            await self.read_pair()
            self.assertEqual(self.methods_seen(), ["POST"] if combines else ["GET", "GET"])

    async def test_a_request_has_up_to_128_keys_and_each_get_has_its_own_object(self):
        calls = self.start(*[step("getAndChange", "r/doc")] * 257)
        self.assertEqual([await self.gives(call) for call in calls], [2] * 257)
        sizes = [len(json.loads(seen.body)["keys"]) for seen in self.proxy.seen if seen.body]
        self.assertEqual((sizes, self.proxy.count("GET")), ([128, 128], 1))

    async def test_each_get_has_the_result_that_it_has_alone(self):
        await self.direct("POST", "redis/", ["RPUSH", "r/list", "a"])
        await self.direct("POST", "redis/", ["HSET", "r/hash", *map(str, range(8000))])
        await self.direct("PUT", "kv/r/bytes/", {"value": "/w==", "encoding": "base64", "ttl": 600})
        await self.direct("PUT", "kv/r/large/", {"value": "x" * 9_000_000})
        token = await self.direct(
            "POST", "tokens/", {"name": "new", "rights": ["read"], "prefixes": ["r/"]}
        )
        self.options["token"] = token["token"]
        for key in [
            "r/none",
            "r/list",
            "r/hash",
            "r/bytes",
            "r/large",
            "r/../%2F ü",
            "secret",
            "r/" * 200,
            "r/\0",
            "",
            1,
        ]:
            with self.subTest(key):
                steps = [step("get", key), step("get", key), *PAIR]
                alone = [await self.reply(each) for each in steps]
                self.assertTrue(await asyncio.gather(*self.start(*steps)) == alone)

    async def test_gets_are_repeated_singly_after_a_failure(self):
        self.options["retries"] = 0
        for fault in [*RULES["faults"], 405, 503, problem(200, "malformed")]:
            with self.subTest(fault):
                self.proxy.reset()
                self.proxy.before = lambda seen, fault=fault: fault if seen.body else None
                await self.read_pair()
                self.assertEqual(self.methods_seen(), ["POST", "GET", "GET"])

    async def test_gets_stay_together_after_a_429(self):
        self.proxy.before = lambda seen: None if len(self.proxy.seen) == 3 else 429
        await self.read_pair()
        self.options["retries"] = 0
        for call in self.start(*PAIR):
            await self.fails(call, name="KvError", status=429)
        self.assertEqual(self.methods_seen(), ["POST"] * 4)

    async def test_a_slow_key_times_out_alone(self):
        self.options["timeoutMs"] = 6000
        self.proxy.before = lambda seen: (
            "stall" if "slow" in seen.target + seen.body.decode() else None
        )
        slow, other = self.start(step("get", "r/slow"), PAIR[0])
        self.assertEqual(await self.gives(other), "old")
        await self.fails(slow, code="timeout")

    async def test_a_get_ends_alone_and_never_joins_a_request_that_was_sent(self):
        self.proxy.after = lambda seen: "stall"
        canceled, hasty, other = self.start(
            {**PAIR[0], "cancelable": True}, step("get", "r/text", timeoutMs=50), PAIR[0]
        )
        await self.until(lambda: any(seen.body and seen.status for seen in self.proxy.seen))
        canceled.end()
        await self.fails(canceled)
        await self.fails(hasty, code="timeout")
        self.proxy.reset()
        await self.direct("PUT", "kv/r/text/", {"value": "new"})
        self.assertEqual(await self.gives(PAIR[0]), "new")
        self.proxy.resume.set()
        self.assertEqual(await self.gives(other), "old")

    async def test_a_request_ends_when_all_its_gets_are_canceled(self):
        self.options["timeoutMs"] = 600_000
        self.proxy.before = lambda seen: "stall"
        calls = self.start(*[{**each, "cancelable": True} for each in PAIR])
        await self.until(lambda: self.proxy.seen)
        for call in calls:
            call.end()
        await self.until(self.proxy.seen[0].connection.is_closing)
        self.assertEqual(self.methods_seen(), ["POST"])

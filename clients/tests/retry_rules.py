"""A retry never applies a write twice, and a passing fault ends no long-running work."""

from aiohttp import web
from fault_proxy import first_attempts, problem
from fixture import RULES, step


class Retries:
    methods = RULES["methods"]

    def is_sent_once(self, method):
        return "once" in method

    async def test_a_call_whose_responses_are_lost_takes_effect_once(self):
        for method in self.methods:
            await self.reset()
            result, state = await self.gives(method), await self.state()
            for fault in RULES["faults"]:
                with self.subTest(method["call"], fault=fault):
                    await self.reset()
                    self.proxy.after = first_attempts(fault)
                    if self.is_sent_once(method):
                        await self.fails(method, outcome="unknown")
                        self.assertEqual(len(self.proxy.seen), 1)
                    else:
                        self.assertEqual(await self.gives(method), result)
                    self.assertEqual(await self.state(), state)

    async def test_a_call_that_was_not_applied_is_retried(self):
        for method in self.methods:
            with self.subTest(method["call"]):
                await self.reset()
                self.proxy.before = lambda seen: (
                    None if self.proxy.seen[1:] else problem(503, "overloaded")
                )
                await self.gives(method)

    async def test_a_redirect_is_not_followed(self):
        for method in self.methods:
            with self.subTest(method["call"]):
                self.proxy.reset()
                self.proxy.before = lambda seen: 307
                await self.fails(method)
                self.assertEqual(len(self.proxy.seen), 1)


class Outages:
    async def test_a_proxys_own_json_is_not_a_success(self):
        self.options = {"retries": 0}
        self.proxy.before = lambda seen: web.json_response({"message": "maintenance"})
        for method in RULES["methods"]:
            with self.subTest(method["call"]):
                await self.fails(method, code="bad-answer")

    async def test_a_proxy_may_compress_a_response(self):
        response = web.json_response({"result": "w6k="})
        response.enable_compression(web.ContentCoding.gzip)
        self.proxy.before = lambda seen: response
        self.assertEqual(await self.gives(step("redis", ["GET", "k"])), "é")

    async def test_a_redis_reply_without_its_encoding_is_refused(self):
        self.proxy.before = lambda seen: web.json_response({"result": ["not base64"]})
        await self.fails(step("redis", ["LPOP", "k", 1]), code="bad-answer", outcome="unknown")

    async def test_a_stalled_write_has_an_unknown_outcome(self):
        self.proxy.after = lambda seen: "stall"
        self.options = {"timeoutMs": 2000, "combineGets": False}
        writes = [
            method for method in RULES["methods"] if "once" in method or method["call"] == "put"
        ]
        for call in self.start(*writes):
            await self.fails(call, code="timeout", outcome="unknown")
        self.assertEqual(len(self.proxy.seen), len(writes))

    async def test_an_error_after_a_write_does_not_invite_a_repeat(self):
        self.proxy.after = first_attempts("drop")
        self.proxy.before = lambda seen: None if seen.is_write else problem(500, "internal")
        await self.fails(step("merge", "r/doc", {"b": 2}), outcome="unknown")
        self.proxy.reset()
        await self.gives(step("putMany", {f"r/{number}": 0 for number in range(10_000)}))
        self.proxy.before = lambda seen: (
            problem(507, "no-space") if "cursor" in seen.target else None
        )
        await self.fails(step("deletePrefix", "r/"), outcome="unknown")

    def polling_feeds(self):
        return {"initial" in seen.target for seen in self.proxy.seen if "cursor" in seen.target}

    async def test_watches_outlive_an_outage(self):
        self.options = {"retries": 0}
        for fault in RULES["faults"]:
            with self.subTest(fault):
                await self.reset()
                watch, live = self.start(
                    step("watch", "r/last", prefix="r/"), step("live", "r/last")
                )
                await self.until(lambda: len(self.polling_feeds()) == 2)
                self.proxy.after = lambda seen, fault=fault: fault
                await self.direct("PUT", "kv/r/first/", {"value": 1})
                await self.until(
                    lambda watch=watch: len(self.proxy.seen) >= 8 or watch.reply.done()
                )
                self.proxy.reset()
                await self.direct("PUT", "kv/r/last/", {"value": 1})
                self.assertEqual(await self.gives(watch), ["r/first", "r/last"])
                self.assertEqual(len(await self.gives(live)), 5)

    async def test_an_error_page_is_final_until_the_server_has_responded(self):
        self.options, self.proxy.before = {"retries": 9}, lambda seen: 404
        for call in step("get", "r/text"), step("watch", "r/text"), step("put", "r/text", 1):
            await self.fails(call, code="bad-answer")
        self.assertEqual(len(self.proxy.seen), 3)

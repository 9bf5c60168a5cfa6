"""Small concurrent writes share requests, but each has the result that it has alone."""

import asyncio
import json

from fault_proxy import problem
from fixture import RULES, step
from waiting_rules import POOL

PAIR = step("increment", "r/count", 1), step("put", "r/new", "new", ifAbsent=True)


def is_list(seen):
    return seen.target == "calls/"


def for_lists(fault):
    return lambda seen: fault if is_list(seen) else None


class Sharing:
    async def write_pair(self):
        await self.reset_entries()
        results = [(await self.gives(call))["value"] for call in self.start(*PAIR)]
        self.assertEqual(results, [2, "new"])
        self.assertEqual((await self.direct("GET", "kv/r/count/"))["value"], 2)

    def lists_seen(self):
        return [json.loads(seen.body)["calls"] for seen in self.proxy.seen if is_list(seen)]

    def use_new_client(self):
        """A client remembers a refusal. The driver creates one for each set of options."""
        self.options["timeoutMs"] = self.options.get("timeoutMs", 30_000) + 1
        self.proxy.reset()

    async def test_the_option_and_its_default(self):
        for option, requests in (None, 1), (True, 1), (False, 2):
            self.proxy.reset()
            self.options = {"combineGets": option}
            await self.write_pair()
            self.assertEqual(len(self.proxy.seen), requests)

    async def test_a_lone_call_and_gets_keep_their_own_routes(self):
        await asyncio.gather(*self.start(PAIR[0], step("get", "r/text"), step("get", "r/doc")))
        targets = sorted(seen.target for seen in self.proxy.seen)
        self.assertEqual(targets, ["kv/r/count/", "read/?snapshot=false"])

    async def test_each_method_has_the_result_that_it_has_alone(self):
        other = step("put", "s/other", 1)
        alone = step("exists", "s/none")
        for method in RULES["methods"]:
            with self.subTest(method["call"]):
                results = []
                for combines in False, True:
                    await self.reset()
                    self.options = {"combineGets": combines}
                    calls = self.start(alone, method, other)
                    before, result, after = [await self.gives(call) for call in calls]
                    # A listing may or may not see the concurrent put.
                    is_listing = method["call"] in ("list", "page", "count", "watch")
                    results.append([before, is_listing or result, after, await self.state()])
                self.assertEqual(*results)
                self.assertEqual(bool(self.lists_seen()), "shares" in method)

    async def test_a_list_has_its_calls_in_the_order_in_which_they_were_made(self):
        calls = [("put", 1), ("delete",), ("increment", 1), ("put", {"$bytes": "/w=="})] * 15
        steps = [step(name, f"r/{number}", *args) for number, (name, *args) in enumerate(calls)]
        await asyncio.gather(*self.start(*steps))

        lists = [[int(call["path"].split("/")[5]) for call in each] for each in self.lists_seen()]
        self.assertEqual(sorted(lists), [[*range(25)], [*range(25, 50)], [*range(50, 60)]])

    async def test_a_call_fails_alone(self):
        rights = {"name": "new", "rights": ["read", "write"], "prefixes": ["r/"]}
        self.options["token"] = (await self.direct("POST", "tokens/", rights))["token"]
        for call in [
            step("put", "secret", 1),
            step("put", "r/text", 1, ifAbsent=True),
            step("put", "r/" * 200, 1),
            step("put", "r/../%2F ü", {"$bytes": "/w=="}, contentType="not a type"),
            step("increment", "r/text", 1),
            step("delete", "r/text", ifAbsent=True),
        ]:
            with self.subTest(call):
                await self.reset_entries()
                alone = await self.fails(call)
                self.proxy.reset()
                failing, other = self.start(call, PAIR[0])
                self.assertEqual(await self.fails(failing), alone)
                self.assertEqual((await self.gives(other))["value"], 2)
                self.assertEqual(len(self.lists_seen()), 1)

    async def test_a_large_body_travels_alone_and_a_request_stays_small(self):
        steps = [step("put", f"r/{number}", "x" * 8000) for number in range(POOL - 1)]
        for call in self.start(*steps, step("put", "r/large", "x" * 9000)):
            await self.gives(call)
        self.assertEqual(self.proxy.count("PUT"), self.proxy.count("PUT", "kv/r/large/"))
        self.assertLess(max(len(seen.body) for seen in self.proxy.seen), 300_000)

    async def test_calls_are_repeated_alone_after_a_failure_and_applied_once(self):
        self.options["retries"] = 0
        for fault in [*RULES["faults"], 307, 403, 405, 413, 503, problem(200, "malformed")]:
            for moment in "before", "after":
                with self.subTest(fault=fault, moment=moment):
                    self.use_new_client()
                    copy = problem(200, "malformed") if hasattr(fault, "status") else fault
                    setattr(self.proxy, moment, for_lists(copy))
                    await self.write_pair()
                    self.assertEqual(len(self.proxy.seen), 3)

    async def test_a_refusal_is_remembered_and_so_is_a_route_that_never_works(self):
        for fault, lists in (403, 1), (404, 1), (405, 1), (200, 1), (503, 3), ("drop", 3):
            with self.subTest(fault):
                self.use_new_client()
                self.proxy.before = for_lists(fault)
                for _ in range(4):
                    await self.write_pair()
                self.assertEqual(len(self.lists_seen()), lists)

    async def test_passing_faults_do_not_turn_off_a_route_that_has_worked(self):
        await self.write_pair()
        for fault in "drop", 502, 503, 429:
            self.proxy.before = for_lists(fault)
            await self.write_pair()
        self.assertEqual(len(self.lists_seen()), 5)

    async def test_a_429_for_a_list_is_a_429_for_each_call_and_keeps_combining_on(self):
        def limited(retry_after):
            response = problem(429, "rate-limited")
            response.headers["Retry-After"] = retry_after
            return response

        # In each case, a call that gets the 429 alone must not retry.
        for name, retries, fault in [
            ("no retries", 0, lambda: limited("0")),
            ("a pause beyond the timeout", None, lambda: limited("3600")),
            ("the page of a proxy", 0, lambda: 429),
        ]:
            with self.subTest(name):
                self.use_new_client()
                self.options["retries"] = retries
                self.proxy.before = lambda seen, fault=fault: fault()
                alone = await self.fails(PAIR[0], status=429, outcome="not_applied")
                alone.pop("message")

                for _ in range(4):
                    for call in self.start(*PAIR):
                        await self.fails(call, **alone)
                self.assertEqual([is_list(seen) for seen in self.proxy.seen[1:]], [True] * 4)

    async def test_calls_are_retried_after_a_429_for_their_list(self):
        self.proxy.before = for_lists(429)
        for _ in range(4):
            await self.write_pair()
        self.assertEqual((len(self.lists_seen()), len(self.proxy.seen)), (4, 12))

    async def test_the_outcome_covers_the_shared_request(self):
        self.options["retries"] = 0
        for fault, outcome in ("drop", "unknown"), (403, "not_applied"):
            self.use_new_client()
            self.proxy.before = lambda seen, fault=fault: (
                fault if is_list(seen) else problem(503, "overloaded")
            )
            for call in self.start(*PAIR):
                await self.fails(call, status=503, outcome=outcome)

    async def test_a_failed_repeat_waits_for_the_shared_request(self):
        self.options = {"timeoutMs": 10_000, "retries": 0}
        self.proxy.before = lambda seen: (
            "stall" if seen.method == "POST" else None if seen.method == "PUT" else "drop"
        )
        taken = step("put", "r/text", "new", ifAbsent=True)
        calls = self.start(taken, PAIR[0], *[step("get", "r/doc")] * 2)
        await self.until(
            lambda: len(self.proxy.seen) == 6 and any(seen.status for seen in self.proxy.seen)
        )

        # The repeat of the put has failed its condition, but the shared copy now succeeds.
        await self.direct("DELETE", "kv/r/text/")
        self.proxy.resume.set()
        values = [(await self.gives(call))["value"] for call in calls]
        self.assertEqual(values, ["new", 2, {"a": 1}, {"a": 1}])

    async def test_a_slow_call_times_out_alone(self):
        self.options["timeoutMs"] = 6000
        self.proxy.before = lambda seen: (
            "stall" if "slow" in seen.target + seen.body.decode() else None
        )
        taken = step("put", "r/text", 1, ifAbsent=True)
        slow, other, failing = self.start(step("put", "r/slow", 1), PAIR[0], taken)
        self.assertEqual((await self.gives(other))["value"], 2)
        await self.fails(failing, name="ConditionFailed", outcome="unknown")
        await self.fails(slow, code="timeout", outcome="unknown")

    async def test_a_canceled_call_ends_alone_and_the_last_one_ends_the_request(self):
        self.options["timeoutMs"] = 600_000
        self.proxy.after = for_lists("stall")
        canceled, other = self.start({**PAIR[0], "cancelable": True}, PAIR[1])
        await self.until(lambda: any(seen.status for seen in self.proxy.seen))
        canceled.end()
        await self.fails(canceled)
        self.proxy.resume.set()
        await self.gives(other)

        self.proxy.resume.clear()
        calls = self.start(*[{**PAIR[0], "cancelable": True}] * 2)
        await self.until(lambda: self.proxy.seen[1:])
        for call in calls:
            call.end()
        await self.until(self.proxy.seen[1].connection.is_closing)
        self.assertEqual(len(self.proxy.seen), 2)

    async def test_calls_in_flight_are_bounded_and_do_not_overtake_an_earlier_get(self):
        self.options["timeoutMs"] = 600_000
        self.proxy.before = lambda seen: "stall" if seen.is_write else None
        gets = [step("get", "r/text", default=None)] * 2
        calls = self.start(*gets, *[step("put", f"r/{n}", n) for n in range(3 * POOL)])
        self.assertEqual([await self.gives(get) for get in calls[:2]], ["old"] * 2)

        await self.until(lambda: self.proxy.count("PUT") + sum(map(len, self.lists_seen())) >= POOL)
        await self.fails(step("delete", "r/text", timeoutMs=100), outcome="not_applied")
        self.assertEqual(self.proxy.count("PUT") + sum(map(len, self.lists_seen())), POOL)

        self.proxy.resume.set()
        for call in calls[2:]:
            await self.gives(call)
        self.assertEqual(max(map(len, self.lists_seen())), 25)

    async def test_a_blocked_event_loop_does_not_use_up_a_later_calls_time(self):
        self.options = {"timeoutMs": 3000, "retries": 0}
        for call in step("get", "r/text"), step("put", "r/text", "old"):
            _, _, later = self.start(call, step("block", 3100), call)
            self.assertEqual((await self.gives(later))["value"], "old")

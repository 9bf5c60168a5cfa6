"""Waiting calls never use up what other calls need."""

from datetime import datetime

from fixture import SERVER, TOKEN, step

POOL = 100


class Burst:
    async def test_a_burst_succeeds_beside_a_thousand_watches(self):
        # The proxy would be the bottleneck.
        client = {"url": SERVER, "options": {"token": TOKEN, "timeoutMs": 120_000}}
        watches = self.driver.start(
            client, [step("watch", "r/last", prefix="r/last", initial=True)] * 1000
        )
        numbers = list(range(10_000))
        for steps in (
            [step("put", f"r/{n}", n) for n in numbers],
            [step("get", f"r/{n}") for n in numbers],
        ):
            calls = self.driver.start(client, steps)
            self.assertEqual([(await self.gives(call))["value"] for call in calls], numbers)
        await self.direct("PUT", "kv/r/last/", {"value": 1})
        self.assertEqual([await self.gives(watch) for watch in watches], [["r/last"]] * 1000)


class Waiting:
    async def test_calls_queue_for_a_pool_that_watches_and_leases_bypass(self):
        # `Sharing` has the same rule for calls that share requests.
        self.options = {"combineGets": False}
        lease = await self.hold(step("lease", "r/lock", ttl=9))
        self.proxy.before = lambda seen: "stall" if seen.method == "PUT" else None
        puts = self.start(*[step("put", f"r/slow{number}", 0) for number in range(POOL + 20)])
        await self.until(lambda: self.proxy.count("PUT", "kv/r/slow") >= POOL)
        await self.fails(
            step("delete", "r/text", timeoutMs=100), code="timeout", outcome="not_applied"
        )
        await self.gives(step("watch", "r/text", initial=True))
        await self.until(lambda: self.proxy.count("PATCH"))
        lease.end()
        await self.gives(lease)
        self.assertEqual(self.proxy.count("PUT", "kv/r/slow"), POOL)
        self.proxy.resume.set()
        for put in puts:
            await self.gives(put)
        self.assertEqual(self.proxy.count("DELETE", "kv/r/text"), 0)

    async def test_callers_of_cached_wait_for_the_value_instead_of_the_lock(self):
        self.options = {"combineGets": False}
        first = await self.hold(step("cached", "r/new"))
        others = self.start(*[step("cached", "r/new")] * 20)
        await self.until(lambda: self.proxy.count("PUT") > 20)
        self.proxy.before = lambda seen: "stall" if seen.method == "DELETE" else None
        first.end()
        self.assertEqual([await self.gives(call) for call in others], ["done"] * 20)
        self.assertEqual(sum(seen.status == 201 for seen in self.proxy.seen), 2)

    async def test_the_lease_of_cached_has_the_given_ttl(self):
        await self.hold(step("cached", "r/new", leaseTtl=1000))
        lease = await self.direct("GET", "kv/r/new:lease/")
        times = [datetime.fromisoformat(lease[name]) for name in ("updated_at", "expires_at")]
        self.assertEqual((times[1] - times[0]).total_seconds(), 1000)


class Cancellation:
    def puts_of(self, target):
        requests = (seen.target + seen.body.decode() for seen in self.proxy.seen)
        return sum(request.count(target) for request in requests)

    async def test_canceled_calls_return_their_connections(self):
        self.proxy.before = lambda seen: "stall"
        for wave in 1, 2:
            calls = self.start(*[{**step("put", f"r/{wave}", 0), "cancelable": True}] * (POOL + 20))
            await self.until(lambda wave=wave: self.puts_of(f"kv/r/{wave}/") >= POOL)
            for call in calls:
                call.end()
            for call in calls:
                self.assertRegex((await self.fails(call))["name"], "AbortError|CancelledError")

"""A lost lock is always reported, and a passing fault loses none."""

import asyncio
import signal
from urllib.parse import unquote

from fault_proxy import first_attempts
from fixture import RULES, step


class Leases:
    async def test_a_loss_after_the_last_renewal_is_reported(self):
        for holder in step("lease", "r/lock"), step("cached", "r/new"), step("work", "task"):
            for method, body in ("DELETE", None), ("PUT", {"value": "another holder"}):
                with self.subTest(holder["call"], loss=method):
                    await self.reset()
                    call = await self.hold(holder)
                    [lock] = [seen.target for seen in self.proxy.seen if b'"held"' in seen.body]
                    await self.direct(method, unquote(lock), body)
                    call.end()
                    self.assertIn("LeaseLost", str(await call))
                    self.assertEqual(bool(await self.direct("GET", unquote(lock))), bool(body))

    async def test_a_paused_holder_learns_of_its_loss_with_or_without_the_server(self):
        self.options = {"retries": 0}
        for fault in None, "drop":
            with self.subTest(fault):
                call = await self.hold(step("lease", "r/lock", ttl=2))
                self.driver.process.send_signal(signal.SIGSTOP)
                while await self.direct("GET", "kv/r/lock/"):
                    await asyncio.sleep(0.1)
                self.proxy.before = lambda seen, fault=fault: fault
                call.end()
                self.driver.process.send_signal(signal.SIGCONT)
                await self.fails(call, name="LeaseLost")

    async def test_a_retried_renewal_does_not_adopt_the_next_holders_lease(self):
        self.proxy.after = first_attempts("drop", lambda seen: seen.method == "PATCH")
        self.proxy.before = lambda seen: "stall" if self.proxy.count("PATCH") > 1 else None
        call = await self.hold(step("lease", "r/lock", ttl=6))
        await self.until(lambda: self.proxy.count("PATCH") > 1)
        await self.direct("PUT", "kv/r/lock/", {"value": "another holder"})
        self.proxy.resume.set()
        call.end()
        await self.fails(call, name="LeaseLost")
        self.assertEqual((await self.direct("GET", "kv/r/lock/"))["value"], "another holder")

    async def test_a_failed_release_is_not_a_loss(self):
        self.options = {"retries": 0}
        call = await self.hold(step("lease", "r/lock"))
        self.proxy.before = lambda seen: "drop"
        call.end()
        self.assertEqual(await self.gives(call), "done")

    async def test_a_renewal_outlives_each_fault(self):
        faults = {f"kv/r/{fault}/": fault for fault in [*RULES["faults"], "stall"]}
        calls = [await self.hold(step("lease", path[3:-1], ttl=12)) for path in faults]
        self.proxy.after = lambda seen: faults.pop(seen.target, None)
        await self.until(lambda: not faults)
        for call in calls:
            call.end()
            self.assertEqual(await self.gives(call), "done")

    async def test_a_lease_outlives_the_silent_death_of_all_open_connections(self):
        call = await self.hold(step("lease", "r/lock", ttl=9))
        await asyncio.gather(*self.start(*[step("count")] * 20))
        dead = {seen.connection for seen in self.proxy.seen}
        self.proxy.before = lambda seen: "stall" if seen.connection in dead else None
        await self.until(
            lambda: any(seen.method == "PATCH" and seen.status for seen in self.proxy.seen)
        )
        self.proxy.reset()
        call.end()
        self.assertEqual(await self.gives(call), "done")

    async def test_a_job_whose_result_stalls_runs_once(self):
        self.proxy.before = first_attempts(
            "stall", lambda seen: seen.method == "DELETE" and "due" in seen.target
        )
        self.assertEqual(await self.gives(step("work", "task", leaseTtl=6)), ["task"])

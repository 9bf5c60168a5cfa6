"""The rules for retries and outages, as they apply to the command line."""

import asyncio
import os
from asyncio.subprocess import PIPE

from drivers import DEADLINE
from fault_proxy import first_attempts
from fixture import RULES


class Commands:
    async def spawn(self, line):
        command = [os.environ["KVSTORE"], *line.split(), "--url", self.proxy.url]
        return await asyncio.create_subprocess_exec(*command, stdin=PIPE, stdout=PIPE, stderr=PIPE)

    async def command(self, line, succeeds=True, text=b""):
        process = await self.spawn(line)
        output, errors = await asyncio.wait_for(process.communicate(text), DEADLINE)
        self.assertEqual(process.returncode == 0, succeeds, errors)
        return output

    async def test_a_command_whose_response_is_lost_takes_effect_once(self):
        for method in [method for method in RULES["methods"] if "cli" in method]:
            await self.reset()
            await self.command(method["cli"])
            state, last = await self.state(), self.proxy.seen[-1]
            # A command's first request cannot tell other error pages from a wrong URL.
            for fault in "drop", "truncate", 502:
                with self.subTest(method["cli"], fault=fault):
                    await self.reset()
                    self.proxy.after = first_attempts(
                        fault, lambda seen, last=last: seen.method == last.method
                    )
                    # These commands send no idempotency key, so they must not repeat a write.
                    await self.command(method["cli"], succeeds=not last.is_write)
                    self.assertEqual(sum(seen.is_write for seen in self.proxy.seen), last.is_write)
                    self.assertEqual(await self.state(), state)

    async def test_transfers_outlive_each_fault(self):
        lines = "".join(f'{{"key": "r/{number}", "value": 0}}\n' for number in range(20)).encode()
        for fault in RULES["faults"]:
            with self.subTest(fault):
                await self.reset()
                self.proxy.after = first_attempts(fault, lambda seen: self.proxy.seen[1:])
                await self.command("import -", text=lines)
                self.assertEqual(
                    [entry["version"] for entry in (await self.state())[0]["results"]], [1] * 23
                )
                self.proxy.seen.clear()
                self.assertEqual(len((await self.command("export")).splitlines()), 23)

    async def test_a_watch_outlives_each_fault(self):
        watch = await self.spawn("watch r/ --keys-only")
        try:
            await self.until(lambda: len(self.proxy.seen) > 1)
            for fault in RULES["faults"]:
                self.proxy.after = first_attempts(fault)
                await self.direct("PUT", f"kv/r/{fault}/", {"value": 1})
                line = await asyncio.wait_for(watch.stdout.readline(), DEADLINE)
                self.assertEqual(line.decode().split(), ["put", f"r/{fault}"])
        finally:
            if watch.returncode is None:
                watch.kill()
            await watch.communicate()

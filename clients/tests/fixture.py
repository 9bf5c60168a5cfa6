"""Connects a client to a real server through the fault proxy."""

import asyncio
import json
import os
import re
import resource
import unittest

from drivers import DEADLINE, HERE, Driver
from fault_proxy import FaultProxy

RULES = json.loads((HERE / "rules.json").read_text())
#: The tests delete all entries and tokens of this server.
SERVER = os.environ["KVSTORE_TEST_URL"]
TOKEN = os.environ["KVSTORE_TOKEN"]
OPEN_FILES_MAX = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
resource.setrlimit(resource.RLIMIT_NOFILE, (OPEN_FILES_MAX, OPEN_FILES_MAX))


def step(call, *args, **options):
    return {"call": call, "args": args, "options": options}


def stable(value):
    """Removes what differs between two runs of one call."""
    if isinstance(value, list):
        return list(map(stable, value))
    if isinstance(value, dict):
        varies = re.compile("(_at|At|^revision|^token)$").search
        return {
            name: bool(field) if varies(name) else stable(field) for name, field in value.items()
        }
    return (
        re.sub("(:due:|[?&](signature|link|expires)=).*", "", value)
        if isinstance(value, str)
        else value
    )


class ClientTest(unittest.IsolatedAsyncioTestCase):
    client = None
    maxDiff = None

    async def asyncSetUp(self):
        asyncio.get_running_loop().set_debug(False)
        self.proxy = FaultProxy()
        await self.proxy.open(SERVER)
        self.addAsyncCleanup(self.proxy.close)
        self.options = {}
        if self.client:
            self.driver = Driver()
            await self.driver.open(self.client)
            self.addAsyncCleanup(self.driver.close)
            # A client trusts its URL once the server has responded.
            await self.gives(step("get", "r/none"))
        await self.reset()

    async def direct(self, method, path, body=None):
        headers = {"Authorization": f"Bearer {TOKEN}"}
        async with self.proxy.session.request(
            method, f"{SERVER}/kv-store/v1/{path}", json=body, headers=headers
        ) as response:
            self.assertIn(response.status, (200, 201, 204, 404), await response.text())
            return await response.json() if response.status < 204 else None

    async def reset_entries(self):
        while entries := (await self.direct("GET", "kv/?keys_only=true&limit=10000"))["results"]:
            await self.direct(
                "POST",
                "kv/batch/",
                {"items": [{"key": entry["key"], "delete": True} for entry in entries]},
            )
        await self.direct(
            "POST",
            "kv/batch/",
            {"items": [{"key": key, "value": value} for key, value in RULES["entries"].items()]},
        )

    async def reset(self):
        await self.reset_entries()
        names = {token["name"] for token in (await self.direct("GET", "tokens/"))["tokens"]}
        for name in names - {"old"}:
            await self.direct("DELETE", f"tokens/{name}/")
        if "old" not in names:
            await self.direct("POST", "tokens/", {"name": "old", "rights": ["read"]})
        self.proxy.reset()

    async def state(self):
        return stable([await self.direct("GET", "kv/"), await self.direct("GET", "tokens/")])

    def start(self, *steps):
        return self.driver.start(
            {"url": self.proxy.url, "options": {"token": TOKEN, **self.options}}, steps
        )

    async def hold(self, step):
        [call] = self.start({**step, "held": True})
        await self.until(lambda: call.is_working or call.reply.done())
        self.assertTrue(call.is_working, call.reply)
        return call

    async def reply(self, call):
        return await (self.start(call)[0] if isinstance(call, dict) else call)

    async def gives(self, call):
        reply = await self.reply(call)
        self.assertIn("result", reply)
        return stable(reply["result"])

    async def fails(self, call, **expected):
        reply = await self.reply(call)
        self.assertIn("error", reply)
        self.assertEqual({name: reply["error"].get(name) for name in expected}, expected, reply)
        return reply["error"]

    async def until(self, holds):
        async with asyncio.timeout(DEADLINE):
            while not holds():
                await asyncio.sleep(0.01)

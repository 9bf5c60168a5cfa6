"""Gives all clients one interface.

A driver reads a JSON array of calls from each line, and starts them in one event loop iteration. It
writes a line with the `result` or `error` of each. Names and units are those of the JavaScript client.
"""

import asyncio
import itertools
import json
import os
import sys
from asyncio.subprocess import PIPE
from pathlib import Path

HERE = Path(__file__).resolve().parent
#: Set this to another checkout's `clients` folder to see which rules an earlier release breaks.
CLIENTS = Path(os.environ.get("KVSTORE_TEST_CLIENTS", HERE.parent))
PYTHON = os.environ.get("KVSTORE_TEST_PYTHON", sys.executable)
COMMANDS = {
    "threads": [PYTHON, HERE / "driver.py", "threads"],
    "asyncio": [PYTHON, HERE / "driver.py", "asyncio"],
    "fetch": ["node", HERE / "driver.mjs", CLIENTS / "js/kvstore.js"],
    "node": ["node", HERE / "driver.mjs", CLIENTS / "js/node.js"],
}
DEADLINE = 120
#: The drivers resolve this name to 127.0.0.2 and then 127.0.0.1.
TWO_ADDRESSES = "two.localhost"


class Call:
    """A running call. Awaiting it returns the driver's reply."""

    def __init__(self, driver, id):
        self.driver, self.id = driver, id
        self.reply = asyncio.get_running_loop().create_future()
        #: Whether the work of a `held` lease, cache or job has begun.
        self.is_working = False

    def end(self):
        """Finishes the work of a `held` call, or cancels a `cancelable` one."""
        self.driver.write([{"id": self.id}])

    def __await__(self):
        return asyncio.wait_for(self.reply, DEADLINE).__await__()


class Driver:
    def __init__(self):
        self.calls = {}
        self.ids = itertools.count()
        self.process = None

    async def open(self, name):
        if name == "rust":
            # The Rust test that started this program is the driver.
            reader, self.writer = await asyncio.open_connection(
                "127.0.0.1", os.environ["KVSTORE_TEST_DRIVER_PORT"]
            )
        else:
            environment = {**os.environ, "PYTHONPATH": str(CLIENTS / "python")}
            self.process = await asyncio.create_subprocess_exec(
                *COMMANDS[name], stdin=PIPE, stdout=PIPE, env=environment, limit=1 << 26
            )
            reader, self.writer = self.process.stdout, self.process.stdin
        self.reading = asyncio.create_task(self.read(reader))

    async def close(self):
        self.writer.close()
        if self.process:
            self.process.kill()
            await self.process.wait()
        await self.reading

    def start(self, client, steps):
        calls = [Call(self, next(self.ids)) for _ in steps]
        self.calls.update({call.id: call for call in calls})
        self.write(
            [
                {"id": call.id, "client": client, **step}
                for call, step in zip(calls, steps, strict=True)
            ]
        )
        return calls

    def write(self, messages):
        self.writer.write(json.dumps(messages).encode() + b"\n")

    async def read(self, reader):
        while (line := await reader.readline()).endswith(b"\n"):
            message = json.loads(line)
            call = self.calls[message.pop("id")]
            if "working" in message:
                call.is_working = True
            elif not call.reply.done():
                call.reply.set_result(message)

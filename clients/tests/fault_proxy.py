"""A reverse proxy that drops, stalls or replaces the responses that a test selects."""

import asyncio
from dataclasses import dataclass

import aiohttp
from aiohttp import web
from yarl import URL


@dataclass
class Seen:
    method: str
    target: str
    body: bytes
    idempotency_key: str
    connection: object
    status: int = 0

    @property
    def is_write(self):
        return self.method != "GET" and not self.target.startswith(("read/", "links/"))


class FaultProxy:
    """`before` and `after` choose a fault before and after the server has handled a request.

    A fault is None, "drop", "truncate", "stall" (until `resume` is set), a status or a response.
    """

    async def open(self, server):
        self.server = server
        self.resume = asyncio.Event()
        self.reset()
        self.session = aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0))
        self.runner = web.ServerRunner(
            web.Server(self.handle, handler_cancellation=True, access_log=None),
            shutdown_timeout=0.01,
        )
        await self.runner.setup()
        await web.TCPSite(self.runner, "127.0.0.1", 0, backlog=2048).start()
        self.port = self.runner.addresses[0][1]
        self.url = f"http://127.0.0.1:{self.port}"

    async def close(self):
        await self.runner.cleanup()
        await self.session.close()

    def reset(self):
        self.before = self.after = lambda seen: None
        self.seen = []

    def count(self, method, start=""):
        return sum(seen.method == method and seen.target.startswith(start) for seen in self.seen)

    async def handle(self, request):
        target = request.raw_path.removeprefix("/kv-store/v1/")
        seen = Seen(
            request.method,
            target,
            await request.content.read(),
            request.headers.get("Idempotency-Key"),
            request.transport,
        )
        self.seen.append(seen)
        if (replaced := await self.inject(self.before(seen), seen)) is not None:
            return replaced
        url = URL(self.server + request.raw_path, encoded=True)
        async with self.session.request(
            seen.method,
            url,
            headers=request.headers,
            data=seen.body or None,
            skip_auto_headers=["Content-Type"],
        ) as got:
            headers = {
                name: value
                for name, value in got.headers.items()
                if name.lower() != "transfer-encoding"
            }
            response = web.Response(status=got.status, headers=headers, body=await got.read())
        seen.status = got.status
        replaced = await self.inject(self.after(seen), seen)
        return response if replaced is None else replaced

    async def inject(self, fault, seen):
        if fault == "stall":
            await self.resume.wait()
            return None
        if fault == "truncate":
            seen.connection.write(b'HTTP/1.1 200 OK\r\nContent-Length: 99\r\n\r\n{"key": "r"}')
        if fault in ("drop", "truncate"):
            seen.connection.close()
            return web.Response()
        if isinstance(fault, int):
            return web.Response(
                status=fault,
                text="<h1>Proxy</h1>",
                content_type="text/html",
                headers={"Location": self.url},
            )
        return fault


def first_attempts(fault, selects=lambda seen: True):
    """Breaks each selected request once, and lets its retry pass."""
    broken = set()

    def choose(seen):
        identity = seen.method, seen.target, seen.idempotency_key
        if identity in broken or not selects(seen):
            return None
        broken.add(identity)
        return fault

    return choose


def problem(status, code):
    document = {
        "type": f"urn:kvstore:problem:{code}",
        "status": status,
        "detail": code,
        "outcome": "not_applied",
    }
    return web.json_response(document, status=status)

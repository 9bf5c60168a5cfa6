"""Connection pools, with their proxy and CA certificates.

Each process and event loop has its own pool, because two processes that shared a socket would read each other's responses.
"""

from __future__ import annotations

import asyncio
import ipaddress
import os
import ssl
import sys
from collections.abc import AsyncGenerator
from typing import Any, ClassVar, Union
from urllib.parse import urlsplit
from urllib.request import getproxies
from weakref import WeakKeyDictionary

import httpx

#: True for the usual authorities, a PEM file or a folder of others, a context, or False for no check.
Verify = Union[bool, str, "os.PathLike[str]", ssl.SSLContext]


class Connections:
    """Opens pools on first use. A pickled copy contains only the settings."""

    def __init__(self, base: str, token: str | None, verify: Verify) -> None:
        self.base = base
        self._token = token
        self._verify = os.path.abspath(verify) if isinstance(verify, (str, os.PathLike)) else verify
        self._proxy = proxy_for(base)
        self._context = _context(self._verify, base)
        # By process id, since not every fork runs Python's hooks. A child leaves its parent's entries alone, locks and sockets included.
        self._pools: dict[int, httpx.Client] = {}

    def __reduce__(self) -> tuple[Any, ...]:
        if isinstance(self._verify, ssl.SSLContext):
            raise TypeError("an SSLContext can't be pickled; set verify= to the path of a PEM file")
        return Connections, (self.base, self._token, self._verify)

    def pool(self) -> httpx.Client:
        """Returns the pool of this process."""
        process = os.getpid()
        if process not in self._pools:
            transport = httpx.HTTPTransport(**self._route())
            self._pools.setdefault(process, httpx.Client(headers=self._headers(), transport=transport))
        return self._pools[process]

    async def async_pool(self) -> httpx.AsyncClient:
        """Returns the pool of this process and the running event loop."""
        pools = await _LoopPools.running()
        if self not in pools:
            pools[self] = httpx.AsyncClient(headers=self._headers(), transport=httpx.AsyncHTTPTransport(**self._route()))
        return pools[self]

    def _route(self) -> dict[str, Any]:
        return {"verify": self._context, "proxy": self._proxy and httpx.Proxy(self._proxy)}

    def _headers(self) -> dict[str, str]:
        # One that was read from a file ends with a line break.
        return {"Authorization": f"Bearer {self._token.strip()}"} if self._token else {}


class _LoopPools:
    """The pools of one event loop. A loop has no shutdown hook, so this relies on `asyncio.run` closing its async generators."""

    _all: ClassVar[dict[tuple[int, asyncio.AbstractEventLoop], _LoopPools]] = {}

    def __init__(self) -> None:
        self._pools: WeakKeyDictionary[Connections, httpx.AsyncClient] = WeakKeyDictionary()
        self._closer = self._close_at_shutdown()
        # Without the loop's finalizer, which would hand a task to a loop that never runs again, and warn of it.
        hooks = sys.get_asyncgen_hooks()
        sys.set_asyncgen_hooks(hooks.firstiter, lambda _: None)
        self._start = self._closer.__anext__()
        sys.set_asyncgen_hooks(*hooks)

    @classmethod
    async def running(cls) -> WeakKeyDictionary[Connections, httpx.AsyncClient]:
        process = os.getpid()
        owner = process, asyncio.get_running_loop()
        if owner not in cls._all:
            for other in cls._all.copy():
                if other[0] == process and other[1].is_closed():
                    cls._all.pop(other, None)
            cls._all[owner] = cls()
            await cls._all[owner]._start
        return cls._all[owner]._pools

    async def _close_at_shutdown(self) -> AsyncGenerator[None, None]:
        process = os.getpid()
        try:
            yield
        finally:
            while self._pools and os.getpid() == process:
                await self._pools.popitem()[1].aclose()


def proxy_for(base: str) -> str | None:
    """Returns the environment's proxy for this server. httpx would set up every proxy, and could fail on an unused one."""
    url = urlsplit(base)
    host = url.hostname or ""
    if _is_loopback(host):
        return None
    proxies = getproxies()
    for entry in proxies.get("no", "").lower().split(","):
        name = entry.strip().split("://")[-1].lstrip("*.")
        if entry.strip() == "*" or (name and any(f".{own}".endswith(f".{name}") for own in (host, url.netloc.lower()))):
            return None
    proxy = proxies.get(url.scheme) or proxies.get("all")
    if not proxy:
        return None
    # GNOME writes socks:// for SOCKS 5.
    return proxy.replace("socks://", "socks5://", 1) if "://" in proxy else f"http://{proxy}"


def _is_loopback(host: str) -> bool:
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return f".{host.rstrip('.')}".endswith(".localhost")
    address = getattr(address, "ipv4_mapped", None) or address
    return address.is_loopback or address.is_unspecified


def _context(verify: bool | str | ssl.SSLContext, base: str) -> ssl.SSLContext:
    if isinstance(verify, ssl.SSLContext):
        return verify
    if not base.startswith("https:"):
        # It is never used, and loading authorities takes longer than many requests.
        return ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if isinstance(verify, bool):
        return httpx.create_ssl_context(verify=verify)
    try:
        return ssl.create_default_context(capath=verify) if os.path.isdir(verify) else ssl.create_default_context(cafile=verify)
    except OSError as error:
        raise ValueError(f"verify={verify!r} is not a PEM file of certificates: {error}") from error

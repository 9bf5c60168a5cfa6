"""Chooses the proxy, the CA certificates and the transport for a server.

httpx is imported only if it is needed, because that takes as long as hundreds of requests.
"""

from __future__ import annotations

import os
import ssl
from typing import Callable, Union
from urllib.parse import urlsplit
from urllib.request import getproxies

from .no_proxy import bypasses_proxy
from .transports import AsyncTransport, Route, Transport
from .transports.async_direct import AsyncDirectTransport
from .transports.direct import DirectTransport

#: True for the usual authorities, a PEM file or a folder of others, a context, or False for no check.
Verify = Union[bool, str, "os.PathLike[str]", ssl.SSLContext]


def transport_for(route: Route) -> Callable[[Route], Transport]:
    if route.proxy is None:
        return DirectTransport
    from .transports.on_httpx import HttpxTransport

    return HttpxTransport


def async_transport_for(route: Route) -> Callable[[Route], AsyncTransport]:
    if route.proxy is None:
        return AsyncDirectTransport
    from .transports.on_httpx import AsyncHttpxTransport

    return AsyncHttpxTransport


def proxy_for(base: str) -> str | None:
    """Returns the environment's proxy for this server."""
    proxies = getproxies()
    if bypasses_proxy(base, proxies.get("no", "")):
        return None

    proxy = proxies.get(urlsplit(base).scheme) or proxies.get("all")
    if not proxy:
        return None
    # GNOME writes socks:// for SOCKS 5.
    return proxy.replace("socks://", "socks5://", 1) if "://" in proxy else f"http://{proxy}"


def context_for(verify: bool | str | ssl.SSLContext, base: str) -> ssl.SSLContext:
    if isinstance(verify, ssl.SSLContext):
        return verify
    if not base.startswith("https:"):
        # It is never used, and loading authorities takes longer than many requests.
        return ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if isinstance(verify, bool):
        import httpx

        return httpx.create_ssl_context(verify=verify)
    try:
        return ssl.create_default_context(capath=verify) if os.path.isdir(verify) else ssl.create_default_context(cafile=verify)
    except OSError as error:
        raise ValueError(f"verify={verify!r} is not a PEM file of certificates: {error}") from error

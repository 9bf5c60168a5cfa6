"""Decides whether a server bypasses the proxy, by the rules that all clients share."""

from __future__ import annotations

import re
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from urllib.parse import urlsplit


def bypasses_proxy(base: str, no_proxy: str) -> bool:
    """Returns whether the server is on this machine or is covered by the value of `NO_PROXY`."""
    url = urlsplit(base)
    host = (url.hostname or "").rstrip(".")
    if _is_loopback(host):
        return True

    port = re.search(r":(\d+)$", url.netloc)
    default_port = "443" if url.scheme == "https" else "80"
    entries = re.split(r"[\s,]+", no_proxy.lower())
    return any(entry == "*" or _matches_entry(host, port[1] if port else default_port, entry) for entry in entries)


def _matches_entry(host: str, port: str, entry: str) -> bool:
    name = entry.rpartition("://")[2].rstrip("/")

    # The last group of an IPv6 address is not a port, unless the address is in brackets.
    if with_port := re.fullmatch(r"([^:]*|\[.*\]):([^:]*)", name):
        if with_port[2] != port:
            return False
        name = with_port[1]

    if address := _address_of(host):
        try:
            return address in ip_network(re.sub(r"[][]", "", name), strict=False)
        except ValueError:
            return False

    domain = name.strip("*.")
    return bool(domain) and f".{host}".endswith(f".{domain}")


def _is_loopback(host: str) -> bool:
    address = _address_of(host)
    if address is None:
        return f".{host}".endswith(".localhost")

    address = getattr(address, "ipv4_mapped", None) or address
    return address.is_loopback or address.is_unspecified


def _address_of(host: str) -> IPv4Address | IPv6Address | None:
    try:
        return ip_address(host)
    except ValueError:
        return None

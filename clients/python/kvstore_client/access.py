"""The operations on tokens, signed URLs and permissions."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from .calls import given
from .exchange import BASE, Flow, Options, Request, json_request, send, target_of
from .values import Duration, time_of, wire_ttl


@dataclass(frozen=True)
class Grant:
    """Permissions (`read`, `write`, `admin`, `metrics` or `reserve`) for key prefixes, or for all keys if there are none."""

    rights: Iterable[str]
    prefixes: Iterable[str] = ()


@dataclass(frozen=True)
class Token:
    """A token, which may do what any of its grants allows."""

    name: str
    grants: list[Grant]
    created_at: datetime
    expires_at: datetime | None
    requests_per_second: int | None
    #: The secret, from `create_token`; empty in a list.
    token: str = field(repr=False)


@dataclass(frozen=True)
class Access:
    """The permissions of a client's token."""

    name: str
    grants: list[Grant]
    token_required: bool
    expires_at: datetime | None
    requests_per_second: int | None


def create_token(options: Options, name: str, first: Grant, grants: Iterable[Grant], ttl: Duration | None, rate: int | None) -> Flow[Token]:
    wires = [{"rights": _list(grant.rights), "prefixes": _list(grant.prefixes)} for grant in (first, *(grants or ()))]
    if len(wires) > 1 and not any(wires[0].values()):
        del wires[0]
    body = {"name": name, **(wires[0] if len(wires) == 1 else {"grants": wires}), **given(ttl=wire_ttl(ttl), requests_per_second=rate)}
    return _token((yield from send(options, json_request("POST", "tokens/", body, idempotency="ignored", expects="token"))))


def tokens(options: Options) -> Flow[list[Token]]:
    answer = yield from send(options, Request("GET", "tokens/", is_write=False, expects="tokens"))
    return [_token(wire) for wire in answer["tokens"]]


def revoke_token(options: Options, name: str) -> Flow[bool]:
    if not re.fullmatch(r"[A-Za-z0-9_-]+", name):
        raise ValueError(f"{name!r} is not a valid token name")
    return (yield from send(options, Request("DELETE", f"tokens/{name}/", absent="token-not-found", idempotency="ignored"))) is not None


def own_rights(options: Options) -> Flow[Access]:
    wire = yield from send(options, Request("GET", "access/", is_write=False, expects="token_required"))
    return Access(token_required=wire["token_required"], **_rights(wire))


def link(options: Options, base: str, path: str, query: Mapping[str, Any], ttl: Duration | None, filename: str | None) -> Flow[str]:
    body = given(path=BASE + target_of(path, query), ttl=wire_ttl(ttl), filename=filename)
    answer = yield from send(options, json_request("POST", "links/", body, is_write=False, expects="url"))
    return base + str(answer["url"])


def _list(names: Iterable[str] | None) -> list[str]:
    if names is None:
        return []
    # A str is an iterable of its letters, and each would be a prefix.
    return [names] if isinstance(names, str) else list(names)


def _token(wire: Mapping[str, Any]) -> Token:
    return Token(created_at=time_of(wire["created_at"]), token=wire.get("token", ""), **_rights(wire))


def _rights(wire: Mapping[str, Any]) -> dict[str, Any]:
    return {
        "name": wire["name"],
        "grants": [Grant(grant["rights"], grant["prefixes"]) for grant in wire["grants"]],
        "expires_at": time_of(wire["expires_at"]) if "expires_at" in wire else None,
        "requests_per_second": wire.get("requests_per_second"),
    }

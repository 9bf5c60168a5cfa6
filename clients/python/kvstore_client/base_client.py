"""The settings of a client, the same for threads and for asyncio."""

from __future__ import annotations

import copy
import math
from dataclasses import replace
from typing import TypeVar

from .connections import Connections, Verify
from .exchange import BASE, Options, Request, base_of, target_of
from .values import Duration, seconds_of

Client = TypeVar("Client", bound="BaseClient")


class BaseClient:
    def __init__(
        self,
        url: str = "http://127.0.0.1:8000",
        *,
        token: str | None = None,
        timeout: Duration = 30,
        retries: int | None = None,
        verify: Verify = True,
    ) -> None:
        """Transient errors are retried within `timeout`, and `retries` times at most. `verify` may name a PEM file of authorities."""
        self._options = Options(seconds_of(timeout), math.inf if retries is None else retries)
        self._connections = Connections(base_of(url), token, verify)

    def with_options(self: Client, *, timeout: Duration | None = None, retries: int | None = None) -> Client:
        """The same client, whose calls may take another time or number of retries."""
        other = copy.copy(self)
        if timeout is not None:
            other._options = replace(other._options, timeout=seconds_of(timeout))
        if retries is not None:
            other._options = replace(other._options, retries=retries)
        return other

    def _url_of(self, request: Request) -> str:
        return self._connections.base + BASE + target_of(request.path, request.query)

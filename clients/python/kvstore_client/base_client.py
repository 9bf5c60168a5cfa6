"""The settings that the synchronous and asyncio clients share."""

from __future__ import annotations

import copy
import math
import os
from dataclasses import replace
from typing import TypeVar

from .connections import Connections, Verify
from .exchange import BASE, Options, Request, base_of, target_of
from .values import Duration, seconds_of

Client = TypeVar("Client", bound="BaseClient")
DEFAULT_URL = "http://127.0.0.1:8000"


class BaseClient:
    def __init__(
        self,
        url: str = DEFAULT_URL,
        *,
        token: str | None = None,
        timeout: Duration = 30,
        retries: int | None = None,
        verify: Verify = True,
        as_bytes: bool = False,
    ) -> None:
        """Transient errors are retried until `timeout`, at most `retries` times. `verify` can name a PEM file of CA certificates.

        With `as_bytes`, every value that is not a JSON document is returned as bytes.
        """
        self._options = Options(seconds_of(timeout), math.inf if retries is None else retries, as_bytes)
        self._connections = Connections(base_of(url), token, verify)

    @classmethod
    def from_env(
        cls: type[Client],
        *,
        token: str | None = None,
        timeout: Duration = 30,
        retries: int | None = None,
        verify: Verify | None = None,
        as_bytes: bool = False,
    ) -> Client:
        """Creates a client from KVSTORE_URL, KVSTORE_TOKEN, KVSTORE_RETRIES and KVSTORE_CA_FILE.

        Arguments take precedence over the variables, and an empty variable counts as unset.
        """
        try:
            url = base_of(os.environ.get("KVSTORE_URL") or DEFAULT_URL)
        except ValueError as error:
            raise ValueError(f"KVSTORE_URL: {error}") from None
        if token is None:
            token = os.environ.get("KVSTORE_TOKEN")
        if retries is None and (count := os.environ.get("KVSTORE_RETRIES")):
            if not (count.isascii() and count.isdigit()):
                raise ValueError(f"KVSTORE_RETRIES must be a non-negative integer; got {count!r}")
            retries = int(count)
        ca_file = os.environ.get("KVSTORE_CA_FILE") if verify is None else None
        try:
            trusted = (ca_file or True) if verify is None else verify
            return cls(url, token=token, timeout=timeout, retries=retries, verify=trusted, as_bytes=as_bytes)
        except ValueError as error:
            if ca_file and isinstance(error.__cause__, OSError):
                raise ValueError(f"KVSTORE_CA_FILE: {ca_file!r} is not a PEM file of certificates: {error.__cause__}") from None
            raise

    def with_options(self: Client, *, timeout: Duration | None = None, retries: int | None = None, as_bytes: bool | None = None) -> Client:
        """Returns a client that shares this client's connections but has different options."""
        other = copy.copy(self)
        if timeout is not None:
            other._options = replace(other._options, timeout=seconds_of(timeout))
        if retries is not None:
            other._options = replace(other._options, retries=retries)
        if as_bytes is not None:
            other._options = replace(other._options, as_bytes=as_bytes)
        return other

    def _url_of(self, request: Request) -> str:
        return self._connections.base + BASE + target_of(request.path, request.query)

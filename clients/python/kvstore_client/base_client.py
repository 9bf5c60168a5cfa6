"""The settings that the synchronous and asyncio clients share."""

from __future__ import annotations

import copy
import os
from dataclasses import replace
from typing import ClassVar, TypeVar

from .calls import given
from .connections import Connections
from .exchange import Options, Server, base_of
from .routes import Verify, async_transport_for, transport_for
from .values import Duration, duration_of

Client = TypeVar("Client", bound="BaseClient")
DEFAULT_URL = "http://127.0.0.1:8000"


class BaseClient:
    _is_async: ClassVar[bool] = False

    def __init__(
        self,
        url: str = DEFAULT_URL,
        *,
        token: str | None = None,
        timeout: Duration = 30,
        retries: int | None = None,
        verify: Verify = True,
        as_bytes: bool = False,
        combine_gets: bool | None = None,
    ) -> None:
        """Transient errors are retried until `timeout`, at most `retries` times. `verify` can name a PEM file of CA certificates.

        With `as_bytes`, every value that is not a JSON document is returned as bytes, as is every string in a Redis reply. The asyncio
        client sends concurrent gets and other small calls in shared requests unless `combine_gets` is false.
        """
        base = base_of(DEFAULT_URL if url is None else url)
        self._options = Options(Server(base))
        self._combines_gets = self._is_async
        self._set_options(timeout, retries, as_bytes, combine_gets)
        self._connections = Connections(base, token, True if verify is None else verify)
        # Import httpx now if it is needed, so that this does not use up the first call's timeout.
        (async_transport_for if self._is_async else transport_for)(self._connections.route)

    @classmethod
    def from_env(
        cls: type[Client],
        *,
        token: str | None = None,
        timeout: Duration = 30,
        retries: int | None = None,
        verify: Verify | None = None,
        as_bytes: bool = False,
        combine_gets: bool | None = None,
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
        # The constructor of a subclass may not accept this option.
        more = {} if combine_gets is None else {"combine_gets": combine_gets}
        try:
            trusted = (ca_file or True) if verify is None else verify
            return cls(url, token=token, timeout=timeout, retries=retries, verify=trusted, as_bytes=as_bytes, **more)
        except ValueError as error:
            if ca_file and isinstance(error.__cause__, OSError):
                raise ValueError(f"KVSTORE_CA_FILE: {ca_file!r} is not a PEM file of certificates: {error.__cause__}") from None
            raise

    def with_options(
        self: Client,
        *,
        timeout: Duration | None = None,
        retries: int | None = None,
        as_bytes: bool | None = None,
        combine_gets: bool | None = None,
    ) -> Client:
        """Returns a client that shares this client's connections but has different options."""
        other = copy.copy(self)
        other._set_options(timeout, retries, as_bytes, combine_gets)
        return other

    def _set_options(self, timeout: Duration | None, retries: int | None, as_bytes: bool | None, combine_gets: bool | None) -> None:
        if combine_gets and not self._is_async:
            raise ValueError("combine_gets needs an AsyncKvStore; use get_many to read several keys in one request")
        if combine_gets is not None:
            self._combines_gets = combine_gets
        timeout = duration_of("timeout", timeout, self._options.timeout)
        self._options = replace(self._options, **given(timeout=timeout, retries=retries, as_bytes=as_bytes))

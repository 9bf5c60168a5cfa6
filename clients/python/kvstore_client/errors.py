"""The client's exceptions."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from .values import Entry


class KvError(Exception):
    """A failed call.

    `status`, `code` and `detail` come from the server, except for the codes `unreachable`, `timeout`, `bad-answer` and
    `wrong-type`. For a write, `outcome` is "not_applied", or "unknown" if the write may have been applied.
    """

    def __init__(
        self,
        detail: str,
        *,
        code: str,
        status: int | None = None,
        outcome: str | None = None,
        is_retryable: bool = False,
        retry_after: float = 0,
        errors: list[dict[str, str]] | None = None,
        request_id: str | None = None,
        reason: str | None = None,
    ) -> None:
        others = [error for error in errors or [] if error["detail"] not in detail]
        super().__init__(detail + "".join(f"\n  {error['pointer'] or '/'}: {error['detail']}" for error in others))
        self.detail = detail
        self.code = code
        self.status = status
        self.outcome = outcome
        self.is_retryable = is_retryable
        self.retry_after = retry_after
        self.errors = errors or []
        self.request_id = request_id
        #: Of a 429, 503, 504 or 507: why, as docs/reference/errors.md lists it.
        self.reason = reason
        #: Of `put_many`: the values that were stored before it.
        self.stored = 0

    def __reduce__(self) -> tuple[Any, ...]:
        # An exception is unpickled by calling its class with `args`, which lack `code`.
        return type(self).__new__, (type(self), *self.args), self.__dict__


class ConditionFailed(KvError):
    """A precondition failed. `entry` is the current entry or None. For a batch, it describes the first item that failed."""

    key: str | None = None
    entry: Entry[Any] | None = None


class LeaseLost(Exception):
    """A lease was lost before its block finished, so another client may hold it."""

"""The Python client for kvstore, a persistent key-value store with a REST API."""

from .access import Access, Grant, Token
from .async_client import AsyncKvStore
from .client import KvStore
from .errors import ConditionFailed, KvError, LeaseLost
from .jobs import AsyncQueue, Queue
from .lease import AsyncLease, Lease
from .limiter import AsyncLimiter, Hit, Limiter
from .values import Change, Entry, Page
from .watch import AsyncWatch, Watch

__version__ = "0.3.0"
__all__ = [
    "Access",
    "AsyncKvStore",
    "AsyncLease",
    "AsyncLimiter",
    "AsyncQueue",
    "AsyncWatch",
    "Change",
    "ConditionFailed",
    "Entry",
    "Grant",
    "Hit",
    "KvError",
    "KvStore",
    "Lease",
    "LeaseLost",
    "Limiter",
    "Page",
    "Queue",
    "Token",
    "Watch",
]

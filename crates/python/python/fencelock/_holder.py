"""The descriptions of a lock's holders, waiters and limit."""

from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True)
class Holder:
    """The holder of a lock, or the newest of those that share it.

    The strings come from another process. Fields that the dialect does not store are `None`.
    """

    kind: str
    """`lock` or `semaphore`, or `latch` or `barrier` if another client uses the name so."""
    host: str | None
    pid: int | None
    label: str | None
    metadata: dict[str, str]
    fencing_token: int | None
    since: float | None
    """When the lock was granted, in seconds since 1970."""
    remaining: float | None
    """The seconds until the lease expires in the store, or `None` if it never does."""
    waiting: int
    """The length of the store's queue. One entry can stand for all waiters of a process."""
    holders: int
    """The number of holders that share the lock."""
    used: int | None
    """The number of a semaphore's permits that are held."""
    limit: int | None
    """A semaphore's total number of permits."""
    permits: int | None = None
    """The number of a semaphore's permits that this holder has."""
    is_revoked: bool = False


@dataclass(frozen=True)
class Waiter:
    """An entry in the store's queue, which can stand for all of a client's waits for a mutex."""

    host: str | None
    pid: int | None
    label: str | None
    metadata: dict[str, str]
    is_shared: bool
    """Whether it waits for a read lock or for permits."""
    permits: int | None
    last_seen: float
    """The seconds since it refreshed its entry. Stores do not record when a wait began."""


@dataclass(frozen=True)
class Details:
    """Every holder of a lock, and the first waiters."""

    holders: tuple[Holder, ...]
    """Newest first. Use `inspect` for the totals of a shared lock."""
    waiters: tuple[Waiter, ...]
    """The first 100, in order. A dead waiter can stay listed for up to 30 seconds."""
    waiting: int
    """The length of the whole queue."""
    limit: int | None
    """A semaphore's stored limit, even if it has no holders."""


@dataclass(frozen=True)
class LimitChange:
    """The result of `Client.set_limit`."""

    before: int | None
    """The previous limit, or `None` if the store had none."""
    used: int
    """The number of permits that are held, which can exceed a lowered limit."""


def details(fields: dict[str, Any]) -> Details:
    holders = tuple(Holder(**holder) for holder in fields.pop("holders"))
    waiters = tuple(Waiter(**waiter) for waiter in fields.pop("waiters"))
    return Details(holders, waiters, **fields)

"""The description of a lock's holder."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Holder:
    """The holder of a lock, or the newest holder of a semaphore.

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
    used: int | None
    """The number of a semaphore's permits that are held."""
    limit: int | None

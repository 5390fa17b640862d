"""Waits for a row without getting another transaction aborted for a deadlock.

On PostgreSQL, a waiter looks for a deadlock once, after `deadlock_timeout`, and aborts itself if it
finds one. This wait leaves the row's queue around each of those checks, so none finds it in a
cycle. InnoDB checks at once, so this wait only polls there.

The timeout ends a deadlock instead, after which the caller must release its locks.
"""

import math
import time
from collections.abc import Iterator
from contextlib import contextmanager

from django.db import OperationalError, connections, transaction

from ._django_inheritance import Part

_SECONDS_WITHOUT_CHECKS = """
SELECT extract(epoch FROM least(delay, (
    SELECT min(waitstart) + delay - clock_timestamp() FROM pg_catalog.pg_locks
    WHERE waitstart + delay + margin > clock_timestamp()
)) - margin)
FROM CAST(current_setting('deadlock_timeout') AS interval) AS delay,
    LATERAL (SELECT delay / 10 AS margin) AS margins
"""
"""Returns the time until the next check by a present or future waiter, less a margin for delays."""

_POLL_INTERVAL = 0.005

_LOCK_TIMEOUT = "55P03"
_CANCELLED = "57014"


def lock_within(part: Part, timeout: float) -> bool:
    """Locks the part if it exists, or returns false if it stays busy for `timeout` seconds."""
    if part.try_lock():
        return True

    deadline = time.monotonic() + timeout
    while (remaining := deadline - time.monotonic()) > 0:
        seconds = min(remaining, _seconds_without_checks(part.query.db))
        if seconds <= 0:
            time.sleep(_POLL_INTERVAL)
        elif _queue(part, seconds):
            return True

        if part.try_lock():
            return True

    return False


def _seconds_without_checks(alias: str) -> float:
    if connections[alias].vendor != "postgresql":
        return 0

    started = time.monotonic()
    with connections[alias].cursor() as cursor:
        cursor.execute(_SECONDS_WITHOUT_CHECKS)
        (seconds,) = cursor.fetchone()

    # The wait begins with the fourth statement after this one.
    round_trip = time.monotonic() - started
    return float(seconds) - 4 * round_trip


def _queue(part: Part, seconds: float) -> bool:
    deadline = time.monotonic() + seconds

    try:
        with _statement_timeout(part.query.db, seconds):
            part.lock()
    except OperationalError as error:
        diagnostics = getattr(error.__cause__, "diag", None)
        code = diagnostics.sqlstate if diagnostics else None

        # A request to cancel the statement has the same code as its timeout.
        has_timed_out = code == _CANCELLED and time.monotonic() >= deadline
        if has_timed_out or code == _LOCK_TIMEOUT:
            return False
        raise
    return True


@contextmanager
def _statement_timeout(alias: str, seconds: float) -> Iterator[None]:
    """Limits a whole wait. `lock_timeout` would begin again with each of the row's holders."""
    set_timeout = "SELECT set_config('statement_timeout', %s, true)"

    # After an error, the savepoint restores the setting and keeps the earlier locks.
    with transaction.atomic(alias), connections[alias].cursor() as cursor:
        cursor.execute("SHOW statement_timeout")
        (usual,) = cursor.fetchone()

        cursor.execute(set_timeout, [f"{math.ceil(seconds * 1000)}ms"])
        yield
        cursor.execute(set_timeout, [usual])

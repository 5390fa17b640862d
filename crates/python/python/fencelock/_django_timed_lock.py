"""Waits for a row without getting another transaction aborted for a deadlock.

On PostgreSQL, a waiter looks for a deadlock once, after `deadlock_timeout`, and aborts itself if it
finds one. This wait leaves the row's queue around each of those checks, so none finds it in a
cycle, provided that all sessions have the same setting and this process does not stall. InnoDB
checks at once, so this wait only polls there.

The timeout ends a deadlock instead, after which the caller must release its locks.
"""

import math
import time
from collections.abc import Iterator
from contextlib import contextmanager

from django.db import OperationalError, connections, transaction
from django.db.models import Model

from ._django_inheritance import Part

_SECONDS_WITHOUT_CHECKS = """
SELECT extract(epoch FROM least(delay, (
    SELECT min(waitstart) + delay - clock_timestamp() FROM pg_catalog.pg_locks
    WHERE waitstart + delay + margin > clock_timestamp()
        AND pid IN (SELECT pid FROM pg_catalog.pg_locks WHERE relation = ANY (%s::regclass[]))
)) - margin)
FROM CAST(current_setting('deadlock_timeout') AS interval) AS delay,
    LATERAL (SELECT delay / 10 AS margin) AS margins
"""
"""Returns the time until the next check by a user of the given tables, less a margin for delays."""

_POLL_INTERVAL = 0.005

_LOCK_TIMEOUT = "55P03"
_CANCELLED = "57014"


def lock_within(part: Part, timeout: float, owners: set[type[Model]]) -> bool:
    """Locks the part if it exists, or returns false if it stays busy for `timeout` seconds.

    `owners` has the model of every table in which the block locks rows. Polling cannot tell a
    missing part from a busy one, but the caller's next attempt can.
    """
    if part.try_lock():
        return True

    alias = part.query.db
    can_queue = _can_see_waiters(alias)

    deadline = time.monotonic() + timeout
    while (remaining := deadline - time.monotonic()) > 0:
        seconds = min(remaining, _seconds_without_checks(alias, owners)) if can_queue else 0
        if seconds <= 0:
            time.sleep(_POLL_INTERVAL)
        elif _queue(part, seconds):
            return True

        if part.try_lock():
            return True

    return False


def error_code(error: OperationalError) -> object:
    """Returns the code as psycopg or a MySQL driver reports it."""
    diagnostics = getattr(error.__cause__, "diag", None)
    return diagnostics.sqlstate if diagnostics else error.args[0]


def _can_see_waiters(alias: str) -> bool:
    if connections[alias].vendor != "postgresql":
        return False

    with connections[alias].cursor() as cursor:
        cursor.execute(
            "SELECT has_table_privilege('pg_catalog.pg_locks', 'SELECT') "
            "AND has_function_privilege('pg_catalog.pg_lock_status()', 'EXECUTE')"
        )
        return bool(cursor.fetchone()[0])


def _seconds_without_checks(alias: str, owners: set[type[Model]]) -> float:
    tables = [connections[alias].ops.quote_name(owner._meta.db_table) for owner in owners]

    started = time.monotonic()
    with connections[alias].cursor() as cursor:
        cursor.execute(_SECONDS_WITHOUT_CHECKS, [tables])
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
        code = error_code(error)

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

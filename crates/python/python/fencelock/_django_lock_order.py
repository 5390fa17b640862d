"""Locks all parts of a block's inherited rows, and gives way to other transactions.

No fixed order of tables avoids deadlocks, because `save` locks a parent before its child, and
`select_for_update` does the opposite. If a part stays busy, the block therefore restarts its
transaction, and waits for that part while it holds no other. Busy parts might never be free at the
same time, so each attempt waits longer for the others.

A timed wait never reaches the front of a long queue, and leaving a part unlocked would lose
updates. The last resort is therefore to wait without a limit, as a `save` in the block would.
That can deadlock, and the block restarts if it is the victim.
"""

from __future__ import annotations

import math
import time

from django.db import OperationalError, connections
from django.db.models import Model

from ._django_inheritance import Part
from ._django_timed_lock import error_code, lock_within
from ._fencing import Restart

_FIRST_TIMEOUT = 0.01
"""How many seconds the first attempt waits for a part while it holds others."""

_TIMEOUT_STEP = 0.1
"""How many seconds a restart adds. It is small, because a deadlock lasts until the timeout."""

_TIMED_ATTEMPTS = 4
"""The least number of attempts before the last resort."""

_TIMED_SECONDS = 10
"""The least time before the last resort on PostgreSQL. On InnoDB, more polling would not help."""

_DEADLOCK = ("40P01", 1213)
"""The error codes of PostgreSQL and InnoDB."""


class Attempts:
    """A block's attempts to lock its rows."""

    def __init__(self, alias: str, owner_of_fence: type[Model]) -> None:
        self._alias = alias
        self._owner_of_fence = owner_of_fence

        self._first_timeout_at = math.inf
        self._timed_out: list[Part] = []
        self._deadlocked: list[Part] = []

    def lock(self, parts: list[Part]) -> None:
        """Locks the parts, which are sorted by row, or raises `Restart`."""
        if self._needs_last_resort():
            self._lock_without_timeout(parts)
        else:
            self._lock_with_timeout(parts)

    def _needs_last_resort(self) -> bool:
        connection = connections[self._alias]
        if not connection.features.has_select_for_update_skip_locked:
            return True
        if len(self._timed_out) < _TIMED_ATTEMPTS:
            return False

        waited = time.monotonic() - self._first_timeout_at
        return connection.vendor != "postgresql" or waited >= _TIMED_SECONDS

    def _lock_with_timeout(self, parts: list[Part]) -> None:
        timeout = _FIRST_TIMEOUT + _TIMEOUT_STEP * len(self._timed_out)
        owners = {part.owner for part in parts}
        holds_a_part = False

        for part in _in_order(parts, self._owner_of_fence, self._timed_out):
            # The first attempt begins with the locks and the order of a block on a plain model.
            is_plain = not self._timed_out and part.owner is self._owner_of_fence

            if is_plain or not holds_a_part:
                holds_a_part |= part.lock()
            elif not lock_within(part, timeout, owners):
                self._first_timeout_at = min(self._first_timeout_at, time.monotonic())
                self._timed_out.append(part)
                raise Restart

    def _lock_without_timeout(self, parts: list[Part]) -> None:
        for part in _in_order(parts, self._owner_of_fence, self._deadlocked):
            try:
                part.lock()
            except OperationalError as error:
                if error_code(error) not in _DEADLOCK:
                    raise
                self._deadlocked.append(part)
                raise Restart from error


def _in_order(parts: list[Part], leader: type[Model], failed: list[Part]) -> list[Part]:
    """Sorts the parts that have failed to the front, latest first, and then the leading table's."""
    if failed:  # Writers that take a table first in one row usually do so in the others too.
        leader = failed[-1].owner

    recency = {part: attempt for attempt, part in enumerate(failed, start=1)}
    return sorted(parts, key=lambda part: (-recency.get(part, 0), part.owner is not leader))

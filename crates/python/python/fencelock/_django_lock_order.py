"""Locks all parts of a block's inherited rows, and gives way to other transactions.

No fixed order of tables avoids deadlocks, because `save` locks a parent before its child, and
`select_for_update` does the opposite. If a part stays busy, the block therefore restarts its
transaction, and waits for that part while it holds no other. Busy parts may never be free together,
so each attempt waits longer for the others.
"""

from __future__ import annotations

import logging

from django.db import connections
from django.db.models import Model

from ._django_inheritance import Part
from ._django_timed_lock import lock_within
from ._fencing import Restart

_FIRST_TIMEOUT = 0.01
"""How many seconds the first attempt waits for a part while it holds others."""

_TIMEOUT_STEP = 0.1
"""What each restart adds. A writer that locks in the opposite order loses the whole timeout."""

_INNODB_ATTEMPTS = 6
"""`lock_within` only polls on InnoDB, so it never gets a part that always has a queue."""


class Attempts:
    """A block's attempts to lock its rows."""

    def __init__(self, alias: str, owner_of_fence: type[Model]) -> None:
        self._alias = alias
        self._owner_of_fence = owner_of_fence
        self._busy: list[Part] = []  # Each of these has ended an attempt.

    def lock(self, parts: list[Part]) -> None:
        """Locks the parts, which are sorted by row, or raises `Restart`, or gives up on InnoDB."""
        if self._must_give_up():
            logging.getLogger("fencelock").warning(
                "`fenced` could not lock every table of a %s, so a plain `save` in its block can "
                "undo another's change; save with `update_fields`",
                self._owner_of_fence.__name__,
            )
            return

        holds_a_part = False
        for part in self._in_order(parts):
            if not holds_a_part:
                holds_a_part = part.lock()
            elif not self._lock_further(part):
                self._busy.append(part)
                raise Restart

    def _in_order(self, parts: list[Part]) -> list[Part]:
        # Writers that take a table first in one row usually do so in the others too.
        leader = self._busy[-1].owner if self._busy else self._owner_of_fence
        by_table = sorted(parts, key=lambda part: part.owner is not leader)

        recency = {part: attempt for attempt, part in enumerate(self._busy, start=1)}
        return sorted(by_table, key=lambda part: -recency.get(part, 0))

    def _lock_further(self, part: Part) -> bool:
        if not self._busy and part.owner is self._owner_of_fence:
            part.lock()  # So far, these are the locks and the order of a block on a plain model.
            return True

        return lock_within(part, _FIRST_TIMEOUT + _TIMEOUT_STEP * len(self._busy))

    def _must_give_up(self) -> bool:
        connection = connections[self._alias]
        if connection.vendor == "postgresql":
            return False

        can_poll = connection.features.has_select_for_update_skip_locked
        return not can_poll or len(self._busy) >= _INNODB_ATTEMPTS

"""Locks a Django row that multi-table inheritance has spread over several tables.

`save` writes all of them, so it could undo a change to one that is not locked.

No fixed order of tables avoids deadlocks, because `save` locks a parent before its child, and
`select_for_update` does the opposite. A block therefore takes these steps, and restarts its
transaction after each attempt that fails:

1. It waits for one table, and takes the others only if they are free.
2. Busy tables may never be free together, so it queues for them in each of Django's orders, and
   gives way if it may have caused a deadlock.
3. It waits for the table that has the fence and then for the others, as a `save` in its body would.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import TypeVar

from django.db import OperationalError, connections
from django.db.models import Model, QuerySet, Subquery

from ._fencing import Restart

M = TypeVar("M", bound=Model)

Parts = Sequence[QuerySet[Model]]
"""A query for each table of a row, with parents before their children."""

_ROUNDS = 2
"""How often a block tries each table in step 1, and each order in step 2."""

_LOCK_FAILURES = ("55P03", "40P01", 1213)
"""The error codes of PostgreSQL's lock timeout and deadlock, and of InnoDB's deadlock."""


class Attempts:
    """A block's progress through the steps. Its rows share it, because a restart unlocks all."""

    def __init__(self, owner_of_fence: type[Model]) -> None:
        self._owner_of_fence = owner_of_fence
        self._failures = 0

    def lock(self, parts: Parts) -> None:
        """Locks the parts that exist, or raises `Restart`."""
        can_skip = connections[parts[0].db].features.has_select_for_update_skip_locked
        end_of_step_1 = _ROUNDS * len(parts) if can_skip else 0
        end_of_step_2 = end_of_step_1 + _ROUNDS * 2

        if self._failures < end_of_step_1:
            is_locked = _wait_for_one(parts, parts[self._failures % len(parts)])
        elif self._failures < end_of_step_2:
            is_locked = _queue_briefly(parts if self._failures % 2 else parts[::-1])
        else:
            for part in sorted(parts, key=lambda part: part.model is not self._owner_of_fence):
                _lock(part)
            return

        if not is_locked:
            self._failures += 1
            raise Restart


def owners_of(model: type[Model]) -> list[type[Model]]:
    """Returns the model of each table, with parents before their children."""
    return list(dict.fromkeys(field.model for field in model._meta.concrete_fields))


def parts_of_query(row: QuerySet[Model]) -> Parts:
    """Returns the parts to lock of a row that has not been loaded."""
    # A second parent has a key of its own. The subquery that finds it takes no lock.
    return [
        QuerySet(owner, using=row.db).filter(pk=Subquery(row.values(owner._meta.pk.attname)[:1]))
        for owner in _owners_at_risk(row.model, row.db)
    ]


def parts_of_instance(row: Model, alias: str) -> Parts:
    """Returns the parts to lock of a loaded row.

    These have no subquery, with which MariaDB would take its snapshot before it has the locks.
    """
    return [
        QuerySet(owner, using=alias).filter(pk=getattr(row, owner._meta.pk.attname))
        for owner in _owners_at_risk(type(row), alias)
    ]


def locking(rows: QuerySet[M], *, of: Sequence[str] = (), skip_locked: bool = False) -> QuerySet[M]:
    """Returns a query that locks the tables `of`, or all tables if the database cannot choose."""
    features = connections[rows.db].features
    locked: QuerySet[M] = rows.select_for_update(
        of=of if features.has_select_for_update_of else (),
        skip_locked=skip_locked,
        # PostgreSQL's plain FOR UPDATE blocks foreign-key checks, and so causes deadlocks.
        no_key=features.has_select_for_no_key_update,
    )
    return locked


def _owners_at_risk(model: type[Model], alias: str) -> list[type[Model]]:
    """Returns the models of the tables in which this transaction could undo another's change."""
    connection = connections[alias]
    if connection.vendor == "sqlite":  # The block has locked the whole database.
        return []

    owners = owners_of(model)
    if connection.vendor != "postgresql":
        return owners

    # The stricter levels refuse such a write, and a role can lock only tables that it can update.
    is_at_risk = (
        "current_setting('transaction_isolation') NOT IN ('repeatable read', 'serializable') "
        "AND has_any_column_privilege(%s, 'UPDATE')"
    )
    names = [connection.ops.quote_name(owner._meta.db_table) for owner in owners]
    with connection.cursor() as cursor:
        cursor.execute("SELECT " + ", ".join([is_at_risk] * len(names)), names)
        answers = cursor.fetchone()

    return [owner for owner, answer in zip(owners, answers, strict=True) if answer]


def _wait_for_one(parts: Parts, first: QuerySet[Model]) -> bool:
    _lock(first)
    return all(_lock(part, skip_locked=True) for part in parts if part is not first)


def _queue_briefly(parts: Parts) -> bool:
    first, *others = parts
    _lock(first)

    try:
        with _short_waits(first.db):
            for part in others:
                _lock(part)
    except OperationalError as error:
        if _code_of(error) not in _LOCK_FAILURES:
            raise
        return False
    return True


def _code_of(error: OperationalError) -> object:
    """Returns the code as psycopg or a MySQL driver reports it."""
    diagnostics = getattr(error.__cause__, "diag", None)
    return diagnostics.sqlstate if diagnostics else error.args[0]


@contextmanager
def _short_waits(alias: str) -> Iterator[None]:
    """Limits waits to a quarter of the time after which PostgreSQL can abort a waiter.

    InnoDB finds a deadlock at once, and aborts the transaction that has done less.
    """
    if connections[alias].vendor != "postgresql":
        yield
        return

    with connections[alias].cursor() as cursor:
        cursor.execute("SELECT current_setting('lock_timeout')")
        (usual,) = cursor.fetchone()
        cursor.execute(
            "SELECT set_config('lock_timeout', ceil(min(setting::int) / 4.0)::text, true) "
            "FROM pg_catalog.pg_settings "
            "WHERE name IN ('deadlock_timeout', 'lock_timeout') AND setting <> '0'"
        )

        yield  # After an error, the rollback restores the setting.

        cursor.execute("SELECT set_config('lock_timeout', %s, true)", [usual])


def _lock(part: QuerySet[Model], *, skip_locked: bool = False) -> bool:
    # Selecting no field leaves out the joins to the table's parents.
    return bool(locking(part, skip_locked=skip_locked).exists())

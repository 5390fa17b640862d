"""Finds the parts of a Django row that multi-table inheritance has spread over several tables.

`save` writes all of them, so it could undo a change to one that is not locked.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import TypeVar

from django.db import connections
from django.db.models import Model, QuerySet, Subquery

from ._fencing import Key

M = TypeVar("M", bound=Model)


@dataclass(frozen=True)
class Part:
    """What one table stores of a row."""

    key: Key
    owner: type[Model]
    """The model of the table."""
    query: QuerySet[Model] = field(compare=False)

    def lock(self) -> bool:
        """Waits for the part and locks it, or returns false if it is missing."""
        # Selecting no field leaves out the joins to the table's parents.
        return bool(locking(self.query).exists())

    def try_lock(self) -> bool:
        """Locks the part, or returns false if it is busy or missing."""
        return bool(locking(self.query, skip_locked=True).exists())


def owners_of(model: type[Model]) -> list[type[Model]]:
    """Returns the model of each table, with parents before their children."""
    return list(dict.fromkeys(column.model for column in model._meta.concrete_fields))


def parts_of_query(key: Key, row: QuerySet[Model]) -> list[Part]:
    """Returns the parts of a row that has not been loaded."""
    parts = []
    for owner in owners_of(row.model):
        # A second parent has a key of its own. The subquery that finds it takes no lock.
        pk = Subquery(row.values(owner._meta.pk.attname)[:1])
        parts.append(Part(key, owner, QuerySet(owner, using=row.db).filter(pk=pk)))
    return parts


def parts_of_instance(key: Key, row: Model, alias: str) -> list[Part]:
    """Returns the parts of a loaded row.

    These have no subquery, with which MariaDB would take its snapshot before it has the locks.
    """
    parts = []
    for owner in owners_of(type(row)):
        pk = getattr(row, owner._meta.pk.attname)
        parts.append(Part(key, owner, QuerySet(owner, using=alias).filter(pk=pk)))
    return parts


def at_risk(parts: list[Part], alias: str) -> list[Part]:
    """Returns the parts in which this transaction could undo another's change."""
    connection = connections[alias]
    if connection.vendor == "sqlite":  # The block has locked the whole database.
        return []
    if connection.vendor != "postgresql" or not parts:
        return parts

    # The stricter levels refuse such a write, and a role can lock only tables that it can update.
    condition = (
        "current_setting('transaction_isolation') NOT IN ('repeatable read', 'serializable') "
        "AND has_any_column_privilege(%s, 'UPDATE')"
    )
    owners = list({part.owner for part in parts})
    names = [connection.ops.quote_name(owner._meta.db_table) for owner in owners]
    with connection.cursor() as cursor:
        cursor.execute("SELECT " + ", ".join([condition] * len(names)), names)
        is_at_risk = dict(zip(owners, cursor.fetchone(), strict=True))

    return [part for part in parts if is_at_risk[part.owner]]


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

"""Locks a Django row that multi-table inheritance has spread over several tables.

`save` writes all of them, so it could undo a change to one that is not locked.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, TypeVar

from django.db import connections
from django.db.models import Model, QuerySet

from ._fencing import Restart

M = TypeVar("M", bound=Model)

_ATTEMPTS_PER_TABLE = 3
"""Tables with separate writers may never be free together, so a block must finally queue."""


class InheritedRow:
    """One block's attempts to lock every table of a row.

    No fixed order of tables avoids deadlocks, because Django's `save` locks a parent before its
    child, and `select_for_update` does the opposite. An attempt therefore waits for only one table,
    and restarts the transaction unless the others are free. The next waits for the next table.

    After the last attempt, the methods do nothing. The block's ordinary statements then wait for
    the table that has the fence, and keep it while they wait for the others.
    """

    def __init__(self, whole: QuerySet[Model], parts: Sequence[QuerySet[Model, Any]]) -> None:
        """Takes a query for the whole row, and one for each table that locks only that table."""
        can_skip = connections[whole.db].features.has_select_for_update_skip_locked

        self.model = whole.model
        self._whole = whole
        self._attempts = list(parts) * _ATTEMPTS_PER_TABLE if can_skip else []

    @classmethod
    def from_query(cls, whole: QuerySet[Model]) -> InheritedRow:
        """Describes a row that has not been loaded. This needs `FOR UPDATE OF`."""
        return cls(whole, [locking(whole, of=[table]) for table in tables_of(whole.model)])

    @classmethod
    def from_instance(cls, row: Model, alias: str) -> InheritedRow:
        """Describes a loaded row, which has the key of each of its tables."""
        # Selecting only the key leaves out the joins to a table's parents.
        parts = [locking(_query(owner, row, alias)).values("pk") for owner in _owners(type(row))]
        return cls(_query(type(row), row, alias), parts)

    def lock(self) -> None:
        """Waits for one table, and then locks the others or raises `Restart`."""
        if self._attempts and list(self._attempts[0].all()):
            self.lock_without_waiting()

    def lock_without_waiting(self) -> None:
        """Locks every table, or raises `Restart`."""
        if self._attempts and not list(locking(self._whole, skip_locked=True)):
            del self._attempts[0]
            raise Restart


def tables_of(model: type[Model]) -> list[str]:
    """Returns the tables that store a row, as `select_for_update` names them."""
    paths = [model._meta.get_path_to_parent(owner) for owner in _owners(model)]
    return ["__".join(step.join_field.name for step in path) or "self" for path in paths]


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


def lock_and_reload(row: Model, alias: str) -> None:
    """Locks all tables of an instance, and gives its fields their current values."""
    current = locking(_query(type(row), row, alias)).get()

    # A field's descriptor could refuse an assignment.
    for field in row._meta.concrete_fields:
        vars(row)[field.attname] = vars(current)[field.attname]


def _owners(model: type[Model]) -> list[type[Model]]:
    """Returns the model of each table, with parents before their children."""
    return list(dict.fromkeys(field.model for field in model._meta.concrete_fields))


def _query(model: type[Model], row: Model, alias: str) -> QuerySet[Model]:
    """Selects an instance's row through its own model or one of its parents."""
    key = getattr(row, model._meta.pk.attname)
    query: QuerySet[Model] = QuerySet(model, using=alias).filter(pk=key).order_by()
    return query

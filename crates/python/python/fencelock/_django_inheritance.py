"""Locks a Django row that multi-table inheritance has spread over several tables.

`save` writes all of them, so it could undo a change to one that is not locked.
"""

from __future__ import annotations

import itertools

from django.db import transaction
from django.db.models import Model, QuerySet


def tables_of(model: type[Model]) -> list[str]:
    """Returns the tables that store a row, as `select_for_update` names them."""
    owners = dict.fromkeys(field.model for field in model._meta.concrete_fields)
    paths = [model._meta.get_path_to_parent(owner) for owner in owners]
    return ["__".join(step.join_field.name for step in path) or "self" for path in paths]


def lock_every_table(row: QuerySet[Model]) -> bool:
    """Locks a row on PostgreSQL, and returns whether the query matches one.

    No fixed order of tables avoids deadlocks, because Django's `save` locks a parent before its
    child, and `select_for_update` does the opposite. This therefore waits for only one table at a
    time, and releases it again unless all the others are free.
    """
    tables = itertools.cycle(tables_of(row.model))

    while True:
        with transaction.atomic(row.db):  # Rolling a savepoint back releases its locks.
            if not list(row.select_for_update(of=[next(tables)], no_key=True)):
                return False
            if list(row.select_for_update(skip_locked=True, no_key=True)):
                return True
            transaction.set_rollback(True, row.db)


def lock_and_reload(row: Model, alias: str, *, no_key: bool) -> None:
    """Locks all tables of an instance, and gives its fields their current values."""
    locking = QuerySet(type(row), using=alias).order_by().select_for_update(no_key=no_key)
    current = locking.get(pk=row.pk)

    # A field's descriptor could refuse an assignment.
    for field in row._meta.concrete_fields:
        vars(row)[field.attname] = vars(current)[field.attname]

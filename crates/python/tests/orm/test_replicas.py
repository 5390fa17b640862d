"""Reads that are routed to a replica. A separate database stands in for one that lags."""

from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest
import sqlalchemy as sa
from django.test import override_settings
from sqlalchemy.orm import Session

from fencelock import Guard

from .database import Database
from .holders import holder
from .marks import using
from .orms import Django, Orm


class Router:
    def db_for_read(self, model: type, **hints: object) -> str:
        return "replica"

    def db_for_write(self, model: type, **hints: object) -> str:
        return "default"


@pytest.fixture
def replica(tmp_path: Path) -> Iterator[Database]:
    database = Database(f"sqlite:///{tmp_path}/replica.db")
    database.create_tables()
    database.reset()
    yield database
    database.engine.dispose()


def route(orm: Orm, replica: Database, is_for_replica: Callable[[str], bool]) -> None:
    class RoutingSession(Session):
        def get_bind(self, mapper: object = None, clause: object = None) -> sa.Engine:
            return replica.engine if is_for_replica(str(clause)) else orm.engine

    orm.session = RoutingSession(expire_on_commit=False)


def assert_only_unfenced_updates_are_lost(orm: Orm, db: Database) -> None:
    for model in [orm.models.Account, orm.models.Deferred] * 2:
        with holder() as held, orm.fenced(held, model, 1) as account:
            orm.debit(account)
    assert db.balance() == 96

    orm.debit(orm.read())
    orm.commit()
    assert db.balance() == 99


@using("django")
def test_router_is_bypassed(orm: Orm, db: Database, replica: Database) -> None:
    with closing(Django(replica.url, "replica")), override_settings(DATABASE_ROUTERS=[Router()]):
        assert_only_unfenced_updates_are_lost(orm, db)


@using("sqlalchemy")
def test_session_that_locks_on_the_primary_works(orm: Orm, db: Database, replica: Database) -> None:
    route(orm, replica, lambda sql: sql.startswith("SELECT") and "FOR UPDATE" not in sql)

    assert_only_unfenced_updates_are_lost(orm, db)


@using("sqlalchemy")
def test_session_that_locks_on_a_replica_is_refused(
    orm: Orm, db: Database, held: Guard, replica: Database
) -> None:
    route(orm, replica, lambda sql: sql.startswith("SELECT"))

    with pytest.raises(RuntimeError, match="on the primary"):
        orm.withdraw(held)
    assert db.fence() == 0


@using("django")
def test_save_that_the_router_sends_elsewhere_is_refused(
    orm: Orm, db: Database, held: Guard, replica: Database
) -> None:
    with closing(Django(replica.url, "other")), override_settings(DATABASE_ROUTERS=[Router()]):
        with orm.fenced(held, orm.models.Account, 1, using="other") as account:
            with pytest.raises(RuntimeError, match="using='other'"):
                orm.debit(account)
            account.save(using="other")

    assert (db.balance(), replica.balance()) == (100, 99)

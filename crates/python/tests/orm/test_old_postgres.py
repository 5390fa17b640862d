"""Blocks on PostgreSQL 9.6, whose catalogue has no partitions. Only SQLAlchemy supports it."""

import os
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from fencelock import Guard
from servers import postgres_server

from .database import Database
from .holders import crossing, refused
from .orms import ORMS, Orm
from .sqlalchemy_models import Account

pytestmark = pytest.mark.needs_old_postgres


@pytest.fixture
def db() -> Iterator[Database]:
    """Replaces the shared database, whose other tables need a newer server."""
    with postgres_server(programs=Path(os.environ["TEST_OLD_POSTGRES"])) as url:
        database = Database(url.replace("postgres://", "postgresql+psycopg://"))
        assert database.run("SHOW server_version")[0].startswith("9.6.")

        Account.__table__.create(database.engine)
        database.run("INSERT INTO account VALUES (1, 100, 0)")
        yield database
        database.engine.dispose()


@pytest.fixture(params=["sqlalchemy", "asyncio"])
def orm(request: pytest.FixtureRequest, db: Database) -> Iterator[Orm]:
    with closing(ORMS[request.param](db.url)) as connected:
        yield connected


def test_block_commits_with_its_fence(orm: Orm, db: Database, held: Guard) -> None:
    orm.withdraw(held)

    assert db.balance() == 99
    assert db.fence() == held.fencing_token


def test_older_holder_is_refused(orm: Orm, db: Database) -> None:
    with crossing() as (older, newer):
        orm.withdraw(older)
        orm.withdraw(newer)

        with refused():
            orm.withdraw(older)

    assert db.balance() == 98

"""Fixtures that provide each database and ORM. The tests of one process share the servers."""

from collections.abc import Iterator
from contextlib import closing

import psycopg
import pytest

from fencelock import Guard
from servers import mariadb_server
from support import LIMIT

from .database import Database
from .holders import holder
from .marks import MARIADB, POSTGRES
from .orms import ORMS, Orm


def prepared(url: str) -> Iterator[Database]:
    database = Database(url)
    database.create_tables()
    yield database
    database.engine.dispose()


@pytest.fixture(scope="session")
def sqlite(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Database]:
    yield from prepared(f"sqlite:///{tmp_path_factory.mktemp('orm')}/orm.db?timeout={LIMIT}")


@pytest.fixture(scope="session")
def postgres(postgres_url: str) -> Iterator[Database]:
    with psycopg.connect(postgres_url, autocommit=True) as connection:
        connection.execute("CREATE DATABASE orm")
    yield from prepared(postgres_url.replace("postgres:///postgres", "postgresql+psycopg:///orm"))


@pytest.fixture(scope="session")
def mariadb() -> Iterator[Database]:
    with mariadb_server() as socket:
        yield from prepared(f"mysql+pymysql:///test?user=root&unix_socket={socket}")


@pytest.fixture(params=["sqlite", POSTGRES, MARIADB])
def db(request: pytest.FixtureRequest) -> Database:
    database = request.getfixturevalue(request.param)
    database.reset()
    return database


@pytest.fixture(params=ORMS)
def orm(request: pytest.FixtureRequest, db: Database) -> Iterator[Orm]:
    with closing(ORMS[request.param](db.url)) as connected:
        yield connected


@pytest.fixture
def held() -> Iterator[Guard]:
    with holder() as guard:
        yield guard

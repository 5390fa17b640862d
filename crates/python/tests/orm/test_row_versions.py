"""On PostgreSQL, a block updates its row once, whether or not its body writes it."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from sqlalchemy.orm import Session

from fencelock import Guard
from fencelock.sqlalchemy import fenced
from support import eventually

from .database import Database
from .marks import POSTGRES, on, using
from .orms import Orm

pytestmark = on(POSTGRES)

COUNT_UPDATES = "CREATE TRIGGER count AFTER UPDATE ON {} FOR EACH ROW EXECUTE FUNCTION side.count()"
VIEW = "CREATE VIEW side.account AS TABLE public.account"


@pytest.fixture(autouse=True)
def counter(db: Database) -> Iterator[None]:
    """Records the committed updates of accounts that keep their fence, in the schema `side`."""
    db.run(f"""
        CREATE ROLE clerk;
        CREATE SCHEMA side;
        CREATE TABLE side.updates (id int);
        CREATE FUNCTION side.count() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER AS $$
        BEGIN
            INSERT INTO side.updates SELECT new.id WHERE new.fence = old.fence;
            RETURN NULL;
        END $$;
        {COUNT_UPDATES.format("account")}
    """)
    yield
    db.run("DROP SCHEMA side CASCADE; DROP OWNED BY clerk; DROP ROLE clerk")


def updates(db: Database) -> list[int]:
    return db.run("SELECT id FROM side.updates ORDER BY id")


@pytest.mark.parametrize(
    "body",
    [
        "SELECT 1",
        "UPDATE account SET balance = 5 WHERE id = 1",
        "UPDATE account SET balance = balance WHERE id = 1",
        "SAVEPOINT s; UPDATE account SET balance = 5 WHERE id = 1; RELEASE s",
        "SAVEPOINT s; UPDATE account SET balance = 5 WHERE id = 1; ROLLBACK TO s",
    ],
    ids=["read", "write", "same-value", "savepoint", "undone"],
)
@using("django", "sqlalchemy")
def test_each_row_is_updated_once(orm: Orm, db: Database, held: Guard, body: str) -> None:
    with orm.fenced_all(held, orm.models.Account, [1, 2]):
        orm.execute(body)

    assert updates(db) == [1, 2]


@using("django", "sqlalchemy")
def test_update_that_the_block_waited_for_is_not_taken_for_its_own(
    orm: Orm, db: Database, held: Guard
) -> None:
    def read() -> None:
        with orm.another() as own, own.fenced(held, own.models.Account, 1):
            pass

    with ThreadPoolExecutor(1) as pool, orm.fenced(held, orm.models.Account, 1) as account:
        waiter = pool.submit(read)
        eventually(db.has_waiter)
        orm.debit(account)

    waiter.result()
    assert updates(db) == [1, 1]


@using("django", "sqlalchemy")
def test_row_of_a_partitioned_table_is_updated_once(orm: Orm, db: Database, held: Guard) -> None:
    orm.execute(f"""
        CREATE TABLE side.account (LIKE public.account) PARTITION BY RANGE (id);
        CREATE TABLE side.part PARTITION OF side.account DEFAULT;
        INSERT INTO side.account TABLE public.account;
        {COUNT_UPDATES.format("side.account")};
        SET search_path = side
    """)
    orm.commit()

    with orm.fenced_all(held, orm.models.Account, [1, 2]) as (account, _):
        orm.debit(account)

    assert updates(db) == [1, 2]


@pytest.mark.parametrize(
    "set_up",
    [
        f"{VIEW}; SET search_path = side",
        "GRANT SELECT (id, balance, fence), UPDATE ON account TO clerk; SET ROLE clerk",
        "CREATE RULE r AS ON UPDATE TO account WHERE false DO INSTEAD DELETE FROM side.updates",
    ],
    ids=["view", "grant-on-columns", "rule"],
)
@using("django", "sqlalchemy")
def test_row_without_a_usable_version_is_updated_too(
    orm: Orm, db: Database, held: Guard, set_up: str
) -> None:
    orm.execute(set_up)
    orm.commit()

    with orm.fenced(held, orm.models.Account, 1):
        assert not db.is_unlocked()

    assert updates(db) == [1]


@using("sqlalchemy")
def test_view_in_a_translated_schema_is_recognised(orm: Orm, db: Database, held: Guard) -> None:
    db.run(VIEW)
    tenant = orm.engine.execution_options(schema_translate_map={None: "side"})

    with Session(tenant) as session, fenced(held, session, orm.models.Account, 1):
        pass

    assert updates(db) == [1]

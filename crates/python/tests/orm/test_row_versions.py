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

COUNT_UPDATES = (
    "CREATE CONSTRAINT TRIGGER count AFTER UPDATE ON {} INITIALLY DEFERRED "
    "FOR EACH ROW EXECUTE FUNCTION side.count()"
)
PARTITIONED = """
    CREATE TABLE side.account (LIKE public.account) PARTITION BY RANGE (id);
    CREATE TABLE side.part PARTITION OF side.account DEFAULT;
    INSERT INTO side.account TABLE public.account
"""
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
    db.run(PARTITIONED)
    db.run(COUNT_UPDATES.format("side.account"))
    orm.execute("SET search_path = side")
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


def add_trigger(db: Database, event: str, action: str) -> None:
    db.run(f"""
        CREATE FUNCTION side.act() RETURNS trigger LANGUAGE plpgsql AS $$
        BEGIN {action}; RETURN new; END $$;
        CREATE TRIGGER act {event} EXECUTE FUNCTION side.act()
    """)


@using("django", "sqlalchemy")
def test_reading_block_sees_what_a_trigger_stores(orm: Orm, db: Database, held: Guard) -> None:
    add_trigger(db, "BEFORE UPDATE ON account FOR EACH ROW", "new.balance = old.balance + 1")

    with orm.fenced(held, orm.models.Account, 1) as account:
        seen = account.balance

    assert seen == db.balance()


CLOSE_BOOKS = "INSERT INTO side.updates VALUES (0)"
ARE_BOOKS_OPEN = "NOT EXISTS (SELECT 1 FROM side.updates WHERE id = 0)"


@using("django", "sqlalchemy")
@pytest.mark.parametrize(
    "event",
    [
        "AFTER UPDATE ON side.account",
        "BEFORE UPDATE OF fence ON side.account",
        "BEFORE UPDATE ON side.part",
    ],
    ids=["after", "column", "partition"],
)
def test_body_can_make_a_trigger_reject_further_updates(
    orm: Orm, db: Database, held: Guard, event: str
) -> None:
    db.run(PARTITIONED)
    add_trigger(db, f"{event} FOR EACH ROW", f"ASSERT {ARE_BOOKS_OPEN}")
    orm.execute("SET search_path = side")
    orm.commit()

    with orm.fenced(held, orm.models.Account, 1):
        orm.execute(CLOSE_BOOKS)

    assert updates(db) == [0]


@using("sqlalchemy")
def test_body_can_make_a_trigger_reject_an_automatic_column(
    orm: Orm, db: Database, held: Guard
) -> None:
    db.run("INSERT INTO page (id, kind, version, fence) VALUES (1, 'page', 1, 0)")
    add_trigger(db, "BEFORE UPDATE OF edited ON page FOR EACH ROW", f"ASSERT {ARE_BOOKS_OPEN}")

    with orm.fenced(held, orm.models.Page, 1):
        orm.execute(CLOSE_BOOKS)

    assert updates(db) == [0]


@using("django", "sqlalchemy")
def test_body_can_make_a_policy_reject_further_updates(orm: Orm, db: Database, held: Guard) -> None:
    db.run(f"""
        CREATE TABLE side.account AS TABLE public.account;
        ALTER TABLE side.account ENABLE ROW LEVEL SECURITY;
        CREATE POLICY books ON side.account USING (true) WITH CHECK ({ARE_BOOKS_OPEN});
        GRANT USAGE ON SCHEMA side TO clerk;
        GRANT ALL ON side.account, side.updates TO clerk
    """)
    orm.execute("SET search_path = side; SET ROLE clerk")
    orm.commit()

    with orm.fenced(held, orm.models.Account, 1):
        orm.execute(CLOSE_BOOKS)

    assert updates(db) == [0]


@using("django", "sqlalchemy")
def test_body_can_make_a_check_reject_further_updates(orm: Orm, db: Database, held: Guard) -> None:
    db.run(f"""
        CREATE FUNCTION side.is_open() RETURNS boolean LANGUAGE sql AS 'SELECT {ARE_BOOKS_OPEN}';
        ALTER TABLE account ADD CHECK (side.is_open())
    """)

    with orm.fenced(held, orm.models.Account, 1):
        orm.execute(CLOSE_BOOKS)

    assert updates(db) == [0, 1]


@using("django", "sqlalchemy")
def test_reading_block_runs_a_statement_trigger_once(orm: Orm, db: Database, held: Guard) -> None:
    add_trigger(db, "AFTER UPDATE ON account", "INSERT INTO side.updates VALUES (0)")
    orm.withdraw(held)
    db.run("DELETE FROM side.updates")

    with orm.fenced(held, orm.models.Account, 1):
        pass

    assert updates(db).count(0) == 1


@using("django", "sqlalchemy")
@pytest.mark.parametrize("event", ["INSERT", "UPDATE OF balance"])
def test_trigger_that_ignores_the_fence_costs_no_update(
    orm: Orm, db: Database, held: Guard, event: str
) -> None:
    add_trigger(db, f"BEFORE {event} ON account FOR EACH ROW", "NULL")

    orm.withdraw(held)

    assert updates(db) == [1]


@using("django", "sqlalchemy")
def test_disabled_trigger_costs_no_update(orm: Orm, db: Database, held: Guard) -> None:
    add_trigger(db, "BEFORE UPDATE ON account FOR EACH ROW", "NULL")
    db.run("ALTER TABLE account DISABLE TRIGGER act")

    orm.withdraw(held)

    assert updates(db) == [1]


@using("sqlalchemy")
def test_reading_block_sees_the_version_that_it_leaves(orm: Orm, db: Database, held: Guard) -> None:
    db.run("INSERT INTO card VALUES (1, 1, 'Gold', 100, 0)")

    with orm.fenced(held, orm.models.VersionedCard, 1) as card:
        seen = card.xmin

    assert db.run("SELECT xmin FROM card") == [seen]

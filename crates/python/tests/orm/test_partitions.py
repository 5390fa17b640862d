"""PostgreSQL tables whose rows are in partitions, in inheriting tables or on another server."""

from collections.abc import Iterator

import pytest

from fencelock import Guard

from .database import Database
from .marks import POSTGRES, on, using
from .orms import Orm

pytestmark = [on(POSTGRES), using("django", "sqlalchemy")]

PLAIN = "CREATE TABLE account (LIKE public.account)"
PARTITIONED = f"{PLAIN} PARTITION BY RANGE (id)"
CHILD = "CREATE TABLE child () INHERITS (account)"
MIDDLE = "CREATE TABLE middle PARTITION OF account DEFAULT PARTITION BY RANGE (id)"
REMOTE = "SERVER shard OPTIONS (table_name 'remote')"

FOREIGN_LAYOUTS = {
    "table": [f"CREATE FOREIGN TABLE account (id int, balance int, fence bigint) {REMOTE}"],
    "partition": [
        PARTITIONED,
        "CREATE TABLE near PARTITION OF account FOR VALUES FROM (100) TO (200)",
        f"CREATE FOREIGN TABLE far PARTITION OF account DEFAULT {REMOTE}",
    ],
    "sub-partition": [
        PARTITIONED,
        MIDDLE,
        f"CREATE FOREIGN TABLE far PARTITION OF middle DEFAULT {REMOTE}",
    ],
    "child": [PLAIN, f"CREATE FOREIGN TABLE far () INHERITS (account) {REMOTE}"],
    "grandchild": [PLAIN, CHILD, f"CREATE FOREIGN TABLE far () INHERITS (child) {REMOTE}"],
}

PLAIN_LAYOUTS = {
    "table": [PLAIN],
    "partitions": [PARTITIONED, "CREATE TABLE part PARTITION OF account DEFAULT"],
    "is-partition": [
        "CREATE TABLE parent (LIKE public.account) PARTITION BY RANGE (id)",
        "CREATE TABLE account PARTITION OF parent DEFAULT",
    ],
    "is-child": [
        "CREATE TABLE parent (LIKE public.account)",
        "CREATE TABLE account () INHERITS (parent)",
    ],
    "dropped-child": [PLAIN, CHILD, "DROP TABLE child"],
}

NESTED_LAYOUTS = {
    "sub-partition": [PARTITIONED, MIDDLE, "CREATE TABLE part PARTITION OF middle DEFAULT"],
    "child": [PLAIN, CHILD],
}


@pytest.fixture(autouse=True)
def schema(orm: Orm, db: Database) -> Iterator[None]:
    db.run("CREATE SCHEMA side")
    orm.execute("SET search_path = side")
    orm.commit()
    yield
    db.run("DROP SCHEMA side CASCADE")


def create(db: Database, *statements: str) -> None:
    db.run("; ".join(["SET LOCAL search_path = side", *statements]))


def create_remote_table(db: Database) -> None:
    """Makes the server its own shard, with a table whose two partitions repeat each `ctid`."""
    address = db.engine.url.query
    host, port = address["host"], address.get("port", 5432)
    create(
        db,
        "CREATE EXTENSION postgres_fdw",
        "CREATE SERVER shard FOREIGN DATA WRAPPER postgres_fdw "
        f"OPTIONS (host '{host}', port '{port}', dbname 'orm')",
        "CREATE USER MAPPING FOR locks SERVER shard OPTIONS (user 'locks')",
        "CREATE TABLE remote (LIKE public.account) PARTITION BY RANGE (id)",
        "CREATE TABLE low PARTITION OF remote FOR VALUES FROM (1) TO (2)",
        "CREATE TABLE high PARTITION OF remote DEFAULT",
        "INSERT INTO remote SELECT generate_series(1, 50), 100, 0",
    )


def opens_with_update(orm: Orm, db: Database, held: Guard) -> bool:
    """Returns whether a block updates its row before its body runs."""
    with orm.fenced(held, orm.models.Account, 1):
        pass
    (before,) = db.run("SELECT ctid::text FROM side.account WHERE id = 1")

    with orm.fenced(held, orm.models.Account, 1):
        # Every update moves the row, so this matches only if there has been none.
        orm.execute(f"UPDATE account SET balance = 0 WHERE ctid = '{before}'")

    return db.run("SELECT balance FROM side.account WHERE id = 1") != [0]


@pytest.mark.parametrize("layout", FOREIGN_LAYOUTS)
def test_block_on_a_foreign_row_changes_no_other(
    orm: Orm, db: Database, held: Guard, layout: str
) -> None:
    create_remote_table(db)
    create(db, *FOREIGN_LAYOUTS[layout])

    with orm.fenced(held, orm.models.Account, 1):
        pass
    orm.withdraw(held)

    assert db.run("SELECT id FROM side.remote WHERE fence <> 0") == [1]
    assert db.run("SELECT id FROM side.remote WHERE balance <> 100") == [1]


@pytest.mark.parametrize("layout", PLAIN_LAYOUTS)
def test_plain_table_gets_no_opening_update(
    orm: Orm, db: Database, held: Guard, layout: str
) -> None:
    create(db, *PLAIN_LAYOUTS[layout], "INSERT INTO account TABLE public.account")

    assert not opens_with_update(orm, db, held)


@pytest.mark.parametrize("layout", NESTED_LAYOUTS)
def test_table_with_other_children_gets_the_opening_update(
    orm: Orm, db: Database, held: Guard, layout: str
) -> None:
    create(db, *NESTED_LAYOUTS[layout], "INSERT INTO account TABLE public.account")

    assert opens_with_update(orm, db, held)

"""Which tables of an inherited row a block locks, and what it reads from them."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from fencelock import Guard
from support import eventually

from .database import Database
from .inherited import TABLES, locked_tables
from .marks import MARIADB, POSTGRES, on, using
from .orms import OPERATIONAL_ERRORS, Orm

pytestmark = pytest.mark.usefixtures("patron")


@on(POSTGRES, MARIADB)
@pytest.mark.parametrize(("model", "depth"), [("Customer", 2), ("Member", 3), ("Patron", 4)])
def test_block_locks_exactly_the_tables_of_its_model(
    orm: Orm, db: Database, held: Guard, model: str, depth: int
) -> None:
    with orm.fenced(held, getattr(orm.models, model), 1):
        assert locked_tables(db) == TABLES[:depth]


@on(POSTGRES, MARIADB)
@using("django")
def test_proxy_locks_the_tables_of_its_model(orm: Orm, db: Database, held: Guard) -> None:
    with orm.fenced(held, orm.models.CustomerProxy, 1):
        assert locked_tables(db) == ["person", "customer"]


@on(POSTGRES, MARIADB)
@using("django")
def test_subclass_that_the_manager_returns_is_locked(orm: Orm, db: Database, held: Guard) -> None:
    with orm.fenced(held, orm.models.AnyAccount, 1) as account:
        assert isinstance(account, orm.models.Savings)
        assert not db.is_unlocked("savings WHERE account_ptr_id = 1")


def test_polymorphic_model_can_be_fenced(orm: Orm, db: Database, held: Guard) -> None:
    with orm.fenced(held, orm.models.AnyAccount, 1) as account:
        orm.debit(account)

    assert db.balance() == 99


@on(POSTGRES)
@using("sqlalchemy")
def test_model_that_is_loaded_from_a_subquery_can_be_fenced(
    orm: Orm, db: Database, held: Guard
) -> None:
    orm.withdraw(held)

    with orm.fenced(held, orm.models.AccountInSubquery, 1) as account:
        orm.debit(account)

    assert db.balance() == 98


@on(POSTGRES)
@pytest.mark.parametrize(("table", "column"), [("person", "password"), ("member", "points")])
def test_change_to_another_table_during_the_block_survives(
    orm: Orm, db: Database, held: Guard, table: str, column: str
) -> None:
    with ThreadPoolExecutor(1) as pool, orm.fenced(held, orm.models.Patron, 1) as patron:
        change = pool.submit(db.run, f"UPDATE {table} SET {column} = 7")
        eventually(lambda: change.done() or db.has_waiter())
        orm.debit(patron)

    assert db.run(f"SELECT {column} FROM {table}") == [7]
    assert db.run("SELECT balance FROM customer") == [99]


@on(POSTGRES)
def test_block_reads_the_change_that_it_waited_for(orm: Orm, db: Database, held: Guard) -> None:
    def withdraw() -> None:
        with orm.another() as own, own.fenced(held, own.models.Customer, 1) as customer:
            own.debit(customer)

    with ThreadPoolExecutor(1) as pool, db.engine.begin() as connection:
        connection.exec_driver_sql("UPDATE person SET password = 7")
        block = pool.submit(withdraw)
        eventually(lambda: block.done() or db.has_waiter())

    block.result()
    assert db.run("SELECT password FROM person") == [7]


@on(POSTGRES, MARIADB)
@using("django")
def test_table_that_a_row_gains_during_the_wait_is_locked(
    orm: Orm, db: Database, held: Guard
) -> None:
    def inspect() -> list[str]:
        with orm.another() as own, own.fenced(held, own.models.AnyCustomer, 1):
            return locked_tables(db)

    db.run("DELETE FROM patron")

    with ThreadPoolExecutor(1) as pool, db.engine.begin() as writer:
        writer.exec_driver_sql("UPDATE member SET points = 1000")
        block = pool.submit(inspect)
        eventually(db.has_waiter)

        writer.exec_driver_sql("INSERT INTO patron VALUES (1)")

    assert block.result() == TABLES


@on(POSTGRES, MARIADB)
@using("django")
def test_subclass_is_built_from_the_values_that_the_block_waited_for(
    orm: Orm, db: Database, held: Guard
) -> None:
    def read() -> object:
        with orm.another() as own, own.fenced(held, own.models.AnyCustomer, 1) as member:
            return member

    with ThreadPoolExecutor(1) as pool, db.engine.begin() as connection:
        connection.exec_driver_sql("UPDATE member SET points = 1000")
        block = pool.submit(read)
        eventually(lambda: block.done() or db.has_waiter())

    member = block.result()
    assert member.points == 1000
    # A model that keeps a reference to a mutable value needs the field to keep that object.
    assert member.points is member.loaded_points


@on(POSTGRES)
@using("django")
def test_parent_can_have_a_schema_in_its_name(orm: Orm, db: Database, held: Guard) -> None:
    with orm.fenced(held, orm.models.QualifiedSavings, 1) as savings:
        orm.debit(savings)

    assert db.balance() == 99


@pytest.fixture
def clerk(db: Database) -> Iterator[None]:
    db.run("CREATE ROLE clerk; GRANT ALL ON ALL TABLES IN SCHEMA public TO clerk")
    yield
    db.run("DROP OWNED BY clerk; DROP ROLE clerk; ALTER TABLE person DISABLE ROW LEVEL SECURITY")


@on(POSTGRES)
@using("django")
@pytest.mark.usefixtures("clerk")
@pytest.mark.parametrize(
    "restriction",
    ["REVOKE UPDATE ON person FROM clerk", "ALTER TABLE person ENABLE ROW LEVEL SECURITY"],
    ids=["grant", "policy"],
)
def test_parent_that_the_role_cannot_update_is_left_unlocked(
    orm: Orm, db: Database, held: Guard, restriction: str
) -> None:
    db.run("CREATE POLICY reading ON person FOR SELECT TO clerk USING (true)")
    db.run(restriction)
    orm.execute("SET ROLE clerk")

    with orm.fenced(held, orm.models.Patron, 1):
        assert locked_tables(db) == TABLES[1:]


@on(POSTGRES)
@using("django")
@pytest.mark.usefixtures("clerk")
def test_role_that_cannot_see_waiters_can_wait(
    orm: Orm, db: Database, held: Guard, request: pytest.FixtureRequest
) -> None:
    def inspect() -> list[str]:
        with orm.another() as own:
            own.execute("SET ROLE clerk")
            with own.fenced(held, own.models.Patron, 1):
                return locked_tables(db)

    db.run("REVOKE SELECT ON pg_locks FROM PUBLIC")
    request.addfinalizer(lambda: db.run("GRANT SELECT ON pg_locks TO PUBLIC"))

    with ThreadPoolExecutor(1) as pool, db.engine.begin() as writer:
        writer.exec_driver_sql("SELECT 1 FROM person FOR UPDATE")
        block = pool.submit(inspect)
        eventually(lambda: block.done() or db.has_waiter())

    assert block.result() == TABLES


@on(POSTGRES)
@using("django")
@pytest.mark.parametrize("level", ["repeatable read", "serializable"])
def test_stricter_level_protects_a_parent_without_a_lock(
    orm: Orm, db: Database, held: Guard, level: str
) -> None:
    orm.execute(f"SET default_transaction_isolation = '{level}'")

    with (
        pytest.raises(OPERATIONAL_ERRORS, match="could not serialize"),
        orm.fenced(held, orm.models.Customer, 1) as customer,
    ):
        assert locked_tables(db) == ["customer"]
        db.run("UPDATE person SET password = 7")
        orm.debit(customer)

    assert db.run("SELECT password FROM person") == [7]


@on(POSTGRES, MARIADB)
@using("django")
def test_second_parent_with_its_own_key_is_locked(orm: Orm, db: Database, held: Guard) -> None:
    db.run("INSERT INTO address VALUES (8), (9)")
    db.run("INSERT INTO resident VALUES (1, 9)")

    with orm.fenced(held, orm.models.Resident, 1):
        assert locked_tables(db) == ["person", "customer"]
        assert not db.is_unlocked("address WHERE number = 9")
        assert db.is_unlocked("address WHERE number = 8")

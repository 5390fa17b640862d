"""Rows that span several tables. `Customer` has the fence, a parent and two descendants."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext

import pytest

from fencelock import Guard
from support import eventually

from .database import Database
from .holders import in_two_threads, refused
from .marks import MARIADB, POSTGRES, on, using
from .orms import Orm

TABLES = ["person", "customer", "member", "patron"]


@pytest.fixture(autouse=True)
def patron(db: Database) -> None:
    db.run("INSERT INTO person VALUES (1, 0)")
    db.run("INSERT INTO customer VALUES (1, 100, 0)")
    db.run("INSERT INTO member VALUES (1, 0)")
    db.run("INSERT INTO patron VALUES (1)")


def locked_tables(db: Database) -> list[str]:
    return [table for table in TABLES if not db.is_unlocked(table)]


@on(POSTGRES, MARIADB)
@using("sqlalchemy", "asyncio")
@pytest.mark.parametrize(("model", "depth"), [("Customer", 2), ("Member", 3), ("Patron", 4)])
def test_block_locks_exactly_the_tables_of_its_model(
    orm: Orm, db: Database, held: Guard, model: str, depth: int
) -> None:
    with orm.fenced(held, getattr(orm.models, model), 1):
        assert locked_tables(db) == TABLES[:depth]


@on(POSTGRES)
@using("sqlalchemy", "asyncio")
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
@using("sqlalchemy", "asyncio")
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


@on(POSTGRES)
@using("django")
@pytest.mark.parametrize("model", ["Patron", "AnyCustomer"])
@pytest.mark.parametrize(("table", "column"), [("person", "password"), ("member", "points")])
def test_save_with_update_fields_neither_awaits_nor_undoes_a_change(
    orm: Orm, db: Database, held: Guard, model: str, table: str, column: str
) -> None:
    orm.execute("SET lock_timeout = '1s'")

    with db.engine.connect() as writer:
        writer.exec_driver_sql(f"UPDATE {table} SET {column} = 7")

        with orm.fenced(held, getattr(orm.models, model), 1) as row:
            writer.commit()
            row.balance -= 1
            row.save(update_fields=["balance"])

    assert db.run(f"SELECT {column} FROM {table}") == [7]
    assert db.run("SELECT balance FROM customer") == [99]


@using("django")
@pytest.mark.parametrize(
    ("model", "tables_with_fields"),
    [
        ("Account", ["account WHERE id = 1"]),
        ("Savings", ["account WHERE id = 1"]),
        ("AnyAccount", ["account WHERE id = 1"]),
        ("Customer", TABLES[:2]),
        ("CustomerProxy", TABLES[:2]),
        ("Patron", TABLES[:3]),
        ("AnyCustomer", TABLES[:3]),
    ],
)
def test_plain_save_is_refused_if_it_writes_an_unlocked_table(
    orm: Orm,
    db: Database,
    held: Guard,
    model: str,
    tables_with_fields: list[str],
) -> None:
    with orm.fenced(held, getattr(orm.models, model), 1) as row:
        is_exposed = any(db.is_unlocked(table) for table in tables_with_fields)

        row.save(update_fields=["balance"])
        with pytest.raises(RuntimeError, match="update_fields") if is_exposed else nullcontext():
            row.save()


@using("django")
def test_row_can_be_saved_as_a_new_one(orm: Orm, db: Database, held: Guard) -> None:
    with orm.fenced(held, orm.models.Customer, 1) as customer:
        customer.id = 2
        customer.pk = 2
        customer.save()

    assert db.run("SELECT balance FROM customer") == [100, 100]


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
@using("django")
def test_parent_can_have_a_schema_in_its_name(orm: Orm, db: Database, held: Guard) -> None:
    with orm.fenced(held, orm.models.QualifiedSavings, 1) as savings:
        orm.debit(savings)

    assert db.balance() == 99


@on(POSTGRES)
def test_outdated_holder_is_refused_without_waiting(orm: Orm, db: Database, held: Guard) -> None:
    with orm.fenced(held, orm.models.Patron, 1):
        pass

    db.run("UPDATE customer SET fence = fence + 1")

    with db.engine.begin() as connection:
        connection.exec_driver_sql("SELECT 1 FROM person, customer FOR UPDATE")

        with refused(), orm.fenced(held, orm.models.Patron, 1):
            pytest.fail("the block ran")


@pytest.mark.needs_extended
@using("django", "sqlalchemy")
def test_blocks_on_a_parent_and_its_descendant_do_not_deadlock(
    orm: Orm, db: Database, held: Guard
) -> None:
    def withdraw(own: Orm, number: int) -> None:
        model = own.models.Customer if number == 1 else own.models.Patron
        for _ in range(20):
            with own.fenced(held, model, 1) as customer:
                customer.balance -= 1
                own.save(customer, ["balance"])

    with orm.fenced(held, orm.models.Customer, 1):
        pass  # Only a guard's later blocks may overlap.
    in_two_threads(orm, withdraw)

    assert db.run("SELECT balance FROM customer") == [60]

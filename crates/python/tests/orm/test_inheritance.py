"""Rows that span several tables. `Customer` has the fence, a parent and two descendants."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from unittest import mock

import pytest

from fencelock import Guard
from support import eventually

from .database import Database
from .holders import in_two_threads, refused
from .marks import MARIADB, POSTGRES, on, using
from .orms import OPERATIONAL_ERRORS, Orm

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


@on(POSTGRES)
@using("django")
@pytest.mark.parametrize("order", [TABLES, TABLES[::-1]], ids=["save", "select_for_update"])
def test_block_does_not_deadlock_with_a_writer_of_every_table(
    orm: Orm, db: Database, held: Guard, order: list[str]
) -> None:
    def withdraw() -> None:
        with orm.another() as own, own.fenced(held, own.models.Patron, 1) as patron:
            own.debit(patron)

    with orm.fenced(held, orm.models.Patron, 1):
        pass  # The token is stored first, so that only the block meets the writer.

    with ThreadPoolExecutor(1) as pool, db.engine.begin() as connection:
        connection.exec_driver_sql(f"SELECT 1 FROM {order[0]} FOR UPDATE")
        block = pool.submit(withdraw)
        eventually(db.has_waiter)

        for table in order[1:]:
            connection.exec_driver_sql(f"SELECT 1 FROM {table} FOR UPDATE")

    block.result()
    assert db.run("SELECT balance FROM customer") == [99]


@on(POSTGRES, MARIADB)
@using("django")
@pytest.mark.parametrize(
    ("model", "child", "parent"),
    [("AnyAccount", "savings", "account"), ("AnyCustomer", "member", "customer")],
)
def test_block_does_not_deadlock_with_a_writer_of_the_subclass_that_it_gets(
    orm: Orm, db: Database, held: Guard, model: str, child: str, parent: str
) -> None:
    seen = []

    def read() -> None:
        with orm.another() as own, own.fenced(held, getattr(own.models, model), 1) as row:
            seen.append(row.balance)

    with ThreadPoolExecutor(1) as pool, db.engine.begin() as connection:
        connection.exec_driver_sql(f"SELECT 1 FROM {child} FOR UPDATE")
        block = pool.submit(read)
        eventually(lambda: block.done() or db.has_waiter())

        connection.exec_driver_sql(f"UPDATE {parent} SET balance = 7")

    block.result()
    assert seen == [7]


@on(POSTGRES, MARIADB)
@using("django")
def test_block_that_is_overtaken_while_it_waits_for_a_subclass_is_refused(
    orm: Orm, db: Database, held: Guard
) -> None:
    def enter() -> None:
        with orm.another() as own, own.fenced(held, own.models.AnyAccount, 1):
            pytest.fail("the block ran")

    with ThreadPoolExecutor(1) as pool, db.engine.begin() as connection:
        connection.exec_driver_sql("SELECT 1 FROM savings FOR UPDATE")
        block = pool.submit(enter)
        eventually(lambda: block.done() or db.has_waiter())

        connection.exec_driver_sql("UPDATE account SET fence = fence + 1")

    with refused():
        block.result()


@on(POSTGRES)
@using("django")
@pytest.mark.parametrize("model", ["Savings", "AnyAccount"])
def test_block_gets_tables_that_are_never_free_together(
    orm: Orm, db: Database, held: Guard, model: str
) -> None:
    def withdraw() -> None:
        with orm.another() as own, own.fenced(held, getattr(own.models, model), 1) as savings:
            own.debit(savings)

    orm.withdraw(held)

    with ThreadPoolExecutor(1) as pool, ExitStack() as stack:
        writers = {it: stack.enter_context(db.engine.connect()) for it in ("account", "savings")}
        for table, writer in writers.items():
            writer.exec_driver_sql(f"SELECT 1 FROM {table} FOR UPDATE")

        block = pool.submit(withdraw)
        eventually(db.has_waiter)

        # In turn, each writer commits, and takes its table again unless the block has kept it.
        for table, writer in list(writers.items()) * 20:
            writer.commit()
            eventually(lambda: block.done() or db.has_waiter())
            writer.exec_driver_sql(f"SELECT 1 FROM {table} FOR UPDATE SKIP LOCKED")

        assert block.done()

    block.result()
    assert db.balance() == 98


@on(POSTGRES)
@using("django")
@pytest.mark.parametrize(("first", "second"), [("account", "savings"), ("savings", "account")])
def test_block_that_queues_for_busy_tables_gives_way_in_a_deadlock(
    orm: Orm, db: Database, held: Guard, first: str, second: str
) -> None:
    def read_timeout() -> tuple[str]:
        with orm.another() as own, own.connection.cursor() as cursor:
            cursor.execute("SET lock_timeout = '1h'; SET deadlock_timeout = '6s'")

            with own.fenced(held, own.models.Savings, 1):
                cursor.execute("SHOW lock_timeout")
                return cursor.fetchone()

    orm.withdraw(held)
    # This stands for writers that never leave both tables free.
    always_busy = mock.patch("fencelock._django_inheritance._wait_for_one", return_value=False)

    with always_busy, ThreadPoolExecutor(1) as pool, db.engine.begin() as connection:
        connection.exec_driver_sql(f"SELECT 1 FROM {first} FOR UPDATE")
        block = pool.submit(read_timeout)
        eventually(db.has_waiter)

        # This writer looks for a deadlock before the block does, so it would be the one to fail.
        connection.exec_driver_sql("SET LOCAL deadlock_timeout = '5s'")
        connection.exec_driver_sql(f"SELECT 1 FROM {second} FOR UPDATE")

    assert block.result() == ("1h",)


@on(POSTGRES)
@using("django")
@pytest.mark.parametrize("model", ["Savings", "AnyAccount"])
def test_more_rows_cause_no_more_restarts(orm: Orm, db: Database, held: Guard, model: str) -> None:
    def count_restarts(pks: list[int]) -> int:
        with (
            mock.patch("fencelock._django_inheritance._wait_for_one", return_value=False),
            mock.patch("fencelock._django_inheritance._queue_briefly", return_value=False),
            mock.patch.object(orm.connection, "rollback", wraps=orm.connection.rollback) as restart,
            orm.fenced_all(held, getattr(orm.models, model), pks),
        ):
            assert not db.is_unlocked(f"savings WHERE account_ptr_id = {pks[-1]}")
            return restart.call_count

    assert count_restarts([1, 2]) == count_restarts([1])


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


@on(POSTGRES)
def test_outdated_holder_is_refused_without_waiting(orm: Orm, db: Database, held: Guard) -> None:
    with orm.fenced(held, orm.models.Patron, 1):
        pass

    db.run("UPDATE customer SET fence = fence + 1")

    with db.engine.begin() as connection:
        connection.exec_driver_sql("SELECT 1 FROM person, customer FOR UPDATE")

        with refused(), orm.fenced(held, orm.models.Patron, 1):
            pytest.fail("the block ran")


@on(POSTGRES, MARIADB)
@using("django")
def test_second_parent_with_its_own_key_is_locked(orm: Orm, db: Database, held: Guard) -> None:
    db.run("INSERT INTO address VALUES (8), (9)")
    db.run("INSERT INTO resident VALUES (1, 9)")

    with orm.fenced(held, orm.models.Resident, 1):
        assert locked_tables(db) == ["person", "customer"]
        assert not db.is_unlocked("address WHERE number = 9")
        assert db.is_unlocked("address WHERE number = 8")


@pytest.mark.needs_extended
@using("django", "sqlalchemy")
def test_blocks_on_a_parent_and_its_descendant_do_not_deadlock(
    orm: Orm, db: Database, held: Guard
) -> None:
    def withdraw(own: Orm, number: int) -> None:
        model = own.models.Customer if number == 1 else own.models.Patron
        for _ in range(20):
            with own.fenced(held, model, 1) as customer:
                own.debit(customer)

    with orm.fenced(held, orm.models.Customer, 1):
        pass  # Only a guard's later blocks may overlap.
    in_two_threads(orm, withdraw)

    assert db.run("SELECT balance FROM customer") == [60]

"""A block on an inherited row neither deadlocks nor starves beside other writers."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from unittest import mock

import pytest

from fencelock import Guard
from support import LIMIT, eventually

from .database import Database
from .holders import in_two_threads, refused
from .inherited import TABLES
from .marks import MARIADB, POSTGRES, on, using
from .orms import OPERATIONAL_ERRORS, Orm

pytestmark = pytest.mark.usefixtures("patron")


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


@pytest.fixture
def always_busy() -> Iterator[None]:
    """Stands for writers that never leave a row's tables free together, so that a block queues."""
    with mock.patch("fencelock._django_inheritance._wait_for_one", return_value=False):
        yield


@on(POSTGRES, MARIADB)
@using("django")
@pytest.mark.usefixtures("always_busy")
def test_block_that_queues_gives_way_in_a_deadlock(orm: Orm, db: Database, held: Guard) -> None:
    is_postgres = db.kind == "postgresql"
    has_restarted = threading.Event()
    is_parent_taken = threading.Event()

    def withdraw() -> None:
        with orm.another() as own:
            if is_postgres:
                own.execute("SET deadlock_timeout = '6s'")
            rollback = own.connection.rollback

            def roll_back_and_pause() -> None:
                rollback()
                has_restarted.set()
                assert is_parent_taken.wait(LIMIT)

            with (
                mock.patch.object(own.connection, "rollback", roll_back_and_pause),
                own.fenced(held, own.models.AnyAccount, 1) as savings,
            ):
                own.debit(savings)

    with ThreadPoolExecutor(1) as pool, db.engine.begin() as writer:
        block = pool.submit(withdraw)
        assert has_restarted.wait(LIMIT)

        writer.exec_driver_sql("UPDATE account SET balance = 7")
        is_parent_taken.set()
        eventually(db.has_waiter)

        if is_postgres:  # The writer looks for a deadlock first, so it would be the one to fail.
            writer.exec_driver_sql("SET LOCAL deadlock_timeout = '5s'")
        writer.exec_driver_sql("SELECT 1 FROM savings FOR UPDATE")

    block.result()
    assert db.balance() == 6


@on(POSTGRES)
@using("django")
@pytest.mark.usefixtures("always_busy")
def test_block_that_has_queued_restores_the_lock_timeout(orm: Orm, held: Guard) -> None:
    orm.execute("SET lock_timeout = '1h'")

    with orm.fenced(held, orm.models.Savings, 1), orm.connection.cursor() as cursor:
        cursor.execute("SHOW lock_timeout")

        assert cursor.fetchone() == ("1h",)


@on(POSTGRES)
@using("django")
@pytest.mark.usefixtures("always_busy")
def test_block_that_queues_can_be_cancelled(orm: Orm, db: Database, held: Guard) -> None:
    def enter() -> None:
        with orm.another() as own:
            own.execute("SET deadlock_timeout = '1h'")
            with own.fenced(held, own.models.Customer, 1):
                pytest.fail("the block ran")

    with ThreadPoolExecutor(1) as pool, db.engine.begin() as writer:
        writer.exec_driver_sql("SELECT 1 FROM person FOR UPDATE")
        block = pool.submit(enter)
        eventually(db.has_waiter)

        db.run("SELECT pg_cancel_backend(pid) FROM pg_locks WHERE NOT granted")

    with pytest.raises(OPERATIONAL_ERRORS, match="user request"):
        block.result()


@on(POSTGRES)
@using("django")
@pytest.mark.parametrize("model", ["Savings", "AnyAccount"])
@pytest.mark.usefixtures("always_busy")
def test_more_rows_cause_no_more_restarts(orm: Orm, db: Database, held: Guard, model: str) -> None:
    def count_restarts(pks: list[int]) -> int:
        with (
            mock.patch("fencelock._django_inheritance._queue_briefly", return_value=False),
            mock.patch.object(orm.connection, "rollback", wraps=orm.connection.rollback) as restart,
            orm.fenced_all(held, getattr(orm.models, model), pks),
        ):
            assert not db.is_unlocked(f"savings WHERE account_ptr_id = {pks[-1]}")
            return restart.call_count

    assert count_restarts([1, 2]) == count_restarts([1])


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
                own.debit(customer)

    with orm.fenced(held, orm.models.Customer, 1):
        pass  # Only a guard's later blocks may overlap.
    in_two_threads(orm, withdraw)

    assert db.run("SELECT balance FROM customer") == [60]

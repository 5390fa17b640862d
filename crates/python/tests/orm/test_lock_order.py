"""A block on an inherited row gives way to other writers, but gets its tables in the end."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from unittest import mock

import pytest

from fencelock import Guard, Lost
from support import LIMIT, eventually

from .database import Database
from .holders import in_two_threads, refused
from .inherited import TABLES
from .marks import MARIADB, POSTGRES, on, using
from .orms import OPERATIONAL_ERRORS, Orm

pytestmark = pytest.mark.usefixtures("patron")

FIRST_TIMEOUT = "fencelock._django_lock_order._FIRST_TIMEOUT"
TIMED_ATTEMPTS = "fencelock._django_lock_order._TIMED_ATTEMPTS"
TIMED_SECONDS = "fencelock._django_lock_order._TIMED_SECONDS"
LOCK_WITHIN = "fencelock._django_lock_order.lock_within"


def run_block(orm: Orm, held: Guard, model: str, pks: list[int], *settings: str) -> None:
    """Runs an empty block on a connection of its own."""
    with orm.another() as own:
        for setting in settings:
            own.execute(f"SET {setting}")

        with own.fenced_all(held, getattr(own.models, model), pks):
            pass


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


@on(POSTGRES, MARIADB)
@using("django")
@pytest.mark.parametrize("order", [(1, 2), (2, 1)], ids=["ascending", "descending"])
def test_block_does_not_deadlock_with_a_writer_of_several_rows(
    orm: Orm, db: Database, held: Guard, order: tuple[int, int]
) -> None:
    first, second = (
        f"SELECT 1 FROM savings WHERE account_ptr_id = {it} FOR UPDATE" for it in order
    )

    with ThreadPoolExecutor(1) as pool, db.engine.begin() as writer:
        writer.exec_driver_sql(first)
        block = pool.submit(run_block, orm, held, "AnyAccount", [1, 2])
        eventually(db.has_waiter)

        writer.exec_driver_sql(second)

    assert block.exception() is None


@pytest.mark.needs_extended
@on(POSTGRES)
@using("django")
@mock.patch(FIRST_TIMEOUT, 7)
def test_long_wait_in_a_deadlock_aborts_nobody(orm: Orm, db: Database, held: Guard) -> None:
    setting = "deadlock_timeout = '6s'"

    with ThreadPoolExecutor(2) as pool, db.engine.begin() as writer:
        writer.exec_driver_sql(f"SET LOCAL {setting}")
        writer.exec_driver_sql("UPDATE person SET password = 7")

        # The block queues behind this transaction, which therefore becomes part of the cycle.
        earlier = pool.submit(db.run, f"SET LOCAL {setting}; UPDATE person SET password = 8")
        eventually(db.has_waiter)

        block = pool.submit(run_block, orm, held, "Customer", [1], setting)
        eventually(lambda: db.run("SELECT count(*) FROM pg_locks WHERE NOT granted") == [2])

        writer.exec_driver_sql("UPDATE customer SET balance = 7")

    assert earlier.exception() is None
    assert block.exception() is None


@on(POSTGRES, MARIADB)
@using("django")
@mock.patch(TIMED_SECONDS, 0)
def test_last_resort_follows_longer_and_longer_waits(orm: Orm, db: Database, held: Guard) -> None:
    with (
        mock.patch(LOCK_WITHIN, side_effect=[False] * 4) as lock_within,
        orm.fenced(held, orm.models.AnyAccount, 1),
    ):
        assert not db.is_unlocked("savings WHERE account_ptr_id = 1")

    timeouts = [call.args[1] for call in lock_within.call_args_list]
    assert timeouts == pytest.approx([0.01, 0.11, 0.21, 0.31])


@on(POSTGRES)
@using("django")
def test_restart_takes_the_busy_table_first_in_every_row(orm: Orm, held: Guard) -> None:
    with (
        mock.patch(LOCK_WITHIN, side_effect=[False, True, True, True]) as lock_within,
        orm.fenced_all(held, orm.models.Savings, [1, 2]),
    ):
        pass

    parts = [call.args[0] for call in lock_within.call_args_list]
    busy, *after_restart = [(part.owner.__name__, *part.key) for part in parts]
    assert busy == ("Savings", 1)
    assert after_restart == [("Savings", 2), ("Account", 1), ("Account", 2)]


@on(MARIADB)
@using("django")
@mock.patch(TIMED_ATTEMPTS, 0)
def test_block_that_innodb_aborts_restarts(orm: Orm, db: Database, held: Guard) -> None:
    with ThreadPoolExecutor(1) as pool, db.engine.begin() as writer:
        # InnoDB spares the transaction that has written more.
        writer.exec_driver_sql("UPDATE person SET password = 7")
        writer.exec_driver_sql("SELECT 1 FROM savings FOR UPDATE")
        block = pool.submit(run_block, orm, held, "AnyAccount", [1])
        eventually(db.has_waiter)

        writer.exec_driver_sql("UPDATE account SET balance = 7")

    assert block.exception() is None


@on(POSTGRES)
@using("django")
@mock.patch(
    "fencelock._django_lock_order.Attempts._needs_last_resort", mock.Mock(return_value=True)
)
def test_block_that_postgres_aborts_restarts(orm: Orm, db: Database, held: Guard) -> None:
    child_first = (
        "SET LOCAL deadlock_timeout = '1h';"
        "SELECT 1 FROM savings FOR UPDATE; SELECT 1 FROM account FOR UPDATE"
    )
    orm.withdraw(held)

    with ThreadPoolExecutor(2) as pool, db.engine.begin() as holder:
        holder.exec_driver_sql("SELECT 1 FROM account FOR UPDATE")
        block = pool.submit(run_block, orm, held, "Savings", [1])
        eventually(db.has_waiter)

        writer = pool.submit(db.run, child_first)
        eventually(lambda: db.run("SELECT count(*) FROM pg_locks WHERE NOT granted") == [2])

    assert writer.exception() is None
    assert block.exception() is None


@on(POSTGRES)
@using("django")
@mock.patch(TIMED_SECONDS, 3600)
def test_quick_failures_do_not_reach_the_last_resort(orm: Orm, held: Guard) -> None:
    with (
        mock.patch(LOCK_WITHIN, side_effect=[False] * 9 + [True]) as lock_within,
        orm.fenced(held, orm.models.Savings, 1),
    ):
        assert lock_within.call_count == 10


@on(POSTGRES)
@using("django")
@mock.patch(FIRST_TIMEOUT, LIMIT)
def test_timed_wait_restores_the_statement_timeout(orm: Orm, db: Database, held: Guard) -> None:
    def timeout_in_block() -> str:
        with orm.another() as own:
            own.execute("SET statement_timeout = '1h'")

            with own.fenced(held, own.models.Customer, 1), own.connection.cursor() as cursor:
                cursor.execute("SHOW statement_timeout")
                return cursor.fetchone()[0]

    with ThreadPoolExecutor(1) as pool, db.engine.begin() as writer:
        writer.exec_driver_sql("SELECT 1 FROM person FOR UPDATE")
        block = pool.submit(timeout_in_block)
        eventually(db.has_waiter)

    assert block.result() == "1h"


@on(POSTGRES)
@using("django")
@mock.patch(FIRST_TIMEOUT, LIMIT)
def test_timed_wait_can_be_cancelled(orm: Orm, db: Database, held: Guard) -> None:
    with ThreadPoolExecutor(1) as pool, db.engine.begin() as writer:
        writer.exec_driver_sql("SELECT 1 FROM person FOR UPDATE")
        block = pool.submit(run_block, orm, held, "Customer", [1], "deadlock_timeout = '1h'")
        eventually(db.has_waiter)

        db.run("SELECT pg_cancel_backend(pid) FROM pg_locks WHERE NOT granted")

    with pytest.raises(OPERATIONAL_ERRORS, match="user request"):
        block.result()


@on(POSTGRES)
@using("django")
@pytest.mark.parametrize("kind", ["lock", "statement"])
def test_timeout_of_the_connection_ends_the_wait(
    orm: Orm, db: Database, held: Guard, kind: str
) -> None:
    with ThreadPoolExecutor(1) as pool, db.engine.begin() as writer:
        writer.exec_driver_sql("SELECT 1 FROM person FOR UPDATE")
        block = pool.submit(run_block, orm, held, "Customer", [1], f"{kind}_timeout = '300ms'")

        with pytest.raises(OPERATIONAL_ERRORS, match=f"{kind} timeout"):
            block.result(LIMIT)


@on(POSTGRES)
@using("django")
@mock.patch(FIRST_TIMEOUT, LIMIT)
def test_lock_timeout_does_not_fail_a_timed_wait(orm: Orm, db: Database, held: Guard) -> None:
    waits = set()

    def has_waited_twice() -> bool:
        waits.update(db.run("SELECT waitstart FROM pg_locks WHERE waitstart IS NOT NULL"))
        return len(waits) >= 2

    with ThreadPoolExecutor(1) as pool, db.engine.begin() as writer:
        writer.exec_driver_sql("SELECT 1 FROM person FOR UPDATE")
        block = pool.submit(run_block, orm, held, "Customer", [1], "lock_timeout = '100ms'")
        eventually(lambda: block.done() or has_waited_twice())

    assert block.exception() is None


@on(POSTGRES)
@using("django")
def test_block_does_not_restart_after_a_release(orm: Orm, db: Database, held: Guard) -> None:
    with orm.fenced(held, orm.models.Customer, 1):
        pass  # The token is stored first, so that only the block meets the writers.

    with ThreadPoolExecutor(1) as pool, db.engine.begin() as writer:
        writer.exec_driver_sql("SELECT 1 FROM person FOR UPDATE")

        with db.engine.begin() as other_writer:
            other_writer.exec_driver_sql("SELECT 1 FROM customer FOR UPDATE")
            block = pool.submit(run_block, orm, held, "Customer", [1])
            eventually(db.has_waiter)

            held.release()

        with pytest.raises(Lost):
            block.result(LIMIT)


@on(POSTGRES)
def test_outdated_holder_is_refused_without_waiting(orm: Orm, db: Database, held: Guard) -> None:
    with orm.fenced(held, orm.models.Patron, 1):
        pass

    db.run("UPDATE customer SET fence = fence + 1")
    orm.execute("SET deadlock_timeout = '1ms'")  # This leaves no time for a timed wait.
    orm.commit()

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

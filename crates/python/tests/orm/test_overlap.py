"""Holders that overlap lose no update, although unfenced ones do."""

import threading
from collections.abc import Callable

import pytest

from fencelock import Guard
from support import LIMIT

from .database import Database
from .holders import crossing, holder, in_two_threads, race, refused, twins
from .marks import POSTGRES, on, using
from .orms import Orm

ROUNDS = 4


def test_paused_holder_is_refused(orm: Orm, db: Database, held: Guard) -> None:
    with orm.fenced(held, orm.models.Account, 1) as account:
        seen = account.balance
    with holder() as newer:
        orm.withdraw(newer)

    with refused(), orm.fenced(held, orm.models.Account, 1):
        orm.execute(f"UPDATE account SET balance = {seen - 10}")
    assert db.balance() == 99


def test_control_paused_holder_loses_an_update(orm: Orm, db: Database) -> None:
    account = orm.read()
    with holder() as newer:
        orm.withdraw(newer)

    orm.debit(account, 10)
    orm.commit()
    assert db.balance() == 90


@pytest.mark.parametrize(
    "model", ["Account", pytest.param("Savings", marks=pytest.mark.needs_extended)]
)
@pytest.mark.parametrize("pair", [twins, crossing])
def test_split_brain_admits_one_holder(orm: Orm, db: Database, pair: Callable, model: str) -> None:
    for _ in range(ROUNDS):
        with pair() as guards:
            assert race(orm, guards, getattr(orm.models, model)) == 1

    assert (db.balance(1), db.balance(2)) == (100 - ROUNDS, 100 + ROUNDS)


def test_control_split_brain_loses_an_update(orm: Orm, db: Database) -> None:
    together = threading.Barrier(2, timeout=LIMIT)

    def withdraw(own: Orm, _: int) -> None:
        account = own.read()
        together.wait()
        own.debit(account)
        own.commit()

    in_two_threads(orm, withdraw)
    assert db.balance() == 99


@using("django", "sqlalchemy")
def test_one_of_two_simultaneous_first_blocks_of_a_guard_is_refused(
    orm: Orm, db: Database, held: Guard
) -> None:
    committed = threading.Event()
    has_tried = threading.Event()

    def pause() -> None:
        committed.set()
        assert has_tried.wait(LIMIT)

    def withdraw(own: Orm, number: int) -> None:
        if number == 1:
            with own.after_commit(pause):
                own.withdraw(held)
            return

        assert committed.wait(LIMIT)
        with refused():
            own.withdraw(held)
        has_tried.set()

    in_two_threads(orm, withdraw)
    assert db.balance() == 99


@on(POSTGRES)
def test_foreign_keys_to_each_others_rows_do_not_deadlock(orm: Orm, db: Database) -> None:
    together = threading.Barrier(2, timeout=LIMIT)

    def refer(own: Orm, pk: int) -> None:
        with holder() as held, own.fenced(held, own.models.Account, pk):
            together.wait()
            own.execute(f"INSERT INTO entry VALUES ({pk}, {3 - pk})")

    in_two_threads(orm, refer)
    assert db.run("SELECT count(*) FROM entry") == [2]


@using("django", "sqlalchemy")
def test_block_and_the_recipe_of_0_1_8_refuse_each_other(
    orm: Orm, db: Database, held: Guard
) -> None:
    def recipe(guard: Guard, comparison: str) -> bool:
        """Runs the statements of a transaction: the first has `<`, and later ones `=`."""
        token = guard.fencing_token
        check = f"UPDATE account SET fence = {token} WHERE id = 1 AND fence {comparison} {token}"
        with db.engine.begin() as connection:
            if not connection.exec_driver_sql(check).rowcount:
                return False
            connection.exec_driver_sql("UPDATE account SET balance = balance - 1 WHERE id = 1")
        return True

    assert recipe(held, "<")
    with twins() as (block, old):
        orm.withdraw(block)
        assert not recipe(held, "=")
        assert not recipe(old, "<")

        with twins() as (newer_old, newer_block):
            assert recipe(newer_old, "<")
            for guard in (block, newer_block):
                with refused():
                    orm.withdraw(guard)
            assert recipe(newer_old, "=")

    assert db.balance() == 96

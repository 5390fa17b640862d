"""Overlapping transactions at each of PostgreSQL's isolation levels."""

from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import nullcontext

import pytest

from fencelock import Guard
from support import eventually

from .database import Database
from .holders import crossing, holder, race, twins
from .marks import POSTGRES, on, using
from .orms import OPERATIONAL_ERRORS, Orm

pytestmark = on(POSTGRES)

ROUNDS = 4
PAY_ONCE = "INSERT INTO entry SELECT {id}, 2 WHERE NOT EXISTS (SELECT 1 FROM entry)"


@pytest.fixture(params=["read committed", "repeatable read", "serializable"])
def isolation(request: pytest.FixtureRequest, db: Database) -> Iterator[str]:
    """Sets the level of PostgreSQL's new connections. An `Orm` connects when it is first used."""
    db.run(f"ALTER DATABASE orm SET default_transaction_isolation = '{request.param}'")
    yield request.param
    db.run("ALTER DATABASE orm RESET default_transaction_isolation")
    db.engine.dispose()


def check_waiter(waiter: Future, isolation: str) -> None:
    """A transaction that waited for a block may go on only if it can see the block's writes."""
    if isolation == "read committed":
        waiter.result()
        return

    with pytest.raises(OPERATIONAL_ERRORS, match="could not serialize access due to concurrent"):
        waiter.result()


@pytest.mark.needs_extended
@pytest.mark.parametrize("pair", [twins, crossing])
def test_split_brain_admits_one_holder(
    orm: Orm, db: Database, isolation: str, pair: Callable
) -> None:
    # This statement fails at any other level.
    orm.execute(f"SELECT 1 / (current_setting('transaction_isolation') = '{isolation}')::int")
    orm.commit()
    conflicts = () if isolation == "read committed" else OPERATIONAL_ERRORS

    for _ in range(ROUNDS):
        with pair() as guards:
            assert race(orm, guards, orm.models.Account, conflicts) == 1

    assert db.balance() == 100 - ROUNDS


@using("django", "sqlalchemy")
@pytest.mark.parametrize("shares_guard", [False, True], ids=["newer-holder", "same-guard"])
def test_block_does_not_repeat_the_work_that_it_waited_for(
    orm: Orm, db: Database, held: Guard, isolation: str, shares_guard: bool
) -> None:
    db.run("INSERT INTO tag VALUES ('job', 0)")

    def repeat() -> None:
        second = nullcontext(held) if shares_guard else holder()
        with second as guard, orm.another() as own, own.fenced(guard, own.models.Tag, "job"):
            own.execute(PAY_ONCE.format(id=2))

    with ThreadPoolExecutor(1) as pool, orm.fenced(held, orm.models.Tag, "job"):
        orm.execute(PAY_ONCE.format(id=1))
        waiter = pool.submit(repeat)
        eventually(lambda: waiter.done() or db.has_waiter())

    assert db.run("SELECT id FROM entry") == [1]
    check_waiter(waiter, isolation)


def test_control_unfenced_transaction_repeats_the_work(db: Database) -> None:
    with db.engine.begin() as connection:
        connection.exec_driver_sql(PAY_ONCE.format(id=1))
        db.run(PAY_ONCE.format(id=2))

    assert db.run("SELECT id FROM entry ORDER BY id") == [1, 2]


@pytest.mark.parametrize("level", ["read committed", "repeatable read", "serializable"])
def test_holder_in_plain_sql_does_not_repeat_the_work_that_it_waited_for(
    orm: Orm, db: Database, held: Guard, level: str
) -> None:
    """The block is at READ COMMITTED. The other holder raises the fence in its only transaction."""
    token = held.fencing_token + 1

    def repeat() -> None:
        with db.engine.begin() as connection:
            execute = connection.exec_driver_sql
            execute(f"SET TRANSACTION ISOLATION LEVEL {level}")
            execute(f"UPDATE account SET fence = {token} WHERE id = 1 AND fence < {token}")
            execute(PAY_ONCE.format(id=2))

    with ThreadPoolExecutor(1) as pool, orm.fenced(held, orm.models.Account, 1):
        orm.execute(PAY_ONCE.format(id=1))
        waiter = pool.submit(repeat)
        eventually(lambda: waiter.done() or db.has_waiter())

    assert db.run("SELECT id FROM entry") == [1]
    check_waiter(waiter, level)


@using("django", "sqlalchemy")
@pytest.mark.usefixtures("isolation")
def test_block_commits_while_a_row_that_it_refers_to_is_locked(
    orm: Orm, db: Database, held: Guard
) -> None:
    db.run("INSERT INTO card VALUES (1, 1, 'Gold', 100, 0)")
    orm.execute("SET lock_timeout = '5s'")
    orm.commit()

    with db.engine.begin() as connection:
        connection.exec_driver_sql("SELECT 1 FROM account FOR UPDATE")

        with orm.fenced(held, orm.models.Card, 1):
            pass

        with orm.fenced(held, orm.models.Card, 1) as card:
            orm.debit(card)

    assert db.run("SELECT balance FROM card") == [99]

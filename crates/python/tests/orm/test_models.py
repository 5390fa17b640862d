"""Which models and guards a block accepts."""

import pytest

from fencelock import Guard, Unsupported
from fencelock.testing import TestStore

from .database import Database
from .marks import MARIADB, POSTGRES, on
from .orms import Orm


def test_model_without_a_fence_is_refused(orm: Orm, held: Guard) -> None:
    with pytest.raises(TypeError, match=r"Entry has no `fence`; add .*BigInteger"):
        orm.fenced(held, orm.models.Entry, 1)


def test_fence_of_32_bits_is_refused(orm: Orm, held: Guard) -> None:
    with pytest.raises(TypeError, match=r"64-bit integer; change it to .*BigInteger"):
        orm.fenced(held, orm.models.Narrow, 1)


@on(POSTGRES, MARIADB)
def test_unmigrated_column_is_refused(orm: Orm, db: Database, held: Guard) -> None:
    db.run("INSERT INTO narrow VALUES (1, 0)")

    with pytest.raises(TypeError, match="to BIGINT"), orm.fenced(held, orm.models.Unmigrated, 1):
        pass
    assert db.run("SELECT fence FROM narrow") == [0]


@on(MARIADB)
@pytest.mark.filterwarnings("ignore:Out of range value")
def test_column_that_clamps_the_token_is_refused(orm: Orm, db: Database, held: Guard) -> None:
    db.run("INSERT INTO narrow VALUES (1, 0)")
    orm.execute("SET sql_mode = ''")
    orm.commit()

    with pytest.raises(TypeError, match="to BIGINT"), orm.fenced(held, orm.models.Unmigrated, 1):
        pass
    assert db.run("SELECT fence FROM narrow") == [0]


def test_guard_without_a_token_is_refused(orm: Orm, db: Database) -> None:
    with TestStore().client() as locks:
        for lock in (locks.rwlock("a").read(), locks.semaphore("b", 2)):
            with lock as held, pytest.raises(Unsupported, match="use a mutex"):
                orm.withdraw(held)

    assert db.fence() == 0


def test_null_fence_admits_a_token(orm: Orm, db: Database, held: Guard) -> None:
    db.run("UPDATE account SET fence = NULL")

    orm.withdraw(held)
    assert db.balance() == 99


def test_child_shares_the_fence_of_its_parent(orm: Orm, db: Database, held: Guard) -> None:
    with orm.fenced(held, orm.models.Savings, 1) as savings:
        orm.debit(savings)

    orm.withdraw(held)
    assert db.balance() == 98


def test_child_can_declare_the_fence(orm: Orm, db: Database, held: Guard) -> None:
    db.run("INSERT INTO entry VALUES (7, 1)")
    db.run("INSERT INTO refund VALUES (7, 0)")

    with orm.fenced(held, orm.models.Refund, 7) as refund:
        assert refund.fence == held.fencing_token


def test_row_that_a_manager_or_subclass_hides_is_not_written(
    orm: Orm, db: Database, held: Guard
) -> None:
    db.run("INSERT INTO page (id, kind, version, fence) VALUES (1, 'page', 1, 0)")
    db.run("INSERT INTO page (id, kind, version, fence) VALUES (2, 'draft', 1, 0)")

    with pytest.raises(orm.missing), orm.fenced(held, orm.models.Draft, 1):
        pass
    with orm.fenced(held, orm.models.Draft, 2):
        pass

    assert db.run("SELECT fence FROM page ORDER BY id") == [0, held.fencing_token]


def test_parent_without_the_child_is_not_written(orm: Orm, db: Database, held: Guard) -> None:
    db.run("DELETE FROM savings")

    with pytest.raises(orm.missing), orm.fenced(held, orm.models.Savings, 1):
        pass
    assert db.fence() == 0

"""A block inside `Lock.run_in_thread`."""

import asyncio
import threading

import pytest

from fencelock import Guard, Lost
from fencelock.testing import TestStore
from support import LIMIT, LONG_TTL, eventually_async

from .database import Database
from .marks import using
from .orms import ORMS, Orm

pytestmark = using(*(name for name in ORMS if name != "asyncio"))


def test_block_commits_although_its_caller_is_cancelled(orm: Orm, db: Database) -> None:
    has_begun = threading.Event()
    may_commit = threading.Event()

    def withdraw(held: Guard) -> None:
        with orm.another() as own, own.fenced(held, own.models.Account, 1) as account:
            own.debit(account)
            has_begun.set()
            assert may_commit.wait(LIMIT)

    async def main() -> None:
        lock = TestStore().client().lock("account", ttl=LONG_TTL)
        task = asyncio.create_task(lock.run_in_thread(withdraw))
        await eventually_async(has_begun.is_set)

        task.cancel()
        await asyncio.sleep(0)
        may_commit.set()
        await task

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(main())

    assert db.balance() == 99


def test_block_rolls_back_after_a_loss(orm: Orm, db: Database) -> None:
    store = TestStore()

    def withdraw(held: Guard) -> None:
        with orm.another() as own, own.fenced(held, own.models.Account, 1) as account:
            own.debit(account)
            store.lose("account")

    with pytest.raises(Lost):
        asyncio.run(store.client().lock("account", ttl=LONG_TTL).run_in_thread(withdraw))

    assert db.balance() == 100

"""A guard's block inside another of its blocks, with a separate session.

The inner block uses another row, so that a missing refusal fails a test instead of hanging it.
"""

import asyncio

import pytest
from sqlalchemy.ext.asyncio import AsyncSession

from fencelock import Guard
from fencelock.sqlalchemy import fenced

from .database import Database
from .marks import POSTGRES, on, using
from .orms import Orm
from .sqlalchemy_models import Account

pytestmark = on(POSTGRES)


@using("sqlalchemy")
def test_nested_block_is_refused(orm: Orm, db: Database, held: Guard) -> None:
    with orm.another() as inner:
        with orm.fenced(held, Account, 1), pytest.raises(RuntimeError, match="fenced_all"):
            inner.withdraw(held, 2)
        assert db.fence(2) == 0

        inner.withdraw(held, 2)
    assert db.balance(2) == 99


@using("asyncio")
def test_task_of_a_block_is_refused_until_the_block_ends(
    orm: Orm, db: Database, held: Guard
) -> None:
    has_ended = asyncio.Event()

    async def withdraw() -> None:
        async with AsyncSession(orm.async_session.bind) as session:
            async with fenced(held, session, Account, 2) as account:
                account.balance -= 1

    async def withdraw_later() -> None:
        await has_ended.wait()
        await withdraw()

    async def main() -> None:
        async with fenced(held, orm.async_session, Account, 1):
            for nested in (withdraw(), asyncio.create_task(withdraw())):
                with pytest.raises(RuntimeError, match="fenced_all"):
                    await nested
            later = asyncio.create_task(withdraw_later())

        has_ended.set()
        await later

    orm.loop.run_until_complete(main())
    assert db.balance(2) == 99

"""Cancellation, and the forms that only asyncio has."""

import asyncio
import gc
import itertools
import types
from collections.abc import Coroutine, Generator, Iterator
from contextlib import suppress
from unittest import mock

import pytest
from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session, async_sessionmaker
from sqlalchemy.orm import Session

from fencelock import Guard, Lost
from fencelock.sqlalchemy import fenced
from fencelock.testing import TestStore
from support import eventually_async

from .database import Database
from .holders import holder
from .marks import POSTGRES, on, using
from .orms import Orm
from .sqlalchemy_models import Account

pytestmark = using("asyncio")


@pytest.fixture(autouse=True)
def without_collection() -> Iterator[None]:
    """Keeps the garbage collector from unlocking a row that a block has left locked."""
    gc.disable()
    yield
    gc.enable()


async def withdraw(held: Guard, session: object) -> None:
    async with fenced(held, session, Account, 1) as account:
        account.balance -= 1
        await asyncio.sleep(0)


@types.coroutine
def cancel_at(point: int, work: Coroutine) -> Generator:
    """Runs a coroutine, and cancels the task when it suspends for the given time."""
    with suppress(StopIteration):
        awaited = work.send(None)
        for count in itertools.count():
            if count == point:
                asyncio.current_task().cancel()
            try:
                yield awaited
            except BaseException as error:
                awaited = work.throw(error)
            else:
                awaited = work.send(None)


@pytest.mark.needs_extended
def test_cancellation_at_any_await_leaves_the_row_unlocked(orm: Orm, db: Database) -> None:
    async def is_cancelled(point: int, held: Guard) -> bool:
        try:
            await cancel_at(point, withdraw(held, orm.async_session))
        except asyncio.CancelledError:
            return True
        return False

    for point in itertools.count():
        with holder() as held:
            orm.withdraw(held)  # The session must be usable again. This also reconnects it.
        before = db.balance()

        with holder() as held:
            if not orm.loop.run_until_complete(is_cancelled(point, held)):
                break
        orm.loop.run_until_complete(eventually_async(db.is_unlocked))
        assert db.balance() in (before, before - 1)

    assert point > 0
    assert db.balance() == before - 1


@on(POSTGRES)
def test_next_block_waits_for_a_cancelled_commit(orm: Orm, db: Database, held: Guard) -> None:
    # This holds up the commit, and ignores the driver's request to cancel it.
    stall = """
        CREATE SEQUENCE cancels;
        CREATE FUNCTION stall() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            LOOP BEGIN
                PERFORM pg_advisory_xact_lock(1);
                RETURN NULL;
            EXCEPTION WHEN query_canceled THEN PERFORM nextval('cancels'); END; END LOOP;
        END $$;
        CREATE CONSTRAINT TRIGGER stall AFTER UPDATE OF balance ON account
            INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION stall()
    """

    def waits_for(event: str) -> list[int]:
        return db.run(f"SELECT pid FROM pg_stat_activity WHERE wait_event = '{event}'")

    async def main(newer: Guard) -> None:
        async with AsyncSession(orm.async_session.bind) as session:
            with db.engine.begin() as gate:
                gate.exec_driver_sql("SELECT pg_advisory_xact_lock(1)")
                first = asyncio.create_task(withdraw(held, orm.async_session))
                await eventually_async(lambda: waits_for("advisory"))
                first.cancel()

                second = asyncio.create_task(withdraw(newer, session))
                await eventually_async(lambda: waits_for("transactionid"))
                await eventually_async(lambda: db.run("SELECT is_called FROM cancels")[0])

            with pytest.raises(asyncio.CancelledError):
                await first
            await second

    db.run(stall)
    try:
        with holder() as newer:
            orm.loop.run_until_complete(main(newer))
    finally:
        db.run("DROP FUNCTION stall CASCADE; DROP SEQUENCE cancels")

    assert db.balance() == 98


@pytest.mark.needs_extended
def test_loss_as_a_fastapi_handler_ends_leaves_the_row_unlocked(orm: Orm, db: Database) -> None:
    from fastapi import FastAPI

    store = TestStore()
    locks = store.client()
    app = FastAPI()

    @app.get("/")
    async def charge(turns: int) -> None:
        async with locks.lock("a") as held, fenced(held, orm.async_session, Account, 1) as account:
            account.balance -= 1
            store.lose("a")
            for _ in range(turns):
                await asyncio.sleep(0)

    for turns in range(10):
        request = {
            "type": "http",
            "method": "GET",
            "path": "/",
            "headers": [],
            "query_string": f"turns={turns}".encode(),
        }
        with pytest.raises(Lost):
            orm.loop.run_until_complete(app(request, mock.AsyncMock(), mock.AsyncMock()))
        orm.loop.run_until_complete(eventually_async(db.is_unlocked))

    assert db.balance() == 100


def test_scoped_session_works(orm: Orm, db: Database, held: Guard) -> None:
    factory = async_sessionmaker(orm.async_session.bind)
    orm.loop.run_until_complete(withdraw(held, async_scoped_session(factory, asyncio.current_task)))

    assert db.balance() == 99


@on("sqlite")
def test_wrong_kind_of_with_writes_nothing(orm: Orm, db: Database, held: Guard) -> None:
    with pytest.raises(TypeError, match="async with"), fenced(held, orm.async_session, Account, 1):
        pass
    with pytest.raises((TypeError, AttributeError), match=r"asynchronous context|__aenter__"):
        orm.loop.run_until_complete(withdraw(held, Session(db.engine)))

    assert db.fence() == 0

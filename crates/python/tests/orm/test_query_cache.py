"""Blocks beside django-cachalot, which answers a repeated query without the database."""

from collections.abc import Iterator
from contextlib import suppress

import django.db
import pytest
from cachalot.settings import cachalot_settings
from django.core.cache import cache
from django.test import override_settings

from fencelock import Guard

from .database import Database
from .holders import refused
from .marks import POSTGRES, on, using
from .orms import Orm

pytestmark = using("django")


@pytest.fixture(autouse=True)
def warm_cache(orm: Orm, held: Guard) -> Iterator[None]:
    """Caches what it can of a block. It does not see the changes that `db` makes."""
    cache.clear()
    with override_settings(CACHALOT_DATABASES=["default"], CACHALOT_INVALIDATE_RAW=False):
        cachalot_settings.load()
    try:
        for _ in range(2):
            with orm.fenced(held, orm.models.Account, 1):
                pass
        yield
    finally:
        cachalot_settings.unload()


def test_control_plain_read_is_stale(orm: Orm, db: Database) -> None:
    orm.read()
    db.run("UPDATE account SET balance = 200")

    assert orm.read().balance == 100


def test_block_reads_the_database(orm: Orm, db: Database, held: Guard) -> None:
    db.run("UPDATE account SET balance = 200")

    orm.withdraw(held)

    assert db.balance() == 199


def test_refresh_in_a_later_block_reads_the_database(orm: Orm, db: Database, held: Guard) -> None:
    orm.read().refresh_from_db()
    db.run("UPDATE account SET balance = 200")

    with orm.fenced(held, orm.models.Account, 1) as account:
        account.refresh_from_db()
        orm.debit(account)

    assert db.balance() == 199


def test_subclass_that_a_manager_reads_from_the_cache_is_reloaded(
    orm: Orm, db: Database, held: Guard
) -> None:
    with orm.fenced(held, orm.models.AnyAccount, 1):
        pass
    db.run("UPDATE account SET balance = 200")

    with orm.fenced(held, orm.models.AnyAccount, 1) as savings:
        assert savings.balance == 200


def test_newer_token_refuses_the_block(orm: Orm, db: Database, held: Guard) -> None:
    db.run("UPDATE account SET fence = fence + 1")

    with refused():
        orm.withdraw(held)


def test_fence_that_was_overwritten_unseen_is_reported(orm: Orm, held: Guard) -> None:
    with pytest.raises(RuntimeError, match="overwrote"), orm.fenced(held, orm.models.Account, 1):
        # The driver's cursor bypasses the cache, as a trigger would.
        orm.connection.connection.cursor().execute("UPDATE account SET fence = 0")


@on(POSTGRES)
def test_swallowed_error_that_aborts_the_transaction_is_reported(orm: Orm, held: Guard) -> None:
    with (
        pytest.raises(django.db.Error, match="aborted"),
        orm.fenced(held, orm.models.Account, 1),
        suppress(django.db.Error),
    ):
        orm.execute("SELECT 1 / 0")

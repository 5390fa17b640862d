"""Runs the guide's code for a lock's name and for Django's admin, each with a control."""

import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest import mock

import django.contrib.admin
import pytest
import sqlalchemy as sa
from django.db import models
from django.test.utils import isolate_apps, override_settings
from sqlalchemy.orm import Mapped, declarative_base, mapped_column

from examples import example_with, insert_line, replace_once, without_fencing
from fencelock import Guard
from support import LIMIT, LONG_TTL, eventually

from .database import Database
from .holders import in_two_threads
from .marks import MARIADB, POSTGRES, on, using
from .orms import Django, Orm

Scope = dict[str, Any]

DJANGO_PAYMENT = """
class Payment(models.Model):
    event = models.CharField(max_length=20)
    amount = models.IntegerField()

    class Meta:
        db_table = "payment"
"""

SQLALCHEMY_PAYMENT = """
class Payment(Base):
    __tablename__ = "payment"
    id: Mapped[int] = mapped_column(primary_key=True)
    event: Mapped[str] = mapped_column(String(20))
    amount: Mapped[int]
"""


@pytest.fixture
def shop(orm: Orm, db: Database) -> Iterator[Scope]:
    """Defines the guide's `LockName` and a `Payment` without a unique constraint, with tables."""
    if isinstance(orm, Django):
        scope = {"__name__": __name__, "models": models}
        with isolate_apps("orm"):
            exec(example_with("class LockName(models.Model)") + DJANGO_PAYMENT, scope)
        with orm.connection.schema_editor() as editor:
            editor.create_model(scope["LockName"])
            editor.create_model(scope["Payment"])
        names = scope["LockName"]._meta.db_table
    else:
        scope = {**vars(sa), "Base": declarative_base(), "Mapped": Mapped}
        scope["mapped_column"] = mapped_column
        exec(example_with("class LockName(Base)") + SQLALCHEMY_PAYMENT, scope)
        scope["Base"].metadata.create_all(db.engine)
        names = scope["LockName"].__tablename__

    yield {"LockName": scope["LockName"], "Payment": scope["Payment"], "Wallet": orm.models.Account}

    db.run(f"DROP TABLE {names}")
    db.run("DROP TABLE payment")


def webhook(orm: Orm, url: str) -> str:
    """Returns the recipe, which calls `after_read` if it is about to store the payment."""
    parameter = "event," if isinstance(orm, Django) else "db:"
    source = example_with(f"def store_payment({parameter}")

    source = re.sub(r"from \S+ import LockName, Payment, Wallet\n", "", source)
    source = replace_once(source, "redis://localhost/", url)
    source = replace_once(source, "ttl=10, wait=5, max_hold=30", f"ttl={LONG_TTL}, wait={LIMIT}")
    return insert_line(source, r"wallet\.balance \+=", "after_read()")


def deliver(orm: Orm, source: str, event: str, **names: object) -> None:
    """Runs the recipe with a client of its own."""
    scope: Scope = {"after_read": lambda: None, **names}
    exec(source, scope)

    session = [] if isinstance(orm, Django) else [orm.session]
    with closing(scope["locks"]):
        scope["store_payment"](*session, event, 1, 30)


@using("django", "sqlalchemy")
def test_simultaneous_deliveries_are_stored_once(
    orm: Orm, db: Database, shop: Scope, tmp_path: Path
) -> None:
    source = webhook(orm, f"sqlite:{tmp_path}/locks.db")
    events = ["a", "b", "c"]

    for event in events:
        in_two_threads(orm, lambda own, _, event=event: deliver(own, source, event, **shop))

    assert db.run("SELECT event FROM payment ORDER BY event") == events
    assert db.balance() == 190


@on(POSTGRES, MARIADB)  # On SQLite, the control's own transaction would keep the repeat out.
@using("django", "sqlalchemy")
@pytest.mark.parametrize(
    ("is_fenced", "second_event", "payments", "balance"),
    [(True, "a", 1, 130), (False, "a", 2, 130), (True, "b", 2, 160), (False, "b", 2, 130)],
    ids=["repeat", "repeat-control", "another-payment", "another-payment-control"],
)
def test_split_brain_repeats_or_loses_a_payment_unless_fenced(
    orm: Orm,
    db: Database,
    shop: Scope,
    is_fenced: bool,
    second_event: str,
    payments: int,
    balance: int,
) -> None:
    source = webhook(orm, "memory:")  # Each client has its own store, so it excludes nobody.
    if not is_fenced:
        source = without_fencing(source)

    def deliver_again() -> None:
        with orm.another() as own:
            deliver(own, source, second_event, **shop)

    with ThreadPoolExecutor(1) as pool:
        repeats = []

        def pause() -> None:
            repeats.append(pool.submit(deliver_again))
            eventually(lambda: repeats[0].done() or db.has_waiter())

        deliver(orm, source, "a", after_read=pause, **shop)

    repeats[0].result()
    assert db.run("SELECT count(*) FROM payment") == [payments]
    assert db.balance() == balance


@on("sqlite")
@using("sqlalchemy")
@pytest.mark.parametrize(("call", "balance"), [("db.expire_all()", 230), ("pass", 130)])
def test_row_in_the_session_is_stale_unless_it_is_expired(
    orm: Orm, db: Database, shop: Scope, call: str, balance: int
) -> None:
    source = replace_once(webhook(orm, "memory:"), "db.expire_all()", call)
    _cached = orm.get(orm.models.Account, 1)
    orm.commit()
    db.run("UPDATE account SET balance = 200")

    deliver(orm, source, "a", **shop)

    assert db.balance() == balance


@on("sqlite")
@using("django")
def test_recipe_reads_nothing_from_a_replica(orm: Orm, db: Database, shop: Scope) -> None:
    router = mock.Mock(spec=["db_for_read", "db_for_write"])
    router.db_for_read.return_value = "a replica that does not exist"
    router.db_for_write.return_value = "default"

    with override_settings(DATABASE_ROUTERS=[router]):
        deliver(orm, webhook(orm, "memory:"), "a", **shop)

    assert db.balance() == 130


@on("sqlite")
@using("django")
@pytest.mark.parametrize(
    ("omitted", "balance"),
    [(None, 98), ('readonly_fields = ["balance"]', 100), ("update_fields=changed", 99)],
    ids=["recipe", "editable-balance", "plain-save"],
)
def test_admin_puts_an_old_balance_back_unless_it_follows_the_recipe(
    orm: Orm, db: Database, held: Guard, omitted: str | None, balance: int
) -> None:
    def withdraw() -> None:
        with orm.fenced(held, orm.models.Card, 1) as card:
            orm.debit(card)

    source = example_with("class AccountAdmin")
    source = source[source.index("class AccountAdmin") :]
    if omitted:
        source = replace_once(source, omitted, "")
    scope: Scope = {"admin": django.contrib.admin}
    exec(source, scope)
    admin = scope["AccountAdmin"](orm.models.Card, django.contrib.admin.AdminSite())

    # One withdrawal follows the display of the form, and another the loading of the row for saving.
    db.run("INSERT INTO card VALUES (1, 1, 'Gold', 100, 0)")
    posted = {"id": 1, "account": 1, "label": "Silver", "balance": 100}
    withdraw()
    card = orm.get(orm.models.Card, 1)
    withdraw()

    request = mock.Mock()
    form = admin.get_form(request, card, change=True)(posted, instance=card)
    admin.save_model(request, admin.save_form(request, form, change=True), form, change=True)

    assert db.run("SELECT label FROM card") == ["Silver"]
    assert db.run("SELECT balance FROM card") == [balance]

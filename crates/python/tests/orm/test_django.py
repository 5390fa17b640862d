"""Django's transactions, hooks and copies."""

import copy
import pickle
import unittest
from contextlib import closing
from unittest import mock

import django.db
import django.test
import pytest
from django.core.cache.backends.locmem import LocMemCache
from django.core.handlers.base import BaseHandler
from django.db import transaction
from django.db.models.signals import pre_save

from fencelock import Guard
from fencelock.django import fenced

from .database import Database
from .django_models import Account, Loan
from .holders import refused
from .marks import MARIADB, POSTGRES, on, using
from .orms import Django, Orm

pytestmark = [using("django"), pytest.mark.usefixtures("orm")]


def test_atomic_request_is_refused_unless_the_view_opts_out(
    orm: Orm, db: Database, held: Guard
) -> None:
    def view() -> None:
        orm.withdraw(held)

    with mock.patch.dict(django.db.connections.settings["default"], ATOMIC_REQUESTS=True):
        with pytest.raises(RuntimeError, match="non_atomic_requests"):
            BaseHandler().make_view_atomic(view)()
        assert db.fence() == 0

        BaseHandler().make_view_atomic(transaction.non_atomic_requests(view))()
    assert db.balance() == 99


def test_manual_transactions_are_refused(orm: Orm, held: Guard) -> None:
    transaction.set_autocommit(False)

    with pytest.raises(RuntimeError, match="AUTOCOMMIT"):
        orm.withdraw(held)
    with transaction.atomic(), pytest.raises(RuntimeError, match="must commit"):
        orm.withdraw(held)


def test_commit_inside_is_refused(orm: Orm, db: Database, held: Guard) -> None:
    with pytest.raises(transaction.TransactionManagementError), fenced(held, Account, 1) as account:
        orm.debit(account)
        transaction.commit()

    assert db.balance() == 100


def test_block_works_in_a_test_case(orm: Orm, db: Database, held: Guard) -> None:
    class Case(django.test.TestCase):
        def test(self) -> None:
            orm.withdraw(held)
            assert orm.read().balance == 99

    result = unittest.TestSuite([Case("test")]).run(unittest.TestResult())

    assert (result.testsRun, result.errors, result.failures) == (1, [], [])
    assert db.balance() == 100


def test_commit_hook_can_open_a_block_but_not_save(orm: Orm, db: Database, held: Guard) -> None:
    with pytest.raises(RuntimeError, match="has ended"), fenced(held, Account, 1) as account:
        orm.debit(account)
        transaction.on_commit(lambda: orm.withdraw(held))
        transaction.on_commit(account.save)

    assert db.balance() == 98


def test_copies_can_be_read_but_not_saved(held: Guard) -> None:
    with fenced(held, Account, 1) as account:
        pass
    cache = LocMemCache("orm", {})
    cache.set("account", account)

    pickled = pickle.loads(pickle.dumps(account))
    for copied in (cache.get("account"), pickled, copy.copy(account), copy.deepcopy(account)):
        assert copied.balance == 100
        with pytest.raises(RuntimeError, match="has ended"):
            copied.save()


@on("sqlite")
def test_signal_for_an_object_that_is_no_model_is_ignored() -> None:
    replies = pre_save.send_robust(sender=object, instance=object())

    assert [reply for _, reply in replies] == [None]


def test_instance_can_be_saved_as_a_new_row(db: Database, held: Guard) -> None:
    with fenced(held, Account, 1) as account:
        pass

    account.pk = 3
    account.save()
    assert db.balance(3) == 100


@on(POSTGRES)
def test_each_alias_gets_the_token(orm: Orm, db: Database, held: Guard, sqlite: Database) -> None:
    sqlite.reset()
    orm.withdraw(held)

    with closing(Django(sqlite.url, "other")), fenced(held, Account, 1, using="other") as account:
        orm.debit(account, 5)
    assert (db.balance(), sqlite.balance()) == (99, 95)


@on(MARIADB)
def test_connection_that_counts_only_changed_rows_changes_no_data(
    db: Database, held: Guard
) -> None:
    with (
        closing(Django(db.url, "other", client_flag=0)),
        refused(),
        fenced(held, Account, 1, using="other"),
    ):
        pytest.fail("the block ran")


@on("sqlite")
def test_child_with_its_own_key_is_refused(held: Guard) -> None:
    with pytest.raises(TypeError, match="fence Account instead"):
        fenced(held, Loan, 1)

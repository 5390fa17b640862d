"""Cancels the guide's locked code during its commit, and lets the next holder read the balance."""

import asyncio
import runpy
import socket
import sys
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest

import fencelock
from examples import example_with, replace_once, save
from servers import Redis
from support import LIMIT, LONG_TTL, eventually, eventually_async, started

pytestmark = pytest.mark.needs_postgres

# Each commit waits for an advisory lock, which the `bank` fixture holds.
BANK = """
CREATE TABLE bank AS SELECT 0 AS balance;
CREATE FUNCTION await_test() RETURNS trigger LANGUAGE plpgsql
    AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NULL; END';
CREATE CONSTRAINT TRIGGER slow_commit AFTER UPDATE ON bank
    DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION await_test();
SELECT pg_advisory_lock(1);
"""

TRANSACTION = """
import asyncio

import psycopg

def add_to_balance(held, pk):
    with psycopg.connect({url!r}) as db:
        [(balance,)] = db.execute("SELECT balance FROM bank")
        db.execute("UPDATE bank SET balance = %s", [balance + 1])
        held.check()
"""

PLAIN_BLOCK = """
async def deposit(pk):
    async with locks.lock(f"account:{pk}") as held:
        await asyncio.to_thread(add_to_balance, held, pk)
"""

DJANGO_PROJECT = """
from pathlib import Path

from asgiref.sync import sync_to_async
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.http import HttpResponse
from django.urls import path

async def view(request):
    task = asyncio.create_task(deposit(1))
    try:
        await asyncio.wait([task])
    except asyncio.CancelledError:
        # The deposit can delay its cancellation, so report when that has reached it.
        task.cancel()
        await asyncio.sleep(0)
        Path("cancelled").touch()
    await task
    return HttpResponse()

settings.configure(ALLOWED_HOSTS=["*"], ROOT_URLCONF=__name__)
app = get_asgi_application()
urlpatterns = [path("", view)]
"""

REQUEST = b"POST / HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n"

with_recipe_and_control = pytest.mark.parametrize(
    ("is_recipe", "expected"), [(True, 2), (False, 1)], ids=["recipe", "control"]
)


class Bank:
    """A balance whose commits wait for `allow_commits`."""

    def __init__(self, db: psycopg.Connection, locks: fencelock.Client) -> None:
        self.db = db
        self.locks = locks

    def blocked_transactions(self) -> int:
        return self.db.execute("SELECT FROM pg_locks WHERE NOT granted").rowcount

    def is_committing(self) -> bool:
        return self.blocked_transactions() == 1

    def is_unlocked(self) -> bool:
        return self.locks.inspect("account:1") is None

    def has_second_depositor(self) -> bool:
        """Returns whether it waits for the lock, or has read the balance and waits for the row."""
        holder = self.locks.inspect("account:1")
        is_queued = holder is not None and holder.waiting > 0
        return is_queued or self.blocked_transactions() == 2

    def allow_commits(self) -> None:
        self.db.execute("SELECT pg_advisory_unlock_all()")

    def balance(self) -> int:
        [(balance,)] = self.db.execute("SELECT balance FROM bank")
        return balance


@pytest.fixture
def url(server: Redis) -> str:
    return server.url


@pytest.fixture
def bank(postgres_url: str, locks: fencelock.Client) -> Iterator[Bank]:
    with psycopg.connect(postgres_url, autocommit=True) as db:
        db.execute(BANK)
        bank = Bank(db, locks)
        yield bank

        bank.allow_commits()
        db.execute("DROP TABLE bank; DROP FUNCTION await_test")


def recipe(postgres_url: str, *, is_recipe: bool) -> str:
    source = example_with("async def deposit(")
    source = replace_once(source, "wait=5, max_hold=30", f"wait={LIMIT}, max_hold={LONG_TTL}")
    if not is_recipe:
        source += PLAIN_BLOCK
    return source + TRANSACTION.format(url=postgres_url)


@with_recipe_and_control
def test_cancelled_caller_loses_no_update(
    bank: Bank, postgres_url: str, server: Redis, tmp_path: Path, is_recipe: bool, expected: int
) -> None:
    example = runpy.run_path(save(recipe(postgres_url, is_recipe=is_recipe), server, tmp_path))

    async def main() -> None:
        first = asyncio.create_task(example["deposit"](1))
        await eventually_async(bank.is_committing)
        first.cancel()  # This is what a timeout does.
        if not is_recipe:
            await eventually_async(bank.is_unlocked)

        second = asyncio.create_task(example["deposit"](1))
        await eventually_async(bank.has_second_depositor)
        bank.allow_commits()
        await second

        with pytest.raises(asyncio.CancelledError):
            await first

    with example["locks"]:
        asyncio.run(main())

    assert bank.balance() == expected


@pytest.mark.needs_extended
@with_recipe_and_control
def test_hang_up_on_a_django_view_loses_no_update(
    bank: Bank, postgres_url: str, server: Redis, tmp_path: Path, is_recipe: bool, expected: int
) -> None:
    source = recipe(postgres_url, is_recipe=is_recipe)
    source = replace_once(source, "(add_to_balance, pk)", "(add_to_balance, pk, via=sync_to_async)")
    save(source + DJANGO_PROJECT, server, tmp_path)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        command = [sys.executable, "-m", "uvicorn", f"--fd={listener.fileno()}", "example:app"]
        with started(command, cwd=tmp_path, pass_fds=[listener.fileno()]):
            with socket.create_connection(listener.getsockname(), LIMIT) as first:
                first.sendall(REQUEST)
                eventually(bank.is_committing)
            eventually((tmp_path / "cancelled").exists)
            if not is_recipe:
                eventually(bank.is_unlocked)

            with socket.create_connection(listener.getsockname(), LIMIT) as second:
                second.sendall(REQUEST)
                eventually(bank.has_second_depositor)
                bank.allow_commits()
                with second.makefile("rb") as response:
                    assert response.readline() == b"HTTP/1.1 200 OK\r\n"

            eventually(bank.is_unlocked)

    assert bank.balance() == expected

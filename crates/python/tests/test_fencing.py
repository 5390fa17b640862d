"""Runs the guide's fenced withdrawal beside other holders of its lock."""

import sqlite3
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Any

import pytest

import fencelock
from examples import example_with, replace_once
from fencelock import Client
from servers import STORES, Redis, put_tokens_ahead, redis_server, split_brain
from support import LONG_TTL

RECIPE = example_with("accounts.db")
NAME = "account:42"


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def balance() -> int:
    with closing(sqlite3.connect("accounts.db")) as db:
        [(amount,)] = db.execute("SELECT balance FROM accounts")
    return amount


class Withdrawal:
    """One run of a recipe, with its own client and database connection."""

    def __init__(self, recipe: str = RECIPE) -> None:
        self.recipe = recipe
        self.fencing_token: int | None = None
        self.is_refused = False

    def run(self, server: Redis, after_read: Callable[[], object] = lambda: None) -> None:
        source = replace_once(self.recipe, "redis://localhost/", server.url)
        source = replace_once(source, ".fetchone()\n", ".fetchone()\n    after_read()\n")
        scope: dict[str, Any] = {"after_read": after_read}

        try:
            # Leaving the block reports a loss only after the write has been accepted.
            with suppress(fencelock.Lost):
                exec(source, scope)
        except RuntimeError as error:
            if "holder has" not in str(error):
                raise
            self.is_refused = True
        finally:
            scope["db"].close()
            scope["locks"].close()

        self.fencing_token = scope["held"].fencing_token

    def run_on_another_thread(self, server: Redis) -> None:
        """Avoids the `AlreadyHeld` of a run inside another's block."""
        with ThreadPoolExecutor(1) as pool:
            pool.submit(self.run, server).result()


Overlap = Callable[[Withdrawal, Withdrawal], None]


@pytest.fixture(params=["failover", "restart"])
def overlap_with_equal_tokens(request: pytest.FixtureRequest) -> Iterator[Overlap]:
    """A function that runs the second withdrawal between the read and the write of the first."""
    with redis_server() as server, ExitStack() as stack:

        def failover(first: Withdrawal, second: Withdrawal) -> None:
            promoted = stack.enter_context(redis_server())
            split_brain(server, promoted, NAME)
            first.run(server, lambda: second.run_on_another_thread(promoted))

        def restart(first: Withdrawal, second: Withdrawal) -> None:
            def crash_and_run_second() -> None:
                stack.enter_context(server.restarted())
                second.run_on_another_thread(server)

            put_tokens_ahead(server, NAME)
            server.client.save()
            first.run(server, crash_and_run_second)

        yield failover if request.param == "failover" else restart


def test_second_holder_of_a_token_is_refused(overlap_with_equal_tokens: Overlap) -> None:
    first, second = Withdrawal(), Withdrawal()
    overlap_with_equal_tokens(first, second)

    assert first.fencing_token == second.fencing_token
    assert not first.is_refused
    assert second.is_refused
    assert balance() == 70


def test_update_is_lost_if_a_first_operation_may_equal_the_token(
    overlap_with_equal_tokens: Overlap,
) -> None:
    lenient = replace_once(RECIPE, "fence < :token", "fence <= :token")
    first, second = Withdrawal(lenient), Withdrawal(lenient)
    overlap_with_equal_tokens(first, second)

    assert first.fencing_token == second.fencing_token
    assert not first.is_refused
    assert not second.is_refused
    assert balance() == 70  # After two withdrawals of 30 from 100.


def test_refused_holder_succeeds_with_a_new_grant() -> None:
    refused, retry = Withdrawal(), Withdrawal()
    with redis_server() as server, redis_server() as promoted:
        split_brain(server, promoted, NAME)
        Withdrawal().run(server)
        refused.run(promoted)
        retry.run(promoted)

    assert refused.is_refused
    assert not retry.is_refused
    assert balance() == 40


def test_paused_holder_is_refused_after_a_newer_one() -> None:
    paused, newer = Withdrawal(), Withdrawal()
    with redis_server() as server:

        def lose_lock_to_newer() -> None:
            server.client.flushall()
            newer.run_on_another_thread(server)

        paused.run(server, lose_lock_to_newer)

    assert paused.is_refused
    assert not newer.is_refused
    assert balance() == 70


@pytest.mark.parametrize(
    "first",
    ["pass", 'db.execute("BEGIN"); begin(held.fencing_token); db.rollback()'],
    ids=["omitted", "rolled back"],
)
def test_write_without_a_first_operation_is_refused(server: Redis, first: str) -> None:
    withdrawal = Withdrawal(replace_once(RECIPE, "begin(held.fencing_token)", first))
    withdrawal.run(server)

    assert withdrawal.is_refused
    assert balance() == 100


@pytest.mark.parametrize("url", STORES, indirect=True)
def test_adopter_makes_a_first_operation_of_its_own(
    locks: Client, other: Client, name: str
) -> None:
    definitions, _ = RECIPE.split("with locks.lock")
    recipe: dict[str, Any] = {}
    exec(definitions, recipe)
    begin, write = recipe["begin"], recipe["write"]

    with closing(recipe["db"]), recipe["locks"]:
        sender = locks.lock(name, ttl=LONG_TTL).acquire()
        begin(sender.fencing_token)
        write(sender.fencing_token, 90)

        with other.adopt(sender.detach()) as adopter:
            begin(adopter.fencing_token)
            write(adopter.fencing_token, 80)
            write(adopter.fencing_token, 70)

            with pytest.raises(RuntimeError, match="another holder"):
                begin(adopter.fencing_token)
            with pytest.raises(RuntimeError, match="another holder"):
                write(sender.fencing_token, 0)

    assert balance() == 70

"""A guard that the program drops keeps its lock, and one that it never received does not."""

import asyncio
import gc
from collections.abc import Callable
from contextlib import ExitStack

import pytest

from fencelock import Client, Lock
from support import LONG_TTL, eventually, program, run


def statement(lock: Lock) -> None:
    lock.acquire()


def condition(lock: Lock) -> None:
    assert lock.try_acquire()


def local_variable(lock: Lock) -> None:
    _held = lock.acquire()


def async_statement(lock: Lock) -> None:
    async def main() -> None:
        await lock.acquire_async()

    asyncio.run(main())


def abandoned_stack(lock: Lock) -> None:
    ExitStack().enter_context(lock)


every_form = pytest.mark.parametrize(
    "drop", [statement, condition, local_variable, async_statement, abandoned_stack]
)


@every_form
def test_dropped_guard_keeps_its_lock_until_close(
    drop: Callable, locks: Client, other: Client, name: str
) -> None:
    drop(locks.lock(name, ttl=LONG_TTL))
    gc.collect()

    # A release would happen in the background.
    with pytest.raises(AssertionError, match="not met in time"):
        eventually(lambda: other.inspect(name) is None, 0.3)

    locks.close()
    assert other.inspect(name) is None


def test_dropped_guard_is_renewed(locks: Client, other: Client, name: str) -> None:
    locks.lock(name, ttl=3).acquire()

    eventually(lambda: other.inspect(name).remaining < 2.5)
    eventually(lambda: other.inspect(name).remaining > 2.5)


def test_dropped_guard_ends_at_max_hold(locks: Client, name: str) -> None:
    locks.lock(name, ttl=LONG_TTL, max_hold=0.5).acquire()

    eventually(lambda: locks.inspect(name) is None)


def test_dropped_guard_outlasts_exit_hooks_and_ends_with_the_process(
    url: str, locks: Client, name: str
) -> None:
    assert run(program("interrupted", "drop_guard", url, name)) == "held\n"

    assert locks.inspect(name) is None


def test_guard_of_an_unfinished_statement_is_released(
    locks: Client, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    with pytest.raises(ZeroDivisionError):
        _ = (locks.lock(name, ttl=LONG_TTL).acquire(), 1 / 0)

    eventually(lambda: locks.inspect(name) is None)
    assert "garbage-collected" not in caplog.text


def test_released_guard_is_not_reported(
    locks: Client, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    locks.lock(name).acquire().release()

    assert "garbage-collected" not in caplog.text

"""A lock is released without its `min_hold` even if the reason for that follows its loss.

A lease ends slightly earlier for its holder than in the store, so a release can still keep it.
These tests lengthen that gap to an hour, in a dialect whose lease is the expiry of its key.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import suppress

import pytest

import fencelock
from fencelock import Client, Guard, Lock, Lost
from held_executor import KINDS, HeldExecutor, check_nothing_ran, must_not_run
from servers import Redis
from support import LONG_TTL, eventually

# A client releases a lost lock only while the store may have it. After the one renewal that this
# allows, that lasts for four seconds beyond the loss.
OPTIONS = {"ttl": 6, "progress_within": 3.5, "min_hold": LONG_TTL}


@pytest.fixture
def locks(server: Redis) -> Iterator[Client]:
    with fencelock.connect(server.url, dialect="redislock") as client:
        yield client


@pytest.fixture
def lose(server: Redis, name: str, caplog: pytest.LogCaptureFixture) -> Callable[[], None]:
    """Waits until the holder loses the lock for lack of progress, while the store still has it."""

    def wait_for_loss() -> None:
        for key in server.client.keys(f"{name}*"):
            server.client.expire(key, 3600)

        eventually(lambda: "a lock was lost" in caplog.text)
        assert server.client.exists(name)

    return wait_for_loss


def check_is_not_kept(server: Redis, name: str) -> None:
    eventually(lambda: not server.client.exists(name))


@pytest.mark.parametrize(
    "kind", ["mutex", pytest.param("several", marks=pytest.mark.needs_extended)]
)
def test_call_that_ran_nothing_does_not_keep_its_lock(
    kind: str, server: Redis, locks: Client, name: str, lose: Callable
) -> None:
    lock = KINDS[kind](locks, name, **OPTIONS)

    async def main() -> BaseException | None:
        executor = HeldExecutor()
        call = await executor.queue(lock, must_not_run, via=None)

        lose()
        executor.free()

        await asyncio.wait([call])
        return call.exception()

    check_nothing_ran(asyncio.run(main()), "no_progress")
    check_is_not_kept(server, name)


@pytest.mark.needs_extended
def test_block_that_fails_after_its_loss_waives_min_hold(
    server: Redis, locks: Client, name: str, lose: Callable
) -> None:
    lock = locks.lock(name, min_hold_on_error=False, **OPTIONS)

    with suppress(Lost), lock as held:
        lose()
        held.check()

    check_is_not_kept(server, name)


async def enter_async_block(lock: Lock) -> None:
    async with lock:
        pytest.fail("the block ran")


async def call_in_thread(lock: Lock) -> None:
    await lock.run_in_thread(must_not_run)


@pytest.mark.needs_extended
@pytest.mark.parametrize(
    ("method", "use"), [("__aenter__", enter_async_block), ("__enter__", call_in_thread)]
)
def test_lock_that_is_lost_as_its_block_begins_is_not_kept(
    method: str,
    use: Callable,
    server: Redis,
    locks: Client,
    name: str,
    lose: Callable,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    enter = getattr(Guard, method)

    def enter_after_the_loss(held: Guard) -> object:
        lose()
        return enter(held)

    monkeypatch.setattr(Guard, method, enter_after_the_loss)
    with pytest.raises(Lost):
        asyncio.run(use(locks.lock(name, **OPTIONS)))

    check_is_not_kept(server, name)

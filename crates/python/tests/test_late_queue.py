"""A thread that begins late also replaces the grants of the late calls that are still queued.

Otherwise each of them would keep a thread for a release and an acquire, and the end of a batch
could run out of `max_hold`.
"""

import asyncio
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import ExitStack, asynccontextmanager
from unittest import mock

import pytest

import fencelock
from fencelock import Client, Guard, Lock
from fencelock.testing import TestStore
from held_executor import (
    HeldExecutor,
    first_grants_are_old,
    first_grants_arrive_old,
    must_not_run,
    with_each_via,
)
from support import LIMIT, LONG_TTL, eventually, eventually_async, waiting

OPTIONS = {"ttl": LONG_TTL, "min_hold": LONG_TTL, "max_hold": LONG_TTL}
LATE = LONG_TTL * 0.6


class Queue:
    """A late call, and a call on `job` that is queued behind it."""

    def __init__(self, store: TestStore) -> None:
        self.locks = store.client()
        self._observer = store.client()
        self._has_begun = threading.Event()
        self._may_end = threading.Event()

    async def fill(
        self, work: Callable, via: Callable | None = None, **options: float
    ) -> asyncio.Task:
        """Queues both calls, and returns the second."""
        self._executor = HeldExecutor()
        self._first = await self._executor.queue(
            self.locks.lock("first", **OPTIONS), self._keep_the_thread, via
        )

        job = self.locks.lock("job", **OPTIONS | options)
        call = await self._executor.queue(job, work, via)
        self.first_token = self.token()
        return call

    async def add(self, name: str, work: Callable, **options: float) -> asyncio.Task:
        return await self._executor.queue(self.locks.lock(name, **OPTIONS | options), work, None)

    def free_the_thread(self) -> None:
        self._executor.free()

    @asynccontextmanager
    async def first_call_working(self) -> AsyncIterator[None]:
        self.free_the_thread()
        await eventually_async(self._has_begun.is_set)
        try:
            yield
        finally:
            self._may_end.set()
            await asyncio.gather(self._first, return_exceptions=True)

    def token(self, name: str = "job") -> int | None:
        holder = self._observer.inspect(name)
        return None if holder is None else holder.fencing_token

    def has_new_grant(self) -> bool:
        return self.token() not in (None, self.first_token)

    def is_free(self) -> bool:
        return self.token() is None

    def _keep_the_thread(self, held: Guard) -> None:
        self._has_begun.set()
        self._may_end.wait(2 * LIMIT)


@pytest.fixture
def store() -> TestStore:
    return TestStore()


@pytest.fixture
def queue(store: TestStore) -> Queue:
    return Queue(store)


@pytest.fixture
def are_both_replaced() -> Iterator[Callable[[], bool]]:
    """Yields a check that the client has both new grants, which the store shows a little sooner."""
    start = Lock._start_replacement
    replacements = []

    def record(lock: Lock, held: Guard) -> object:
        replacement = start(lock, held)
        replacements.append(replacement)
        return replacement

    def have_ended() -> bool:
        before = [replacement.duration for replacement in replacements]
        block_the_loop(seconds=0.02)
        after = [replacement.duration for replacement in replacements]
        return len(after) == 2 and after == before

    with mock.patch.object(Lock, "_start_replacement", record):
        yield have_ended


def block_the_loop(seconds: float) -> None:
    time.sleep(seconds)


def fencing_token(held: Guard) -> int:
    return held.fencing_token


@with_each_via
def test_late_call_gets_its_only_new_grant_without_a_thread(queue: Queue, via: Callable) -> None:
    async def main() -> None:
        call = await queue.fill(fencing_token, via)

        async with queue.first_call_working():
            await eventually_async(queue.has_new_grant)
            second_token = queue.token()

        assert await call == second_token

    with first_grants_are_old(LATE, count=2):
        asyncio.run(main())

    assert not queue.is_free(), "`min_hold` applies after the work"


def test_next_late_thread_replaces_a_grant_that_has_become_late_since(queue: Queue) -> None:
    may_end = threading.Event()

    async def main(stack: ExitStack) -> None:
        second = await queue.fill(lambda _: may_end.wait(2 * LIMIT))

        async with queue.first_call_working():
            # The third call is half a second short of being late.
            stack.enter_context(first_grants_are_old(LONG_TTL / 2 - 0.5))
            third = await queue.add("third", fencing_token)
            first_token = queue.token("third")

            await asyncio.sleep(1)
            assert queue.token("third") == first_token

        try:
            await eventually_async(lambda: queue.token("third") not in (None, first_token))
        finally:
            may_end.set()

        await second
        assert await third > first_token

    with first_grants_are_old(LATE, count=2), ExitStack() as stack:
        asyncio.run(main(stack))


def test_late_call_behind_one_with_a_longer_max_hold_gets_a_new_grant(queue: Queue) -> None:
    async def main(stack: ExitStack) -> None:
        second = await queue.fill(fencing_token, max_hold=10 * LONG_TTL)

        stack.enter_context(first_grants_are_old(LATE / 2))
        third = await queue.add("third", fencing_token, max_hold=LONG_TTL / 2, min_hold=1)
        first_token = queue.token("third")

        async with queue.first_call_working():
            await eventually_async(lambda: queue.token("third") not in (None, first_token))

        assert await second == queue.first_token
        assert await third > first_token

    with first_grants_are_old(LATE, count=1), ExitStack() as stack:
        asyncio.run(main(stack))


def test_blocked_loop_does_not_delay_a_replacement(queue: Queue) -> None:
    async def main() -> None:
        # The second call is half a second short of being late.
        call = await queue.fill(fencing_token, max_hold=2 * (LATE + 0.5))

        block_the_loop(seconds=1)
        queue.free_the_thread()
        eventually(queue.has_new_grant)

        async with queue.first_call_working():
            pass

        assert await call > queue.first_token

    with first_grants_are_old(LATE, count=2):
        asyncio.run(main())


@with_each_via
def test_call_that_arrives_late_needs_no_thread_for_its_new_grant(
    queue: Queue, via: Callable
) -> None:
    async def main(guards: list[Guard]) -> None:
        executor = HeldExecutor()
        call = await executor.queue(queue.locks.lock("job", **OPTIONS), fencing_token, via)
        first_token = guards[0].fencing_token

        try:
            assert not guards[0].is_valid
            await eventually_async(lambda: queue.token() not in (None, first_token))
            second_token = queue.token()
        finally:
            executor.free()

        assert await call == second_token

    with first_grants_arrive_old(LATE) as guards:
        asyncio.run(main(guards))


def test_call_that_arrives_late_runs_nothing_if_a_waiter_takes_its_lock(
    store: TestStore, queue: Queue
) -> None:
    async def main(rival: Client) -> None:
        with store.hold("job"):
            call = asyncio.create_task(
                queue.locks.lock("job", **OPTIONS).run_in_thread(must_not_run)
            )
            await eventually_async(lambda: waiting(rival, "job") == 1)

            waiter = asyncio.create_task(rival.lock("job", wait=LIMIT).acquire_async())
            await eventually_async(lambda: waiting(rival, "job") == 2)

        async with await waiter:
            await call

    with first_grants_arrive_old(LATE), pytest.raises(fencelock.Lost, match="nothing ran"):
        asyncio.run(main(store.client()))


def test_cancellation_releases_the_new_grant_of_a_call_that_arrived_late(queue: Queue) -> None:
    async def main(guards: list[Guard]) -> None:
        executor = HeldExecutor()
        call = await executor.queue(queue.locks.lock("job", **OPTIONS), must_not_run, None)

        try:
            await eventually_async(lambda: queue.token() not in (None, guards[0].fencing_token))

            call.cancel()
            await eventually_async(queue.is_free)
        finally:
            executor.free()

    with first_grants_arrive_old(LATE) as guards:
        asyncio.run(main(guards))


def test_call_that_arrives_in_time_keeps_its_grant(queue: Queue) -> None:
    async def main() -> int:
        executor = HeldExecutor()
        call = await executor.queue(queue.locks.lock("job", **OPTIONS), fencing_token, None)

        executor.free()
        return await call

    with first_grants_arrive_old(LONG_TTL * 0.4) as guards:
        token = asyncio.run(main())

    assert token == guards[0].fencing_token


def test_call_that_is_not_late_keeps_its_grant(queue: Queue) -> None:
    async def main() -> int:
        call = await queue.fill(fencing_token)

        async with queue.first_call_working():
            pass

        return await call

    with first_grants_are_old(LATE, count=1):
        assert asyncio.run(main()) == queue.first_token


def test_waiter_gets_the_lock_and_nothing_runs(store: TestStore, queue: Queue) -> None:
    async def main(rival: Client) -> None:
        call = await queue.fill(must_not_run)
        waiter = asyncio.create_task(rival.lock("job", wait=LIMIT).acquire_async())
        await eventually_async(lambda: waiting(rival, "job"))

        async with queue.first_call_working():
            held = await waiter

        async with held:
            await call

    with first_grants_are_old(LATE, count=2), pytest.raises(fencelock.Lost, match="nothing ran"):
        asyncio.run(main(store.client()))


def test_revoked_grant_is_not_replaced(store: TestStore, queue: Queue) -> None:
    async def main(guards: list[Guard]) -> None:
        call = await queue.fill(must_not_run)
        store.revoke("job")
        assert await guards[1].wait_revoked_async(LIMIT)

        async with queue.first_call_working():
            assert guards[1].is_valid

        await call

    with (
        first_grants_are_old(LATE, count=2) as guards,
        pytest.raises(fencelock.Lost, match="nothing ran"),
    ):
        asyncio.run(main(guards))


def test_new_grant_that_is_lost_runs_nothing(
    store: TestStore, queue: Queue, are_both_replaced: Callable
) -> None:
    async def main() -> None:
        call = await queue.fill(must_not_run)

        async with queue.first_call_working():
            await eventually_async(are_both_replaced)
            store.lose("job")

        await call

    with first_grants_are_old(LATE, count=2), pytest.raises(fencelock.Lost) as kept:
        asyncio.run(main())

    assert kept.value.reason == "expired_at_store"


def test_new_grant_that_is_late_too_runs_nothing(queue: Queue) -> None:
    async def main(guards: list[Guard]) -> None:
        call = await queue.fill(must_not_run)

        async with queue.first_call_working():
            await eventually_async(queue.has_new_grant)

            # The next guard that is asked for its age is the new one.
            guards.pop()

        await call

    with (
        first_grants_are_old(LATE, count=2) as guards,
        pytest.raises(fencelock.Lost, match="nothing ran"),
    ):
        asyncio.run(main(guards))


@with_each_via
def test_cancellation_releases_the_new_grant(queue: Queue, via: Callable) -> None:
    async def main() -> None:
        call = await queue.fill(must_not_run, via)

        async with queue.first_call_working():
            await eventually_async(queue.has_new_grant)

            call.cancel()
            await eventually_async(queue.is_free)

        assert call.cancelled()

    with first_grants_are_old(LATE, count=2):
        asyncio.run(main())


@pytest.mark.needs_extended
def test_first_max_hold_still_ends_the_wait_for_a_thread(queue: Queue) -> None:
    async def main() -> None:
        call = await queue.fill(must_not_run)

        async with queue.first_call_working():
            await eventually_async(queue.has_new_grant)

            with pytest.raises(fencelock.Lost, match="nothing ran"):
                await asyncio.wait_for(call, LIMIT)
            await eventually_async(queue.is_free)

    with first_grants_are_old(LONG_TTL - 10, count=2):
        asyncio.run(main())


@pytest.mark.needs_extended
def test_time_of_a_slow_replacement_does_not_count(store: TestStore, queue: Queue) -> None:
    seconds_left = 10

    async def main() -> int:
        call = await queue.fill(fencing_token)

        with store.outage():
            queue.free_the_thread()
            done, _ = await asyncio.wait([call], timeout=seconds_left + 1)
            assert not done

        async with queue.first_call_working():
            pass

        return await call

    with first_grants_are_old(LONG_TTL - seconds_left, count=2):
        assert asyncio.run(main()) > queue.first_token


def test_close_releases_the_new_grant(queue: Queue, are_both_replaced: Callable) -> None:
    async def main() -> None:
        call = await queue.fill(must_not_run)

        async with queue.first_call_working():
            await eventually_async(are_both_replaced)

            await queue.locks.close_async()
            await eventually_async(queue.is_free)

        await call

    with first_grants_are_old(LATE, count=2), pytest.raises(fencelock.Lost) as kept:
        asyncio.run(main())

    assert kept.value.reason == "closed"

"""The hold limits of `run_in_thread` count from the start of its work, and its wait has its own.

A held executor makes each call wait for its thread. `test_overdue_renewal` has the outages.
"""

import asyncio
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack

import pytest

import fencelock
from fencelock import Client, Guard
from fencelock.testing import TestStore
from held_executor import (
    KINDS,
    VIAS,
    Batch,
    HeldExecutor,
    check_nothing_ran,
    must_not_run,
    with_each_via,
)
from servers import STORES, redis_server
from support import COMMAND_LINE, LIMIT, LONG_TTL, eventually, eventually_async, run, waiting

MAX_HOLD = 10

LATE = MAX_HOLD * 0.55
"""A wait for a thread. A test has the rest of `MAX_HOLD` to end it, however busy the machine is."""

SHORT_MAX_HOLD = 4
"""For a call that must exceed it. The lease needs renewals until then, so it cannot be tiny."""

RELEASE_TIME = 2
"""Enough for a release in the background, but not for a lock here to end by itself."""

with_each_limit = pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"max_hold": SHORT_MAX_HOLD}, "max_hold"),
        ({"max_hold": SHORT_MAX_HOLD, "progress_within": LONG_TTL}, "max_hold"),
        ({"progress_within": 0.5, "ttl": 4, "min_hold": LONG_TTL}, "no_progress"),
        ({"progress_within": 0.5, "ttl": 4, "max_hold": LONG_TTL}, "no_progress"),
    ],
)


@pytest.fixture
def store() -> TestStore:
    return TestStore()


def is_free(store: TestStore) -> bool:
    return store.client().inspect("job") is None


def check_hung_batch(locks: Client, name: str, kinds: Iterable[str], wait: float) -> None:
    """Checks that hung work keeps its first grant for one `max_hold`, after `wait` in the queue."""
    durations = []
    fencing_tokens = set()

    def hang(held: Guard) -> None:
        fencing_tokens.add(held.fencing_token)
        start = time.monotonic()
        held.wait_lost(LIMIT)
        durations.append(time.monotonic() - start)

    async def main() -> tuple[list[fencelock.Holder], list[BaseException | None]]:
        batch = Batch(locks, name, kinds)
        await batch.queue(hang, ttl=2 * MAX_HOLD, max_hold=MAX_HOLD)

        await asyncio.sleep(wait)
        queued = [locks.inspect(name) for name in batch.names]
        batch.free()
        return queued, await batch.errors()

    queued, errors = asyncio.run(main())

    assert {error.reason for error in errors} == {"max_hold"}
    assert len(durations) == len(errors)
    assert min(durations) > MAX_HOLD * 0.85
    assert max(durations) < MAX_HOLD * 1.3
    assert fencing_tokens == {holder.fencing_token for holder in queued}

    # A crash during the wait must not keep the lock for longer than `max_hold`.
    assert max(holder.remaining for holder in queued) < MAX_HOLD * 1.05


@pytest.mark.parametrize("wait", [MAX_HOLD * 0.3, LATE])
def test_max_hold_counts_from_the_start_of_the_work(store: TestStore, wait: float) -> None:
    check_hung_batch(store.client(), "job", KINDS, wait)


@pytest.mark.needs_extended
@pytest.mark.parametrize("url", STORES, indirect=True)
def test_max_hold_counts_from_the_start_on_each_store(locks: Client, name: str) -> None:
    check_hung_batch(locks, name, KINDS, LATE)


@pytest.mark.needs_extended
def test_max_hold_counts_from_the_start_on_a_quorum(name: str) -> None:
    with ExitStack() as stack:
        urls = [f"{stack.enter_context(redis_server()).url}?socket_timeout=5" for _ in range(3)]
        run([COMMAND_LINE, "init"], env={"FENCELOCK_STORE": " ".join(urls)})
        locks = stack.enter_context(fencelock.connect(urls))

        check_hung_batch(locks, name, ["mutex", "several"], LATE)


def test_waiter_does_not_take_the_lock_of_a_late_call(store: TestStore) -> None:
    locks = store.client()
    rival = store.client()

    async def token_of_the_waiter(name: str) -> int:
        async with rival.lock(name) as held:
            return held.fencing_token

    async def main() -> Iterable[tuple[int, int]]:
        batch = Batch(locks, "job", ["mutex", "several", "writer"])
        await batch.queue(lambda held: held.fencing_token, max_hold=MAX_HOLD)
        waiters = asyncio.gather(*map(token_of_the_waiter, batch.names))
        await eventually_async(lambda: all(waiting(locks, name) for name in batch.names))

        await asyncio.sleep(LATE)
        batch.free()
        return zip(await asyncio.gather(*batch.calls), await waiters, strict=True)

    for own_token, waiters_token in asyncio.run(main()):
        assert own_token < waiters_token


@pytest.mark.needs_extended
def test_late_call_runs_although_the_store_grants_nothing_new() -> None:
    async def main() -> None:
        batch = Batch(locks, "job")
        await batch.queue(Guard.check, max_hold=MAX_HOLD)
        server.client.config_set("maxmemory", 1)

        await asyncio.sleep(LATE)
        batch.free()
        assert not any(await batch.errors())

    with redis_server() as server, fencelock.connect(server.url, request_timeout=LIMIT) as locks:
        asyncio.run(main())


def test_late_call_runs_and_sees_its_revocation(store: TestStore) -> None:
    async def main() -> list[bool]:
        batch = Batch(store.client(), "job", ["mutex"])
        await batch.queue(lambda held: held.is_revoked, max_hold=MAX_HOLD)
        for name in batch.names:
            store.revoke(name)

        # A renewal reports the revocation during this wait.
        await asyncio.sleep(LATE)
        batch.free()
        return await asyncio.gather(*batch.calls)

    assert asyncio.run(main()) == [True] * len(VIAS)


@with_each_limit
def test_call_without_a_thread_ends_with_its_lock(
    store: TestStore, options: dict, reason: str
) -> None:
    locks = store.client()

    async def main() -> list[BaseException | None]:
        batch = Batch(locks, "job")
        await batch.queue(must_not_run, **options)

        try:
            errors = await asyncio.wait_for(batch.errors(), LIMIT / 2)
            eventually(lambda: not any(map(locks.inspect, batch.names)), RELEASE_TIME)
        finally:
            batch.free()
        return errors

    for error in asyncio.run(main()):
        check_nothing_ran(error, reason)


def after_blocking_the_loop(block: Callable[[], object]) -> Callable:
    """Returns a `via` whose work begins after `block`, before the caller can enforce any limit."""

    def via(work: Callable) -> Callable:
        block()
        work()
        return lambda: asyncio.sleep(0)

    return via


@with_each_limit
def test_thread_enforces_the_limit_while_the_loop_is_blocked(
    store: TestStore, options: dict, reason: str
) -> None:
    lock = store.client().lock("job", **options)
    via = after_blocking_the_loop(lambda: time.sleep(5))

    with pytest.raises(fencelock.Lost) as kept:
        asyncio.run(lock.run_in_thread(must_not_run, via=via))

    check_nothing_ran(kept.value, reason)
    eventually(lambda: is_free(store), RELEASE_TIME)


def test_lock_ends_although_the_loop_stays_blocked(store: TestStore) -> None:
    lock = store.client().lock("job", max_hold=SHORT_MAX_HOLD)
    via = after_blocking_the_loop(lambda: eventually(lambda: is_free(store)))

    with pytest.raises(fencelock.Lost) as kept:
        asyncio.run(lock.run_in_thread(must_not_run, via=via))

    check_nothing_ran(kept.value, "max_hold")


def test_limits_are_deferred_and_the_wait_begins_at_the_grant(store: TestStore) -> None:
    lock = store.client().lock("job", max_hold=MAX_HOLD)

    async def main() -> None:
        with store.hold("job"):
            call = asyncio.create_task(lock.run_in_thread(must_not_run))
            await eventually_async(lambda: waiting(store.client(), "job"))

        # The loop is blocked from before the grant until after its first `max_hold`.
        time.sleep(MAX_HOLD * 1.3)
        assert not is_free(store)

        await call

    with pytest.raises(fencelock.Lost) as kept:
        asyncio.run(main())

    check_nothing_ran(kept.value, "max_hold")


@pytest.mark.needs_extended
def test_blocked_loop_does_not_shorten_the_work(store: TestStore) -> None:
    lock = store.client().lock("job", max_hold=MAX_HOLD)

    async def main() -> bool:
        with store.hold("job"):
            call = asyncio.create_task(lock.run_in_thread(Guard.wait_lost, MAX_HOLD * 0.7))
            await eventually_async(lambda: waiting(store.client(), "job"))

        time.sleep(LATE)
        return await call

    was_lost = asyncio.run(main())

    assert not was_lost


@with_each_via
def test_call_without_limits_outlasts_its_ttl_in_the_queue(store: TestStore, via: Callable) -> None:
    async def main() -> str:
        executor = HeldExecutor()
        call = await executor.queue(store.client().lock("job", ttl=4), lambda _: "ran", via)

        await asyncio.sleep(5)
        executor.free()
        return await call

    assert asyncio.run(main()) == "ran"


def test_calls_share_a_name_with_blocks_of_the_same_client(store: TestStore) -> None:
    lock = store.client().lock("job")
    tokens = []

    async def block() -> None:
        async with lock as held:
            tokens.append(held.fencing_token)
            await asyncio.sleep(0)

    async def call() -> None:
        await lock.run_in_thread(lambda held: tokens.append(held.fencing_token))

    async def main() -> None:
        await asyncio.gather(*[use() for use in [block, call] * 20])

    asyncio.run(main())

    assert len(tokens) == 40
    assert tokens == sorted(set(tokens))
    assert tokens[-1] == tokens[-2] + 1, "only a lease that is passed on has consecutive tokens"


@pytest.mark.needs_extended
def test_wait_for_a_thread_does_not_count_against_the_first_step(store: TestStore) -> None:
    # Without a report, renewal pauses after 4 s, and this lock is lost after 6 to 8 s.
    lock = store.client().lock("job", ttl=4, progress_within=4)

    def first_step(held: Guard) -> bool:
        return held.wait_lost(3.5)

    async def main() -> bool:
        executor = HeldExecutor()
        call = await executor.queue(lock, first_step, None)

        await asyncio.sleep(4.5)
        executor.free()
        return await call

    assert not asyncio.run(main())


@pytest.mark.needs_extended
def test_renewal_continues_during_the_wait_for_a_thread(store: TestStore) -> None:
    locks = store.client()
    # Without a report, this lock is never renewed.
    lock = locks.lock("job", ttl=9, progress_within=2.5)

    async def main() -> float:
        executor = HeldExecutor()
        call = await executor.queue(lock, Guard.check, None)

        await asyncio.sleep(6)
        remaining = locks.inspect("job").remaining

        executor.free()
        await call
        return remaining

    assert asyncio.run(main()) > 3.5


@with_each_via
def test_work_that_has_begun_must_report_its_own_progress(store: TestStore, via: Callable) -> None:
    lock = store.client().lock("job", ttl=2, progress_within=1)

    with pytest.raises(fencelock.Lost, match="no progress"):
        asyncio.run(lock.run_in_thread(lambda held: held.wait_lost(LIMIT), via=via))


@with_each_via
def test_loss_in_the_queue_runs_nothing(store: TestStore, via: Callable) -> None:
    async def main() -> None:
        executor = HeldExecutor()
        lock = store.client().lock("job", max_hold=LONG_TTL)
        call = await executor.queue(lock, must_not_run, via)
        store.lose("job")

        executor.free()
        await call

    with pytest.raises(fencelock.Lost) as kept:
        asyncio.run(main())

    check_nothing_ran(kept.value, "expired_at_store")


@with_each_via
def test_close_releases_the_lock_of_a_queued_call_despite_min_hold(
    store: TestStore, via: Callable
) -> None:
    locks = store.client()
    lock = locks.lock("job", ttl=LONG_TTL, min_hold=LONG_TTL)

    async def main() -> None:
        executor = HeldExecutor()
        call = await executor.queue(lock, must_not_run, via)
        await locks.close_async()

        executor.free()
        await call

    with pytest.raises(fencelock.Lost) as kept:
        asyncio.run(main())

    assert kept.value.reason == "closed"
    assert is_free(store)


@pytest.mark.parametrize("reason", ["closed", "expired_at_store"])
def test_call_without_a_thread_reports_an_earlier_loss(store: TestStore, reason: str) -> None:
    locks = store.client()
    lock = locks.lock("job", max_hold=SHORT_MAX_HOLD)

    def lose_the_lock(work: Callable) -> Callable:
        if reason == "closed":
            locks.close()
        else:
            store.lose("job")

        return asyncio.Event().wait

    with pytest.raises(fencelock.Lost) as kept:
        asyncio.run(lock.run_in_thread(must_not_run, via=lose_the_lock))

    check_nothing_ran(kept.value, reason)


def test_close_keeps_the_min_hold_of_work_that_has_begun(store: TestStore) -> None:
    locks = store.client()
    lock = locks.lock("job", ttl=LONG_TTL, min_hold=LONG_TTL, max_hold=LONG_TTL)

    with pytest.raises(fencelock.Lost):
        asyncio.run(lock.run_in_thread(lambda _: locks.close()))

    assert not is_free(store)


@pytest.mark.needs_extended
@with_each_via
def test_max_hold_frees_the_cancelled_caller_of_work_that_released_early(
    store: TestStore, caplog: pytest.LogCaptureFixture, via: Callable
) -> None:
    has_released = threading.Event()
    may_end = threading.Event()

    def release_and_hang(held: Guard) -> None:
        held.release()
        has_released.set()
        may_end.wait(LIMIT)

    async def main() -> bool:
        lock = store.client().lock("job", max_hold=3)
        call = asyncio.create_task(lock.run_in_thread(release_and_hang, via=via))
        await eventually_async(has_released.is_set)

        call.cancel()
        await asyncio.wait([call], timeout=LIMIT / 2)
        may_end.set()
        return call.cancelled()

    assert asyncio.run(main())
    assert not caplog.records


@pytest.mark.needs_extended
def test_cancelled_caller_of_late_work_waits_beyond_the_first_max_hold(store: TestStore) -> None:
    has_released = threading.Event()
    may_end = threading.Event()

    def release_and_hang(held: Guard) -> None:
        held.release()
        has_released.set()
        may_end.wait(LIMIT)

    async def main() -> bool:
        executor = HeldExecutor()
        lock = store.client().lock("job", max_hold=MAX_HOLD)
        call = await executor.queue(lock, release_and_hang, None)
        await asyncio.sleep(LATE)
        executor.free()
        await eventually_async(has_released.is_set)

        call.cancel()
        done, _ = await asyncio.wait([call], timeout=MAX_HOLD * 0.6)
        may_end.set()
        return bool(done)

    assert not asyncio.run(main())

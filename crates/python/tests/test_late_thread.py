"""The work of `run_in_thread` begins with at least half of `max_hold`, or not at all.

A held executor makes each call wait for its thread. `first_grants_are_old` stands in for the length
of that wait where a test needs other limits to be far away.
"""

import asyncio
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack
from unittest import mock

import pytest

import fencelock
from fencelock import Client, Guard, Lock
from fencelock.testing import TestStore
from held_executor import (
    KINDS,
    VIAS,
    HeldExecutor,
    check_cancellation_during_an_outage,
    first_grants_are_old,
    must_not_run,
    with_each_via,
)
from servers import STORES, redis_server
from support import (
    COMMAND_LINE,
    LIMIT,
    LONG_TTL,
    eventually,
    eventually_async,
    program,
    run,
    waiting,
)

MAX_HOLD = 10
"""A test has the second half of this to free the executor, however busy the machine is."""


@pytest.fixture
def store() -> TestStore:
    return TestStore()


@pytest.fixture
def job(store: TestStore) -> Lock:
    return store.client().lock("job", ttl=LONG_TTL, min_hold=LONG_TTL, max_hold=LONG_TTL)


def is_free(store: TestStore) -> bool:
    return store.client().inspect("job") is None


def check_late_batch(locks: Client, name: str, kinds: list[str]) -> None:
    """Each call of a batch on free names waits for over half of `max_hold`, and gets it anew."""
    # With a longer TTL, a guard's validity is what remains of `max_hold`.
    options = {"ttl": 2 * MAX_HOLD, "min_hold": MAX_HOLD, "max_hold": MAX_HOLD}

    async def main() -> list[float]:
        executor = HeldExecutor()
        calls = []
        for kind in kinds:
            for number, via in enumerate(VIAS):
                lock = KINDS[kind](locks, f"{name}:{kind}:{number}", **options)
                calls.append(await executor.queue(lock, lambda held: held.validity_left, via))

        await asyncio.sleep(MAX_HOLD / 2)
        executor.free()
        return await asyncio.gather(*calls)

    validities = asyncio.run(main())

    assert min(validities) > MAX_HOLD / 2


def test_late_batch_gets_new_grants(store: TestStore) -> None:
    check_late_batch(store.client(), "job", list(KINDS))


@pytest.mark.needs_extended
@pytest.mark.parametrize("url", STORES, indirect=True)
def test_late_batch_on_each_store_gets_new_grants(locks: Client, name: str) -> None:
    check_late_batch(locks, name, list(KINDS))


@pytest.mark.needs_extended
def test_late_batch_on_a_quorum_gets_new_grants(name: str) -> None:
    with ExitStack() as stack:
        urls = [f"{stack.enter_context(redis_server()).url}?socket_timeout=5" for _ in range(3)]
        run([COMMAND_LINE, "init"], env={"FENCELOCK_STORE": " ".join(urls)})
        locks = stack.enter_context(fencelock.connect(urls))

        check_late_batch(locks, name, ["mutex", "several"])


def test_late_call_runs_nothing_if_another_caller_wants_its_lock(store: TestStore) -> None:
    locks = store.client()

    async def main() -> list[object]:
        executor = HeldExecutor()
        calls = []
        rivals = []
        for number, via in enumerate(VIAS):
            lock = locks.lock(f"job:{number}", max_hold=MAX_HOLD)
            calls.append(await executor.queue(lock, must_not_run, via))
            rivals.append(asyncio.create_task(store.client().lock(f"job:{number}").acquire_async()))
        await eventually_async(lambda: waiting(locks, "job:0"))
        await eventually_async(lambda: waiting(locks, "job:1"))

        await asyncio.sleep(MAX_HOLD / 2)
        executor.free()
        errors = await asyncio.gather(*calls, return_exceptions=True)

        for rival in await asyncio.gather(*rivals):
            await rival.release_async()
        return errors

    for error in asyncio.run(main()):
        assert isinstance(error, fencelock.Lost)
        assert error.reason == "max_hold"
        assert "nothing ran" in str(error)


@pytest.mark.needs_extended
def test_time_for_which_the_loop_was_blocked_counts(store: TestStore) -> None:
    lock = store.client().lock("job", ttl=2 * MAX_HOLD, max_hold=MAX_HOLD)

    async def main() -> float:
        with store.hold("job"):
            call = asyncio.create_task(lock.run_in_thread(lambda held: held.validity_left))
            await eventually_async(lambda: waiting(store.client(), "job"))

        time.sleep(MAX_HOLD * 0.6)
        return await call

    assert asyncio.run(main()) > MAX_HOLD / 2


@with_each_via
@pytest.mark.parametrize(("share", "is_replaced"), [(0.4, False), (0.6, True)])
def test_only_a_late_call_gets_a_new_grant(
    store: TestStore, job: Lock, via: Callable, share: float, is_replaced: bool
) -> None:
    async def main() -> bool:
        executor = HeldExecutor()
        call = await executor.queue(job, lambda held: held.fencing_token, via)
        first_token = store.client().inspect("job").fencing_token

        executor.free()
        return await call > first_token

    with first_grants_are_old(LONG_TTL * share):
        assert asyncio.run(main()) == is_replaced

    assert not is_free(store), "`min_hold` applies after the work"


@with_each_via
@pytest.mark.parametrize(
    ("options", "reason"),
    [({"max_hold": 1}, "max_hold"), ({"progress_within": 0.5, "ttl": 5}, "no_progress")],
)
def test_call_without_a_thread_ends_with_its_lock(
    store: TestStore, via: Callable, options: dict, reason: str
) -> None:
    async def main() -> asyncio.Task:
        executor = HeldExecutor()
        call = await executor.queue(store.client().lock("job", **options), must_not_run, via)

        await asyncio.wait([call], timeout=LIMIT / 2)
        has_ended = call.done()
        executor.free()

        assert has_ended
        return call

    error = asyncio.run(main()).exception()

    assert isinstance(error, fencelock.Lost)
    assert error.reason == reason
    assert "nothing ran" in str(error)
    eventually(lambda: is_free(store))


def test_thread_that_notices_the_end_of_max_hold_first_raises_the_same(store: TestStore) -> None:
    def block_the_loop(work: Callable) -> Callable:
        eventually(lambda: is_free(store))
        work()
        return lambda: asyncio.sleep(0)

    lock = store.client().lock("job", max_hold=1)

    with pytest.raises(fencelock.Lost, match="nothing ran"):
        asyncio.run(lock.run_in_thread(must_not_run, via=block_the_loop))


@with_each_via
def test_call_without_limits_waits_for_its_thread(store: TestStore, via: Callable) -> None:
    async def main() -> str:
        executor = HeldExecutor()
        call = await executor.queue(store.client().lock("job"), lambda _: "ran", via)

        executor.free()
        return await call

    with first_grants_are_old(LONG_TTL):
        assert asyncio.run(main()) == "ran"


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
def test_late_call_does_not_replace_a_lost_lock(store: TestStore, job: Lock, via: Callable) -> None:
    async def main() -> None:
        executor = HeldExecutor()
        call = await executor.queue(job, must_not_run, via)
        store.lose("job")

        executor.free()
        await call

    with first_grants_are_old(LONG_TTL * 0.6), pytest.raises(fencelock.Lost) as kept:
        asyncio.run(main())

    assert kept.value.reason == "expired_at_store"
    assert "nothing ran" in str(kept.value)


def test_late_call_does_not_replace_a_revoked_lock(store: TestStore, job: Lock) -> None:
    async def main(guards: list[Guard]) -> None:
        executor = HeldExecutor()
        call = await executor.queue(job, must_not_run, None)
        store.revoke("job")
        assert await guards[0].wait_revoked_async(LIMIT)

        executor.free()
        await call

    with (
        first_grants_are_old(LONG_TTL * 0.6) as guards,
        pytest.raises(fencelock.Lost, match="nothing ran"),
    ):
        asyncio.run(main(guards))

    eventually(lambda: is_free(store))


@with_each_via
def test_outage_that_outlasts_the_first_lease_runs_nothing(store: TestStore, via: Callable) -> None:
    lock = store.client().lock("job", ttl=4, min_hold=4, max_hold=LONG_TTL)

    async def main() -> None:
        executor = HeldExecutor()
        call = await executor.queue(lock, must_not_run, via)

        with store.outage():
            executor.free()
            await asyncio.wait_for(call, LIMIT)

    with first_grants_are_old(LONG_TTL * 0.6), pytest.raises(fencelock.Unavailable):
        asyncio.run(main())

    eventually(lambda: is_free(store))


def check_short_outage(lock: Lock, outage: AbstractContextManager, seconds: float) -> None:
    async def main() -> str:
        executor = HeldExecutor()
        call = await executor.queue(lock, lambda _: "ran", None)

        with outage:
            executor.free()
            done, _ = await asyncio.wait([call], timeout=seconds)
            assert not done

        return await call

    with first_grants_are_old(LONG_TTL * 0.6):
        assert asyncio.run(main()) == "ran"


def test_late_call_waits_for_the_end_of_a_short_outage(store: TestStore, job: Lock) -> None:
    check_short_outage(job, store.outage(), seconds=0.5)


@pytest.mark.needs_extended
@pytest.mark.parametrize("kind", KINDS)
def test_late_call_waits_for_a_stalled_server(kind: str) -> None:
    with redis_server() as server, fencelock.connect(server.url) as locks:
        lock = KINDS[kind](locks, "job", ttl=LONG_TTL, max_hold=LONG_TTL)

        # This outlasts several request timeouts.
        check_short_outage(lock, server.paused(), seconds=5)


def test_cancellation_during_an_outage_frees_the_thread(store: TestStore, job: Lock) -> None:
    check_cancellation_during_an_outage(store, job)

    eventually(lambda: is_free(store))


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
    lock = locks.lock("job", ttl=LONG_TTL, max_hold=LONG_TTL)

    def lose_the_lock(work: Callable) -> Callable:
        if reason == "closed":
            locks.close()
        else:
            store.lose("job")

        return asyncio.Event().wait

    with first_grants_are_old(LONG_TTL - 3), pytest.raises(fencelock.Lost) as kept:
        asyncio.run(lock.run_in_thread(must_not_run, via=lose_the_lock))

    assert kept.value.reason == reason
    assert "nothing ran" in str(kept.value)


@pytest.mark.parametrize(("share", "is_replaced"), [(0.4, False), (0.6, True)])
def test_close_keeps_the_min_hold_of_work_that_has_begun(
    store: TestStore, share: float, is_replaced: bool
) -> None:
    locks = store.client()
    lock = locks.lock("job", ttl=LONG_TTL, min_hold=LONG_TTL, max_hold=LONG_TTL)

    with first_grants_are_old(LONG_TTL * share) as guards, pytest.raises(fencelock.Lost):
        asyncio.run(lock.run_in_thread(lambda _: locks.close()))

    kept = store.client().inspect("job")
    assert kept is not None
    assert (kept.fencing_token > guards[0].fencing_token) == is_replaced


def test_close_during_the_second_acquire_is_a_loss(store: TestStore) -> None:
    locks = store.client()
    lock = locks.lock("job", ttl=LONG_TTL, max_hold=LONG_TTL)

    async def main(guards: list[Guard]) -> None:
        executor = HeldExecutor()
        call = await executor.queue(lock, must_not_run, None)

        with store.outage():
            executor.free()
            await eventually_async(lambda: not guards[0].is_valid)
            await locks.close_async()

            await asyncio.wait_for(call, LIMIT)

    with first_grants_are_old(LONG_TTL * 0.6) as guards, pytest.raises(fencelock.Lost) as kept:
        asyncio.run(main(guards))

    assert kept.value.reason == "closed"


def test_cancellation_during_an_outage_frees_a_greenlet() -> None:
    run(program("greenlets", "cancel_late_call"))


class SlowSecondAcquire:
    """Keeps the second grant from its thread until `may_return`."""

    def __init__(self) -> None:
        self.granted: list[Guard] = []
        self.may_return = threading.Event()
        self._start_replacement = Lock._start_replacement

    def start(self, lock: Lock, held: Guard) -> "SlowSecondAcquire":
        self._replacement = self._start_replacement(lock, held)
        return self

    @property
    def duration(self) -> float:
        return self._replacement.duration

    def wait(self) -> Guard:
        self.granted.append(self._replacement.wait())
        assert self.may_return.wait(LIMIT)
        return self.granted[0]

    def cancel(self) -> None:
        self._replacement.cancel()


@pytest.fixture
def second_acquire() -> Iterator[SlowSecondAcquire]:
    slow = SlowSecondAcquire()
    with mock.patch.object(Lock, "_start_replacement", lambda lock, held: slow.start(lock, held)):
        yield slow


@with_each_via
def test_cancellation_during_the_second_acquire_runs_nothing_and_keeps_no_lock(
    store: TestStore, job: Lock, second_acquire: SlowSecondAcquire, via: Callable
) -> None:
    begun = []

    async def main() -> None:
        call = asyncio.create_task(job.run_in_thread(begun.append, via=via))
        await eventually_async(lambda: second_acquire.granted)

        call.cancel()
        await eventually_async(call.cancelled)
        second_acquire.may_return.set()

    with first_grants_are_old(LONG_TTL * 0.6):
        asyncio.run(main())

    eventually(lambda: is_free(store))
    assert not begun


@pytest.mark.needs_extended
@with_each_via
def test_second_acquire_may_outlast_the_first_max_hold(
    job: Lock, second_acquire: SlowSecondAcquire, via: Callable
) -> None:
    async def main() -> str:
        call = asyncio.create_task(job.run_in_thread(lambda _: "ran", via=via))
        await eventually_async(lambda: second_acquire.granted)

        await asyncio.sleep(3.5)
        second_acquire.may_return.set()
        return await call

    with first_grants_are_old(LONG_TTL - 3):
        assert asyncio.run(main()) == "ran"


@with_each_via
def test_cancelled_caller_follows_the_second_grant(
    store: TestStore, job: Lock, via: Callable
) -> None:
    begun = []
    may_end = threading.Event()

    def hang(held: Guard) -> None:
        begun.append(held)
        may_end.wait(2 * LIMIT)

    async def main() -> None:
        call = asyncio.create_task(job.run_in_thread(hang, via=via))
        await eventually_async(lambda: begun)

        call.cancel()
        done, _ = await asyncio.wait([call], timeout=0.1)
        assert not done

        store.lose("job")
        await eventually_async(call.cancelled)
        may_end.set()

    with first_grants_are_old(LONG_TTL * 0.6):
        asyncio.run(main())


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

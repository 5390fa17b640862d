"""`progress_within` and `Guard.report_progress`."""

import asyncio
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack
from datetime import timedelta
from functools import partial

import pytest

import fencelock
from fencelock import Client, Guard, Lock
from fencelock.testing import TestStore
from servers import STORES, Redis, redis_server
from support import LIMIT, LONG_TTL, eventually, program, run

TTL = 3
WITHIN = 0.25
OPTIONS = {"ttl": TTL, "progress_within": WITHIN}
WORK = 2 * (WITHIN + TTL)
"""Twice as long as a lock can last without a report."""

KINDS: dict[str, Callable[..., Lock]] = {
    "mutex": lambda locks, name, **options: locks.lock(name, **options),
    "lock_all": lambda locks, name, **options: locks.lock_all([name, f"{name}:2"], **options),
    "read": lambda locks, name, **options: locks.rwlock(name, **options).read(),
    "write": lambda locks, name, **options: locks.rwlock(name, **options).write(),
    "semaphore": lambda locks, name, **options: locks.semaphore(name, 1, **options),
}


def every_kind(locks: Client, name: str, **options: float) -> list[Lock]:
    return [make(locks, f"{name}:{kind}", **options) for kind, make in KINDS.items()]


def successors(locks: Client, name: str) -> list[Lock]:
    """Returns a lock that conflicts with each of `every_kind`."""
    rivals = KINDS | {"read": KINDS["write"]}
    return [make(locks, f"{name}:{kind}", wait=LIMIT) for kind, make in rivals.items()]


def work(*guards: Guard, seconds: float = WORK) -> None:
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        for held in guards:
            held.report_progress()
        time.sleep(0.02)


def assert_lost(held: Guard, reason: str) -> None:
    assert held.wait_lost(LIMIT)
    for call in (held.report_progress, held.check, held.release):
        with pytest.raises(fencelock.Lost) as lost:
            call()
        assert lost.value.reason == reason


@pytest.mark.parametrize("url", STORES, indirect=True)
def test_healthy_work_keeps_every_kind(locks: Client, name: str) -> None:
    with ExitStack() as stack:
        work(*[stack.enter_context(lock) for lock in every_kind(locks, name, **OPTIONS)])
        assert all(locks.inspect(f"{name}:{kind}") for kind in KINDS)


@pytest.mark.needs_extended
def test_healthy_task_keeps_every_kind(locks: Client, name: str) -> None:
    async def main() -> None:
        async with AsyncExitStack() as stack:
            guards = [
                await stack.enter_async_context(lock) for lock in every_kind(locks, name, **OPTIONS)
            ]
            end = time.monotonic() + WORK
            while time.monotonic() < end:
                for held in guards:
                    held.report_progress()
                await asyncio.sleep(0.02)
            assert all(held.is_valid for held in guards)

    asyncio.run(main())


@pytest.mark.needs_extended
@pytest.mark.parametrize("url", STORES, indirect=True)
@pytest.mark.parametrize("is_same_client", [False, True])
def test_hung_holder_of_every_kind_is_replaced(
    locks: Client, other: Client, name: str, is_same_client: bool
) -> None:
    guards = [lock.acquire() for lock in every_kind(locks, name, **OPTIONS)]
    waiters = successors(locks if is_same_client else other, name)
    for hung, successor in zip(guards, waiters, strict=True):
        with successor:
            assert not hung.is_valid
            assert_lost(hung, "no_progress")


def test_hung_task_of_every_kind_is_cancelled(locks: Client, name: str) -> None:
    async def hang(lock: Lock) -> str:
        with pytest.raises(fencelock.Lost) as lost:
            async with lock:
                await asyncio.sleep(LIMIT)
        return lost.value.reason

    async def main() -> list[str]:
        return await asyncio.gather(*map(hang, every_kind(locks, name, **OPTIONS)))

    assert asyncio.run(main()) == ["no_progress"] * len(KINDS)


def test_monitoring_is_not_progress(locks: Client, name: str) -> None:
    held = locks.lock(name, **OPTIONS).acquire()

    def monitor() -> None:
        end = time.monotonic() + LIMIT
        while time.monotonic() < end:
            _ = held.is_valid, held.validity_left, held.is_revoked
            held.wait_lost(0.01)
            held.wait_revoked(0.01)
            held.check()

    with ThreadPoolExecutor(1) as pool, pytest.raises(fencelock.Lost, match="no progress"):
        pool.submit(monitor).result()
    assert_lost(held, "no_progress")


@pytest.mark.needs_extended
def test_late_report_resumes_renewal(locks: Client, name: str) -> None:
    with locks.lock(name, ttl=9, progress_within=WITHIN) as held:
        # The first renewal was due with two thirds of the TTL left.
        eventually(lambda: held.validity_left < 5)
        work(held, seconds=6)


def test_test_store_frees_only_hung_work() -> None:
    store = TestStore()
    locks = fencelock.connect("memory:")
    with store.patch(locks):
        hung = locks.lock("hung", **OPTIONS).acquire()
        with locks.lock("healthy", **OPTIONS) as held:
            work(held)
            with store.hold("hung"):
                assert_lost(hung, "no_progress")

        held = locks.lock("lost", ttl=LONG_TTL, progress_within=LONG_TTL).acquire()
        with store.outage():
            held.report_progress()
        store.lose("lost")
        assert_lost(held, "expired_at_store")


def test_quorum_frees_only_hung_work(name: str) -> None:
    with ExitStack() as stack:
        urls = [f"{stack.enter_context(redis_server()).url}?socket_timeout=5" for _ in range(3)]
        locks = stack.enter_context(fencelock.connect(urls, dialect="redlock", max_ttl=TTL))
        hung = locks.lock(f"{name}:hung", wait=LIMIT, **OPTIONS).acquire()
        with locks.lock(name, wait=LIMIT, **OPTIONS) as held:
            work(held)
        with locks.lock(f"{name}:hung", ttl=TTL, wait=LIMIT):
            assert_lost(hung, "no_progress")


def test_redis_py_replaces_only_hung_work(server: Redis, name: str) -> None:
    theirs = server.client.lock(name, timeout=LIMIT, blocking_timeout=LIMIT)
    with fencelock.connect(server.url, dialect="redis-py", request_timeout=LIMIT) as locks:
        held = locks.lock(name, **OPTIONS).acquire()
        work(held)
        assert not theirs.acquire(blocking=False)

        with theirs:
            assert_lost(held, "no_progress")
            assert theirs.owned()


def test_report_needs_no_store(name: str) -> None:
    with redis_server() as server, fencelock.connect(server.url, request_timeout=LIMIT) as locks:
        with locks.lock(name, ttl=LONG_TTL, progress_within=WITHIN) as held, server.paused():
            held.report_progress()


def test_report_without_the_option_only_checks(locks: Client, name: str) -> None:
    with locks.lock(name) as held:
        assert held.report_progress() is None
    with pytest.raises(fencelock.Lost, match="already released"):
        held.report_progress()

    held = locks.lock(name).acquire()
    locks.close()
    assert_lost(held, "closed")


def test_forked_child_cannot_report(url: str, name: str) -> None:
    run(program("forks", "report_progress_in_child", url, name))


def test_max_hold_ends_healthy_work(locks: Client, name: str) -> None:
    held = locks.lock(name, ttl=LONG_TTL, max_hold=2, progress_within=WITHIN).acquire()
    with pytest.raises(fencelock.Lost):
        work(held, seconds=LIMIT)
    assert_lost(held, "max_hold")


def test_min_hold_keeps_a_finished_job_but_not_a_hung_one(
    locks: Client, other: Client, name: str
) -> None:
    lock = partial(locks.lock, min_hold=LONG_TTL, **OPTIONS)
    lock(f"{name}:finished").acquire().release()
    hung = lock(name).acquire()
    with other.lock(name, wait=LIMIT):
        assert_lost(hung, "no_progress")
        assert other.inspect(f"{name}:finished")


@pytest.mark.needs_extended
def test_ticket_does_not_carry_the_option(locks: Client, other: Client, name: str) -> None:
    sender = locks.lock(name, **OPTIONS).acquire()
    with other.adopt(sender.detach()) as held:
        with pytest.raises(fencelock.Lost):
            sender.report_progress()
        assert not held.wait_lost(WORK)
        held.report_progress()


@pytest.mark.parametrize("kind", KINDS)
def test_bad_values(kind: str) -> None:
    lock = partial(KINDS[kind], fencelock.connect("memory:"), "a")
    for value in (0, -1, float("nan"), float("inf"), timedelta(0)):
        with pytest.raises(ValueError, match="progress_within"):
            lock(progress_within=value).acquire()
    for value in (True, "5"):
        with pytest.raises(TypeError, match="progress_within must be"):
            lock(progress_within=value)
    for value in (None, timedelta(days=2), 3e9):
        with lock(progress_within=value) as held:
            held.report_progress()


def test_decorator_refuses_the_option() -> None:
    with pytest.raises(TypeError, match=r"no guard.*`with locks\.lock"):
        fencelock.connect("memory:").locked("a", progress_within=5)

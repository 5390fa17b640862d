"""Makes `run_in_thread` calls wait for their thread, without any load."""

import asyncio
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from unittest import mock

import pytest
from asgiref.sync import sync_to_async

from fencelock import Guard, Lock
from fencelock._queued_grant import QueuedGrant
from fencelock.testing import TestStore
from support import LIMIT, LONG_TTL, eventually_async

KINDS = {
    "mutex": lambda locks, name, **options: locks.lock(name, **options),
    "several": lambda locks, name, **options: locks.lock_all([name, f"{name}:too"], **options),
    "reader": lambda locks, name, **options: locks.rwlock(name, **options).read(),
    "writer": lambda locks, name, **options: locks.rwlock(name, **options).write(),
    "permits": lambda locks, name, **options: locks.semaphore(name, 2, permits=2, **options),
}

# This form of `sync_to_async` selects the loop's default executor, which the tests hold.
VIAS = [None, sync_to_async(thread_sensitive=False)]

with_each_via = pytest.mark.parametrize("via", VIAS, ids=["default", "asgiref"])


class HeldExecutor(ThreadPoolExecutor):
    """The running loop's default executor, whose only thread is busy until `free`."""

    def __init__(self) -> None:
        super().__init__(1)
        self._is_free = threading.Event()
        self._queued = 0
        super().submit(self._is_free.wait, LIMIT)
        asyncio.get_running_loop().set_default_executor(self)

    def submit(self, *arguments: object) -> object:
        self._queued += 1
        return super().submit(*arguments)

    async def queue(self, lock: Lock, work: Callable, via: Callable | None) -> asyncio.Task:
        """Starts a call, and returns once it has its lock and is waiting for the thread."""
        before = self._queued
        call = asyncio.create_task(lock.run_in_thread(work, via=via))
        await eventually_async(lambda: self._queued > before or call.done())
        return call

    def free(self) -> None:
        self._is_free.set()


def must_not_run(held: Guard) -> None:
    pytest.fail("the work ran")


@contextmanager
def first_grants_are_old(seconds: float, count: int = 1) -> Iterator[list[Guard]]:
    """Works like `first_grants_arrive_old`, as if the time had passed in the executor's queue."""
    with (
        mock.patch.object(QueuedGrant, "_replace_if_late_on_arrival"),
        first_grants_arrive_old(seconds, count) as guards,
    ):
        yield guards


@contextmanager
def first_grants_arrive_old(seconds: float, count: int = 1) -> Iterator[list[Guard]]:
    """Adds to the age of the first `count` guards that are asked for it, and yields those."""
    real_age = Guard._age
    guards: list[Guard] = []
    mutex = threading.Lock()

    def age(held: Guard) -> float:
        with mutex:
            if len(guards) < count and held not in guards:
                guards.append(held)

        added = seconds if held in guards else 0
        return real_age.__get__(held) + added

    with mock.patch.object(Guard, "_age", property(age)):
        yield guards


def check_cancellation_during_an_outage(store: TestStore, lock: Lock) -> None:
    """Checks that a thread stops waiting for a new grant. `lock` has a `max_hold` of `LONG_TTL`."""

    async def main(guards: list[Guard]) -> None:
        executor = HeldExecutor()
        call = await executor.queue(lock, must_not_run, None)

        with store.outage():
            executor.free()
            await eventually_async(lambda: not guards[0].is_valid)

            call.cancel()
            await asyncio.wait_for(asyncio.to_thread(int), LIMIT)

    with first_grants_are_old(LONG_TTL * 0.6) as guards:
        asyncio.run(main(guards))

"""Makes `run_in_thread` calls wait for their thread, without any load."""

import asyncio
import threading
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor

import pytest
from asgiref.sync import sync_to_async

from fencelock import Client, Guard, Lock, Lost
from support import LIMIT, eventually_async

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
    """The running loop's default executor, whose threads are busy until `free`."""

    def __init__(self, threads: int = 1) -> None:
        super().__init__(threads)
        self._is_free = threading.Event()
        self._queued = 0
        for _ in range(threads):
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


class Batch:
    """A call for each kind of lock and each `via`. Each has its own name and its own thread."""

    def __init__(self, locks: Client, name: str, kinds: Iterable[str] = tuple(KINDS)) -> None:
        self._locks = locks
        self._cases = {
            f"{name}:{kind}:{number}": (kind, via)
            for kind in kinds
            for number, via in enumerate(VIAS)
        }
        self._executor = HeldExecutor(len(self._cases))
        self.names = list(self._cases)
        self.calls: list[asyncio.Task] = []

    async def queue(self, work: Callable, **options: float | None) -> None:
        """Returns once every call has its lock and is waiting for its thread."""
        for name, (kind, via) in self._cases.items():
            lock = KINDS[kind](self._locks, name, **options)
            call = await self._executor.queue(lock, work, via)
            self.calls.append(call)

    def free(self) -> None:
        self._executor.free()

    async def errors(self) -> list[BaseException | None]:
        await asyncio.wait(self.calls)
        return [call.exception() for call in self.calls]


def check_nothing_ran(error: BaseException | None, reason: str) -> None:
    assert isinstance(error, Lost)
    assert error.reason == reason
    assert "nothing ran" in str(error)


def must_not_run(held: Guard) -> None:
    pytest.fail("the work ran")

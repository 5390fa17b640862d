"""Locks and guards. Their synchronous methods are native, and this module adds asyncio's."""

from __future__ import annotations

import asyncio
import sys
import weakref
from types import TracebackType
from typing import Any, NoReturn

from . import _loops, _native
from ._arguments import Options


class Guard(_native.Guard):
    """A held lock, which is renewed until it is released.

    Release it with `release`, or use it in `with` or `async with`. It can move between threads
    and tasks. If it is garbage-collected, the lock is released and a warning is logged.
    """

    __slots__ = ("__weakref__", "_loss_watch")
    _loss_watch: _LossWatch

    async def release_async(self) -> None:
        """Works like `release`. If the task is cancelled, the release continues."""
        if release := self._start_release(False):
            await _loops.run(release)

    async def __aenter__(self) -> Guard:
        self._enter(_task_id())
        try:
            self._loss_watch = _LossWatch(self)
        except BaseException:
            self._abandon()
            raise
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        watch = self._loss_watch
        del self._loss_watch
        is_cancelled_by_loss = watch.stop() and isinstance(error, asyncio.CancelledError)
        if kind is GeneratorExit and watch.task() is None:
            # The garbage collector is closing the coroutine, which cannot await any more.
            self._abandon()
            return
        if release := self._start_release(kind is not None and not is_cancelled_by_loss):
            await _loops.run(release)
        if is_cancelled_by_loss:
            self.check()

    def __reduce__(self) -> NoReturn:
        raise TypeError("a guard belongs to its process; pass its fencing token instead")


class Lock(_native.Lock):
    """A mutex or semaphore with its options. Create one with `Client.lock` or `Client.semaphore`.

    Any number of threads and tasks can share the object, and each gets its own guard.

    `with` and `async with` wait for the lock, and wait for its release on leaving the block. They
    raise `Lost` there if the lock was lost, unless the block raised another exception. Under
    `async with`, a loss also cancels the block.
    """

    __slots__ = ("_arguments",)

    def __init__(self, client: _native.Client, name: str | bytes, options: Options) -> None:
        self._arguments = (client, name, options)

    async def acquire_async(self) -> Guard:
        """Works like `acquire`. Cancelling the task leaves the queue and keeps no lock."""
        return await _loops.run(self._start_acquire(False, _task_id()))

    async def try_acquire_async(self) -> Guard | None:
        """Works like `try_acquire`. Cancelling the task keeps no lock."""
        return await _loops.run(self._start_acquire(True, _task_id()))

    async def __aenter__(self) -> Guard:
        guard = await self.acquire_async()
        try:
            self._push(await guard.__aenter__())
        except BaseException:
            guard._abandon()
            raise
        return guard

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self._pop(_task_id()).__aexit__(kind, error, traceback)

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), self._arguments


class _LossWatch:
    """Cancels the current task when a lock is lost."""

    def __init__(self, guard: Guard) -> None:
        task = asyncio.current_task()
        if task is None:
            raise RuntimeError("`async with` needs an asyncio task to cancel if the lock is lost")
        # A strong reference would keep an abandoned task, and so its lock, alive for ever.
        self.task = weakref.ref(task)
        self._guard = weakref.ref(guard)
        self._has_cancelled = False
        if sys.version_info >= (3, 11):
            self._cancelling = task.cancelling()
        dispatcher = _loops.dispatcher_of(task.get_loop())
        self._dispatcher, self._loss = dispatcher, guard._watch()
        self._key = dispatcher.start(self._loss, self._cancel)
        if self._key is None:
            task.get_loop().call_soon(self._cancel)

    def _cancel(self) -> None:
        task, guard = self.task(), self._guard()
        # The block may have released the lock early.
        if task is not None and guard is not None and guard._is_active:
            self._has_cancelled = task.cancel()

    def stop(self) -> bool:
        """Returns `True` if the loss cancelled the task and nothing else did."""
        self._loss.cancel()
        if self._key is not None:
            self._dispatcher.forget(self._key)
        task = self.task()
        if task is None or not self._has_cancelled:
            return False
        if sys.version_info >= (3, 11):
            return task.uncancel() <= self._cancelling
        else:
            return True


def _task_id() -> int:
    try:
        return id(asyncio.current_task())
    except RuntimeError:  # The garbage collector can close a coroutine outside any loop.
        return 0

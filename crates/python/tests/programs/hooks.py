"""Processes that use the package on a thread whose Rust thread-locals have been destroyed."""

import asyncio
import atexit
import ctypes
import gc
import logging
import os
import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

import fencelock
from support import LIMIT, LONG_TTL, eventually

kept: list[Any] = []


def connect(url: str, password: Callable[[], str] | None = None) -> fencelock.Client:
    return fencelock.connect(url, password=password, request_timeout=LIMIT, connect_timeout=LIMIT)


@contextmanager
def raises(kind: type[BaseException]) -> Iterator[None]:
    """Works like `pytest.raises`, without the time that its import takes."""
    try:
        yield
    except kind:
        return
    raise AssertionError(f"{kind.__name__} was not raised")


def in_exit_handler(prepare: Callable[[], object], hook: Callable[[], object]) -> None:
    """Ends as a uWSGI worker does, whose C exit handler finalises Python.

    glibc destroys the thread-locals before it runs any such handler. musl does not destroy them.
    """
    libc = ctypes.PyDLL(None)
    # Handlers run in reverse order, so this one follows the library's own, as uWSGI's does.
    libc["__cxa_atexit"](ctypes.pythonapi.Py_FinalizeEx, None, None)

    prepare()
    atexit.register(hook)
    libc.exit(0)


def in_thread_destructor(prepare: Callable[[], object], hook: Callable[[], object]) -> None:
    """Calls the hook as a thread ends, when even the standard library's handle for it has gone."""
    libc = ctypes.CDLL(None)
    key = ctypes.c_ulong()
    has_ended = threading.Event()

    @ctypes.CFUNCTYPE(None, ctypes.c_void_p)
    def destructor(rounds_left: int) -> None:
        # The order within a round is unspecified, so wait for the one after Rust's destructor.
        if rounds_left > 1:
            libc.pthread_setspecific(key, ctypes.c_void_p(rounds_left - 1))
            return

        try:
            hook()
        finally:
            has_ended.set()

    def work() -> None:
        libc.pthread_setspecific(key, ctypes.c_void_p(2))
        prepare()

    assert libc.pthread_key_create(ctypes.byref(key), destructor) == 0
    kept.append(destructor)
    threading.Thread(target=work).start()
    assert has_ended.wait(LIMIT)


ENDINGS = {"process": in_exit_handler, "thread": in_thread_destructor}


def use_guards(locks: fencelock.Client, name: str) -> None:
    lock = locks.lock(name, ttl=LONG_TTL, progress_within=LONG_TTL)
    held = lock.acquire()
    held.check()
    held.report_progress()
    assert held.validity_left > 0
    assert not held.wait_lost(0.001)
    assert not held.wait_revoked(0.001)

    assert lock.try_acquire() is None
    with raises(fencelock.Busy):
        locks.lock(name, wait=0).acquire()
    assert locks.inspect(name).fencing_token == held.fencing_token
    assert len(locks.details(name).holders) == 1

    locks.adopt(held.detach()).release()
    lock.try_acquire().release()
    assert locks.inspect(name) is None


def use_blocks(locks: fencelock.Client, name: str) -> None:
    shared = locks.rwlock(f"{name}:shared")
    several = locks.lock_all([f"{name}:a", f"{name}:b"])
    semaphore = locks.semaphore(f"{name}:permits", limit=1)
    for lock in (locks.lock(name), several, shared.read(), shared.write(), semaphore):
        with lock, raises(fencelock.AlreadyHeld):
            lock.acquire()

    assert locks.locked(name)(locks.inspect)(name) is not None
    assert locks.inspect(name) is None


async def use_asyncio(locks: fencelock.Client, name: str) -> None:
    lock = locks.lock(name, ttl=LONG_TTL)
    held = await lock.acquire_async()
    assert not await held.wait_lost_async(0.001)
    assert not await held.wait_revoked_async(0.001)

    assert await lock.try_acquire_async() is None
    with raises(asyncio.TimeoutError):
        await asyncio.wait_for(lock.acquire_async(), 0.01)
    assert len((await locks.details_async(name)).holders) == 1

    adopted = await locks.adopt_async(await held.detach_async())
    await adopted.release_async()

    async with lock:
        with raises(fencelock.AlreadyHeld):
            await lock.acquire_async()
    assert await locks.locked(name)(locks.inspect_async)(name) is not None


def discard_guard(locks: fencelock.Client, name: str) -> None:
    warnings: list[logging.LogRecord] = []
    logger = logging.getLogger("fencelock")
    logger.addFilter(warnings.append)

    locks.lock(name, max_hold=0.5).acquire()
    gc.collect()

    assert any("garbage-collected" in record.getMessage() for record in warnings)
    eventually(lambda: any("hold limit" in record.getMessage() for record in warnings))
    logger.removeFilter(warnings.append)


def use_test_store(locks: fencelock.Client, name: str) -> None:
    warnings: list[logging.LogRecord] = []
    logger = logging.getLogger("fencelock")
    logger.addFilter(warnings.append)

    store = fencelock.testing.TestStore()
    with store.patch(locks):
        with store.outage(), raises(fencelock.Unavailable):
            locks.lock(name).try_acquire()

        with store.hold(name) as held:
            assert store.revoke(name)
            assert held.wait_revoked(LIMIT)
            assert store.lose(name)
            with raises(fencelock.Lost):
                held.report_progress()

    eventually(lambda: any("was lost" in record.getMessage() for record in warnings))
    logger.removeFilter(warnings.append)


def use_client(locks: fencelock.Client, name: str) -> None:
    use_guards(locks, f"{name}:guards")
    use_blocks(locks, f"{name}:blocks")
    asyncio.run(use_asyncio(locks, f"{name}:asyncio"))
    discard_guard(locks, f"{name}:discarded")
    use_test_store(locks, name)


def make_every_call(ending: str, url: str, name: str) -> None:
    def prepare() -> None:
        # A thread-local is destroyed only if the thread has used it.
        locks = connect(url)
        use_client(locks, f"{name}:before")
        kept.append(locks)
        kept.append(locks.lock(f"{name}:released", ttl=LONG_TTL).acquire())
        kept.append(locks.lock(f"{name}:closed", ttl=LONG_TTL).acquire())

    def hook() -> None:
        closed, released, locks = kept.pop(), kept.pop(), kept.pop()
        use_client(locks, f"{name}:old")
        released.release()
        assert locks.inspect(f"{name}:released") is None
        locks.close()
        assert not closed.is_valid

        new = connect(url)
        use_client(new, f"{name}:new")
        asyncio.run(new.close_async())

        assert connect(url).inspect(f"{name}:closed") is None
        gc.collect()
        print("done")

    ENDINGS[ending](prepare, hook)


def first_use_in_child(url: str, name: str) -> None:
    """The child inherits its parent's thread-locals, but must start its own runtime."""
    locks = connect(url, lambda: "right")

    def prepare() -> None:
        kept.append(locks.lock(f"{name}:parent").acquire())
        if child := os.fork():
            _, status = os.waitpid(child, 0)
            kept.pop().release()
            os._exit(os.waitstatus_to_exitcode(status))

    def hook() -> None:
        use_client(locks, name)
        print("done")

    in_exit_handler(prepare, hook)


def leave_to_finalisation(url: str, name: str) -> None:
    def prepare() -> None:
        locks = connect(url)
        kept.extend([locks, locks.lock(name).acquire(), fencelock.testing.TestStore()])

    in_exit_handler(prepare, lambda: print("done"))


def time_last_drop(url: str, server: int, name: str) -> None:
    """Prints the seconds taken to drop a guard and its client while the server is stopped."""

    def prepare() -> None:
        kept.append(connect(url).lock(name).acquire())

    def hook() -> None:
        logging.disable()
        os.kill(server, signal.SIGSTOP)

        start = time.monotonic()
        # Only an exception can discard a guard so that its lock is released.
        with suppress(IndexError):
            print(kept.pop(), kept.pop())
        print(time.monotonic() - start)

    in_exit_handler(prepare, hook)


def exit_during_call(url: str, server: int, name: str) -> None:
    """Exits in a C signal handler, as uWSGI does, while this thread waits for a stopped server."""
    locks = connect(url)
    locks.inspect(name)

    @ctypes.CFUNCTYPE(None, ctypes.c_int)
    def handler(_: int) -> None:
        os.kill(server, signal.SIGCONT)
        locks.inspect(name)

        print("done", flush=True)
        os._exit(0)

    ctypes.CDLL(None).signal(signal.SIGALRM, handler)
    os.kill(server, signal.SIGSTOP)
    signal.setitimer(signal.ITIMER_REAL, 0.05)
    locks.inspect(name)

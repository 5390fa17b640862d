"""Processes that hold or wait for a lock while something happens to them."""

import asyncio
import logging
import os
import random
import signal
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress

import fencelock
from support import LIMIT, LONG_TTL, descriptors, increment, system

__all__ = ["increment"]
kept: list[object] = []


def connect(url: str) -> fencelock.Client:
    return fencelock.connect(url, request_timeout=LIMIT, connect_timeout=LIMIT)


def only_connect(url: str) -> None:
    before = descriptors()
    kept.append(fencelock.connect(url).lock("a"))
    assert descriptors() == before
    assert sys.platform != "linux" or len(os.listdir("/proc/self/task")) == 1


def hold(url: str, name: str) -> None:
    with connect(url).lock(name) as held:
        print(held.fencing_token)
        sys.stdin.read()


def detach(url: str, name: str) -> None:
    with connect(url) as locks:
        print(locks.lock(name, ttl=LONG_TTL).acquire().detach())


def hang(url: str, name: str) -> None:
    with connect(url).lock(name, ttl=LONG_TTL, max_hold=2) as held:
        print(held.fencing_token)
        system.sleep_with_gil(LONG_TTL)


def wait(url: str, name: str, style: str) -> None:
    # A shell starts background jobs with the signal ignored.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    lock = connect(url).lock(name)
    try:
        kept.append(lock.acquire() if style == "thread" else asyncio.run(lock.acquire_async()))
    except KeyboardInterrupt:
        print("interrupted")
        sys.stdin.read()


def interrupt_repeatedly(url: str, name: str) -> None:
    lock = connect(url).lock(name, ttl=LONG_TTL, hold_after_cancel=0)
    other = connect(url).lock(name, wait=LIMIT)
    signal.signal(signal.SIGALRM, signal.default_int_handler)

    def cycle_until_interrupted() -> None:
        signal.setitimer(signal.ITIMER_REAL, random.uniform(1e-6, 0.003))
        while True:
            with lock as held:
                held.check()

    for _ in range(300):
        try:
            cycle_until_interrupted()
        except KeyboardInterrupt as interrupt:
            kept.append(interrupt)  # Its traceback keeps the guard alive.
        other.acquire().release()


def use_high_descriptors(url: str, name: str) -> None:
    import resource  # Windows lacks it.

    resource.setrlimit(resource.RLIMIT_NOFILE, (2048, 2048))
    kept.extend(os.dup(0) for _ in range(1100))
    lock = connect(url).lock(name)
    with lock:
        pass
    asyncio.run(lock.acquire_async()).release()


def exit_holding(url: str, name: str, how: str) -> None:
    kept.append(connect(url).lock(name, ttl=LONG_TTL).acquire())
    print("held")
    if how == "exit":
        sys.exit(3)
    if how == "raise":
        raise KeyError


def exit_among_daemons(url: str, name: str) -> None:
    """Exits while daemon threads hold, wait, acquire, fail and log."""
    locks = connect(url)
    kept.append(locks.lock(name).acquire())

    class SlowHandler(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            time.sleep(0.002)

    logging.getLogger("fencelock").addHandler(SlowHandler())

    def cycle() -> None:
        with locks.lock(f"{name}:cycle"):
            pass

    async def cycle_async() -> None:
        async with locks.lock(f"{name}:cycle"):
            await asyncio.sleep(0)

    def repeat(step: Callable[[], object], has_run: threading.Event) -> None:
        while True:
            with suppress(fencelock.Busy):
                step()
            has_run.set()

    threading.Thread(target=locks.lock(name).acquire, daemon=True).start()
    steps = [cycle, cycle, lambda: asyncio.run(cycle_async()), locks.lock(name, wait=0).acquire]
    steps.append(locks.lock(f"{name}:dropped").acquire)
    events = [threading.Event() for _ in steps]
    for step, has_run in zip(steps, events, strict=True):
        threading.Thread(target=repeat, args=(step, has_run), daemon=True).start()
    assert all(has_run.wait(LIMIT) for has_run in events)

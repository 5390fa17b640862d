"""A lone caller drives the I/O itself, which must not stall any other work."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import fencelock
from support import LIMIT, eventually, waiting

pytestmark = pytest.mark.parametrize(
    "url", ["redis", pytest.param("postgres", marks=pytest.mark.needs_postgres)], indirect=True
)


def cycle(locks: fencelock.Client, name: str, times: int = 1) -> None:
    for _ in range(times):
        with locks.lock(name, wait=LIMIT):
            pass


def test_waiter_is_served_after_another_threads_last_call(
    locks: fencelock.Client, other: fencelock.Client, name: str
) -> None:
    held = other.lock(name).acquire()

    with ThreadPoolExecutor(1) as pool:
        waiter = pool.submit(cycle, locks, name)
        eventually(lambda: waiting(other, name))

        held.release()

        waiter.result(LIMIT)


def test_event_loop_is_served_beside_a_thread_that_never_pauses(
    locks: fencelock.Client, name: str
) -> None:
    stop = threading.Event()

    def keep_calling() -> None:
        while not stop.is_set():
            cycle(locks, f"{name}:thread")

    async def tokens() -> list[int]:
        granted = []
        for _ in range(50):
            async with locks.lock(name) as held:
                granted.append(held.fencing_token)
        return granted

    with ThreadPoolExecutor(1) as pool:
        caller = pool.submit(keep_calling)
        try:
            granted = asyncio.run(asyncio.wait_for(tokens(), LIMIT))
        finally:
            stop.set()
        caller.result(LIMIT)

    assert granted == sorted(set(granted))


def test_thread_with_a_small_stack_can_connect_and_lock(url: str, name: str) -> None:
    def connect_and_lock() -> None:
        with fencelock.connect(url, request_timeout=LIMIT, connect_timeout=LIMIT) as locks:
            cycle(locks, name, times=20)

    usual = threading.stack_size(512 * 1024)  # The default of macOS.
    try:
        with ThreadPoolExecutor(1) as pool:
            pool.submit(connect_and_lock).result(2 * LIMIT)
    finally:
        threading.stack_size(usual)

"""Blocks that share one lock object, and end on another thread or task than they started on."""

import asyncio
import contextvars
import gc
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack

import anyio
import pytest

import fencelock
from fencelock import Client, Guard, Lock
from fencelock.testing import TestStore
from support import LONG_TTL, eventually

Block = tuple[Callable[[], Guard], Callable[[], object]]
"""The functions that start and end a block."""


class Wrapper:
    def __init__(self, lock: Lock) -> None:
        self.lock = lock

    def __enter__(self) -> Guard:
        return self.lock.__enter__()

    def __exit__(self, *error: object) -> None:
        self.lock.__exit__(*error)


def generator(lock: Lock) -> Block:
    def run() -> Iterator[Guard]:
        with lock as held:
            yield held

    steps = run()
    return lambda: next(steps), lambda: next(steps, None)


def exit_stack(lock: Lock) -> Block:
    stack = ExitStack()
    return lambda: stack.enter_context(lock), stack.close


def wrapped(lock: Lock) -> Block:
    return generator(Wrapper(lock))


def moved_stack(lock: Lock) -> Block:
    moved = []

    def start() -> Guard:
        with ExitStack() as stack:
            held = stack.enter_context(lock)
            moved.append(stack.pop_all())
        return held

    return start, lambda: moved.pop().close()


def direct_calls(lock: Lock) -> Block:
    return lock.__enter__, lambda: lock.__exit__(None, None, None)


def one_function(lock: Lock) -> Block:
    """Both calls come from the same code, in frames that may get the same address."""

    def step(is_start: bool) -> Guard | None:
        if is_start:
            return lock.__enter__()
        return lock.__exit__(None, None, None)

    return lambda: step(True), lambda: step(False)


RECOGNISED = [generator, exit_stack, wrapped]
UNRECOGNISED = [moved_stack, direct_calls, one_function]


@pytest.fixture
def store() -> TestStore:
    return TestStore()


@pytest.fixture
def locks(store: TestStore) -> Client:
    return store.client()


@pytest.fixture
def on() -> Iterator[Callable[[int, Callable[[], object]], object]]:
    """Runs a step on one of two threads, in a copied context, as FastAPI does."""
    with ThreadPoolExecutor(1) as one, ThreadPoolExecutor(1) as two:
        yield lambda n, step: (one, two)[n].submit(contextvars.copy_context().run, step).result()


@pytest.mark.parametrize("style", RECOGNISED)
@pytest.mark.parametrize("first", [0, 1])
def test_block_releases_its_own_permit(
    locks: Client, on: Callable, style: Callable, first: int
) -> None:
    shared = locks.semaphore("render", 4)
    blocks = [style(shared), style(shared)]
    guards = [on(thread, start) for thread, (start, _) in enumerate(blocks)]
    on(1 - first, blocks[first][1])
    assert (guards[first].is_valid, guards[1 - first].is_valid) == (False, True)
    on(first, blocks[1 - first][1])
    assert locks.inspect("render") is None


@pytest.mark.parametrize("style", RECOGNISED + UNRECOGNISED)
def test_late_holder_spares_its_successor(
    store: TestStore, locks: Client, on: Callable, style: Callable
) -> None:
    shared = locks.lock("account", ttl=LONG_TTL)
    (start_late, end_late), (start, end) = style(shared), style(shared)
    on(0, start_late)
    store.lose("account")
    successor = on(1, start)
    with pytest.raises(fencelock.Lost):
        on(1, end_late)
    assert successor.is_valid
    if style in RECOGNISED:
        on(0, end)
    else:
        with pytest.raises(fencelock.Lost):  # It may be the late holder's block that ends now.
            on(0, end)
    eventually(lambda: locks.inspect("account") is None)


@pytest.mark.parametrize("style", UNRECOGNISED)
@pytest.mark.parametrize("other_style", [generator, direct_calls])
def test_unrecognised_block_keeps_its_permit_until_the_others_end(
    locks: Client,
    on: Callable,
    style: Callable,
    other_style: Callable,
    caplog: pytest.LogCaptureFixture,
) -> None:
    shared = locks.semaphore("render", 4, ttl=LONG_TTL)
    (start, end), (start_other, end_other) = style(shared), other_style(shared)
    on(0, start)
    other = on(1, start_other)
    on(1, end)
    assert other.is_valid
    eventually(lambda: "cannot tell which block has ended" in caplog.text)
    on(0, end_other)
    eventually(lambda: locks.inspect("render") is None)


def test_thread_can_lock_again_after_an_unrecognised_block(locks: Client, on: Callable) -> None:
    shared = locks.semaphore("render", 4)
    start_other, end_other = generator(shared)
    on(0, start_other)
    start, end = moved_stack(shared)
    start()
    end()
    with shared as held:
        assert held.is_valid
    on(0, end_other)
    eventually(lambda: locks.inspect("render") is None)


def test_worker_loop_does_not_identify_a_block(locks: Client) -> None:
    """AnyIO makes every call of a worker thread from one frame."""
    shared = locks.semaphore("render", 64)

    async def main() -> None:
        guards = [await anyio.to_thread.run_sync(shared.__enter__) for _ in range(50)]
        for _ in guards:
            assert all(held.is_valid for held in guards)
            await anyio.to_thread.run_sync(shared.__exit__, None, None, None)

    asyncio.run(main())
    eventually(lambda: locks.inspect("render") is None)


@pytest.mark.parametrize("style", ["generator", "stack", "moved stack"])
def test_async_block_ends_in_another_task(locks: Client, style: str) -> None:
    shared = locks.semaphore("render", 4, ttl=LONG_TTL)

    async def steps() -> AsyncIterator[Guard]:
        async with shared as held:
            yield held

    async def start() -> tuple[Guard, Callable]:
        if style == "generator":
            running = steps()
            return await anext(running), running.aclose
        stack = AsyncExitStack()
        held = await stack.enter_async_context(shared)
        return held, (stack if style == "stack" else stack.pop_all()).aclose

    async def main() -> None:
        first, end = await asyncio.create_task(start())
        async with shared as second:
            await end()
            assert (first.is_valid, second.is_valid) == (style == "moved stack", True)

    asyncio.run(main())
    eventually(lambda: locks.inspect("render") is None)


def test_block_that_never_ends_is_collected_with_its_lock(locks: Client) -> None:
    def start() -> None:
        lock = locks.lock("a", ttl=LONG_TTL)
        lock.__enter__()

    start()
    gc.collect()
    eventually(lambda: locks.inspect("a") is None)

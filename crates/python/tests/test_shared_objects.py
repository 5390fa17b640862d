"""Blocks that share one lock object, and end on another thread or task than they started on."""

import asyncio
import contextvars
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, nullcontext, suppress

import anyio
import pytest

import fencelock
from fencelock import Client, Guard, Lock
from fencelock.testing import TestStore
from support import LIMIT, LONG_TTL, eventually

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


def wrapper_calls(lock: Lock) -> Block:
    return direct_calls(Wrapper(lock))


def direct_calls(lock: Lock) -> Block:
    return lock.__enter__, lambda: lock.__exit__(None, None, None)


def one_function(lock: Lock) -> Block:
    """Both calls come from the same code, in frames that may get the same address."""

    def step(is_start: bool) -> Guard | None:
        if is_start:
            return lock.__enter__()
        return lock.__exit__(None, None, None)

    return lambda: step(True), lambda: step(False)


RECOGNISED = [generator, exit_stack, wrapped, moved_stack, wrapper_calls]
UNRECOGNISED = [direct_calls, one_function]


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
@pytest.mark.parametrize("other_style", [wrapped, direct_calls])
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
    start_other, end_other = direct_calls(shared)
    on(0, start_other)
    start, end = direct_calls(shared)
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
            assert (first.is_valid, second.is_valid) == (False, True)

    asyncio.run(main())
    eventually(lambda: locks.inspect("render") is None)


async def start_in_task(lock: Lock, style: str) -> tuple[Guard, Callable[[], Awaitable]]:
    if style == "direct calls":
        return await lock.__aenter__(), lambda: lock.__aexit__(None, None, None)
    stack = AsyncExitStack()
    return await stack.enter_async_context(lock), stack.pop_all().aclose


@pytest.mark.parametrize("style", ["moved stack", "direct calls"])
def test_ending_another_block_keeps_the_loss_watch(
    store: TestStore, locks: Client, style: str
) -> None:
    shared = locks.semaphore("render", 4, ttl=LONG_TTL)

    async def main() -> None:
        _, end = await asyncio.create_task(start_in_task(shared, style))
        async with shared:
            await end()
            store.lose("render")
            await asyncio.sleep(LIMIT)
            pytest.fail("the block ran on without its permit")

    with pytest.raises(fencelock.Lost):
        asyncio.run(main())


@pytest.mark.parametrize("style", ["moved stack", "direct calls"])
def test_block_ended_by_another_task_cancels_nothing(
    store: TestStore, locks: Client, on: Callable, style: str
) -> None:
    shared = locks.semaphore("render", 4, ttl=LONG_TTL)
    start_other, end_other = generator(shared)
    on(0, start_other)

    async def main() -> None:
        held, end = await start_in_task(shared, style)
        await asyncio.create_task(end())
        store.lose("render")
        assert await held.wait_lost_async(LIMIT)
        await asyncio.sleep(0.1)

    asyncio.run(main())
    with pytest.raises(fencelock.Lost):
        on(0, end_other)


def test_wrappers_in_one_function_release_their_own_permits(locks: Client) -> None:
    shared = locks.semaphore("render", 4, wait=0)
    one, two = Wrapper(shared), Wrapper(shared)
    first = one.__enter__()
    second = two.__enter__()
    one.__exit__(None, None, None)
    assert (first.is_valid, second.is_valid) == (False, True)
    two.__exit__(None, None, None)
    assert not second.is_valid


@pytest.mark.parametrize("is_wrapped", [False, True])
def test_calls_in_one_function_are_no_pair(locks: Client, is_wrapped: bool) -> None:
    shared = locks.semaphore("render", 4, wait=0)
    shared = Wrapper(shared) if is_wrapped else shared
    guards = [shared.__enter__(), shared.__enter__()]
    shared.__exit__(None, None, None)
    assert all(held.is_valid for held in guards)
    shared.__exit__(None, None, None)
    assert not any(held.is_valid for held in guards)


def test_late_exit_inside_the_successors_block(store: TestStore, locks: Client) -> None:
    shared = locks.lock("account", ttl=LONG_TTL)

    async def main() -> None:
        await asyncio.create_task(shared.__aenter__())
        store.lose("account")
        async with shared as successor:
            with pytest.raises(fencelock.Lost):
                await shared.__aexit__(None, None, None)
            assert successor.is_valid

    asyncio.run(main())


@pytest.mark.parametrize("way", ["end", "return", "break", "raise"])
def test_statement_is_recognised_however_it_ends(locks: Client, way: str) -> None:
    shared = locks.semaphore("render", 4, wait=0)
    guards = [shared.__enter__()]

    async def main() -> None:
        for _ in range(1):
            async with (
                nullcontext(),
                shared as outer,
            ):
                with (
                    nullcontext(),
                    shared as inner,
                ):
                    guards.extend([outer, inner])
                    if way == "return":
                        return
                    if way == "break":
                        break
                    if way == "raise":
                        raise KeyError

    for _ in range(20):  # The interpreter specialises code that runs often.
        with suppress(KeyError):
            asyncio.run(main())
        assert [held for held in guards if held.is_valid] == guards[:1]
    shared.__exit__(None, None, None)


def test_direct_calls_inside_a_statement_release_their_permit(locks: Client) -> None:
    shared = locks.semaphore("render", 2, wait=0)
    with shared as outer:
        for _ in range(3):
            inner = shared.__enter__()
            shared.__exit__(None, None, None)
            assert (outer.is_valid, inner.is_valid) == (True, False)


def test_statement_can_be_left_and_entered_again(locks: Client) -> None:
    lock = locks.lock("a")
    with lock:
        lock.__exit__(None, None, None)
        assert locks.inspect("a") is None
        lock.__enter__()
    assert locks.inspect("a") is None


@pytest.mark.parametrize("style", RECOGNISED + UNRECOGNISED)
def test_leaving_a_statement_early_spares_other_blocks(
    locks: Client, on: Callable, style: Callable
) -> None:
    shared = locks.semaphore("render", 4, wait=0, ttl=LONG_TTL)
    start_other, end_other = style(shared)
    other = on(0, start_other)
    with shared:
        shared.__exit__(None, None, None)
        assert other.is_valid
        shared.__enter__()
    assert other.is_valid
    on(0, end_other)
    eventually(lambda: locks.inspect("render") is None)


@pytest.mark.parametrize("style", [direct_calls, exit_stack, wrapper_calls])
def test_finaliser_can_end_a_block(locks: Client, style: Callable) -> None:
    shared = locks.lock("a", ttl=LONG_TTL)

    class Holder:
        def __init__(self) -> None:
            start, self.end = style(shared)
            self.__enter__(start)

        def __enter__(self, start: Callable) -> None:
            start()

        def __del__(self) -> None:
            self.end()

    holder = Holder()
    assert locks.inspect("a")
    del holder
    assert locks.inspect("a") is None


@pytest.mark.parametrize("style", UNRECOGNISED)
@pytest.mark.parametrize("other_style", [generator, exit_stack])
def test_open_statement_delays_no_release(
    locks: Client, on: Callable, style: Callable, other_style: Callable
) -> None:
    shared = locks.semaphore("render", 3, wait=0)
    (start, end), (start_other, end_other) = style(shared), other_style(shared)
    other = on(0, start_other)
    for _ in range(5):
        held = start()
        end()
        assert (held.is_valid, other.is_valid) == (False, True)
    on(0, end_other)

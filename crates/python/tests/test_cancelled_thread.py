"""The wait of `run_in_thread` can be cancelled, but work that has begun finishes and owns the lock.

Each hazard also runs with a control, which is a plausible recipe that it defeats.
"""

import asyncio
import threading
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import anyio
import pytest
from asgiref.sync import async_to_sync, sync_to_async

from fencelock import Guard, Lock
from fencelock.testing import TestStore
from support import (
    LIMIT,
    LONG_TTL,
    LOOP_STEPS,
    cancel,
    eventually,
    eventually_async,
    step_loop,
    waiting,
)

Work = Callable[[Guard], None]
Recipe = Callable[[Lock, Work], Awaitable[None]]


async def run_in_thread(lock: Lock, work: Work) -> None:
    await lock.run_in_thread(work)


async def run_via_asgiref(lock: Lock, work: Work) -> None:
    # This selects the loop's default executor, which the tests can fill.
    await lock.run_in_thread(work, via=sync_to_async(thread_sensitive=False))


async def plain_block(lock: Lock, work: Work) -> None:
    async with lock as held:
        await asyncio.to_thread(work, held)


async def shielded_block(lock: Lock, work: Work) -> None:
    await asyncio.shield(plain_block(lock, work))


async def block_on_a_thread(lock: Lock, work: Work) -> None:
    def block() -> None:
        with lock as held:
            work(held)

    await asyncio.to_thread(block)


async def guard_on_a_thread(lock: Lock, work: Work) -> None:
    def block() -> None:
        with held:
            work(held)

    held = await lock.acquire_async()
    await asyncio.to_thread(block)


PRODUCT = [run_in_thread, run_via_asgiref]


def beside(control: Recipe) -> pytest.MarkDecorator:
    cases = [(recipe, True) for recipe in PRODUCT]
    return pytest.mark.parametrize(("recipe", "is_safe"), [*cases, (control, False)])


class Account:
    """A lock, and a transaction whose commit waits until the test allows it."""

    def __init__(self) -> None:
        self.store = TestStore()
        self.locks = self.store.client()
        self.lock = self.locks.lock("account", ttl=LONG_TTL)
        self.may_commit = threading.Event()
        self.begun: list[Guard] = []
        self.commits = 0
        self.error: Exception | None = None
        # An error reporter keeps tracebacks, so garbage collection cannot release a guard in them.
        self.reported: list[BaseException] = []

    def transaction(self, held: Guard) -> None:
        self.begun.append(held)
        assert self.may_commit.wait(LIMIT)

        if self.error is not None:
            raise self.error
        self.commits += 1

    async def deposit(self, recipe: Recipe) -> None:
        try:
            await recipe(self.lock, self.transaction)
        except BaseException as error:
            self.reported.append(error)
            raise

    async def start_waiting(self, recipe: Recipe) -> asyncio.Task:
        task = asyncio.create_task(self.deposit(recipe))
        await eventually_async(lambda: waiting(self.locks, "account"))
        return task

    async def start_committing(self, recipe: Recipe) -> asyncio.Task:
        task = asyncio.create_task(self.deposit(recipe))
        await eventually_async(lambda: self.begun)
        return task

    async def start_without_a_thread(self, recipe: Recipe) -> asyncio.Task:
        """Leaves the work in the queue of an executor, which is full until `may_commit`."""
        executor = use_one_thread()
        executor.submit(self.may_commit.wait, LIMIT)

        with mock.patch.object(executor, "submit", wraps=executor.submit) as submit:
            task = asyncio.create_task(self.deposit(recipe))
            await eventually_async(lambda: submit.called)
        return task

    def is_free(self) -> bool:
        return self.store.client().inspect("account") is None


@pytest.fixture
def account() -> Iterator[Account]:
    account = Account()
    yield account

    account.may_commit.set()
    account.locks.close()


def use_one_thread() -> ThreadPoolExecutor:
    executor = ThreadPoolExecutor(1)
    asyncio.get_running_loop().set_default_executor(executor)
    return executor


async def finish_other_tasks() -> None:
    await eventually_async(lambda: len(asyncio.all_tasks()) == 1)


@beside(shielded_block)
def test_call_that_is_cancelled_while_it_waits_never_runs(
    account: Account, recipe: Recipe, is_safe: bool
) -> None:
    async def main() -> None:
        with account.store.hold("account"):
            task = await account.start_waiting(recipe)
            await cancel(task)
            assert task.cancelled()

        await finish_other_tasks()

    account.may_commit.set()
    asyncio.run(main())

    assert (not account.begun) == is_safe
    eventually(account.is_free)


@beside(shielded_block)
def test_call_that_is_cancelled_before_it_has_a_thread_never_runs(
    account: Account, recipe: Recipe, is_safe: bool
) -> None:
    async def main() -> None:
        task = await account.start_without_a_thread(recipe)
        await cancel(task)
        assert task.cancelled()

        account.may_commit.set()
        await finish_other_tasks()

    asyncio.run(main())

    assert (not account.begun) == is_safe


@pytest.mark.parametrize("recipe", PRODUCT)
def test_unused_lock_is_released_without_a_thread_and_despite_min_hold(
    account: Account, recipe: Recipe
) -> None:
    async def main() -> None:
        await cancel(await account.start_without_a_thread(recipe))

        await eventually_async(account.is_free)
        account.may_commit.set()

    account.lock = account.locks.lock("account", ttl=LONG_TTL, min_hold=LONG_TTL)
    asyncio.run(main())

    assert not account.begun


def test_control_keeps_a_lock_that_no_thread_has_used(account: Account) -> None:
    async def main() -> None:
        await cancel(await account.start_without_a_thread(guard_on_a_thread))
        account.may_commit.set()

    asyncio.run(main())

    assert not account.begun
    assert not account.is_free()


def test_thread_that_starts_after_the_cancellation_does_nothing(account: Account) -> None:
    late_work = []

    def stall(work: Callable[[], None]) -> Callable:
        late_work.append(work)
        return asyncio.Event().wait

    async def main() -> None:
        task = asyncio.create_task(account.lock.run_in_thread(account.transaction, via=stall))
        await eventually_async(lambda: late_work)

        await cancel(task)
        await finish_other_tasks()

    asyncio.run(main())
    late_work[0]()

    assert not account.begun


@pytest.mark.parametrize("recipe", PRODUCT)
def test_loop_that_ends_at_any_step_after_the_grant_keeps_no_lock(
    account: Account, recipe: Recipe
) -> None:
    async def main(steps: int) -> None:
        with account.store.hold("account"):
            await account.start_waiting(recipe)
        await step_loop(steps)

    account.may_commit.set()
    for steps in range(LOOP_STEPS):
        asyncio.run(main(steps))

        eventually(account.is_free)
        assert account.commits == len(account.begun)


@beside(plain_block)
@pytest.mark.parametrize("cancellations", [1, 3])
def test_commit_keeps_its_lock_when_it_is_cancelled(
    account: Account, recipe: Recipe, is_safe: bool, cancellations: int
) -> None:
    async def main() -> bool:
        task = await account.start_committing(recipe)
        for _ in range(cancellations):
            await cancel(task)
        is_locked = account.begun[0].is_valid

        account.may_commit.set()
        with pytest.raises(asyncio.CancelledError):
            await task
        return is_locked

    assert asyncio.run(main()) == is_safe
    assert account.commits == 1
    eventually(account.is_free)


@beside(plain_block)
def test_commit_keeps_its_lock_after_anyio_has_cancelled_the_caller(
    account: Account, recipe: Recipe, is_safe: bool
) -> None:
    async def main() -> bool:
        async with anyio.create_task_group() as group:
            group.start_soon(account.deposit, recipe)
            await eventually_async(lambda: account.begun)
            group.cancel_scope.cancel()

        is_locked = account.begun[0].is_valid
        account.may_commit.set()
        return is_locked

    assert asyncio.run(main()) == is_safe
    eventually(account.is_free)


def test_cancellation_does_not_reach_a_coroutine_that_the_work_calls(account: Account) -> None:
    has_begun = asyncio.Event()
    may_continue = asyncio.Event()

    async def notify() -> None:
        has_begun.set()
        await may_continue.wait()

    def work(held: Guard) -> None:
        async_to_sync(notify)()  # Django does this for a signal's async receiver.
        account.transaction(held)

    async def main() -> None:
        task = asyncio.create_task(account.lock.run_in_thread(work, via=sync_to_async))
        await has_begun.wait()
        await cancel(task)

        may_continue.set()
        await task

    account.may_commit.set()
    with pytest.raises(asyncio.CancelledError):
        asyncio.run(main())

    assert account.commits == 1


def end_the_loop_under_a_commit(account: Account, recipe: Recipe) -> list[bool]:
    """Allows the commit once the loop has cancelled its tasks. Returns the lock's validity then."""
    was_locked = []

    async def observe_the_end() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            await step_loop()
            was_locked.append(account.begun[0].is_valid)
            account.may_commit.set()

    async def main() -> asyncio.Task:
        observer = asyncio.create_task(observe_the_end())
        await account.start_committing(recipe)
        return observer

    asyncio.run(main())
    return was_locked


@beside(shielded_block)
def test_commit_keeps_its_lock_when_the_loop_ends(
    account: Account, recipe: Recipe, is_safe: bool
) -> None:
    was_locked = end_the_loop_under_a_commit(account, recipe)

    assert was_locked == [is_safe]
    eventually(account.is_free)


@pytest.mark.parametrize("recipe", PRODUCT)
def test_commit_that_outlasts_its_loop_is_no_failure(
    account: Account, recipe: Recipe, caplog: pytest.LogCaptureFixture
) -> None:
    end_the_loop_under_a_commit(account, recipe)

    assert account.commits == 1
    assert not caplog.records


@beside(shielded_block)
def test_enclosing_lock_outlasts_the_commit(
    account: Account, recipe: Recipe, is_safe: bool
) -> None:
    outer = account.locks.lock("outer", ttl=LONG_TTL).acquire()

    async def enclosed(lock: Lock, work: Work) -> None:
        async with outer:
            await recipe(lock, work)

    async def main() -> bool:
        await cancel(await account.start_committing(enclosed))
        is_locked = outer.is_valid

        account.may_commit.set()
        await finish_other_tasks()
        return is_locked

    assert asyncio.run(main()) == is_safe
    assert not outer.is_valid


@beside(block_on_a_thread)
def test_cancelled_request_outlasts_its_commit_and_release(
    account: Account, recipe: Recipe, is_safe: bool
) -> None:
    # After TERM, uvicorn waits for its requests, and then exits without joining any thread.
    at_exit = []

    async def main() -> None:
        task = await account.start_committing(recipe)
        task.add_done_callback(lambda _: at_exit.append((account.commits, account.is_free())))
        await cancel(task)

        account.may_commit.set()
        await asyncio.wait([task])

    asyncio.run(main())

    assert at_exit == [(1, True) if is_safe else (0, False)]


@beside(block_on_a_thread)
@pytest.mark.parametrize("cancellations", [1, 3])
def test_error_of_cancelled_work_is_logged_with_the_locks_name(
    account: Account,
    caplog: pytest.LogCaptureFixture,
    recipe: Recipe,
    is_safe: bool,
    cancellations: int,
) -> None:
    async def main() -> asyncio.Task:
        task = await account.start_committing(recipe)
        for _ in range(cancellations):
            await cancel(task)

        account.may_commit.set()
        await asyncio.wait([task])
        return task

    account.error = OSError("the commit was refused")
    task = asyncio.run(main())

    logged = [it.exc_info[1] for it in caplog.records if it.exc_info and "`account`" in it.message]
    assert logged == ([account.error] if is_safe else [])
    assert task.cancelled()


@pytest.mark.parametrize("recipe", PRODUCT)
def test_loss_frees_the_cancelled_caller_of_hung_work(account: Account, recipe: Recipe) -> None:
    async def main() -> None:
        task = await account.start_committing(recipe)
        await cancel(task)
        assert not task.done()

        account.store.lose("account")
        await eventually_async(task.cancelled)
        account.may_commit.set()

    asyncio.run(main())

    assert account.commits == 1


@pytest.mark.parametrize("recipe", PRODUCT)
def test_closing_the_client_does_not_release_under_the_commit(
    account: Account, recipe: Recipe
) -> None:
    async def main() -> bool:
        await account.start_committing(recipe)
        await account.locks.close_async()
        is_free = account.is_free()

        account.may_commit.set()
        return is_free

    assert not asyncio.run(main())
    eventually(account.is_free)


@beside(shielded_block)
def test_only_the_remaining_callers_of_a_crowd_run(
    account: Account, recipe: Recipe, is_safe: bool
) -> None:
    async def main() -> None:
        with account.store.hold("account"):
            tasks = [await account.start_waiting(recipe) for _ in range(200)]
            await step_loop()
            for task in tasks[::2]:
                await cancel(task)

        await finish_other_tasks()

    account.may_commit.set()
    asyncio.run(main())

    assert account.commits == (100 if is_safe else 200)


@beside(block_on_a_thread)
def test_waiter_takes_no_thread(account: Account, recipe: Recipe, is_safe: bool) -> None:
    async def main() -> bool:
        executor = use_one_thread()

        with (
            mock.patch.object(executor, "submit", wraps=executor.submit) as submit,
            account.store.hold("account"),
        ):
            await account.start_waiting(recipe)
            return not submit.called

    account.may_commit.set()

    assert asyncio.run(main()) == is_safe

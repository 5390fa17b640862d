"""Runs `leader` and `leader_async` through every way in which a term or a candidacy ends."""

import asyncio
import gc
import queue
import signal
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress

import pytest

import fencelock
from fencelock import Client, Guard, testing
from servers import STORES, Redis, free_port, redis_server
from support import LIMIT, LONG_TTL, eventually, eventually_async, waiting

Lead = Callable[..., object]


def lead_async(locks: Client, name: str, work: Callable[[Guard], object], **options) -> object:  # noqa: ANN003
    """Runs synchronous work through `leader_async`, on a thread so that the loop stays free."""

    async def on_thread(held: Guard) -> object:
        return await asyncio.to_thread(work, held)

    return asyncio.run(locks.leader_async(name, on_thread, **options))


@pytest.fixture(params=[Client.leader, lead_async], ids=["sync", "async"])
def lead(request: pytest.FixtureRequest) -> Lead:
    return request.param


@pytest.fixture
def store() -> testing.TestStore:
    return testing.TestStore()


@pytest.fixture
def private_server() -> Iterator[Redis]:
    with redis_server() as running:
        yield running


def in_background(call: Callable[[], object]) -> Future:
    result = Future()

    def run() -> None:
        try:
            result.set_result(call())
        except BaseException as error:
            result.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return result


@contextmanager
def held_by(rival: Client, name: str) -> Iterator[None]:
    """Holds a lock without enclosing the test, whose own calls would raise `AlreadyHeld`."""
    held = rival.lock(name).acquire()
    try:
        yield
    finally:
        held.release()


def in_turn(*steps: Callable[[Guard], object]) -> Callable[[Guard], object]:
    """Returns work that takes one step in each term."""
    remaining = iter(steps)
    return lambda held: next(remaining)(held)


def fail(_held: Guard) -> None:
    raise RuntimeError("the job table is missing")


@pytest.mark.parametrize("url", STORES, indirect=True)
def test_result_is_returned_after_resigning(
    lead: Lead, locks: Client, other: Client, name: str
) -> None:
    options = {"ttl": LONG_TTL, "metadata": {"address": "10.0.0.7"}}

    holder = lead(locks, name, lambda _: other.inspect(name), **options)

    assert holder.metadata == {"address": "10.0.0.7"}
    assert holder.remaining > LONG_TTL - LIMIT
    assert other.inspect(name) is None


def test_exception_is_raised_after_resigning(lead: Lead, locks: Client, name: str) -> None:
    with pytest.raises(RuntimeError, match="job table"):
        lead(locks, name, fail)

    assert locks.inspect(name) is None


def test_loss_of_another_lock_is_raised(lead: Lead, store: testing.TestStore) -> None:
    locks = store.client()

    def work(_held: Guard) -> None:
        with locks.lock("inner"):
            store.lose("inner")

    with pytest.raises(fencelock.Lost, match="inner"):
        lead(locks, "scheduler", work)


@pytest.mark.parametrize("ending", [Guard.check, lambda _: "too early", fail])
def test_stands_again_after_a_loss(
    lead: Lead, store: testing.TestStore, ending: Callable[[Guard], object]
) -> None:
    def lose(held: Guard) -> object:
        store.lose("scheduler")
        return ending(held)

    assert lead(store.client(), "scheduler", in_turn(lose, lambda _: "done")) == "done"


def test_failure_in_a_lost_term_is_logged(
    store: testing.TestStore, caplog: pytest.LogCaptureFixture
) -> None:
    def lose(held: Guard) -> None:
        store.lose("scheduler")
        fail(held)

    store.client().leader("scheduler", in_turn(lose, lambda _: "done"))

    assert "the job table is missing" in caplog.text


def test_stands_again_if_only_the_release_finds_a_failed_term_lost(
    lead: Lead, private_server: Redis
) -> None:
    def flush(held: Guard) -> None:
        private_server.client.flushall()
        fail(held)

    with fencelock.connect(private_server.url, request_timeout=LIMIT) as locks:
        assert lead(locks, "scheduler", in_turn(flush, lambda _: "done"), ttl=LONG_TTL) == "done"


def test_finished_work_raises_a_loss_that_only_the_release_finds(
    lead: Lead, private_server: Redis
) -> None:
    with fencelock.connect(private_server.url, request_timeout=LIMIT) as locks:
        with pytest.raises(fencelock.Lost):
            lead(locks, "scheduler", lambda _: private_server.client.flushall(), ttl=LONG_TTL)


def test_revoked_leader_stands_again_behind_its_rival(lead: Lead, store: testing.TestStore) -> None:
    leaders = queue.SimpleQueue()
    first, second = store.client(), store.client()

    def serve(held: Guard) -> None:
        leaders.put("first")
        held.wait_revoked(LIMIT)

    def record(leader: str) -> str:
        leaders.put(leader)
        return "done"

    work = in_turn(serve, lambda _: record("first"))
    candidate = in_background(lambda: lead(first, "scheduler", work))
    assert leaders.get(timeout=LIMIT) == "first"
    rival = in_background(lambda: lead(second, "scheduler", lambda _: record("second")))
    eventually(lambda: waiting(second, "scheduler"))

    store.revoke("scheduler")

    candidate.result(LIMIT)
    rival.result(LIMIT)
    assert [leaders.get(), leaders.get()] == ["second", "first"]


def test_standby_logs_no_warning_for_waiting(
    lead: Lead, url: str, other: Client, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    with fencelock.connect(url, warn_after=0.01, request_timeout=LIMIT) as locks:
        with held_by(other, name), held_by(other, "control"):
            standby = in_background(lambda: lead(locks, name, lambda _: "done"))
            eventually(lambda: waiting(other, name))

            with pytest.raises(fencelock.Busy):
                locks.lock("control", wait=0.5).acquire()
        standby.result(LIMIT)

    eventually(lambda: "still waiting" in caplog.text)
    assert name not in caplog.text


def test_error_before_the_first_contact_is_raised(lead: Lead, private_server: Redis) -> None:
    nobody = fencelock.connect(f"redis://127.0.0.1:{free_port()}/", connect_timeout=0.2)
    with pytest.raises(fencelock.Unavailable):
        lead(nobody, "scheduler", fail)

    private_server.client.config_set("requirepass", "right")
    stranger = fencelock.connect(private_server.url, password="wrong", request_timeout=LIMIT)
    with pytest.raises(fencelock.Denied):
        lead(stranger, "scheduler", fail)


def test_evicting_server_is_refused_at_once(lead: Lead) -> None:
    with redis_server("maxmemory 100mb", "maxmemory-policy allkeys-lru") as server:
        with pytest.raises(fencelock.Misconfigured, match="evict"):
            lead(fencelock.connect(server.url, request_timeout=LIMIT), "scheduler", fail)


def test_outage_is_logged_once_and_outlasted(
    lead: Lead, store: testing.TestStore, caplog: pytest.LogCaptureFixture
) -> None:
    locks = store.client()
    locks.inspect("scheduler")

    with store.outage():
        candidate = in_background(lambda: lead(locks, "scheduler", lambda _: "done"))
        eventually(lambda: "waiting for its store" in caplog.text)
        time.sleep(0.5)  # Long enough for further failures.

    assert candidate.result(LIMIT) == "done"
    assert caplog.text.count("waiting for its store") == 1


def test_leads_again_after_logins_were_refused(
    lead: Lead, private_server: Redis, caplog: pytest.LogCaptureFixture
) -> None:
    admin = private_server.client

    def lock_out(held: Guard) -> None:
        # The test's own connection stays logged in.
        admin.execute_command("ACL SETUSER default off")
        admin.client_kill_filter(user="default", skipme=True)
        held.wait_lost(LIMIT)

    with fencelock.connect(private_server.url) as locks:
        work = in_turn(lock_out, lambda _: "done")
        candidate = in_background(lambda: lead(locks, "scheduler", work, ttl=2))
        eventually(lambda: "a campaign failed" in caplog.text or candidate.done())

        admin.execute_command("ACL SETUSER default on")

        assert candidate.result(LIMIT) == "done"


def test_leads_in_a_dialect_without_fencing_tokens(lead: Lead, server: Redis, name: str) -> None:
    with fencelock.connect(server.url, dialect="redis-py", request_timeout=LIMIT) as locks:
        assert lead(locks, name, lambda held: (held.is_valid, held.fencing_token)) == (True, None)


@pytest.mark.parametrize("is_leading", [False, True])
def test_close_ends_the_call(lead: Lead, store: testing.TestStore, is_leading: bool) -> None:
    locks, rival = store.client(), store.client()
    held = None if is_leading else rival.lock("scheduler").acquire()
    candidate = in_background(lambda: lead(locks, "scheduler", Guard.wait_lost))
    eventually(lambda: waiting(rival, "scheduler") if held else rival.inspect("scheduler"))

    locks.close()

    assert isinstance(candidate.exception(LIMIT), fencelock.Closed)
    rival.close()


def test_invalid_ttl_is_raised_after_the_first_contact_too(
    lead: Lead, locks: Client, name: str
) -> None:
    locks.inspect(name)

    with pytest.raises(ValueError, match=r"(?i)ttl"):
        lead(locks, name, fail, ttl=0.0001)


def test_candidacy_inside_its_own_lock_is_refused(lead: Lead, locks: Client, name: str) -> None:
    with locks.lock(name), pytest.raises(fencelock.AlreadyHeld):
        lead(locks, name, fail)


def test_async_candidacy_inside_its_own_lock_is_refused(locks: Client, name: str) -> None:
    async def main() -> None:
        async with locks.lock(name):
            await locks.leader_async(name, fail)

    with pytest.raises(fencelock.AlreadyHeld):
        asyncio.run(main())


def test_async_work_cannot_wait_for_its_own_lock(locks: Client, name: str) -> None:
    async def work(_held: Guard) -> None:
        await locks.lock(name, wait=LIMIT).acquire_async()

    with pytest.raises(fencelock.AlreadyHeld):
        asyncio.run(locks.leader_async(name, work))


def test_wrong_arguments_are_refused_before_any_wait(store: testing.TestStore) -> None:
    async def coroutine(_held: Guard) -> None: ...

    def generator(_held: Guard) -> Iterator[None]:
        yield

    locks = store.client()
    with store.hold("scheduler"):
        for work, advice in (coroutine, "leader_async"), (generator, "generator"), (7, "function"):
            with pytest.raises(TypeError, match=advice):
                locks.leader("scheduler", work)

        for stop in asyncio.Event(), True:
            with pytest.raises(TypeError, match=r"threading\.Event"):
                locks.leader("scheduler", fail, stop=stop)


def test_stopped_standby_leaves_the_queue(locks: Client, other: Client, name: str) -> None:
    stop = threading.Event()
    with held_by(other, name):
        standby = in_background(lambda: locks.leader(name, fail, ttl=LONG_TTL, stop=stop))
        eventually(lambda: waiting(other, name))

        stop.set()

        assert standby.result(LIMIT) is None
        eventually(lambda: not waiting(other, name))


def test_stop_that_is_already_set_starts_no_work(locks: Client, name: str) -> None:
    stop = threading.Event()
    stop.set()

    assert locks.leader(name, fail, stop=stop) is None


def test_stopped_leader_keeps_its_lock_until_its_work_returns(
    locks: Client, other: Client, name: str
) -> None:
    stop = threading.Event()

    def work(held: Guard) -> tuple[bool, bool]:
        stop.set()
        assert held.wait_revoked(LIMIT)
        return held.is_valid, other.inspect(name) is not None

    assert locks.leader(name, work, ttl=LONG_TTL, stop=stop) == (True, True)
    assert other.inspect(name) is None


def test_stopped_leader_does_not_stand_again_after_a_loss(store: testing.TestStore) -> None:
    stop = threading.Event()

    def lose(held: Guard) -> None:
        stop.set()
        store.lose("scheduler")
        held.check()

    assert store.client().leader("scheduler", in_turn(lose, fail), stop=stop) is None


def test_thread_that_watches_stop_ends_with_the_call(store: testing.TestStore) -> None:
    store.client().leader("scheduler", lambda _: "done", stop=threading.Event())

    eventually(lambda: all(thread.name != "fencelock-stop" for thread in threading.enumerate()))


@contextmanager
def ctrl_c_when(is_ready: Callable[[], object]) -> Iterator[None]:
    def press() -> None:
        eventually(is_ready)
        signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)

    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        with pytest.raises(KeyboardInterrupt):  # noqa: PT012
            in_background(press)
            yield
    finally:
        signal.signal(signal.SIGINT, previous)


@pytest.mark.needs_linux
def test_ctrl_c_stops_a_standby(lead: Lead, locks: Client, other: Client, name: str) -> None:
    with held_by(other, name):
        with ctrl_c_when(lambda: waiting(other, name)):
            lead(locks, name, fail, ttl=LONG_TTL)

        eventually(lambda: not waiting(other, name))


@pytest.mark.needs_linux
def test_ctrl_c_stops_a_leader(lead: Lead, locks: Client, other: Client, name: str) -> None:
    is_leading = threading.Event()

    def work(held: Guard) -> None:
        is_leading.set()
        held.wait_lost(LIMIT)

    with ctrl_c_when(is_leading.is_set):
        lead(locks, name, work, ttl=LONG_TTL)

    eventually(lambda: other.inspect(name) is None)


def test_cancelled_standby_leaves_the_queue(locks: Client, other: Client, name: str) -> None:
    async def main() -> None:
        standby = asyncio.create_task(locks.leader_async(name, fail, ttl=LONG_TTL))
        await eventually_async(lambda: waiting(other, name))

        standby.cancel()
        await asyncio.wait([standby])

        assert standby.cancelled()

    with held_by(other, name):
        asyncio.run(main())
        eventually(lambda: not waiting(other, name))


@pytest.mark.parametrize("steps", range(8))
def test_cancellation_at_any_step_keeps_no_lock(store: testing.TestStore, steps: int) -> None:
    async def main() -> asyncio.Task:
        leading = locks.leader_async("scheduler", Guard.wait_lost_async, ttl=LONG_TTL)
        candidate = asyncio.create_task(leading)
        for _ in range(steps):
            await asyncio.sleep(0)

        candidate.cancel()
        await asyncio.wait([candidate])
        return candidate

    locks = store.client()
    candidate = asyncio.run(main())

    eventually(lambda: locks.inspect("scheduler") is None)
    assert candidate.cancelled()


def test_end_of_the_event_loop_lets_the_work_clean_up(store: testing.TestStore) -> None:
    steps = []

    async def work(held: Guard) -> None:
        try:
            steps.append("leading")
            await held.wait_lost_async()
        finally:
            await asyncio.sleep(0.01)
            steps.append("cleaned up")

    async def main() -> asyncio.Task:
        candidate = asyncio.create_task(store.client().leader_async("scheduler", work))
        await eventually_async(lambda: steps)
        return candidate

    assert asyncio.run(main()).cancelled()
    assert steps == ["leading", "cleaned up"]


def test_async_work_runs_in_the_task_of_its_caller(store: testing.TestStore) -> None:
    """In another task, anyio's shields would not keep the lock until the work's threads end."""

    async def work(_held: Guard) -> list:
        return [asyncio.current_task()]

    async def main() -> None:
        assert await store.client().leader_async("scheduler", work) == [asyncio.current_task()]

    asyncio.run(main())


def test_cancellation_ends_the_call_if_only_the_release_finds_a_loss(private_server: Redis) -> None:
    async def work(_held: Guard) -> None:
        private_server.client.flushall()
        asyncio.current_task().cancel()
        await asyncio.sleep(LIMIT)

    with fencelock.connect(private_server.url, request_timeout=LIMIT) as locks:
        with pytest.raises(asyncio.CancelledError):
            asyncio.run(locks.leader_async("scheduler", in_turn(work, fail), ttl=LONG_TTL))


def test_leader_without_progress_is_replaced(lead: Lead, store: testing.TestStore) -> None:
    work = in_turn(lambda held: held.wait_lost(LIMIT), lambda _: "next term")

    assert lead(store.client(), "scheduler", work, ttl=0.5, progress_within=0.1) == "next term"


def test_synchronous_work_is_refused_by_the_async_form(store: testing.TestStore) -> None:
    with pytest.raises(TypeError, match="`leader`"):
        asyncio.run(store.client().leader_async("scheduler", lambda _: None))


async def run_failing_group() -> None:
    async def fail_soon() -> None:
        await asyncio.sleep(0)
        raise RuntimeError("one job failed")

    with suppress(Exception):
        async with asyncio.TaskGroup() as group:
            group.create_task(fail_soon())


def test_failed_task_group_does_not_end_the_call(store: testing.TestStore) -> None:
    async def revoked_term(held: Guard) -> None:
        await run_failing_group()
        store.revoke("scheduler")
        await held.wait_revoked_async()

    async def lost_term(_held: Guard) -> None:
        await run_failing_group()
        store.lose("scheduler")
        await asyncio.sleep(LIMIT)

    work = in_turn(revoked_term, lost_term, lambda _: asyncio.sleep(0, "third term"))

    assert asyncio.run(store.client().leader_async("scheduler", work)) == "third term"


@pytest.mark.parametrize("is_swallowed", [False, True])
def test_cancellation_during_the_clean_up_after_a_loss_ends_the_call(
    store: testing.TestStore, is_swallowed: bool
) -> None:
    is_cleaning_up = asyncio.Event()

    async def work(_held: Guard) -> None:
        store.lose("scheduler")
        try:
            await asyncio.sleep(LIMIT)
        except asyncio.CancelledError:
            is_cleaning_up.set()

        with suppress(asyncio.CancelledError if is_swallowed else ()):
            await asyncio.sleep(LIMIT)

    async def main() -> None:
        candidate = asyncio.create_task(store.client().leader_async("scheduler", work))
        await is_cleaning_up.wait()

        candidate.cancel()
        await asyncio.wait([candidate], timeout=LIMIT)

        assert candidate.cancelled()

    asyncio.run(main())


def test_swallowed_cancellation_after_a_revocation_ends_the_call(
    store: testing.TestStore,
) -> None:
    async def work(held: Guard) -> None:
        store.revoke("scheduler")
        await held.wait_revoked_async()

        asyncio.current_task().cancel()
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(LIMIT)

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(store.client().leader_async("scheduler", in_turn(work, fail)))


def test_abandoned_task_resigns(locks: Client, name: str) -> None:
    is_leading = asyncio.Event()

    async def work(held: Guard) -> None:
        is_leading.set()
        await held.wait_revoked_async()

    loop = asyncio.new_event_loop()
    task = loop.create_task(locks.leader_async(name, work, ttl=LONG_TTL))
    loop.run_until_complete(is_leading.wait())

    loop.close()
    del task, loop

    def has_resigned() -> bool:
        gc.collect()
        return locks.inspect(name) is None

    eventually(has_resigned)

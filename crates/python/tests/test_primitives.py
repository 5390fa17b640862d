"""Several names, read-write locks, floors, inspection, and waiting for a loss or a revocation."""

import asyncio
import os
import pickle
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import fencelock
from fencelock import Client, Lock
from fencelock.testing import TestStore
from servers import STORES
from support import COMMAND_LINE, LIMIT, LONG_TTL, eventually, eventually_async, run, waiting

all_stores = pytest.mark.parametrize("url", STORES, indirect=True)


def attempt(lock: Lock) -> bool:
    """Returns whether another thread can acquire the lock."""
    with ThreadPoolExecutor(1) as pool:
        if held := pool.submit(lock.try_acquire).result():
            held.release()
    return held is not None


def kinds(locks: Client, name: str, **options: object) -> list[Lock]:
    return [
        locks.lock(name, **options),
        locks.lock_all([name, f"{name}:second"], **options),
        locks.rwlock(name, **options).read(),
        locks.rwlock(name, **options).write(),
        locks.semaphore(f"{name}:permits", 2, **options),
    ]


@all_stores
def test_lock_all_takes_all_names_or_none(locks: Client, other: Client, name: str) -> None:
    a, b = f"{name}:a", f"{name}:b"
    with locks.lock_all(iter([b, a.encode(), a])) as held:
        assert (
            other.inspect(a).fencing_token == other.inspect(b).fencing_token == held.fencing_token
        )
        with pytest.raises(fencelock.AlreadyHeld):
            locks.lock_all([name, b]).acquire()
    with other.lock(b):
        assert not attempt(pickle.loads(pickle.dumps(locks.lock_all([a, b]))))
        assert locks.inspect(a) is None


def test_opposite_orders_do_not_deadlock(locks: Client, other: Client, name: str) -> None:
    names, tokens = [f"{name}:a", f"{name}:b"], []

    async def transfer(lock: Lock) -> None:
        async with lock as held:
            tokens.append(held.fencing_token)
            await asyncio.sleep(0)
            assert tokens[-1] == held.fencing_token

    async def main() -> None:
        both = [locks.lock_all(names, wait=LIMIT), other.lock_all(names[::-1], wait=LIMIT)]
        await asyncio.gather(*map(transfer, both * 10))

    asyncio.run(main())
    assert len(set(tokens)) == 20


@pytest.mark.parametrize(
    ("names", "error"),
    [("ab", TypeError), (None, TypeError), (["a", 1], TypeError), ([], ValueError)]
    + [(names, ValueError) for names in (["a", ""], list(map(str, range(65))))],
)
def test_bad_names(names: list[str], error: type[Exception]) -> None:
    with pytest.raises(error, match="name"):
        fencelock.connect("memory:").lock_all(names)


@all_stores
def test_readers_share_and_a_writer_excludes(locks: Client, other: Client, name: str) -> None:
    mine, theirs = locks.rwlock(name), other.rwlock(name)
    with mine.write() as writer:
        assert (attempt(theirs.read()), attempt(theirs.write())) == (False, False)
    assert writer.shared_token is None

    async def read() -> None:
        async with mine.read() as reader:
            assert reader.fencing_token is None
            assert reader.shared_token > writer.fencing_token
            assert (attempt(theirs.read()), attempt(theirs.write())) == (True, False)
            assert not attempt(other.lock(name))

    asyncio.run(read())
    assert locks.inspect(name) is None


def test_reader_queues_behind_a_writer_and_cannot_wait_for_itself(
    locks: Client, other: Client, name: str
) -> None:
    prices = locks.rwlock(name, wait=LIMIT)
    with ThreadPoolExecutor(1) as pool, prices.read():
        prices.read().try_acquire().release()
        for nested in (prices.read().acquire, prices.write().try_acquire, locks.lock(name).acquire):
            with pytest.raises(fencelock.AlreadyHeld):
                nested()
        writer = pool.submit(other.rwlock(name).write().acquire)
        eventually(lambda: waiting(locks, name))
        assert not attempt(prices.read())
    writer.result().release()


@all_stores
def test_details_list_every_holder_and_the_waiters_in_order(locks: Client, name: str) -> None:
    def permits(who: str, count: int = 1) -> Lock:
        return locks.semaphore(name, 20, permits=count, metadata={"who": who})

    async def main() -> None:
        held = [await permits(str(number)).acquire_async() for number in range(20)]
        waits = []
        for who, count in (("first", 3), ("second", 1)):
            waits.append(asyncio.create_task(permits(who, count).acquire_async()))
            await eventually_async(lambda: waiting(locks, name) == len(waits))
        details = await locks.details_async(name)
        assert [int(it.metadata["who"]) for it in details.holders] == list(range(20))[::-1]
        assert {(it.pid, it.permits) for it in details.holders} == {(os.getpid(), 1)}
        waiters = [(it.metadata["who"], it.permits, it.pid) for it in details.waiters]
        assert waiters == [("first", 3, os.getpid()), ("second", 1, os.getpid())]
        for guard in held:
            await guard.release_async()
        for wait in waits:
            await (await wait).release_async()

    asyncio.run(main())
    assert locks.details(name) == fencelock.Details((), (), 0, 20)
    with locks.lock(f"{name}:mutex") as held:
        [holder] = locks.details(f"{name}:mutex").holders
        assert holder.fencing_token == held.fencing_token


@all_stores
def test_floor_raises_the_fencing_token(locks: Client, name: str) -> None:
    floor = int((time.time() + 5) * 1e6)
    for number in range(3):
        own = f"{name}:{number}"
        lock = [
            locks.lock(own, floor=floor),
            locks.lock_all([own, f"{own}:b"], floor=floor),
            locks.rwlock(own, floor=floor).write(),
        ][number]
        with lock as held:
            assert held.fencing_token > floor
    locks.lock(name, floor=0).acquire().release()
    for bad, error in ((-1, ValueError), (2**53, ValueError), (1.0, TypeError), (True, TypeError)):
        with pytest.raises(error, match="floor"):
            locks.lock(name, floor=bad)


@pytest.mark.parametrize("kind", range(5))
def test_failed_block_waives_min_hold(locks: Client, name: str, kind: int) -> None:
    lock = kinds(locks, name, min_hold=LONG_TTL, min_hold_on_error=False)[kind]
    own = f"{name}:permits" if kind == 4 else name
    with pytest.raises(KeyError), lock.try_acquire():
        raise KeyError
    assert locks.inspect(own) is None
    with lock:
        pass
    assert locks.inspect(own).remaining > LONG_TTL - LIMIT


@pytest.mark.parametrize("kind", range(5))
@pytest.mark.parametrize("is_async", [False, True])
def test_holder_waits_for_a_revocation_and_a_loss(kind: int, is_async: bool) -> None:
    store, name = TestStore(), "a:permits" if kind == 4 else "a"
    held = kinds(store.client(), "a", ttl=LONG_TTL)[kind].acquire()

    def wait(method: str, timeout: float | None = None) -> bool:
        if is_async:
            return asyncio.run(getattr(held, f"{method}_async")(timeout))
        return getattr(held, method)(timeout)

    with ThreadPoolExecutor(2) as pool:
        revoked, lost = (
            pool.submit(wait, "wait_revoked", LIMIT),
            pool.submit(wait, "wait_lost", LIMIT),
        )
        assert (wait("wait_revoked", 0.05), wait("wait_lost", 0), held.is_revoked) == (False,) * 3
        assert store.revoke(name)
        assert (revoked.result(), held.is_revoked, held.is_valid) == (True,) * 3
        assert not lost.done()
        store.lose(name)
        assert lost.result()
    assert wait("wait_lost")
    with pytest.raises(fencelock.Lost):
        held.release()


@pytest.mark.parametrize("end", ["release", "close", "loss"])
def test_wait_for_a_revocation_ends_with_the_lock(end: str) -> None:
    store = TestStore()
    locks = store.client()
    held = locks.lock("a").acquire()
    with ThreadPoolExecutor(1) as pool:
        waiter = pool.submit(held.wait_revoked, LIMIT)
        assert not held.wait_revoked(0.05)
        {"release": held.release, "close": locks.close, "loss": lambda: store.lose("a")}[end]()
        assert waiter.result(LIMIT / 2)
    assert not held.is_revoked
    if end != "release":
        with pytest.raises(fencelock.Lost):
            held.release()


@all_stores
def test_command_line_revokes_a_holder(url: str, locks: Client, name: str) -> None:
    with ThreadPoolExecutor(1) as pool, locks.lock(name, ttl=LONG_TTL) as held:
        command = pool.submit(run, [COMMAND_LINE, "revoke", "--store", url, name])
        assert held.wait_revoked(LIMIT)
        assert held.is_valid
    command.result()

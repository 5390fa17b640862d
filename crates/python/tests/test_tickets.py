"""`Guard.detach` and `Client.adopt`."""

import asyncio
from contextlib import ExitStack

import pytest

import fencelock
from fencelock import Client
from fencelock.testing import TestStore
from servers import STORES, Redis, redis_server
from support import COMMAND_LINE, LIMIT, LONG_TTL, eventually, program, run


def transfer(locks: Client, other: Client, name: str) -> None:
    with locks.lock(name, ttl=LONG_TTL) as held:
        ticket = held.detach()
        assert not held.is_valid
    assert locks.lock(name).try_acquire() is None
    with other.adopt(ticket) as adopted:
        assert held.fencing_token is None or adopted.fencing_token > held.fencing_token
        with pytest.raises(fencelock.Lost):
            locks.adopt(ticket)
        with pytest.raises(fencelock.AlreadyHeld):
            other.lock(name).acquire()
    eventually(lambda: locks.inspect(name) is None)


@pytest.mark.parametrize("url", STORES, indirect=True)
def test_ticket_works_once(locks: Client, other: Client, name: str) -> None:
    transfer(locks, other, name)


@pytest.mark.parametrize("dialect", ["redis-py", "redislock-fenced", "redisson", "symfony"])
def test_ticket_in_a_dialect(server: Redis, name: str, dialect: str) -> None:
    with fencelock.connect(server.url, dialect=dialect, request_timeout=LIMIT) as locks:
        transfer(locks, locks, name)


def test_ticket_on_a_quorum(name: str) -> None:
    with ExitStack() as stack:
        urls = [f"{stack.enter_context(redis_server()).url}?socket_timeout=5" for _ in range(3)]
        run([COMMAND_LINE, "init", "--max-ttl", "1h"], env={"FENCELOCK_STORE": " ".join(urls)})
        with fencelock.connect(urls, max_ttl=3600) as locks:
            transfer(locks, locks, name)


@pytest.mark.parametrize("url", STORES, indirect=True)
def test_detached_lock_outlives_its_process(url: str, locks: Client, name: str) -> None:
    ticket = run(program("holders", "detach", url, name))
    assert locks.lock(name).try_acquire() is None
    locks.adopt(ticket).release()
    assert locks.inspect(name) is None


def test_command_line_takes_the_ticket(url: str, locks: Client, name: str) -> None:
    ticket = locks.lock(name, ttl=LONG_TTL).acquire().detach()
    run([COMMAND_LINE, "release", name, "--store", url], env={"FENCELOCK_TOKEN": ticket})
    assert locks.inspect(name) is None


def test_only_the_adopted_lock_is_renewed(locks: Client, name: str) -> None:
    with locks.adopt(locks.lock(f"{name}:adopted", ttl=4).acquire().detach()) as adopted:
        ticket = locks.lock(name, ttl=4).acquire().detach()
        eventually(lambda: locks.inspect(name) is None)
        adopted.check()
    with pytest.raises(fencelock.Lost):
        locks.adopt(ticket)


def test_local_waiter_waits_for_the_adopter(locks: Client, other: Client, name: str) -> None:
    async def main() -> None:
        async with locks.lock(name, ttl=LONG_TTL) as held:
            waiter = asyncio.create_task(locks.lock(name, wait=LIMIT).acquire_async())
            await asyncio.sleep(0)
            ticket = await held.detach_async()
            await asyncio.sleep(0.05)  # The end of the guard must not cancel this block.
        async with await other.adopt_async(ticket) as adopted:
            await asyncio.sleep(0.05)
            assert not waiter.done()
        async with await waiter as last:
            assert last.fencing_token > adopted.fencing_token

    asyncio.run(main())


def test_exclusive_locks_can_be_detached(locks: Client, name: str) -> None:
    for lock in (locks.lock_all([name, f"{name}:2"]), locks.rwlock(name).write()):
        locks.adopt(locks.adopt(lock.acquire().detach()).detach()).release()
        assert locks.inspect(name) is locks.inspect(f"{name}:2") is None
    for lock in (locks.rwlock(name).read(), locks.semaphore(f"{name}:permits", 2)):
        with lock as held:
            with pytest.raises(fencelock.Unsupported):
                held.detach()
            held.check()


def test_failed_detach_keeps_no_lock() -> None:
    store = TestStore()
    locks = store.client()
    held = locks.lock("a", ttl=LONG_TTL).acquire()
    with store.outage(), pytest.raises(fencelock.Unavailable):
        held.detach()
    eventually(lambda: locks.inspect("a") is None)
    with pytest.raises(fencelock.Lost, match="already released"):
        held.detach()
    for end in (lambda: store.lose("a"), locks.close):
        held = locks.lock("a", wait=LIMIT).acquire()
        end()
        with pytest.raises(fencelock.Lost):
            held.detach()


def test_loss_cancels_the_block_of_an_adopted_lock() -> None:
    store = TestStore()
    locks = store.client()

    async def main() -> None:
        async with await locks.adopt_async(locks.lock("a").acquire().detach()):
            store.lose("a")
            await asyncio.sleep(LIMIT)

    with pytest.raises(fencelock.Lost):
        asyncio.run(main())


def test_invalid_ticket_is_not_quoted() -> None:
    locks = fencelock.connect("memory:")
    ticket = locks.lock("a").acquire().detach()
    with pytest.raises(ValueError, match=r"^[^0-9]*not a valid fencelock ticket$"):
        locks.adopt(ticket[:-20])
    with pytest.raises(TypeError, match="ticket must be str"):
        locks.adopt(ticket.encode())

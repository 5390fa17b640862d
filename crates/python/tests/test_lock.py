"""Mutexes and semaphores in synchronous code."""

import contextvars
import gc
import os
import socket
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest

import fencelock
from fencelock import Client
from servers import Redis, redis_server
from support import LIMIT, LONG_TTL, descriptors, eventually, program, started, system, waiting

only_redis = pytest.mark.parametrize("url", ["redis"], indirect=True)


def test_with_holds_until_the_block_ends(locks: Client, other: Client, name: str) -> None:
    with locks.lock(name) as held:
        held.check()
        assert held.is_valid
        assert 0 < held.validity_left <= 30
        assert other.inspect(name).fencing_token == held.fencing_token
    assert other.inspect(name) is None
    assert (held.is_valid, held.validity_left) == (False, 0)
    with pytest.raises(fencelock.Lost, match="already released"):
        held.check()


def test_exception_in_the_block_releases(locks: Client, name: str) -> None:
    with pytest.raises(KeyError), locks.lock(name):
        raise KeyError
    assert locks.inspect(name) is None


def test_acquire_try_acquire_and_release(locks: Client, other: Client, name: str) -> None:
    first = locks.lock(name).acquire()
    assert other.lock(name).try_acquire() is None
    first.release()
    first.release()
    with other.lock(name).try_acquire() as second:
        assert second.fencing_token > first.fencing_token
    assert locks.inspect(name) is None


def test_release_inside_the_block_spares_the_next_holder(locks: Client, name: str) -> None:
    with locks.lock(name) as held:
        held.release()
        successor = locks.lock(name).acquire()
    successor.release()


@pytest.mark.parametrize("wait", [0, 0.5, timedelta(milliseconds=500)])
def test_wait_limit_raises_busy(locks: Client, other: Client, name: str, wait: float) -> None:
    held = other.lock(name, metadata={"order": "42 é\n"}).acquire()
    locks.inspect(name)
    with pytest.raises(fencelock.Busy, match=name) as busy, locks.lock(name, wait=wait):
        pytest.fail("the block ran")
    held.release()
    assert busy.value.holder.pid == os.getpid()
    assert busy.value.holder.metadata == {"order": "42 é\n"}


def test_inspect_describes_the_holder(url: str, name: str) -> None:
    with fencelock.connect(url, label="billing") as locks, locks.lock(name, ttl=LONG_TTL):
        holder = locks.inspect(name)
    assert (holder.kind, holder.label, holder.host) == ("lock", "billing", socket.gethostname())
    assert (holder.holders, holder.waiting, holder.limit) == (1, 0, None)
    assert LONG_TTL - LIMIT < holder.remaining <= LONG_TTL
    assert abs(holder.since - time.time()) < LIMIT


def test_text_and_bytes_name_the_same_lock(locks: Client, name: str) -> None:
    with locks.lock(f"{name}é"), locks.lock(name.encode() + b"\xff"):
        assert locks.inspect(f"{name}é".encode())
        assert locks.inspect(name.encode() + b"\xff")
        assert locks.inspect(name) is None


def test_min_hold_outlasts_the_release(locks: Client, name: str) -> None:
    with locks.lock(name, min_hold=timedelta(minutes=10)):
        pass
    assert locks.lock(name).try_acquire() is None
    assert locks.inspect(name).remaining > 600 - LIMIT


def test_semaphore_admits_up_to_its_limit(locks: Client, other: Client, name: str) -> None:
    with locks.semaphore(name, 3, permits=2) as two:
        assert two.fencing_token is None
        assert other.semaphore(name, 3, permits=2).try_acquire() is None
        with other.semaphore(name, 3).try_acquire():
            holder = locks.inspect(name)
            assert (holder.kind, holder.holders, holder.used, holder.limit) == (
                "semaphore",
                2,
                3,
                3,
            )
        with pytest.raises(fencelock.Misconfigured, match="stored limit is 3"):
            other.semaphore(name, 4, permits=4).try_acquire()
        with pytest.raises(fencelock.Error, match="in use as a semaphore"):
            other.lock(name).try_acquire()
    assert locks.inspect(name) is None


@pytest.mark.needs_extended
@pytest.mark.parametrize("limit", [1, 4])
def test_hundreds_of_threads_share_one_object(locks: Client, name: str, limit: int) -> None:
    lock = locks.lock(name) if limit == 1 else locks.semaphore(name, limit)
    inside, peaks, barrier = set(), [], threading.Barrier(300)
    gc.collect()
    before = descriptors()

    def work(number: int) -> None:
        barrier.wait(LIMIT)
        with lock as held:
            inside.add(number)
            time.sleep(0.001)
            peaks.append((len(inside), descriptors()))
            inside.remove(number)
            held.check()
        assert not held.is_valid

    with ThreadPoolExecutor(300) as pool:
        list(pool.map(work, range(300)))
    assert max(holders for holders, _ in peaks) <= limit
    assert max(count for _, count in peaks) < before + 50
    assert locks.inspect(name) is None


def test_nested_acquire_raises_already_held(locks: Client, other: Client, name: str) -> None:
    lock = locks.lock(name, wait=LIMIT)
    with lock as held:
        for nested in (lock.__enter__, lock.try_acquire, other.lock(name).acquire, held.__enter__):
            with pytest.raises(fencelock.AlreadyHeld, match=name):
                nested()
        held.check()
    with lock:
        pass


def test_nested_permits_may_try_but_not_wait(locks: Client, name: str) -> None:
    semaphore = locks.semaphore(name, 2)
    with semaphore, semaphore.try_acquire(), pytest.raises(fencelock.AlreadyHeld):
        semaphore.acquire()


def test_one_name_in_two_namespaces_is_not_nested(server: Redis, name: str) -> None:
    clients = [fencelock.connect(server.url, key_prefix=prefix) for prefix in ("a:", "b:")]
    clients += [fencelock.connect("memory:"), fencelock.connect("memory:")]
    a, b, c, d = (client.lock(name) for client in clients)
    with a, b, c, d as held:
        assert held.is_valid


def test_generator_leaves_its_block_on_another_thread(locks: Client, name: str) -> None:
    def dependency() -> Iterator[None]:
        with locks.lock(name):
            yield

    steps = dependency()
    contextvars.copy_context().run(next, steps)
    assert locks.lock(name).try_acquire() is None
    with ThreadPoolExecutor(1) as pool:
        pool.submit(next, steps, None).result()
    assert locks.inspect(name) is None


def test_lease_survives_holding_the_gil_for_three_ttls(url: str, locks: Client, name: str) -> None:
    ttl = 2
    with locks.lock(name, ttl=ttl) as held, started(program("holders", "hold", url, name)) as rival:
        eventually(lambda: waiting(locks, name))
        system.sleep_with_gil(3 * ttl)
        held.check()
        assert locks.inspect(name).fencing_token == held.fencing_token
        held.release()
        assert int(rival.stdout.readline()) > held.fencing_token


def test_max_hold_frees_a_hung_workers_lock(url: str, locks: Client, name: str) -> None:
    with started(program("holders", "hang", url, name)) as worker:
        token = int(worker.stdout.readline())
        with locks.lock(name, wait=LIMIT) as held:
            assert held.fencing_token > token
            assert worker.poll() is None


def test_loss_is_raised_by_check_and_on_leaving(
    locks: Client, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    def work() -> None:
        with locks.lock(name, max_hold=2) as held:
            eventually(lambda: not held.is_valid)
            with pytest.raises(fencelock.Lost, match="hold limit"):
                held.check()

    with pytest.raises(fencelock.Lost, match=name) as lost:
        work()
    assert lost.value.reason == "max_hold"
    eventually(lambda: locks.inspect(name) is None and "a lock was lost" in caplog.text)


@only_redis
def test_release_reveals_a_loss(server: Redis, locks: Client, name: str) -> None:
    with pytest.raises(fencelock.Lost), locks.lock(name, ttl=LONG_TTL):
        server.client.flushall()


@only_redis
def test_loss_does_not_mask_an_exception(
    server: Redis, locks: Client, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    def work() -> None:
        with locks.lock(name, ttl=LONG_TTL):
            server.client.flushall()
            raise KeyError

    with pytest.raises(KeyError):
        work()
    assert any(name in message and "lost" in message for message in caplog.messages)


def test_leaving_waits_for_the_release(name: str) -> None:
    with redis_server() as server, fencelock.connect(server.url, request_timeout=LIMIT) as locks:
        with locks.lock(name, ttl=LONG_TTL):
            start = time.monotonic()
            server.client.client_pause(500)
        assert time.monotonic() - start >= 0.45


def test_outage_ends_validity(name: str) -> None:
    with redis_server() as server, fencelock.connect(server.url) as locks:
        held = locks.lock(name, ttl=2).acquire()
        with server.paused():
            eventually(lambda: not held.is_valid)
        with pytest.raises(fencelock.Lost) as lost:
            held.release()
    assert lost.value.reason == "expired"


def test_close_releases_guards_and_ends_waits(locks: Client, other: Client, name: str) -> None:
    held = locks.lock(f"{name}:own", ttl=LONG_TTL).acquire()
    with other.lock(name), ThreadPoolExecutor(1) as pool:
        waiter = pool.submit(locks.lock(name).acquire)
        eventually(lambda: waiting(other, name))
        locks.close()
        assert isinstance(waiter.exception(LIMIT), fencelock.Closed)
    eventually(lambda: other.inspect(f"{name}:own") is None)
    with pytest.raises(fencelock.Lost) as lost:
        held.release()
    assert lost.value.reason == "closed"
    with pytest.raises(fencelock.Closed):
        locks.lock(name).acquire()


def test_close_keeps_the_lock_of_an_open_block(locks: Client, other: Client, name: str) -> None:
    def work() -> None:
        with locks.lock(name, ttl=LONG_TTL) as held:
            locks.close()
            assert not held.is_valid
            assert other.inspect(name).fencing_token == held.fencing_token

    with pytest.raises(fencelock.Lost, match="closed"):
        work()
    eventually(lambda: other.inspect(name) is None)

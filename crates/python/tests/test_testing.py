"""`fencelock.testing`, mocks, and test runners that import the package again."""

import asyncio
import copy
import os
import sys
from collections.abc import Callable
from unittest import mock

import pytest

import fencelock
from fencelock import Client
from fencelock.testing import TestStore
from support import LIMIT, LONG_TTL, program, run


def test_replicas_compete_on_one_thread() -> None:
    store = TestStore()
    locks = store.client()
    with store.hold("a"), store.client().semaphore("b", 1):
        assert locks.lock("a").try_acquire() is None
        with pytest.raises(fencelock.Busy):
            locks.semaphore("b", 1, wait=0.01).acquire()
        assert TestStore().client().inspect("a") is None
    assert locks.inspect("a") is None


@pytest.mark.parametrize("duplicate", [copy.copy, copy.deepcopy])
def test_patch_covers_copies_of_a_client_and_its_locks(duplicate: Callable) -> None:
    store = TestStore()
    locks = fencelock.connect("memory:")
    earlier = duplicate(locks)

    with store.patch(locks), store.hold("a"):
        assert earlier.lock("a").try_acquire() is None
        assert duplicate(locks).lock("a").try_acquire() is None
        assert duplicate(locks.lock("a")).try_acquire() is None


def test_lose_ends_a_lock_at_once() -> None:
    store = TestStore()
    held = store.client().lock("a").acquire()
    assert store.lose("a")
    with pytest.raises(fencelock.Lost):
        held.release()
    with store.hold("a") as replica:
        assert store.lose("a")
        assert not replica.is_valid
    assert (store.lose("a"), store.revoke("a")) == (False, False)
    with pytest.raises(ValueError, match="empty"):
        store.lose("")


def test_lose_cancels_an_async_block() -> None:
    store = TestStore()

    async def main() -> None:
        async with store.client().lock("a"):
            store.lose("a")
            await asyncio.sleep(LONG_TTL)

    with pytest.raises(fencelock.Lost):
        asyncio.run(main())


def test_outage_affects_the_given_clients() -> None:
    store = TestStore()
    locks, other = store.client(), store.client()
    held = locks.lock("held", ttl=1).acquire()
    with store.outage(locks):
        with pytest.raises(fencelock.Unavailable):
            locks.lock("a").try_acquire()
        other.lock("a").acquire().release()
        assert held.wait_lost(LIMIT)
    with pytest.raises(fencelock.Lost):
        held.release()
    locks.lock("a").acquire().release()
    with pytest.raises(ValueError, match="does not use"), TestStore().outage(locks):
        pass


def test_patch_redirects_existing_locks_for_one_block(locks: Client, name: str) -> None:
    store, lock = TestStore(), locks.lock(name)
    real = lock.acquire()
    with store.patch(locks):
        assert locks.inspect(name) is None
        with store.hold(name):
            assert lock.try_acquire() is None
        locks.close()
    assert locks.inspect(name).fencing_token == real.fencing_token
    real.release()


def test_patched_client_of_a_forked_child_has_an_empty_store(locks: Client, name: str) -> None:
    store = TestStore()
    with locks.lock(name), store.patch(locks), store.hold(name):
        if (child := os.fork()) == 0:
            os._exit(0 if locks.inspect(name) is None else 1)

        assert os.waitpid(child, 0)[1] == 0


def test_methods_can_be_patched() -> None:
    locks = fencelock.connect("memory:")
    lock = locks.lock("a")
    with mock.patch.object(locks, "lock", return_value=lock), locks.lock("b") as held:
        with mock.patch.object(lock, "try_acquire", return_value=None):
            assert locks.lock("b").try_acquire() is None
        with mock.patch.object(held, "check", side_effect=fencelock.Lost):
            with pytest.raises(fencelock.Lost):
                held.check()
        held.check()


def test_both_copies_work_after_a_second_import() -> None:
    run(program("imports", "import_twice"))


def test_second_interpreter_gets_an_import_error() -> None:
    output = run(program("imports", "import_in_subinterpreter"))
    assert "second interpreter" in output


def test_importing_the_package_is_enough() -> None:
    run([sys.executable, "-c", "import fencelock; fencelock.testing.TestStore()"])

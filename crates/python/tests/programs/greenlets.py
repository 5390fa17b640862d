"""Greenlets that contend for a lock, with or without monkey patching."""

import gevent
import gevent.monkey


def main(url: str, name: str, is_patched: bool) -> None:
    if is_patched:
        gevent.monkey.patch_all()
    import fencelock
    from support import LIMIT, descriptors, waiting

    locks = fencelock.connect(url, request_timeout=LIMIT)
    lock, tokens = locks.lock(name), []

    def work() -> None:
        with lock as held:
            tokens.append(held.fencing_token)
            gevent.sleep(0)
            assert tokens[-1] == held.fencing_token
            assert len(tokens) % 100 or descriptors() < 100
            held.check()

    with lock:
        workers = [gevent.spawn(work) for _ in range(1200)]
        gevent.sleep(0.01)
    # The main greenlet waits as well.
    work()
    gevent.joinall(workers, raise_error=True)
    assert len(set(tokens)) == 1201

    held = fencelock.connect(url).lock(name).acquire()
    waiter = gevent.spawn(lock.acquire)
    while not waiting(locks, name):
        gevent.sleep(0.005)
    waiter.kill()
    while waiting(locks, name):
        gevent.sleep(0.005)
    held.release()
    assert gevent.wait(timeout=LIMIT), "the hub still has an active watcher"


def cancel_overdue_call() -> None:
    """Cancels a `run_in_thread` call whose thread, a greenlet here, is waiting for a renewal."""
    gevent.monkey.patch_all()
    import asyncio

    from fencelock.testing import TestStore
    from test_overdue_renewal import cancel_during_the_wait

    # Windows' default loop waits without yielding to gevent, so the executor's greenlets never run.
    loop = asyncio.SelectorEventLoop()
    loop.run_until_complete(cancel_during_the_wait(TestStore(), via=None))
    loop.close()

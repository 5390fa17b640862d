"""A process that loses a lock and then never calls the package again."""

import asyncio
import os
import time


def lose_lock(how: str) -> None:
    if how == "gevent":
        import gevent.monkey

        gevent.monkey.patch_all()
    import fencelock
    from support import LIMIT

    locks = fencelock.connect("memory:")
    locks.inspect("a")
    if how == "fork" and os.fork():
        os.wait()
        os._exit(0)
    with locks.lock("a", max_hold=1):
        end = time.monotonic() + LIMIT
        if how == "asyncio":
            asyncio.run(asyncio.sleep(LIMIT))
        while time.monotonic() < end:
            if how != "compute":
                time.sleep(1)
        os._exit(0)

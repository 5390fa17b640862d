"""Programs whose work under a lock ends badly."""

import atexit

import fencelock
from held_executor import KINDS
from support import LIMIT, LONG_TTL


def ctrl_c(url: str, name: str, kind: str) -> None:
    locks = fencelock.connect(url, request_timeout=LIMIT, connect_timeout=LIMIT)

    with KINDS[kind](locks, name, ttl=LONG_TTL, hold_after_cancel=2 * LIMIT):
        raise KeyboardInterrupt


def ctrl_c_without_block(url: str, name: str, is_dropped: bool) -> None:
    locks = fencelock.connect(url, request_timeout=LIMIT, connect_timeout=LIMIT)
    guards = [locks.lock(name, ttl=LONG_TTL, hold_after_cancel=2 * LIMIT).acquire()]
    if is_dropped:
        guards.clear()

    raise KeyboardInterrupt


def drop_guard(url: str, name: str) -> None:
    """Exits with a guard that was dropped, after an exit hook that still needs the lock."""
    locks = fencelock.connect(url, request_timeout=LIMIT, connect_timeout=LIMIT)
    atexit.register(lambda: print("held" if locks.inspect(name) else "free"))

    locks.lock(name, ttl=LONG_TTL).acquire()

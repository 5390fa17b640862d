"""Processes that the tests of this folder start. This module must not import the package first."""

import asyncio
import atexit
import ctypes
import logging
import multiprocessing
import signal
import socket
import sys
import time
from typing import Any

LOOPS = {"proactor": asyncio.ProactorEventLoop, "selector": asyncio.SelectorEventLoop}

kept: list[object] = []


def command(function: str, *arguments: object) -> list[str]:
    call = f"from windows import programs; programs.{function}(*{arguments!r})"
    return [sys.executable, "-c", call]


def connect(url: str) -> Any:  # noqa: ANN401
    import fencelock
    from support import LIMIT

    return fencelock.connect(url, request_timeout=LIMIT, connect_timeout=LIMIT)


def run_on(loop_kind: str, main: Any) -> None:  # noqa: ANN401
    """Python 3.10 has no `loop_factory`, and 3.14 deprecates policies."""
    asyncio.events.new_event_loop = LOOPS[loop_kind]
    asyncio.run(main)


def hold_many(locks: Any, name: str) -> None:  # noqa: ANN401
    """Keeps so many guards that their releases cannot all be sent in the moment before an exit."""
    from support import LONG_TTL

    logging.disable()  # Each dropped guard warns.
    # Dropping the client would wait for the releases too, so it must outlive the interpreter.
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(locks))

    kept.extend(locks.lock(f"{name}:{number}", ttl=LONG_TTL).acquire() for number in range(50))
    print("held")


def exit_holding(url: str, name: str, dropped_by: str, ending: str) -> None:
    if dropped_by == "hook":
        # The oldest hook runs last, so this one follows the package's.
        atexit.register(kept.clear)

    hold_many(connect(url), name)
    if dropped_by == "program":
        kept.clear()

    if ending == "exit":
        sys.exit(3)
    if ending == "interrupt":
        raise KeyboardInterrupt


def exit_without_room_for_a_hook(url: str, name: str) -> None:
    harmless = ctypes.WinDLL("kernel32").GetTickCount
    while ctypes.pythonapi.Py_AtExit(harmless) == 0:
        pass

    exit_holding(url, name, "program", "return")


def exit_holding_in_worker(url: str, name: str) -> None:
    worker = multiprocessing.Process(target=hold_many, args=(connect(url), name))
    worker.start()
    worker.join()
    sys.exit(worker.exitcode)


def leave_loop_open(url: str, name: str, loop_kind: str) -> None:
    loop = LOOPS[loop_kind]()
    kept.append(loop)
    loop.run_until_complete(connect(url).inspect_async(name))


def wait(url: str, name: str, style: str) -> None:
    # A shell starts background jobs with the signal ignored.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    if style == "gevent":
        import gevent

        gevent.get_hub()

    lock = connect(url).lock(name)
    try:
        if style in LOOPS:
            run_on(style, lock.acquire_async())
        else:
            lock.acquire()
    except KeyboardInterrupt:
        print("interrupted")
        sys.stdin.read()


def hold_until_interrupted(url: str, name: str, loop_kind: str) -> None:
    from support import LONG_TTL

    async def main() -> None:
        async with connect(url).lock(name, ttl=LONG_TTL):
            asyncio.get_running_loop().call_soon(print, "held")
            await asyncio.Future()

    signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        run_on(loop_kind, main())
    except KeyboardInterrupt:
        print("interrupted")
        sys.stdin.read()


def lose_lock_with_default_timeout() -> None:
    """Idles for much longer than the timeout, before a loss that only the package's thread logs."""
    from support import LIMIT

    socket.setdefaulttimeout(0.01)
    with connect("memory:").lock("a", max_hold=1):
        time.sleep(LIMIT)
        print("nothing was logged")

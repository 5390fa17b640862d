"""Logs the native module's warnings while the program waits or works.

The same thread passes on its measurements, and its requests for a password.
"""

import _thread
import os
import sys
import time
import traceback
from contextlib import suppress
from types import BuiltinFunctionType

from . import _native, _password, _platform

_running: dict[int, _thread.LockType] = {}
"""By process, a lock that the thread holds until it ends."""
_logging = _thread.RLock()
"""Held while the thread runs handlers."""
exporting = _thread.RLock()
"""Held while any thread exports metrics."""
_watchers: list[object] = []


def forward_warnings(descriptor: int) -> None:
    """Logs the buffered warnings whenever the descriptor is readable."""
    if isinstance(_thread.start_new_thread, BuiltinFunctionType):
        running = _thread.allocate_lock()
        running.acquire()
        # If no thread can start, the package's next call still logs the warnings. `Thread.start`
        # would wait for the thread, in code that a signal can leave broken.
        with suppress(RuntimeError):
            _thread.start_new_thread(_run, (descriptor, running))
            _running[os.getpid()] = running
    elif "gevent.monkey" in sys.modules:
        _watch_on_hub(descriptor)


def pause_for_forks() -> None:
    """Keeps a child from inheriting a lock that a handler holds, such as that of `sys.stderr`."""
    # The newest hook runs first, so a fork takes these in the same order as the thread.
    _platform.hold_during_forks(exporting, timeout=2)
    _platform.hold_during_forks(_logging, timeout=2)


def prepare_exit() -> None:
    _native.prepare_exit()
    # A subinterpreter cannot end while it has another thread.
    if running := _running.pop(os.getpid(), None):
        running.acquire(timeout=1)


def _flush() -> None:
    _native.flush_metrics()
    _native.flush_warnings()


def _run(descriptor: int, running: _thread.LockType) -> None:
    with suppress(OSError):
        while _platform.read_wakeups(descriptor):
            _password.serve(is_package_thread=True)
            # A call that caused a warning should log it itself, before it returns.
            time.sleep(0.05)
            try:
                with _logging:
                    _flush()
            except Exception:
                traceback.print_exc()
    running.release()


def _watch_on_hub(descriptor: int) -> None:
    """After monkey patching, threads are greenlets, and handlers expect to run in one."""
    import gevent

    pid = os.getpid()
    watcher = _platform.background_watcher(gevent.get_hub(), descriptor)

    def wake() -> None:
        # A forked child inherits the watcher, and must leave its parent's socket alone.
        if os.getpid() == pid and _platform.read_wakeups(descriptor, was_reported=True):
            _password.serve()
            gevent.spawn(_flush)
        else:
            watcher.stop()

    watcher.start(wake)
    _watchers.append(watcher)

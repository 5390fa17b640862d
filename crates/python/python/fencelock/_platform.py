"""What differs between Unix and Windows: waiting on the native module's sockets, and forks."""

import _thread
import asyncio
import sys
from collections.abc import Callable
from functools import partial
from typing import Any

if sys.platform != "win32":
    import os

    def read_wakeups(descriptor: int, *, was_reported: bool = False) -> bool:
        """Empties a socket, and returns `False` if its other end is closed.

        This waits for a wakeup, unless an event loop has reported one.
        """
        return bool(os.read(descriptor, 4096))

    def add_reader(
        loop: asyncio.AbstractEventLoop, descriptor: int, callback: Callable[[], None]
    ) -> None:
        """Calls `callback` whenever bytes arrive, and keeps it alive until the loop closes."""
        loop.add_reader(descriptor, callback)

    def background_watcher(hub: Any, descriptor: int) -> Any:  # noqa: ANN401
        """Returns a gevent watcher for arriving bytes that does not keep the hub running."""
        return hub.loop.io(descriptor, 1, ref=False)

    def hold_during_forks(lock: _thread.RLock, timeout: float) -> None:
        """Makes each fork wait for the lock, and leaves it free in the child."""
        os.register_at_fork(
            before=partial(lock.acquire, timeout=timeout),
            after_in_parent=lock.release,
            after_in_child=lock._at_fork_reinit,  # type: ignore[attr-defined]
        )

    def after_fork(callback: Callable[[], None]) -> None:
        """Calls `callback` in each forked child."""
        os.register_at_fork(after_in_child=callback)

else:
    import _socket
    import socket
    import threading
    from collections.abc import Coroutine
    from contextlib import closing, suppress

    _POLL_INTERVAL = 0.1
    """How often the main thread's loop wakes. A waiting thread looks for Ctrl-C as often."""

    def read_wakeups(descriptor: int, *, was_reported: bool = False) -> bool:
        # `os.read` takes no socket here, and gevent may have replaced `socket.socket`.
        reader = _socket.socket(fileno=_socket.dup(descriptor))
        with closing(reader), suppress(BlockingIOError):
            # gevent can report one arrival twice, and waiting would then stop its hub.
            reader.setblocking(not was_reported)

            # Each wakeup is a datagram, so take them all, as one read of a stream would.
            while reader.recv(64):
                reader.setblocking(False)
            return False
        return True

    def add_reader(
        loop: asyncio.AbstractEventLoop, descriptor: int, callback: Callable[[], None]
    ) -> None:
        try:
            loop.add_reader(descriptor, callback)
        except NotImplementedError:
            _Receiver(loop, descriptor, callback).receive()

        if threading.current_thread() is threading.main_thread():
            loop.call_later(_POLL_INTERVAL, _poll, loop, callback)

    def background_watcher(hub: Any, descriptor: int) -> Any:  # noqa: ANN401
        watcher = hub.loop.io(descriptor, 1, ref=False)

        # gevent uses libuv here, where it ignores `ref` and returns a proxy of the real watcher.
        # `gevent.wait()` would then never return.
        real_watcher = getattr(watcher, "_watcher_ref", watcher)
        real_watcher.ref = False
        return watcher

    def hold_during_forks(lock: _thread.RLock, timeout: float) -> None:
        """Does nothing, because Windows cannot fork."""

    def after_fork(callback: Callable[[], None]) -> None:
        """Does nothing, for the same reason."""

    def _poll(loop: asyncio.AbstractEventLoop, callback: Callable[[], None]) -> None:
        """Keeps Ctrl-C and the clean-up after it working.

        Ctrl-C does not interrupt `select`, so its handler runs only when the loop next wakes. In a
        proactor loop, it can instead interrupt the `_Receiver` between two receives, and end it.
        """
        loop.call_later(_POLL_INTERVAL, _poll, loop, callback)
        callback()

    class _BorrowedSocket(socket.socket):
        """A socket that the native module will close.

        A duplicate would not do. If the garbage collector closed it before an abandoned loop, that
        loop could no longer cancel its receive.
        """

        def __del__(self) -> None:
            self.detach()

    class _Receiver:
        """Stands in for `add_reader`, which the proactor loop lacks.

        It runs `sock_recv` without a task. `asyncio.run` cancels every task as it ends, and the
        others then still need to be told that their releases are complete. Only the pending receive
        refers to this object, so closing the loop frees it.
        """

        def __init__(
            self, loop: asyncio.AbstractEventLoop, descriptor: int, callback: Callable[[], None]
        ) -> None:
            self._loop = loop
            self._callback = callback
            self._socket = _BorrowedSocket(fileno=descriptor)
            self._socket.setblocking(False)

        def receive(self) -> None:
            self._advance(self._loop.sock_recv(self._socket, 64))

        def _advance(self, receiving: Coroutine[Any, None, bytes]) -> None:
            try:
                awaited = receiving.send(None)
            except StopIteration:
                self._loop.call_soon(self._notify)
            else:
                awaited.add_done_callback(lambda _: self._advance(receiving))

        def _notify(self) -> None:
            try:
                self._callback()
            finally:
                # After a `KeyboardInterrupt`, the loop runs again to let its tasks clean up.
                self.receive()

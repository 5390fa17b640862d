"""What differs between Unix and Windows: waiting on the native module's sockets, and forks."""

import _thread
import asyncio
import sys
from collections.abc import Callable
from functools import partial

if sys.platform != "win32":
    import os

    def read(descriptor: int, size: int) -> bytes:
        """Waits for bytes from a socket. Returns none if its other end is closed."""
        return os.read(descriptor, size)

    def add_reader(
        loop: asyncio.AbstractEventLoop, descriptor: int, callback: Callable[[], None]
    ) -> None:
        """Calls `callback` whenever bytes arrive, and keeps it alive until the loop closes."""
        loop.add_reader(descriptor, callback)

    def hold_during_forks(lock: _thread.RLock, timeout: float) -> None:
        """Makes each fork wait for the lock, and leaves it free in the child."""
        os.register_at_fork(
            before=partial(lock.acquire, timeout=timeout),
            after_in_parent=lock.release,
            after_in_child=lock._at_fork_reinit,  # type: ignore[attr-defined]
        )

else:
    import _socket
    import socket
    import threading
    from collections.abc import Coroutine
    from contextlib import closing
    from typing import Any

    _SIGNAL_INTERVAL = 0.1
    """How often a selector loop looks for Ctrl-C, as a waiting thread does."""

    def read(descriptor: int, size: int) -> bytes:
        # `os.read` takes no socket here, and gevent may have replaced `socket.socket`.
        with closing(_socket.socket(fileno=_socket.dup(descriptor))) as reader:
            reader.setblocking(True)  # The program may have set a default timeout.
            return reader.recv(size)

    def add_reader(
        loop: asyncio.AbstractEventLoop, descriptor: int, callback: Callable[[], None]
    ) -> None:
        try:
            loop.add_reader(descriptor, callback)
        except NotImplementedError:
            _Receiver(loop, descriptor, callback).receive()
            return

        if threading.current_thread() is threading.main_thread():
            _wake_for_signals(loop)

    def hold_during_forks(lock: _thread.RLock, timeout: float) -> None:
        """Does nothing, because Windows cannot fork."""

    def _wake_for_signals(loop: asyncio.AbstractEventLoop) -> None:
        """Ctrl-C does not interrupt `select`, so its handler runs only when the loop next wakes."""
        loop.call_later(_SIGNAL_INTERVAL, _wake_for_signals, loop)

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
            except StopIteration as finished:
                is_open = finished.value != b""
                if is_open:
                    self._loop.call_soon(self._notify)
            else:
                awaited.add_done_callback(lambda _: self._advance(receiving))

        def _notify(self) -> None:
            try:
                self._callback()
            finally:
                # After a `KeyboardInterrupt`, the loop runs again to let its tasks clean up.
                self.receive()

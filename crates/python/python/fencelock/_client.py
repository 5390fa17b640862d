"""The client and `connect`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from . import _arguments, _loops, _native
from ._arguments import Duration, Settings
from ._holder import Holder
from ._lock import Lock


def connect(
    url: str | Sequence[str],
    *,
    dialect: str | None = None,
    key_prefix: str | None = None,
    password: str | None = None,
    label: str | None = None,
    request_timeout: Duration | None = None,
    connect_timeout: Duration | None = None,
    max_ttl: Duration | None = None,
) -> Client:
    """Creates a client. It connects and starts its threads on first use.

    Args:
        url: The store, such as `redis://host/` or `sqlite:locks.db`. Several URLs form a quorum.
        dialect: The format of Redis keys. `redis-py` shares locks with redis-py's `Lock`.
        key_prefix: The prefix of Redis keys, if it is not the dialect's.
        password: The store's password, to keep it out of the URL.
        label: A name for this process, which others see as the holder.
        request_timeout: The limit for each request. The default is one second.
        connect_timeout: How long to retry a store that has never replied. The default is two
            seconds.
        max_ttl: The longest TTL on a quorum, as given to `fencelock init`. The default is a minute.

    Raises:
        TypeError, ValueError: An argument is invalid.
    """
    settings = Settings(
        _arguments.urls(url),
        _arguments.optional_text("dialect", dialect),
        _arguments.optional_text("key_prefix", key_prefix),
        _arguments.optional_text("password", password),
        _arguments.optional_text("label", label),
        _arguments.optional_seconds("request_timeout", request_timeout),
        _arguments.optional_seconds("connect_timeout", connect_timeout),
        _arguments.optional_seconds("max_ttl", max_ttl),
    )
    if max_ttl is not None and len(settings.urls) == 1:
        raise ValueError("max_ttl applies only to a quorum; pass a list of several URLs")
    # A child process must use the same file after a change of directory.
    anchored = tuple(map(_arguments.anchored, settings.urls))
    if anchored != settings.urls:
        _native.Client(settings)  # Reports mistakes in the paths as they were written.
    return Client(settings._replace(urls=anchored))


class Client(_native.Client):
    """A handle to a lock store. Create one with `connect`.

    Threads, event loops and child processes can share a client. A forked child, or a process that
    unpickles it, opens connections of its own. A pickle includes the password.
    """

    __slots__ = ("_settings",)

    def __init__(self, settings: Settings) -> None:
        self._settings = settings

    def lock(
        self,
        name: str | bytes,
        *,
        ttl: Duration = 30,
        wait: Duration | None = None,
        min_hold: Duration | None = None,
        max_hold: Duration | None = None,
        metadata: Mapping[str, str] | None = None,
    ) -> Lock:
        """Returns a mutex, without acquiring it.

        Args:
            name: The lock's name. Text is encoded as UTF-8.
            ttl: How long the store keeps the lock without a renewal, from 10 ms to 24 h.
            wait: How long to wait before raising `Busy`. The default is no limit, and zero makes
                one attempt.
            min_hold: Keeps the lock for this long after the grant, even if it is released sooner.
            max_hold: Ends the lock this long after the grant, even if the holder has hung.
            metadata: Text that describes the holder, which `inspect` returns.
        """
        return Lock(self, name, _arguments.options(ttl, wait, min_hold, max_hold, metadata))

    def semaphore(
        self,
        name: str | bytes,
        limit: int,
        *,
        permits: int = 1,
        ttl: Duration = 30,
        wait: Duration | None = None,
        min_hold: Duration | None = None,
        max_hold: Duration | None = None,
        metadata: Mapping[str, str] | None = None,
    ) -> Lock:
        """Returns a lock on `permits` of a semaphore's `limit` permits, without acquiring it.

        All clients must use the same limit. Permits have no fencing token. The other arguments are
        those of `lock`.
        """
        size = (_arguments.count("limit", limit), _arguments.count("permits", permits))
        return Lock(self, name, _arguments.options(ttl, wait, min_hold, max_hold, metadata, size))

    def inspect(self, name: str | bytes) -> Holder | None:
        """Returns the holder of a lock or semaphore, or `None` if it is free."""
        fields = self._start_inspect(name).run()
        return None if fields is None else Holder(**fields)

    async def inspect_async(self, name: str | bytes) -> Holder | None:
        """Works like `inspect`."""
        fields = await _loops.run(self._start_inspect(name))
        return None if fields is None else Holder(**fields)

    def close(self) -> None:
        """Ends the client's locks and closes its connections. A second call does nothing.

        Every guard becomes lost, and waits and later calls raise `Closed`. The lock of an open
        `with` block is released when the block ends, and other locks are released at once. The call
        waits up to two seconds for that, and logs each lock that may still be held.
        """
        if closing := self._start_close():
            closing.run()

    async def close_async(self) -> None:
        """Works like `close`."""
        if closing := self._start_close():
            await _loops.run(closing)

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def __aenter__(self) -> Client:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close_async()

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self._settings,)

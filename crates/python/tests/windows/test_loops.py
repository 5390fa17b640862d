"""How each of the two event loops is woken. `plugin` runs these tests on both."""

import _thread
import asyncio
import gc
import socket
from collections.abc import AsyncIterator

import pytest

import fencelock
from fencelock import Client, _loops, _native, _platform
from servers import Redis
from support import LIMIT, LONG_TTL, descriptors

from .programs import LOOPS

pytestmark = pytest.mark.parametrize("url", ["redis"], indirect=True)


@pytest.fixture(autouse=True)
def without_polling(monkeypatch: pytest.MonkeyPatch) -> None:
    """The main thread's timer would hide a lost wakeup."""
    monkeypatch.setattr(_platform, "_POLL_INTERVAL", LONG_TTL)


def test_loop_is_of_the_chosen_kind_and_gets_no_task(
    locks: Client, name: str, loop_kind: str
) -> None:
    async def main() -> None:
        async with locks.lock(name):
            assert type(asyncio.get_running_loop()) is LOOPS[loop_kind]
            assert asyncio.all_tasks() == {asyncio.current_task()}

    asyncio.run(main(), debug=True)


def test_cancelled_task_finishes_its_release_while_the_loop_shuts_down(
    server: Redis, locks: Client, name: str
) -> None:
    seen = []

    async def hold(inside: asyncio.Event) -> None:
        try:
            async with locks.lock(name, ttl=LONG_TTL, hold_after_cancel=0):
                inside.set()
                await asyncio.Future()
        finally:
            seen.append(await locks.inspect_async(name))

    async def main() -> asyncio.Task[None]:
        inside = asyncio.Event()
        task = asyncio.create_task(hold(inside))
        await inside.wait()
        server.client.client_pause(100)  # A quick reply would need no wakeup.
        return task

    assert asyncio.run(main()).cancelled()
    assert seen == [None]


def test_open_generator_finishes_its_release_while_the_loop_shuts_down(
    server: Redis, locks: Client, name: str
) -> None:
    async def rows() -> AsyncIterator[int]:
        async with locks.lock(name, ttl=LONG_TTL):
            yield 1

    async def main() -> None:
        await anext(generator)
        tasks.append(asyncio.current_task())  # A block whose task has gone does not wait.
        server.client.client_pause(100)

    generator, tasks = rows(), []
    asyncio.run(main())

    assert locks.inspect(name) is None


def test_loop_is_still_woken_after_an_interrupt_in_its_callback(
    server: Redis, locks: Client, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    dispatch, interrupts, seen = _loops.Dispatcher.dispatch, [KeyboardInterrupt], []

    def interrupted(dispatcher: _loops.Dispatcher) -> None:
        dispatch(dispatcher)
        if interrupts:
            raise interrupts.pop()

    async def main() -> None:
        try:
            server.client.client_pause(100)
            async with locks.lock(name):
                await asyncio.Future()
        finally:
            server.client.client_pause(100)
            seen.append(await asyncio.wait_for(locks.inspect_async(f"{name}:free"), LIMIT))

    monkeypatch.setattr(_loops.Dispatcher, "dispatch", interrupted)
    with pytest.raises(KeyboardInterrupt):
        asyncio.run(main())

    assert seen == [None]


def test_loop_is_still_woken_after_an_interrupt_has_ended_its_receiver(
    server: Redis, locks: Client, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_platform._Receiver, "receive", lambda _: None)
    monkeypatch.setattr(_platform, "_POLL_INTERVAL", 0.1)
    server.client.client_pause(100)

    holder = asyncio.run(asyncio.wait_for(locks.inspect_async(name), LIMIT))

    assert holder is None


def test_wakeups_need_no_connection_and_come_from_no_stranger(url: str) -> None:
    """Sleep can close a TCP connection, which Wine cannot show."""
    notifier = _native.Notifier()
    reader = socket.socket(fileno=socket.dup(notifier.fileno()))

    with reader, socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as stranger:
        assert reader.type == socket.SOCK_DGRAM

        stranger.sendto(b"", reader.getsockname())
        reader.settimeout(0.2)
        with pytest.raises(TimeoutError):
            reader.recv(1)


def test_short_lived_loops_leave_no_socket_or_thread(locks: Client, name: str) -> None:
    async def count_sockets() -> int:
        await locks.inspect_async(name)
        return descriptors()

    while_running = asyncio.run(count_sockets())
    gc.collect()
    sockets, threads = descriptors(), _thread._count()

    gc.disable()  # Closing a loop must be enough.
    try:
        for _ in range(100):
            asyncio.run(locks.inspect_async(name))
        assert descriptors() <= sockets
    finally:
        gc.enable()

    assert while_running > sockets
    assert _thread._count() <= threads


def test_default_timeout_of_sockets_does_not_end_a_wait(url: str, name: str) -> None:
    async def main() -> None:
        async with fencelock.connect(url, request_timeout=LIMIT) as locks:
            async with locks.lock(name) as held:
                assert not await held.wait_lost_async(0.3)

    loop = asyncio.new_event_loop()  # Its own sockets are made without the timeout.
    socket.setdefaulttimeout(0.01)
    try:
        loop.run_until_complete(main())
    finally:
        socket.setdefaulttimeout(None)
        loop.close()

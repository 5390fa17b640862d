"""When warnings reach `logging`."""

import asyncio
import inspect
import logging
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import fencelock
from fencelock import Client
from servers import STORES, Redis, redis_server
from support import LIMIT, LONG_TTL, eventually, program, started


def test_dropped_guard_warns_at_once_with_its_line(
    locks: Client, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    line = inspect.currentframe().f_lineno + 1
    assert locks.lock(name, ttl=LONG_TTL).try_acquire()
    [record] = [record for record in caplog.records if name in record.getMessage()]
    assert (record.name, record.levelno) == ("fencelock", logging.WARNING)
    assert record.thread == threading.get_ident()
    assert f"acquired at {__file__}:{line}, was garbage-collected" in record.getMessage()


def test_dropped_async_guard_warns_before_the_work(
    locks: Client, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> bool:
        line = inspect.currentframe().f_lineno + 1
        if await locks.lock(name).try_acquire_async():
            return f"{__file__}:{line}," in caplog.text
        return False

    assert asyncio.run(main())


@pytest.mark.parametrize("how", ["sleep", "compute", "asyncio", "fork", "gevent"])
def test_loss_is_logged_without_another_call(how: str) -> None:
    with started(program("idle", "lose_lock", how), stderr=subprocess.STDOUT) as process:
        assert "a lock was lost" in process.stdout.readline()
        assert process.poll() is None


@pytest.mark.parametrize("url", STORES, indirect=True)
@pytest.mark.parametrize("is_async", [False, True])
def test_long_wait_names_the_holder_while_it_waits(
    url: str, name: str, is_async: bool, caplog: pytest.LogCaptureFixture
) -> None:
    holder = fencelock.connect(url, label="billing", request_timeout=LIMIT)
    locks = fencelock.connect(url, warn_after=1, request_timeout=LIMIT)
    lock = locks.lock(name, wait=2 * LIMIT)
    with holder, locks, ThreadPoolExecutor(1) as pool:
        with holder.lock(name):
            waiter = pool.submit(
                lambda: asyncio.run(lock.acquire_async()) if is_async else lock.acquire()
            )
            # Less than the default of 30 seconds.
            eventually(lambda: any(name in it and "billing" in it for it in caplog.messages), 25)
            assert "still waiting" in caplog.text
            assert not waiter.done()
        waiter.result().release()


def test_close_does_not_report_a_loss(
    locks: Client, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    held = locks.lock(name).acquire()
    locks.close()
    assert held.wait_lost(0)
    # Warnings are logged in order, so any from `close` would come before this one.
    with fencelock.connect("memory:") as other:
        marker = other.lock(f"{name}:marker", max_hold=0.5).acquire()
        eventually(lambda: f"{name}:marker" in caplog.text)
        with pytest.raises(fencelock.Lost):
            marker.release()
    assert [
        message for message in caplog.messages if name in message and "marker" not in message
    ] == []


def test_loopback_primary_of_a_sentinel_on_another_host_is_refused(
    server: Redis, name: str
) -> None:
    monitor = f"sentinel monitor locks 127.0.0.1 {server.port} 1"
    with redis_server(monitor, sentinel=True) as sentinel:
        # The client takes 127.1 for a host name, which leads to 127.0.0.1.
        url = f"redis+sentinel://127.1:{sentinel.port}/locks"

        with (
            fencelock.connect(url, request_timeout=LIMIT) as locks,
            pytest.raises(fencelock.Misconfigured, match="loopback address"),
        ):
            locks.lock(name).acquire()


@pytest.mark.needs_extended
def test_discovered_sentinel_with_another_address_causes_no_refusal(name: str) -> None:
    with redis_server() as server:
        check_discovered_sentinel(server, name)


def check_discovered_sentinel(server: Redis, name: str) -> None:
    settings = [
        "sentinel resolve-hostnames yes",
        "sentinel announce-hostnames yes",
        f"sentinel monitor discovered 127.0.0.1 {server.port} 2",
    ]

    def has_polled(sentinel: Redis) -> bool:
        """Returns whether a client has had time to read this Sentinel's first report."""
        clients = sentinel.client.client_list()
        return any(it["cmd"].startswith("sentinel|") and int(it["age"]) >= 2 for it in clients)

    with (
        redis_server(*settings, sentinel=True) as listed,
        redis_server(*settings, "sentinel announce-ip 127.1", sentinel=True) as peer,
    ):
        url = f"redis+sentinel://127.0.0.1:{listed.port}/discovered"
        with fencelock.connect(url, request_timeout=LIMIT) as locks:
            locks.inspect(name)
            eventually(lambda: has_polled(peer))

            # Only a new connection asks for the primary's address.
            server.client.client_kill_filter(_type="normal")

            assert not locks.inspect(name)

"""Runs the guide's fenced Redis value beside a second holder, and behind a slow network."""

import select
import socket
import socketserver
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
import redis

import fencelock
from examples import example_with, replace_once
from servers import Redis, redis_server, split_brain
from support import LIMIT

RECIPE = example_with("register_script")
KEY = "balance:42"


@pytest.fixture
def store() -> Iterator[Redis]:
    with redis_server() as server:
        yield server


@pytest.fixture
def data() -> Iterator[Redis]:
    with redis_server() as server:
        yield server


def balance(data: Redis) -> int:
    return int(data.client.hget(KEY, "value"))


def deposit(
    store: Redis, port: int, recipe: str = RECIPE, after_read: Callable[[], object] = lambda: None
) -> bool:
    """Runs the recipe with its data at `port`, and returns `False` if it is refused."""
    # Unlike `from_url`, the constructor resends by default, so it shows what `retry` prevents.
    client = f'Redis("127.0.0.1", {port}, socket_timeout={LIMIT}'
    source = replace_once(recipe, 'Redis.from_url("redis://localhost/"', client)
    source = replace_once(source, "redis://localhost/", store.url)
    source = source.replace("    write(", "    after_read(); write(", 1)
    scope: dict[str, Any] = {"after_read": after_read}

    try:
        # The thread avoids `AlreadyHeld`. A loss is reported only after the write.
        with ThreadPoolExecutor(1) as pool, suppress(fencelock.Lost):
            pool.submit(exec, source, scope).result()
    except redis.ResponseError as error:
        if "FENCED" not in str(error):
            raise
        return False
    finally:
        scope["db"].close()
        scope["locks"].close()
    return True


def test_write_without_a_first_operation_is_refused(store: Redis, data: Redis) -> None:
    omitted = replace_once(RECIPE, "begin([key], [held.fencing_token])", 'db.hget(key, "value")')

    assert not deposit(store, data.port, omitted)
    assert deposit(store, data.port)
    assert not deposit(store, data.port, omitted)
    assert balance(data) == 30


def test_runbook_recovers_from_a_future_token(store: Redis, data: Redis) -> None:
    runbook = (Path(__file__).parents[3] / "docs/runbook.md").read_text()
    (reset,) = (text for text in runbook.split("`") if text.startswith("HDEL"))
    assert deposit(store, data.port)

    data.client.hincrby(KEY, "fencing_token", 86_400_000_000)
    assert not deposit(store, data.port)

    data.client.execute_command(*reset.split())
    assert deposit(store, data.port)
    assert balance(data) == 60


@pytest.mark.parametrize("is_checked", [True, False], ids=["recipe", "control"])
def test_paused_holder_loses_an_update_only_without_its_later_check(
    store: Redis, data: Redis, is_checked: bool
) -> None:
    def lose_lock_to_newer() -> None:
        store.client.flushall()
        assert deposit(store, data.port)

    recipe = RECIPE if is_checked else replace_once(RECIPE, "~= ARGV[1]", "== false")
    is_refused = not deposit(store, data.port, recipe, lose_lock_to_newer)

    assert is_refused == is_checked
    assert balance(data) == 30  # The control has accepted two deposits of 30.


@pytest.mark.parametrize("is_strict", [True, False], ids=["recipe", "control"])
def test_equal_tokens_lose_an_update_only_with_a_lenient_first_check(
    store: Redis, data: Redis, is_strict: bool
) -> None:
    recipe = RECIPE if is_strict else replace_once(RECIPE, ">=", ">")

    def run_second() -> None:
        is_refused = not deposit(promoted, data.port, recipe)
        assert is_refused == is_strict

    with redis_server() as promoted:
        split_brain(store, promoted, "account:42")
        assert deposit(store, data.port, recipe, run_second)

    assert balance(data) == 30  # The control has accepted two deposits of 30.


def test_highest_tokens_are_not_rounded(store: Redis, data: Redis) -> None:
    def deposit_with(fencing_token: int) -> bool:
        return deposit(store, data.port, RECIPE.replace("held.fencing_token", str(fencing_token)))

    assert deposit_with(2**53 - 2)
    assert deposit_with(2**53 - 1)
    assert not deposit_with(2**53 - 2)
    assert balance(data) == 60


class Relay(socketserver.ThreadingTCPServer):
    """Forwards connections to a server, and can hold back one request."""

    def __init__(self, target: Redis) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.port = self.server_address[1]
        self._target = ("127.0.0.1", target.port)
        self._is_delaying = False
        self._delayed = b""

    def delay_next_request(self) -> None:
        """Also closes its sender's connection, so that the test need not wait for a timeout."""
        self._is_delaying = True

    def deliver(self) -> bytes:
        """Sends the delayed request, and returns the reply."""
        with socket.create_connection(self._target, LIMIT) as server:
            server.sendall(self._delayed)
            return server.recv(65536)

    def finish_request(self, client: socket.socket, _: object) -> None:
        with socket.create_connection(self._target, LIMIT) as server:
            peers = {client: server, server: client}
            while True:
                [source, *_], _, _ = select.select(list(peers), [], [])
                message = source.recv(65536)
                if not message:
                    return
                if source is client and self._is_delaying:
                    self._is_delaying = False
                    self._delayed = message
                    return
                peers[source].sendall(message)


@contextmanager
def relay_to(target: Redis) -> Iterator[Relay]:
    with Relay(target) as relay:
        threading.Thread(target=relay.serve_forever, args=(0.01,)).start()
        try:
            yield relay
        finally:
            relay.shutdown()


TWO_WRITES = RECIPE + "    write([key], [held.fencing_token, balance + 60])\n"


def test_delayed_write_stops_its_holder_and_cannot_undo_the_next(store: Redis, data: Redis) -> None:
    assert deposit(store, data.port)  # Loads the scripts.

    with relay_to(data) as relay:
        with pytest.raises(redis.ConnectionError):
            deposit(store, relay.port, TWO_WRITES, relay.delay_next_request)
        assert deposit(store, relay.port, TWO_WRITES)
        assert relay.deliver().startswith(b"-FENCED")

    assert balance(data) == 90


def test_delayed_write_undoes_the_next_if_redis_py_resends_it(store: Redis, data: Redis) -> None:
    resending = replace_once(TWO_WRITES, ", retry=Retry(NoBackoff(), 0)", "")
    assert deposit(store, data.port)  # Loads the scripts.

    with relay_to(data) as relay:
        assert deposit(store, relay.port, resending, relay.delay_next_request)
        assert balance(data) == 90
        relay.deliver()

    assert balance(data) == 60

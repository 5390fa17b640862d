"""Errors and warnings give advice that a Python program can follow."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing
from pathlib import Path

import pytest

import fencelock
from fencelock import Client
from servers import redis_server
from support import LIMIT, eventually


def test_different_slots_name_no_rust_method() -> None:
    with redis_server(cluster=True) as node:
        node.client.execute_command("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        eventually(lambda: b"cluster_state:ok" in node.client.execute_command("CLUSTER", "INFO"))

        address = f"127.0.0.1:{node.port}"
        with fencelock.connect(f"redis+cluster://{address}/", request_timeout=LIMIT) as locks:
            for wait in (0, LIMIT):
                with pytest.raises(fencelock.Error, match=r"hash tag.*nest one `with`") as error:
                    locks.lock_all(["alpha", "beta"], wait=wait).acquire()
                assert all(part in str(error.value) for part in ("alpha", "beta", address))
                assert "across_slots" not in str(error.value)

            with (
                locks.lock_all(["{order}:a", "{order}:b"]),
                locks.lock("alpha"),
                locks.lock("beta"),
            ):
                assert locks.inspect("beta")


@pytest.mark.parametrize("separator", [" ", "\n", ",", ", "])
@pytest.mark.parametrize("form", ["redis://127.0.0.1:{}/", "redis://:hunter2@127.0.0.1:{}/0"])
def test_joined_urls_ask_for_a_list(separator: str, form: str) -> None:
    joined = separator.join(form.format(port) for port in (1, 2, 3))
    for url in (joined, [joined]):
        with pytest.raises(ValueError, match="as a list") as error:
            fencelock.connect(url)
        assert "password" not in str(error.value)
        assert "hunter2" not in str(error.value)


def test_joined_urls_that_are_also_one_url_only_warn(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with fencelock.connect(f"sqlite:{tmp_path}/a.db sqlite:b.db") as locks, locks.lock("a"):
        assert "as a list" not in caplog.text
    with fencelock.connect(f"redis+unix://{tmp_path}/a.sock redis+unix://{tmp_path}/b.sock"):
        assert "as a list" in caplog.text


def test_aclosing_ends_the_block_of_a_generator(locks: Client, name: str) -> None:
    async def rows() -> AsyncIterator[int]:
        async with locks.lock(name):
            yield 1
            yield 2

    async def main() -> None:
        async with aclosing(rows()) as generator:
            await anext(generator)
            with pytest.raises(fencelock.AlreadyHeld, match="aclosing"):
                await locks.lock(name).acquire_async()
        async with locks.lock(name, wait=0) as held:
            assert held.is_valid

    asyncio.run(main())


@pytest.mark.parametrize("if_busy", ["wait", "raise", "skip"])
def test_decorator_is_not_a_condition(if_busy: str) -> None:
    decorator = fencelock.connect("memory:").locked("job", if_busy=if_busy)

    with pytest.raises(TypeError, match="use `inspect`"):
        bool(decorator)
    assert decorator(function=lambda: "ran")() == "ran"


def test_bare_decorator_asks_for_a_name() -> None:
    locks = fencelock.connect("memory:")

    @locks.locked
    def charge(*args: object, **kwargs: object) -> None: ...

    @locks.locked
    async def charge_async() -> None: ...

    class Account:
        @locks.locked
        def charge(self) -> None: ...

    calls = [((), {}), ((1,), {}), ((Account,), {}), ((print, 2), {}), ((), {"self": print})]
    for function in (charge, charge_async, Account().charge):
        for args, kwargs in calls:
            with pytest.raises(TypeError, match=r"needs the name of a lock"):
                function(*args, **kwargs)

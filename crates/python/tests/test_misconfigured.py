"""A store's failure is always a `fencelock.Error`, and an invalid argument never is."""

import asyncio
import pickle
from pathlib import Path

import pytest

import fencelock
from servers import Redis, free_port, redis_server
from support import LIMIT, run


def connect(url: str | list[str]) -> fencelock.Client:
    return fencelock.connect(url, request_timeout=LIMIT, connect_timeout=LIMIT)


def assert_misconfigured(url: str | list[str]) -> None:
    async def enter(lock: fencelock.Lock) -> None:
        async with lock:
            pass

    with connect(url) as locks:
        for call in [
            locks.lock("job").acquire,
            locks.lock("job").try_acquire,
            lambda: asyncio.run(enter(locks.lock("job"))),
            lambda: locks.inspect("job"),
        ]:
            with pytest.raises(fencelock.Error) as raised:
                call()

            assert isinstance(raised.value, ValueError)
            assert type(pickle.loads(pickle.dumps(raised.value))) is fencelock.Misconfigured


@pytest.mark.needs_postgres
def test_missing_postgres_database(postgres_url: str) -> None:
    assert_misconfigured(f"{postgres_url}&dbname=missing")


def test_untrusted_certificate(tmp_path: Path) -> None:
    create = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=localhost -keyout key -out cert"
    run(create.split(), cwd=tmp_path)

    port = free_port()
    folder = tmp_path.as_posix().removeprefix(tmp_path.drive)  # The server never runs under Wine.
    files = [f'tls-{kind}-file "{folder}/{kind}"' for kind in ("cert", "key")]
    with redis_server(f"tls-port {port}", "tls-auth-clients no", *files):
        assert_misconfigured(f"rediss://127.0.0.1:{port}")


def test_missing_redis_database(server: Redis) -> None:
    assert_misconfigured(f"redis://127.0.0.1:{server.port}/99")


def test_missing_database_of_a_quorum(server: Redis) -> None:
    with redis_server() as second:
        # Only a URL sets the timeout for each server of a quorum.
        assert_misconfigured([f"{it.url}99?socket_timeout=5" for it in (server, second)])


def test_server_that_is_not_a_cluster(server: Redis) -> None:
    assert_misconfigured(f"redis+cluster://127.0.0.1:{server.port}")


def test_file_that_is_not_a_database(tmp_path: Path) -> None:
    path = tmp_path / "notes.txt"
    path.write_text("These are not locks. " * 100)
    assert_misconfigured(f"sqlite:{path}")


@pytest.mark.parametrize(
    "malformed", ["locks", "sqlite:", "redis://localhost:port", "postgres://localhost?sslmode=x"]
)
def test_malformed_url_is_a_bare_value_error(malformed: str) -> None:
    with pytest.raises(ValueError, match=r"URL|sslmode") as raised:
        connect(malformed)

    assert raised.type is ValueError


def test_invalid_ttl_is_a_bare_value_error(server: Redis) -> None:
    with redis_server() as second:
        for url, ttl in [(server.url, 0.0001), ([server.url, second.url], 3600)]:
            with connect(url) as locks, pytest.raises(ValueError, match="ttl") as raised:
                locks.lock("job", ttl=ttl).acquire()

            assert raised.type is ValueError

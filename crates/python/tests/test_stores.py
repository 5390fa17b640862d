"""Every store and dialect, and contention with redis-py and the command line."""

import asyncio
import re
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest
import redis

import fencelock
from servers import STORES, Redis, redis_server
from support import COMMAND_LINE, LIMIT, eventually, increment, program, run, started, waiting

tolerant_client = partial(fencelock.connect, request_timeout=LIMIT, connect_timeout=LIMIT)
"""Creates a client whose requests do not time out on a loaded machine."""


def hand_off(connect: Callable[[], fencelock.Client], name: str) -> tuple[int, int]:
    """Passes a lock from a thread to a task of another client, and returns the fencing tokens."""

    async def follow(held: fencelock.Guard) -> int:
        waiter = asyncio.create_task(second.lock(name, wait=LIMIT).acquire_async())
        await asyncio.sleep(0.05)
        assert not waiter.done()
        held.release()
        async with await waiter as next_held:
            return next_held.fencing_token

    with connect() as first, connect() as second:
        held = first.lock(name, wait=LIMIT).acquire()
        assert second.lock(name).try_acquire() is None
        assert second.inspect(name)
        tokens = held.fencing_token, asyncio.run(follow(held))
        eventually(lambda: first.inspect(name) is None)
        return tokens


def check_native(url: str | list[str], name: str, **options: float) -> None:
    first, second = hand_off(lambda: tolerant_client(url, **options), name)
    assert first < second


@pytest.mark.parametrize("url", STORES, indirect=True)
def test_single_store(url: str, name: str) -> None:
    check_native(url, name)


def test_unix_socket(server: Redis, name: str) -> None:
    check_native(f"redis+unix://{server.client.config_get('dir')['dir']}/socket", name)


def test_sentinel(server: Redis, name: str) -> None:
    monitor = f"sentinel monitor locks 127.0.0.1 {server.port} 1"
    with redis_server(monitor, sentinel=True) as sentinel:
        check_native(f"redis+sentinel://127.0.0.1:{sentinel.port}/locks", name)


def test_cluster(name: str) -> None:
    with redis_server(cluster=True) as node:
        node.client.execute_command("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        eventually(lambda: b"cluster_state:ok" in node.client.execute_command("CLUSTER", "INFO"))
        check_native(f"redis+cluster://127.0.0.1:{node.port}/", name)


def test_quorum_survives_the_loss_of_one_server(name: str) -> None:
    with ExitStack() as stack:
        servers = [stack.enter_context(redis_server()) for _ in range(3)]
        urls = [f"{server.url}?socket_timeout=5" for server in servers]
        run([COMMAND_LINE, "init", "--max-ttl", "1h"], env={"FENCELOCK_STORE": " ".join(urls)})
        check_native(urls, name, max_ttl=3600)
        servers[0].process.kill()
        with fencelock.connect(urls, max_ttl=3600) as locks, locks.lock(name, ttl=1800) as held:
            assert held.validity_left > 1000


@pytest.mark.parametrize("min_hold", [1800, 7200])
def test_quorum_keeps_min_hold_up_to_its_maximum_ttl(
    name: str, caplog: pytest.LogCaptureFixture, min_hold: int
) -> None:
    max_ttl = 3600
    with ExitStack() as stack:
        urls = [f"{stack.enter_context(redis_server()).url}?socket_timeout=5" for _ in range(3)]
        run([COMMAND_LINE, "init", "--max-ttl", "1h"], env={"FENCELOCK_STORE": " ".join(urls)})
        locks = stack.enter_context(fencelock.connect(urls, max_ttl=max_ttl))
        job = locks.locked(name, if_busy="skip", min_hold=min_hold)(lambda: "ran")

        assert [job(), job()] == ["ran", None]

        # The slowest server may still have the lease's original TTL.
        kept = pytest.approx(min(min_hold, max_ttl), abs=LIMIT)
        eventually(lambda: locks.inspect(name).remaining == kept)

    warning = "min_hold exceeds the store's maximum TTL"
    if min_hold > max_ttl:
        eventually(lambda: warning in caplog.text)
    else:
        assert warning not in caplog.text


def dialects() -> list[str]:
    """Reads the dialects from the error message that lists them."""
    with pytest.raises(ValueError, match="native") as unknown:
        fencelock.connect("redis://127.0.0.1/", dialect="?")
    return re.findall(r"[a-z-]+", str(unknown.value)[str(unknown.value).index("native") :])


@pytest.mark.parametrize("dialect", dialects())
def test_dialect(server: Redis, name: str, dialect: str) -> None:
    def connect() -> fencelock.Client:
        prefix = "app" if dialect in ("spring", "laravel") else None
        return tolerant_client(server.url, dialect=dialect, key_prefix=prefix)

    if dialect in ("redisson-permits", "redisson-semaphore"):
        with connect() as first, connect() as second, first.semaphore(name, 1):
            with ThreadPoolExecutor(1) as pool:
                assert pool.submit(second.semaphore(name, 1).try_acquire).result() is None
    elif dialect == "redisson-latch":
        with connect() as locks, pytest.raises(fencelock.Unsupported):
            locks.lock(name).acquire()
    else:
        first_token, _ = hand_off(connect, name)
        assert (first_token is not None) == (dialect == "native" or dialect.endswith("-fenced"))


def test_unreachable_store_is_not_busy(tmp_path: Path) -> None:
    locks = fencelock.connect(f"redis+unix://{tmp_path}/nothing", connect_timeout=0.2)
    for call in (locks.lock("a").acquire, locks.lock("a").try_acquire, lambda: locks.inspect("a")):
        with pytest.raises(fencelock.Unavailable, match="nothing"):
            call()


def test_password(name: str) -> None:
    with redis_server("requirepass right") as server:
        with tolerant_client(server.url, password="right") as locks, locks.lock(name) as held:
            assert held.is_valid
        with pytest.raises(fencelock.Denied):
            tolerant_client(server.url, password="wrong").lock(name).try_acquire()


def test_redis_py_sees_the_same_lock(server: Redis, name: str) -> None:
    theirs = server.client.lock(name, timeout=LIMIT)
    with tolerant_client(server.url, dialect="redis-py") as locks:
        with locks.lock(name):
            assert not theirs.acquire(blocking=False)
        with theirs:
            assert locks.lock(name).try_acquire() is None
        with pytest.raises(fencelock.Unsupported, match="metadata"):
            locks.lock(name, metadata={"a": "b"}).acquire()


def test_url_of_redis_py_selects_the_same_lock(name: str) -> None:
    query = "db=3&socket_keepalive=True&protocol=2&decode_responses=True&max_connections=5"
    query += "&health_check_interval=0&retry_on_timeout=yes&client_name=web&encoding=utf-8"
    with redis_server() as server:
        server.client.execute_command("ACL SETUSER app on ~* &* +@all >p&ss")
        path = f"{server.client.config_get('dir')['dir']}/socket"
        for url in (
            f"redis://app:p%26ss@127.0.0.1:{server.port}?{query}",
            f"unix://app:p%26ss@{path}?{query.replace('socket_keepalive=True&', '')}",
        ):
            with redis.Redis.from_url(url) as theirs, theirs.lock(f"é{name}", timeout=LIMIT):
                with fencelock.connect(url, dialect="redis-py", request_timeout=LIMIT) as locks:
                    assert locks.lock(f"é{name}").try_acquire() is None
                command = [COMMAND_LINE, "run", f"é{name}", "--store", url, "--dialect=redis-py"]
                with started([*command, "--no-wait", "--", "true"]) as refused:
                    assert refused.wait(LIMIT) == 75


def test_contention_with_redis_py(server: Redis, name: str, tmp_path: Path) -> None:
    with tolerant_client(server.url, dialect="redis-py") as locks, ThreadPoolExecutor(4) as pool:

        def work(lock: fencelock.Lock) -> None:
            for _ in range(50):
                with lock:
                    increment(tmp_path)

        ours, theirs = locks.lock(name), server.client.lock(name, timeout=LIMIT, sleep=0.001)
        list(pool.map(work, [ours, theirs, ours, theirs]))
    assert (tmp_path / "counter").read_text() == "200"


@pytest.mark.parametrize("url", STORES, indirect=True)
def test_command_line_takes_turns(url: str, locks: fencelock.Client, name: str) -> None:
    command = [COMMAND_LINE, "run", name, "--store", url]
    script = 'echo "$FENCELOCK_FENCING_TOKEN"; read -r _'
    held = locks.lock(name).acquire()
    with started([*command, "--no-wait", "--", "true"]) as refused:
        assert refused.wait(LIMIT) == 75
    with started([*command, "--", "sh", "-c", script]) as runner:
        eventually(lambda: waiting(locks, name))
        held.release()
        token = int(runner.stdout.readline())
        assert token > held.fencing_token
        assert locks.lock(name).try_acquire() is None
        runner.communicate("\n", LIMIT)
    with locks.lock(name, wait=LIMIT) as held:
        assert held.fencing_token > token


def test_contention_with_the_command_line(
    url: str, locks: fencelock.Client, name: str, tmp_path: Path
) -> None:
    command = [COMMAND_LINE, "run", name, "--store", url, "--"]
    command += program("holders", "increment", str(tmp_path))
    own = 0
    with ThreadPoolExecutor(2) as pool:
        runs = [pool.submit(run, command) for _ in range(6)]
        while not all(finished.done() for finished in runs):
            with locks.lock(name):
                increment(tmp_path)
                own += 1
    assert [finished.result() for finished in runs] == [""] * 6
    assert (tmp_path / "counter").read_text() == str(own + 6)

"""Runs the manual's leader recipe on a thread, through the failures that it must survive."""

import queue
import runpy
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from unittest import mock

import pytest

import fencelock
from examples import example_with, insert_line, replace_once, save
from fencelock import testing
from servers import Redis, redis_server
from support import LIMIT, LONG_TTL, eventually, waiting


class Stop(threading.Event):
    """Records the recipe's pauses, and shortens them."""

    def __init__(self) -> None:
        super().__init__()
        self.pauses: list[float | None] = []

    def wait(self, timeout: float | None = None) -> bool:
        self.pauses.append(timeout)
        return super().wait(0.05)


class Worker:
    """The recipe with shorter times, and a record of its campaigns and terms."""

    def __init__(self, server: Redis, folder: Path) -> None:
        self.campaigns = 0
        self.terms: set[int] = set()
        self.faults: queue.SimpleQueue[Exception] = queue.SimpleQueue()
        self.stop = Stop()

        source = example_with("def lead")
        source = replace_once(source, "ttl=10, wait=5", "ttl=3, wait=begin_campaign()")
        source = replace_once(source, "(timeout=1)", "(timeout=0.01)")

        # The recipe logs tracebacks, for which Python 3.15 warns unless its module has a loader.
        spec = spec_from_file_location("recipe", save(source, server, folder))
        recipe = module_from_spec(spec)
        recipe.print = self.work
        recipe.begin_campaign = self.begin_campaign
        spec.loader.exec_module(recipe)

        self.locks = fencelock.connect(server.url)
        self.thread = threading.Thread(
            target=recipe.lead, args=[self.locks, self.stop], daemon=True
        )

    def begin_campaign(self) -> float:
        """Returns the wait limit."""
        self.campaigns += 1
        return 1

    def work(self, _: str, term: int) -> None:
        self.terms.add(term)
        if not self.faults.empty():
            raise self.faults.get()

    def await_terms(self, count: int) -> None:
        eventually(lambda: len(self.terms) >= count or not self.thread.is_alive())
        assert self.thread.is_alive()

    @contextmanager
    def running(self) -> Iterator[None]:
        with self.locks:
            self.thread.start()
            try:
                yield
            finally:
                self.stop.set()
                self.thread.join(LIMIT)
        assert not self.thread.is_alive()


@pytest.fixture
def server() -> Iterator[Redis]:
    """A private server, because these tests disrupt it."""
    with redis_server() as running:
        yield running


@pytest.fixture
def url(server: Redis) -> str:
    return server.url


@pytest.fixture
def worker(server: Redis, tmp_path: Path) -> Worker:
    return Worker(server, tmp_path)


def test_leads_again_after_logins_were_refused(
    worker: Worker, server: Redis, caplog: pytest.LogCaptureFixture
) -> None:
    with worker.running():
        worker.await_terms(1)

        # The test's own connection stays logged in.
        server.client.execute_command("ACL SETUSER default off")
        server.client.client_kill_filter(user="default", skipme=True)
        eventually(lambda: "Denied" in caplog.text or not worker.thread.is_alive())

        server.client.execute_command("ACL SETUSER default on")
        worker.await_terms(2)

    assert set(worker.stop.pauses) == {1}


def test_leads_again_after_its_work_failed(
    worker: Worker, caplog: pytest.LogCaptureFixture
) -> None:
    worker.faults.put(RuntimeError("the job table is missing"))
    with worker.running():
        worker.await_terms(2)

    assert "the job table is missing" in caplog.text
    assert worker.stop.pauses == [1]


def test_does_not_pause_after_busy(worker: Worker, other: fencelock.Client) -> None:
    leader = other.lock("scheduler").acquire()
    with worker.running():
        eventually(lambda: worker.campaigns >= 2)
        leader.release()
        worker.await_terms(1)

    assert not worker.stop.pauses


def test_does_not_pause_after_a_loss(worker: Worker, server: Redis) -> None:
    with worker.running():
        worker.await_terms(1)
        server.client.flushall()
        worker.await_terms(2)

    assert not worker.stop.pauses


def test_close_ends_a_leader(worker: Worker) -> None:
    with worker.running():
        worker.await_terms(1)
        worker.locks.close()
        eventually(lambda: not worker.thread.is_alive())

    assert not worker.stop.pauses


def test_close_ends_a_standby(worker: Worker, other: fencelock.Client) -> None:
    with other.lock("scheduler"), worker.running():
        eventually(lambda: waiting(other, "scheduler"))
        worker.locks.close()
        eventually(lambda: not worker.thread.is_alive())

    assert not worker.stop.pauses


def test_stop_leader_interrupts_only_a_standby(
    server: Redis, other: fencelock.Client, tmp_path: Path
) -> None:
    # With these times, no wait or lease ends by itself.
    times = f"ttl={LONG_TTL}, wait={LONG_TTL}"
    source = replace_once(example_with("def lead"), "ttl=10, wait=5", times)
    source = insert_line(source, r"thread\.start", "clients.append(locks)")
    path = save(replace_once(source, "join(timeout=10)", "join()"), server, tmp_path)
    leader = runpy.run_path(path, {"clients": []})
    standby = runpy.run_path(path, {"clients": []})

    stop_leader = leader["start_leader"]()
    assert leader["leading"].wait(LIMIT)
    stop_standby = standby["start_leader"]()
    eventually(lambda: waiting(other, "scheduler"))

    stop_standby()
    eventually(lambda: not waiting(other, "scheduler"))

    stop_leader()
    with leader["clients"][0] as still_open:
        assert still_open.inspect("scheduler") is None


def test_leads_when_started_again_after_a_stop_as_a_standby(
    server: Redis, other: fencelock.Client, tmp_path: Path
) -> None:
    recipe = runpy.run_path(save(example_with("def lead"), server, tmp_path))
    with other.lock("scheduler"):
        stop_standby = recipe["start_leader"]()
        eventually(lambda: waiting(other, "scheduler"))
        stop_standby()

    stop_leader = recipe["start_leader"]()
    has_led = recipe["leading"].wait(LIMIT)
    stop_leader()

    assert has_led


def test_leads_at_each_start_on_a_test_store(server: Redis, tmp_path: Path) -> None:
    recipe = runpy.run_path(save(example_with("def lead"), server, tmp_path))
    store = testing.TestStore()
    observer = store.client()

    with mock.patch("fencelock.connect", side_effect=lambda url: store.client()):
        with observer.lock("scheduler"):
            stop_standby = recipe["start_leader"]()
            eventually(lambda: waiting(observer, "scheduler"))
            stop_standby()

        stop_leader = recipe["start_leader"]()

    assert recipe["leading"].wait(LIMIT)
    holder = observer.inspect("scheduler")
    stop_leader()

    assert holder is not None

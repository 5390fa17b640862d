"""Runs the recipe that limits the rate of jobs."""

import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest

import fencelock
from examples import example_with, replace_once
from servers import STORES
from support import LIMIT, LONG_TTL, started

PERMITS = 10
# A store counts in milliseconds, on a clock of its own.
SECOND = 0.99

pytestmark = pytest.mark.parametrize("url", STORES, indirect=True)


def recipe(url: str, name: str, ttl: int = LONG_TTL) -> str:
    source = example_with("def send_mail")
    source = replace_once(source, '"redis://localhost/"', f"{url!r}, request_timeout={LIMIT}")
    source = replace_once(source, '"mail"', repr(name))
    return replace_once(source, "ttl=10", f"ttl={ttl}")


@contextmanager
def worker(source: str, job: Callable[[], None]) -> Iterator[Callable[[str], None]]:
    """Yields `send_mail` on a client of its own, with `job` in the place of its work."""
    names = {"print": lambda *_: job()}
    exec(source, names)
    with names["locks"]:
        yield names["send_mail"]


def test_workers_together_start_ten_jobs_a_second(url: str, name: str) -> None:
    starts = []

    def job() -> None:
        starts.append(time.monotonic())

    with ExitStack() as stack, ThreadPoolExecutor(30) as pool:
        workers = [stack.enter_context(worker(recipe(url, name), job)) for _ in range(3)]
        began = time.monotonic()
        jobs = [pool.submit(send_mail, "a") for send_mail in workers * PERMITS]
        for finished in jobs:
            finished.result(LIMIT)

    starts.sort()
    assert len(starts) == 3 * PERMITS
    assert starts[PERMITS] - began >= SECOND
    assert starts[2 * PERMITS] - began >= 2 * SECOND
    # This leaves time for a busy machine. One job a second would take 29 s.
    assert starts[-1] - began < 15


def test_ten_slow_jobs_run_at_once_and_keep_their_permits(
    url: str, name: str, other: fencelock.Client
) -> None:
    running = threading.Barrier(PERMITS + 1, timeout=LIMIT)
    finish = threading.Event()

    def job() -> None:
        running.wait()
        finish.wait(LIMIT)

    with worker(recipe(url, name), job) as send_mail, ThreadPoolExecutor(PERMITS) as pool:
        jobs = [pool.submit(send_mail, "a") for _ in range(PERMITS)]
        running.wait()

        with pytest.raises(fencelock.Busy):
            other.semaphore(name, PERMITS, wait=1.5).acquire()

        finish.set()
        for finished in jobs:
            finished.result(LIMIT)


def test_permit_of_a_crashed_worker_returns_with_its_ttl(
    url: str, name: str, other: fencelock.Client
) -> None:
    source = replace_once(recipe(url, name, ttl=3), "address)\n", "address); input()\n")

    began = time.monotonic()
    with started([sys.executable, "-c", source + "send_mail('a')"]) as crashing:
        assert crashing.stdout.readline() == "sending to a\n"
        crashing.kill()

    # The wait is shorter than the default TTL, so only the recipe's own can free the permit.
    with other.semaphore(name, PERMITS, permits=PERMITS, wait=15):
        assert time.monotonic() - began >= 3 * SECOND

"""How often every client skips a job after they have split a quorum's vote."""

import os
import signal
import sys
import time
from itertools import cycle, islice
from typing import NamedTuple

from ..page import Section
from ..programs import CLI, PACKAGE_WORKER, PYTHON_WORKER, Library
from ..tables import markdown
from ..testbed import Testbed, Worker

ROUND_TRIP_SECONDS = 0.02
SECONDS_PER_ROW = 35
# Every client must have read its command before the common start.
LEAD_IN_NS = 50_000_000


class Row(NamedTuple):
    library: Library
    clients: int


CRON = [sys.executable, PYTHON_WORKER, "cron", CLI]
NO_MIN_HOLD = [*PACKAGE_WORKER, "try"]
MIN_HOLD = [*PACKAGE_WORKER, "try-min-hold"]
ROWS = [
    Row(Library("Six `--cron` commands", CRON), 6),
    Row(Library("Four Python clients without a minimum hold", NO_MIN_HOLD), 4),
    Row(Library("30 Python clients without a minimum hold", NO_MIN_HOLD), 30),
    Row(Library("30 Python clients with a minimum hold of 30 s", MIN_HOLD), 30),
]


def split_votes(testbed: Testbed) -> Section:
    rows = [[row.library.label, measure(testbed.quick, row)] for row in ROWS]
    return Section([markdown(["Clients", "Runs that every client skipped"], rows)])


def measure(quick: bool, row: Row) -> str:
    """Measures one row on its own processes, because another row's load would add skips."""
    with Testbed(quick) as testbed:
        workers = start_clients(testbed, row)
        take_free_locks(workers)

        # The length of a run depends on its number of votes, so only a fixed time bounds a row.
        end = time.monotonic() + (0 if quick else SECONDS_PER_ROW)
        holders: list[int] = []
        while not holders or time.monotonic() < end:
            holders.append(count_holders(workers, f"job:{len(holders)}"))

    return f"{holders.count(0)} of {len(holders)}"


def start_clients(testbed: Testbed, row: Row) -> list[Worker]:
    """Starts three servers and freezes one. Half of the clients are next to each of the others."""
    left, right, silent = (testbed.redis() for _ in range(3))
    testbed.run(CLI, "init", *(f"--store={server.url}" for server in (left, right, silent)))

    assert silent.server_pid
    os.kill(silent.server_pid, signal.SIGSTOP)

    sides = [
        [left, testbed.relay(right, ROUND_TRIP_SECONDS / 2), silent],
        [testbed.relay(left, ROUND_TRIP_SECONDS / 2), right, silent],
    ]
    return [
        testbed.start(row.library, *stores).workers[0]
        for stores in islice(cycle(sides), row.clients)
    ]


def take_free_locks(workers: list[Worker]) -> None:
    """Connects the clients, and checks that each gets a lock for which nobody else asks."""
    for index, worker in enumerate(workers):
        (granted,) = worker.call("try", 0, f"free:{index}")
        worker.call("release")

        if not granted:
            raise RuntimeError(f"{worker.label}: a free lock was reported as busy")


def count_holders(workers: list[Worker], name: str) -> int:
    """Makes all clients ask for a lock at the same instant. Returns 1, or 0 if all skipped."""
    start = time.monotonic_ns() + LEAD_IN_NS
    for worker in workers:
        worker.send("try", start, name)

    # A winner keeps the lock until all have replied, so a second grant is a second holder.
    holders = sum(worker.receive()[0] for worker in workers)
    if holders > 1:
        raise RuntimeError(f"{workers[0].label}: {holders} clients held {name} at once")

    for worker in workers:
        worker.call("release")  # Fails if the lease was lost, or a command exited with an error.

    return holders

"""Many tasks that start at once, each of which takes a lock once."""

import math
import time
from functools import partial
from typing import NamedTuple

from .. import versions
from ..measure import Sample, interleave
from ..page import Section
from ..programs import FENCELOCK, REDIS_SEMAPHORE, REDISSON_PERMIT, Library, rust
from ..tables import column, markdown, summary
from ..testbed import Testbed, Worker, peak_memory_bytes

RUN_LIMIT_SECONDS = 20
ROUNDS = 3
WARM_UP_TASKS = 200
QUICK_DIVISOR = 10

SECONDS = "Seconds"
COSTS = ["Server CPU, s", "Client CPU, s", "Client memory, MB"]
FAILED = "Tasks failed or unfinished"
LOST = "Bystanders lost"


class Workload(NamedTuple):
    title: str
    sizes: list[int]
    libraries: list[Library]
    distinct_names: bool = False
    servers: int = 1


SEMAPHORES = [rust("Fencelock", "scarce-permit"), REDISSON_PERMIT, REDIS_SEMAPHORE]
MUTEXES = [FENCELOCK, rust("rslock", "rslock-defaults")]
WORKLOADS = [
    Workload("Semaphore of 50", [500, 5000], SEMAPHORES),
    Workload("Readers of one name", [500, 5000], [rust("Fencelock", "reader")]),
    Workload("A name each", [20_000, 200_000], MUTEXES, distinct_names=True),
    Workload("A name each, quorum of 3", [5000, 50_000], MUTEXES, distinct_names=True, servers=3),
]


def burst(testbed: Testbed) -> Section:
    tables = [measure(testbed, workload) for workload in WORKLOADS]
    return Section([*tables, versions.describe_node()])


def measure(testbed: Testbed, workload: Workload) -> str:
    sizes = [size // QUICK_DIVISOR for size in workload.sizes] if testbed.quick else workload.sizes
    cases = {
        (library.label, tasks): partial(run, testbed.quick, workload, library, tasks)
        for tasks in sizes
        for library in workload.libraries
    }
    results = interleave(testbed, cases, ROUNDS)
    rows = (
        [
            f"{label}, {tasks:,} tasks",
            *(summary(column(samples, metric)) for metric in [SECONDS, *COSTS]),
            f"{sum(column(samples, FAILED)):,} of {tasks * len(samples):,}",
            f"{sum(column(samples, LOST))} of {len(samples)}" if LOST in samples[0] else "n/a",
        ]
        for (label, tasks), samples in results.items()
    )
    return markdown([workload.title, SECONDS, *COSTS, FAILED, LOST], rows)


def run(quick: bool, workload: Workload, library: Library, tasks: int) -> Sample:
    """Measures one burst on its own processes, so that no backlog or record outlasts it."""
    with Testbed(quick) as testbed:
        stores = testbed.quorum(workload.servers) if workload.servers > 1 else [testbed.redis()]
        group = testbed.start(library, *stores)
        (worker,) = group.workers
        warm = time.monotonic() + (0.1 if quick else library.warm_up_seconds)
        while time.monotonic() < warm:
            start_tasks(worker, workload, WARM_UP_TASKS)

        server_cpu, client_cpu = group.server_cpu(), group.client_cpu()
        sample = start_tasks(worker, workload, tasks)
        costs = [
            group.server_cpu() - server_cpu,
            group.client_cpu() - client_cpu,
            peak_memory_bytes(worker.pid) / 1e6,
        ]
        return sample | dict(zip(COSTS, costs, strict=True))


def start_tasks(worker: Worker, workload: Workload, tasks: int) -> Sample:
    """Waits until the tasks have ended or the limit has passed, which counts as infinite time."""
    start = time.monotonic_ns()
    limit = start + RUN_LIMIT_SECONDS * 10**9
    names = tasks if workload.distinct_names else 1
    end, succeeded, *lost = worker.call("burst", limit, tasks, names)
    sample = {SECONDS: (end - start) / 1e9 if end < limit else math.inf, FAILED: tasks - succeeded}
    return sample | ({LOST: lost[0]} if lost else {})

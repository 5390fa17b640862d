"""Uncontended locks on PostgreSQL, by who used the name last."""

from functools import partial
from uuid import uuid4

from ..measure import CYCLES, Sample, interleave, warm_up
from ..page import Section
from ..programs import FENCELOCK
from ..tables import add_ratio, headline, markdown
from ..testbed import Group, Testbed, Worker
from ..versions import describe_postgres
from .distant import cells, relay_delay
from .postgres import LEASE, POOLED, create_leases

CYCLES_PER_ROUND = 100


def own_name(group: Group) -> Sample:
    return once(group.workers[0], ["job"] * CYCLES_PER_ROUND)


def new_name(group: Group) -> Sample:
    return once(group.workers[0], unused_names())


def shared_name(group: Group) -> Sample:
    worker, other = group.workers
    names = unused_names()
    once(worker, names)
    once(other, names)
    return once(worker, names)


WORKLOADS = {
    "The client's own last name": own_name,
    "A new name": new_name,
    "A name that another client used last": shared_name,
}


def postgres_names(testbed: Testbed) -> Section:
    store = testbed.postgres(flush_delay_us=0)
    create_leases(testbed, store)

    libraries = [FENCELOCK, POOLED, LEASE]
    near = [store, testbed.pgbouncer(store), store]
    delay = relay_delay(testbed)
    far = [testbed.relay(route, delay) for route in near]

    rows, headlines = [], []
    for distance, routes in [("on loopback", near), ("1 ms away", far)]:
        groups = [
            testbed.start(library, route, processes=2)
            for library, route in zip(libraries, routes, strict=True)
        ]
        warm_up(testbed, groups, ["warm-up"])

        for title, workload in WORKLOADS.items():
            cases = {group.library.label: partial(workload, group) for group in groups}
            results = interleave(testbed, cases, rounds=11)

            ratio = add_ratio(results, CYCLES, LEASE.label)
            rows.append([f"{title}, {distance}", *cells(results, CYCLES, ratio)])
            if workload is new_name:
                label = f"PostgreSQL {distance}, new names"
                headlines.append(headline(label, results, CYCLES, LEASE.label))

    headings = [CYCLES, *(library.label for library in libraries), f"Fencelock ÷ {LEASE.label}"]
    return Section([markdown(headings, rows), describe_postgres()], headlines=headlines)


def unused_names() -> list[str]:
    return [f"order:{uuid4()}" for _ in range(CYCLES_PER_ROUND)]


def once(worker: Worker, names: list[str]) -> Sample:
    [nanoseconds] = worker.call("once", *names)
    return {CYCLES: len(names) * 1e9 / nanoseconds}

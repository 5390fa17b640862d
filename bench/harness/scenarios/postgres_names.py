"""Uncontended locks on PostgreSQL, by who used the name last."""

from functools import partial
from uuid import uuid4

from ..measure import CYCLES, Results, Sample, interleave, warm_up
from ..page import Section
from ..programs import FENCELOCK
from ..tables import add_ratio, column, headline, markdown, select, summary
from ..testbed import Group, Testbed, Worker
from ..versions import describe_postgres
from .distant import relay_delay
from .postgres import LEASE, POOLED, POOLED_LEASE, PREPARED, start_routes

# A distant cycle takes longer and varies less, so a round needs fewer.
NEAR_CYCLES = 100
FAR_CYCLES = 30

DIRECT = [FENCELOCK, LEASE]
DIRECT_HEADINGS = ["Direct, cycles/s", "Fencelock", LEASE.label, "Fencelock ÷ lease"]

THROUGH_POOLER = [POOLED, PREPARED, POOLED_LEASE]
POOLED_HEADINGS = [
    "Through PgBouncer, cycles/s",
    "Fencelock",
    "Fencelock, prepared",
    LEASE.label,
    "Fencelock ÷ lease",
    "Prepared ÷ lease",
]


def own_name(group: Group, cycles: int) -> Sample:
    return once(group.workers[0], ["job"] * cycles)


def new_name(group: Group, cycles: int) -> Sample:
    return once(group.workers[0], unused_names(cycles))


def shared_name(group: Group, cycles: int) -> Sample:
    worker, other = group.workers
    names = unused_names(cycles)
    once(worker, names)
    once(other, names)
    return once(worker, names)


WORKLOADS = {
    "The client's own last name": own_name,
    "A new name": new_name,
    "A name that another client used last": shared_name,
}


def postgres_names(testbed: Testbed) -> Section:
    routes = start_routes(testbed, flush_delay_us=0)
    libraries = [*DIRECT, *THROUGH_POOLER]
    near = [routes[library.label] for library in libraries]
    delay = relay_delay(testbed)
    far = [testbed.relay(route, delay) for route in near]

    direct_rows = []
    pooled_rows = []
    headlines = []
    distances = [("on loopback", near, NEAR_CYCLES), ("1 ms away", far, FAR_CYCLES)]
    for distance, stores, cycles in distances:
        groups = [
            testbed.start(library, store, processes=2)
            for library, store in zip(libraries, stores, strict=True)
        ]
        warm_up(testbed, groups, ["warm-up"])

        for title, workload in WORKLOADS.items():
            cases = {group.library.label: partial(workload, group, cycles) for group in groups}
            results = interleave(testbed, cases, rounds=11)

            direct_rows.append([f"{title}, {distance}", *cells(select(results, *DIRECT))])
            pooled_rows.append([f"{title}, {distance}", *cells(select(results, *THROUGH_POOLER))])
            if workload is new_name:
                label = f"PostgreSQL {distance}, new names"
                headlines.append(headline(label, results, CYCLES, LEASE.label))

    direct = markdown(DIRECT_HEADINGS, direct_rows)
    pooled = markdown(POOLED_HEADINGS, pooled_rows)
    return Section([direct, pooled, describe_postgres()], headlines=headlines)


def cells(results: Results) -> list[str]:
    """Returns the rate of each case, and then the ratio of each to the last, which is the peer."""
    *own, peer = results
    ratio = add_ratio(results, CYCLES, peer)

    rates = [summary(column(samples, CYCLES)) for samples in results.values()]
    ratios = [summary(column(results[label], ratio)) for label in own]
    return [*rates, *ratios]


def unused_names(count: int) -> list[str]:
    return [f"order:{uuid4()}" for _ in range(count)]


def once(worker: Worker, names: list[str]) -> Sample:
    [nanoseconds] = worker.call("once", *names)
    return {CYCLES: len(names) * 1e9 / nanoseconds}

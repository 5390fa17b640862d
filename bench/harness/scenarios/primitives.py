"""Uncontended read locks, permits and fenced mutexes beside Redisson's."""

from typing import NamedTuple

from ..measure import CLIENT_CPU, CYCLES, SERVER_CPU, Results, compare, warm_up
from ..page import Section
from ..programs import optimised_redisson, rust
from ..tables import add_ratio, headline, table
from ..testbed import Testbed


class Primitive(NamedTuple):
    title: str
    kind: str
    """The argument that selects it in the Rust and Java workers."""
    peer: str
    other_holders: list[int]
    headlines: int = 1
    """How many of its workloads the summary shows."""


PRIMITIVES = [
    Primitive("Fenced mutex", "mutex", "Redisson `RFencedLock`", [0]),
    Primitive("Read lock", "reader", "Redisson `RReadWriteLock`", [0, 4, 50]),
    # The first result alone would be misleading, because the other two are worse.
    Primitive("Permit", "permit", "Redisson `RPermitExpirableSemaphore`", [0, 4, 50], headlines=3),
]


def primitives(testbed: Testbed) -> Section:
    tables = []
    headlines = []
    for primitive in PRIMITIVES:
        # Each primitive's processes stop before those of the next one start.
        with Testbed(testbed.quick) as own_testbed:
            workloads = measure(own_testbed, primitive)

        for title, results in workloads.items():
            ratio = add_ratio(results, CYCLES, primitive.peer)
            tables.append(table(title, results, CYCLES, ratio, CLIENT_CPU, SERVER_CPU))

        for title in list(workloads)[: primitive.headlines]:
            workload = f"Redis, {title.lower().replace(', one task', '')}"
            headlines.append(headline(workload, workloads[title], CYCLES, primitive.peer))

    return Section(tables, headlines=headlines)


def measure(testbed: Testbed, primitive: Primitive) -> dict[str, Results]:
    """Times one task while a second process holds the same name. Returns the results by title."""
    libraries = [
        rust("Fencelock", primitive.kind),
        optimised_redisson(primitive.peer, primitive.kind),
    ]
    groups = [testbed.start(library, testbed.redis()) for library in libraries]
    holders = [testbed.start(group.library, *group.stores).workers[0] for group in groups]
    warm_up(testbed, groups, ["job"])

    workloads = {}
    for count in primitive.other_holders:
        for holder in holders:
            holder.call("hold", *["job"] * count)

        title = f"{primitive.title}, one task"
        if count > 0:
            title += f", {count} other holders"
        workloads[title] = compare(testbed, groups, ["job"], rounds=9, seconds=0.15)

        for holder in holders:
            holder.call("release")  # Fails if any lease was lost.

    return workloads

"""Cycles on names that no other task requests."""

from ..measure import CLIENT_CPU, CYCLE_TIME, CYCLES, SERVER_CPU, compare, warm_up
from ..page import Section
from ..plots import bars
from ..programs import (
    FENCELOCK,
    MINIMAL_FENCED,
    PEERS,
    PLAIN,
    RAW,
    REPLICATED_REDISSON,
    RSLOCK,
    rust,
)
from ..tables import add_ratio, headline, select, table
from ..testbed import Testbed

LIBRARIES = [FENCELOCK, PLAIN, RAW, MINIMAL_FENCED, *PEERS]
MANY_NAMES = [f"job:{index}" for index in range(64)]


def latency(testbed: Testbed) -> Section:
    testbed.use_one_core()
    groups = [testbed.start(library, testbed.redis()) for library in LIBRARIES]
    warm_up(testbed, groups, ["job"])
    results = compare(testbed, groups, ["job"], rounds=15, seconds=0.1)
    ratios = [add_ratio(results, CYCLE_TIME, other.label) for other in (RSLOCK, MINIMAL_FENCED)]

    plain = select(results, PLAIN, RSLOCK)
    headlines = [
        headline("Redis, on one core", results, CYCLES, RSLOCK.label),
        headline("Redis, on one core, `plain` dialect", plain, CYCLES, RSLOCK.label),
    ]
    return Section(
        [table("One task", results, CYCLE_TIME, *ratios, CLIENT_CPU, SERVER_CPU)],
        bars({"One task on one core (lower is better)": results}, CYCLE_TIME),
        headlines,
    )


def throughput(testbed: Testbed) -> Section:
    groups = [testbed.start(library, testbed.redis()) for library in LIBRARIES]
    warm_up(testbed, groups, MANY_NAMES)
    results = compare(testbed, groups, MANY_NAMES, rounds=9, seconds=0.15)
    ratio = add_ratio(results, CYCLES, RSLOCK.label)
    return Section(
        [table("64 tasks", results, CYCLES, ratio, CLIENT_CPU, SERVER_CPU)],
        bars({"64 tasks, a name each (higher is better)": results}, CYCLES),
    )


def replicated(testbed: Testbed) -> Section:
    libraries = (FENCELOCK, REPLICATED_REDISSON)
    groups = [testbed.start(library, testbed.replicated(delay=0)) for library in libraries]
    warm_up(testbed, groups, ["job"])
    for group in groups:
        if "cmdstat_wait" not in testbed.connect(group.stores[0]).info("commandstats"):
            raise RuntimeError(f"{group.library.label} did not wait for the replica")

    peer = REPLICATED_REDISSON.label
    tables, headlines = [], []
    for title, names, seconds in [("One task", ["job"], 0.2), ("64 tasks", MANY_NAMES, 0.3)]:
        results = compare(testbed, groups, names, rounds=9, seconds=seconds)
        ratio = add_ratio(results, CYCLES, peer)
        tables.append(table(title, results, CYCLES, ratio, CLIENT_CPU, SERVER_CPU))
        if len(names) == 1:
            headlines.append(headline("Redis with a replica", results, CYCLES, peer))
    return Section(tables, headlines=headlines)


def quorum(testbed: Testbed) -> Section:
    libraries = [FENCELOCK, PLAIN, RSLOCK]
    groups = [testbed.start(library, *testbed.quorum(5)) for library in libraries]
    warm_up(testbed, groups, MANY_NAMES)
    tables, headlines = [], []
    for title, names, seconds in [("One task", ["job"], 0.1), ("64 tasks", MANY_NAMES, 0.25)]:
        results = compare(testbed, groups, names, rounds=9, seconds=seconds)
        ratio = add_ratio(results, CYCLES, RSLOCK.label)
        tables.append(table(title, results, CYCLES, ratio, CLIENT_CPU, SERVER_CPU))
        if len(names) == 1:
            headlines.append(headline("Quorum of five", results, CYCLES, RSLOCK.label))
    return Section(tables, headlines=headlines)


def sqlite(testbed: Testbed) -> Section:
    bare = rust("Two bare commits", "commits")
    groups = [testbed.start(library, testbed.sqlite()) for library in (FENCELOCK, bare)]
    warm_up(testbed, groups, ["job"])
    results = compare(testbed, groups, ["job"], rounds=7, seconds=0.2)
    ratio = add_ratio(results, CYCLE_TIME, bare.label)
    return Section(
        [table("One task", results, CYCLE_TIME, ratio, CLIENT_CPU)],
        headlines=[headline("SQLite", results, CYCLES, bare.label)],
    )

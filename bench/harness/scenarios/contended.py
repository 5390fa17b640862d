"""Several tasks that request the same name."""

import time
from functools import partial

from ..measure import (
    CYCLES,
    HAND_OFF_CPU,
    HAND_OFFS,
    LONGEST_WAIT,
    PROCESS_HAND_OFFS,
    SERVER_CPU,
    Sample,
    compare,
    interleave,
    warm_up,
)
from ..page import Section
from ..plots import bars
from ..programs import BARGING, FENCELOCK, MINIMAL_QUEUE, PEERS, STRICT, rust
from ..tables import add_ratio, headline, markdown, ratio_row, table
from ..testbed import Testbed, Worker

WAKEUP = "Release to grant, µs"


def contention(testbed: Testbed) -> Section:
    libraries = [FENCELOCK, STRICT, BARGING, *PEERS]
    groups = [testbed.start(library, testbed.redis(), processes=4) for library in libraries]
    queue = testbed.start(MINIMAL_QUEUE, testbed.redis(), processes=4)
    warm_up(testbed, [*groups, queue], ["job"])
    few = compare(testbed, [*groups, queue], ["job"], rounds=9, seconds=0.25)
    many = compare(testbed, groups, ["job"] * 16, rounds=5, seconds=0.4)
    ratios = [
        ratio_row(few, HAND_OFF_CPU, FENCELOCK, MINIMAL_QUEUE),
        ratio_row(few, CYCLES, BARGING, STRICT),
        ratio_row(few, SERVER_CPU, BARGING, STRICT),
    ]
    tables = [
        table("4 tasks", few, CYCLES, HAND_OFFS, LONGEST_WAIT, SERVER_CPU, HAND_OFF_CPU),
        markdown(["4 tasks", "Ratio"], ratios),
        table("64 tasks", many, CYCLES, HAND_OFFS, PROCESS_HAND_OFFS, LONGEST_WAIT, SERVER_CPU),
    ]
    panels = {"4 tasks in 4 processes (higher is better)": few, "64 tasks in 4 processes": many}
    peers = [peer.label for peer in PEERS]
    headlines = [
        headline("Redis, contended: cycles", few, CYCLES, *peers),
        headline("Redis, contended: hand-offs", few, HAND_OFFS, *peers),
    ]
    return Section(tables, bars(panels, HAND_OFFS), headlines)


def local_pass(testbed: Testbed) -> Section:
    tokio = rust("`tokio::sync::Mutex`", "yielding-tokio")
    store, names = testbed.redis(), ["job"] * 8
    groups = [testbed.start(lock, store) for lock in (rust("Fencelock", "yielding-mutex"), tokio)]
    warm_up(testbed, groups, names)
    results = compare(testbed, groups, names, rounds=7, seconds=0.1)
    return Section([table("8 tasks", results, CYCLES, add_ratio(results, CYCLES, tokio.label))])


def wakeup(testbed: Testbed) -> Section:
    groups = {
        "Fencelock on Redis": testbed.start(FENCELOCK, testbed.redis(), processes=2),
        "Fencelock on SQLite": testbed.start(FENCELOCK, testbed.sqlite(), processes=2),
        MINIMAL_QUEUE.label: testbed.start(MINIMAL_QUEUE, testbed.redis(), processes=2),
    }
    warm_up(testbed, list(groups.values()), ["job"])
    cases = {label: partial(wake, *group.workers) for label, group in groups.items()}
    results = interleave(testbed, cases, rounds=25)
    ratio = add_ratio(results, WAKEUP, MINIMAL_QUEUE.label)
    return Section([table("One waiter", results, WAKEUP, ratio)])


def wake(holder: Worker, waiter: Worker) -> Sample:
    holder.call("hold", "job")
    waiter.send("repeat", 1, "job")
    time.sleep(0.1)
    holder.send("release")
    (granted,), (released,) = waiter.receive(), holder.receive()
    return {WAKEUP: (granted - released) / 1e3}

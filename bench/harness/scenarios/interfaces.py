"""What each interface adds to a free lock, on each store."""

from ..measure import CYCLE_TIME, compare, warm_up
from ..page import Section
from ..programs import package, rust
from ..tables import column, markdown, summary
from ..testbed import Testbed

INTERFACES = [
    rust("Rust", "mutex"),
    rust("Rust, blocking", "blocking"),
    package("Python", "fencelock"),
    package("Python, with Prometheus metrics", "measured"),
    package("Python, asyncio", "async-fencelock"),
]


def interfaces(testbed: Testbed) -> Section:
    stores = {
        "Redis": testbed.redis(),
        "PostgreSQL": testbed.postgres(flush_delay_us=0),
        "SQLite": testbed.sqlite(),
    }
    rows = {interface.label: [interface.label] for interface in INTERFACES}

    for store in stores.values():
        groups = [testbed.start(interface, store) for interface in INTERFACES]
        warm_up(testbed, groups, ["job"])

        for label, samples in compare(testbed, groups, ["job"], rounds=9, seconds=0.2).items():
            rows[label].append(summary(column(samples, CYCLE_TIME)))

    return Section([markdown([f"One task, {CYCLE_TIME}", *stores], rows.values())])

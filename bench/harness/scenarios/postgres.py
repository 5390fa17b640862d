"""The PostgreSQL store beside other locks on the same server, with durable commits."""

from ..measure import (
    CLIENT_CPU,
    CYCLES,
    HAND_OFFS,
    LONGEST_WAIT,
    SERVER_CPU,
    compare,
    warm_up,
)
from ..page import Section
from ..programs import BUILD, FENCELOCK, Library, rust
from ..tables import add_ratio, table
from ..testbed import Store, Testbed
from ..versions import describe_postgres
from .uncontended import MANY_NAMES

ADVISORY = rust("Advisory lock", "advisory")
LEASE = rust("One-statement lease", "row-lease")
PGLOCK = Library("pglock", [f"{BUILD}/worker-go", "pglock"])
LIBRARIES = [FENCELOCK, LEASE, PGLOCK, ADVISORY]


def postgres(testbed: Testbed) -> Section:
    tables = []
    for title, delay_us in [("This disk", 0), ("With 2 ms added to each flush", 2_000)]:
        tables += [f"**{title}**", *measure(testbed, testbed.postgres(delay_us))]
    return Section([*tables, describe_postgres()])


def measure(testbed: Testbed, store: Store) -> list[str]:
    leases = "CREATE TABLE leases (name text PRIMARY KEY, owner int, expires_at timestamptz)"
    testbed.run("psql", store.url, "--command", leases)
    groups = [testbed.start(library, store) for library in LIBRARIES]
    tables = []
    for title, names in [("One task", ["job"]), ("64 tasks, a name each", MANY_NAMES)]:
        warm_up(testbed, groups, names)
        results = compare(testbed, groups, names, rounds=7, seconds=0.4)
        ratio = add_ratio(results, CYCLES, LEASE.label)
        tables.append(table(title, results, CYCLES, ratio, CLIENT_CPU, SERVER_CPU))

    groups = [testbed.start(library, store, processes=4) for library in LIBRARIES]
    warm_up(testbed, groups, ["job"])
    results = compare(testbed, groups, ["job"], rounds=7, seconds=0.4)
    ratio = add_ratio(results, HAND_OFFS, PGLOCK.label)
    tables.append(table("4 processes, one name", results, CYCLES, HAND_OFFS, ratio, LONGEST_WAIT))
    return tables

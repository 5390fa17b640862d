"""The PostgreSQL store beside other locks on the same server, with durable commits."""

from collections.abc import Sequence
from urllib.parse import urlsplit

from ..measure import (
    CLIENT_CPU,
    CYCLES,
    HAND_OFFS,
    LONGEST_WAIT,
    SERVER_CPU,
    Results,
    compare,
    warm_up,
)
from ..page import Section
from ..programs import BUILD, FENCELOCK, Library, rust
from ..tables import add_ratio, headline, table
from ..testbed import Store, Testbed
from ..versions import describe_postgres
from .uncontended import MANY_NAMES

ADVISORY = rust("Advisory lock", "advisory")
LEASE = rust("One-statement lease", "row-lease")
PGLOCK = Library("pglock", [f"{BUILD}/worker-go", "pglock"])
POOLED = rust("Fencelock, PgBouncer", "mutex")
NOTIFIED = rust("Fencelock, PgBouncer, notify_port", "mutex")
TRANSACTION = rust("Minimal transaction", "row-transaction")
LIBRARIES = [FENCELOCK, POOLED, LEASE, PGLOCK, ADVISORY]


def postgres(testbed: Testbed) -> Section:
    fast, slow = (measure(testbed, testbed.postgres(delay_us)) for delay_us in (0, 2_000))
    tables = ["**This disk**", *fast.tables, "**With 2 ms added to each flush**", *slow.tables]
    return Section([*tables, describe_postgres()], headlines=fast.headlines)


def create_leases(testbed: Testbed, store: Store) -> None:
    leases = "CREATE TABLE leases (name text PRIMARY KEY, owner int, expires_at timestamptz)"
    testbed.run("psql", store.url, "--command", leases)


def measure(testbed: Testbed, store: Store) -> Section:
    create_leases(testbed, store)
    pooler = testbed.pgbouncer(store)
    notified = pooler._replace(url=f"{pooler.url}&notify_port={urlsplit(store.url).port}")
    stores = {POOLED.label: pooler, NOTIFIED.label: notified}

    def run(libraries: list[Library], names: Sequence[str], processes: int = 1) -> Results:
        groups = [
            testbed.start(library, stores.get(library.label, store), processes=processes)
            for library in libraries
        ]
        warm_up(testbed, groups, names)
        return compare(testbed, groups, names, rounds=11, seconds=0.4)

    tables = []
    for title, libraries, names in [
        ("One task", [*LIBRARIES, TRANSACTION], ["job"]),
        ("64 tasks, a name each", LIBRARIES, MANY_NAMES),
    ]:
        results = run(libraries, names)
        ratio = add_ratio(results, CYCLES, LEASE.label)
        tables.append(table(title, results, CYCLES, ratio, CLIENT_CPU, SERVER_CPU))

    results = run([FENCELOCK, POOLED, NOTIFIED, LEASE, PGLOCK, ADVISORY], ["job"], processes=4)
    ratio = add_ratio(results, HAND_OFFS, PGLOCK.label)
    tables.append(table("4 processes, one name", results, CYCLES, HAND_OFFS, ratio, LONGEST_WAIT))

    headlines = []
    for route, library in [("PostgreSQL", FENCELOCK), ("PgBouncer", POOLED)]:
        pair = {label: results[label] for label in (library.label, PGLOCK.label)}
        headlines.append(headline(f"{route}, contended: hand-offs", pair, HAND_OFFS, PGLOCK.label))
    return Section(tables, headlines=headlines)

"""The Python package beside redis-py's `Lock`, and beside a lease on psycopg."""

from ..measure import CLIENT_CPU, CYCLE_TIME, CYCLES, HAND_OFFS, LONGEST_WAIT, compare, warm_up
from ..page import Section
from ..programs import REDIS_PY, package, python_peer
from ..tables import add_ratio, headline, select, table
from ..testbed import Testbed
from ..versions import describe_postgres, describe_psycopg
from . import postgres

PACKAGE = package("Fencelock", "fencelock")
ASYNC_PACKAGE = package("Fencelock, asyncio", "async-fencelock")
DEFAULTS = python_peer("redis-py, default polling", "defaults")
ASYNC_REDIS_PY = python_peer("redis-py, asyncio", "async-lock")

# The labels select the routes of the Rust rows.
LEASE = python_peer(postgres.LEASE.label, "row-lease")
POOLED_LEASE = LEASE._replace(label=postgres.POOLED_LEASE.label)
POOLED = PACKAGE._replace(label=postgres.POOLED.label)
PREPARED = PACKAGE._replace(label=postgres.PREPARED.label)


def on_redis(testbed: Testbed) -> Section:
    libraries = [PACKAGE, REDIS_PY, DEFAULTS]
    groups = [testbed.start(library, testbed.redis(), processes=4) for library in libraries]
    warm_up(testbed, groups, ["job"])
    contended = compare(testbed, groups, ["job"], rounds=9, seconds=0.5)
    ratio = add_ratio(contended, HAND_OFFS, REDIS_PY.label)
    tables = [table("4 processes, one name", contended, CYCLES, HAND_OFFS, ratio, LONGEST_WAIT)]
    headlines = [
        headline("Python on Redis, contended: hand-offs", contended, HAND_OFFS, REDIS_PY.label)
    ]

    for cores in ["all cores", "one core"]:
        libraries = [PACKAGE, REDIS_PY, ASYNC_PACKAGE, ASYNC_REDIS_PY]
        groups = [testbed.start(library, testbed.redis()) for library in libraries]
        warm_up(testbed, groups, ["job"])
        results = compare(testbed, groups, ["job"], rounds=15, seconds=0.2)

        ratio = add_ratio(results, CYCLE_TIME, REDIS_PY.label)
        tables.insert(-1, table(f"One thread, {cores}", results, CYCLE_TIME, ratio, CLIENT_CPU))
        pairs = {
            f"Python on Redis, {cores}": (PACKAGE, REDIS_PY),
            f"Python on Redis, asyncio, {cores}": (ASYNC_PACKAGE, ASYNC_REDIS_PY),
        }
        headlines += postgres.summary_rows(results, CYCLES, pairs)
        testbed.use_one_core()
    return Section(tables, headlines=headlines)


def on_postgres(testbed: Testbed) -> Section:
    routes = postgres.start_routes(testbed, flush_delay_us=0)
    direct = [PACKAGE, LEASE]
    pooled = [POOLED, PREPARED, POOLED_LEASE]
    free = postgres.measure(testbed, routes, [*direct, *pooled], ["job"], postgres.ROUNDS)
    busy = postgres.measure(
        testbed, routes, [*direct, *pooled], ["job"], postgres.ROUNDS, processes=4
    )

    tables = [
        postgres.cycle_table("One thread, direct", select(free, *direct), LEASE),
        postgres.cycle_table("One thread, through PgBouncer", select(free, *pooled), POOLED_LEASE),
        postgres.hand_off_table("4 processes, direct", select(busy, *direct), [LEASE]),
        postgres.hand_off_table(
            "4 processes, through PgBouncer", select(busy, *pooled), [POOLED_LEASE]
        ),
        f"{describe_postgres()} {describe_psycopg()}",
    ]

    hand_offs = {
        "Python on PostgreSQL, contended: hand-offs": (PACKAGE, LEASE),
        "Python on PgBouncer, contended: hand-offs": (POOLED, POOLED_LEASE),
        "Python on PgBouncer, prepared, contended: hand-offs": (PREPARED, POOLED_LEASE),
    }
    headlines = postgres.summary_rows(free, CYCLES, {"Python on PostgreSQL": (PACKAGE, LEASE)})
    headlines += postgres.summary_rows(busy, HAND_OFFS, hand_offs)
    return Section(tables, headlines=headlines)

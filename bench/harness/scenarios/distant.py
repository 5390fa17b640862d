"""Redis at the distance of another availability zone."""

import socket
import time
from statistics import median
from urllib.parse import urlsplit

from ..measure import CYCLES, HAND_OFFS, Results, compare, warm_up
from ..page import Section
from ..programs import FENCELOCK, PLAIN, RSLOCK
from ..tables import add_ratio, column, headline, markdown, number, summary
from ..testbed import Store, Testbed
from .uncontended import MANY_NAMES

ROUND_TRIP_SECONDS = 0.001
LIBRARIES = [FENCELOCK, PLAIN, RSLOCK]
WORKLOADS = [
    ("One task", ["job"], 1, CYCLES),
    ("64 tasks, a name each", MANY_NAMES, 1, CYCLES),
    ("4 processes, one name", ["job"], 4, HAND_OFFS),
]


def round_trip(testbed: Testbed) -> Section:
    delay = relay_delay(testbed)
    rows, headlines = [], []
    for title, names, processes, metric in WORKLOADS:
        groups = [
            testbed.start(library, distant(testbed, delay), processes=processes)
            for library in LIBRARIES
        ]
        warm_up(testbed, groups, names)
        results = compare(testbed, groups, names, rounds=9, seconds=0.4)
        ratio = add_ratio(results, metric, RSLOCK.label)
        rows.append([f"{title}, {metric.lower()}", *cells(results, metric, ratio)])
        if len(names) * processes == 1:
            headlines.append(headline("Redis 1 ms away", results, metric, RSLOCK.label))
    headings = ["Workload", *(library.label for library in LIBRARIES), "Fencelock ÷ rslock"]
    measured = number(ping(distant(testbed, delay)) * 1e3)
    note = f"A `PING` through the relay took {measured} ms."
    return Section([markdown(headings, rows), note], headlines=headlines)


def cells(results: Results, metric: str, ratio: str) -> list[str]:
    rates = [summary(column(samples, metric)) for samples in results.values()]
    return [*rates, summary(column(results[FENCELOCK.label], ratio))]


def relay_delay(testbed: Testbed) -> float:
    """Returns the delay in each direction that gives the intended round trip."""
    # The relay's own threads take part of the round trip.
    overhead = ping(distant(testbed, ROUND_TRIP_SECONDS / 2)) - ROUND_TRIP_SECONDS
    return max(0, (ROUND_TRIP_SECONDS - overhead) / 2)


def distant(testbed: Testbed, delay: float) -> Store:
    return testbed.relay(testbed.redis(), delay)


def ping(store: Store) -> float:
    """Returns the median round trip, in seconds.

    It uses a bare socket, because a client library's own time would count as distance.
    """
    url = urlsplit(store.url)
    assert url.port

    times = []
    with socket.create_connection((url.hostname, url.port)) as connection:
        for _ in range(200):
            start = time.monotonic()
            connection.sendall(b"PING\r\n")
            reply = connection.recv(64)
            times.append(time.monotonic() - start)

            assert reply == b"+PONG\r\n", reply

    return median(times)

"""The costs of the command line, of renewals and of replica acknowledgements."""

import math
import shutil
import time
from functools import partial

from ..measure import CYCLES, Sample, interleave
from ..page import Section
from ..programs import CLI, FENCELOCK, PERMIT, PLAIN, READER
from ..tables import add_ratio, column, headline, markdown, number, summary, table
from ..testbed import Testbed, Worker

DURATION = "Duration, ms"
RENEWAL_INTERVAL_SECONDS = 10
ACQUIRES_PER_SECOND = 2000
REPLICA_DELAY_SECONDS = 0.01


def command(testbed: Testbed) -> Section:
    def timed(*words: str) -> Sample:
        start = time.monotonic()
        testbed.run(*words)
        seconds = time.monotonic() - start
        return {DURATION: seconds * 1e3, CYCLES: 1 / seconds}

    store = testbed.redis()
    on_redis = partial(timed, CLI, "run", "x", "--store", store.url, "--", "true")
    cases = {
        "`run` on SQLite": partial(timed, CLI, "run", "x", "--", "true"),
        "`run` on Redis": on_redis,
        "`flock`": partial(timed, shutil.which("flock") or "flock", "x", "true"),
    }
    interleave(testbed, cases, rounds=3)  # Creates the file and loads the scripts.
    results = interleave(testbed, cases, rounds=101)

    server = testbed.connect(store)

    def bytes_sent() -> str:
        server.config_resetstat()
        on_redis()
        return number(server.info("stats")["total_net_input_bytes"])

    traffic = [["Scripts cached", bytes_sent()]]
    server.script_flush()
    traffic.append(["No scripts cached", bytes_sent()])
    times = table("Command", results, DURATION, add_ratio(results, DURATION, "`flock`"))
    return Section(
        [times, markdown(["One `run` on Redis", "Bytes sent"], traffic)],
        headlines=[headline("`fencelock run`, SQLite", results, CYCLES, "`flock`")],
    )


def renewals(testbed: Testbed) -> Section:
    count, seconds = (1000, 0.1) if testbed.quick else (100_000, RENEWAL_INTERVAL_SECONDS)
    group = testbed.start(FENCELOCK, testbed.redis())
    server = testbed.connect(group.stores[0])

    def totals() -> Sample:
        return {
            "Client, % of a core": group.client_cpu() * 100,
            "Server, % of a core": group.server_cpu() * 100,
            "Sent, kB/s": server.info("stats")["total_net_input_bytes"] / 1e3,
        }

    def idle() -> Sample:
        before = totals()
        time.sleep(seconds)
        return {metric: (total - before[metric]) / seconds for metric, total in totals().items()}

    (worker,) = group.workers
    worker.call("hold", *range(count))
    results = interleave(testbed, {f"{count:,}": idle}, rounds=3)
    worker.call("release")  # Fails if any lease was lost.
    return Section([table("Locks held", results, *totals())])


def acknowledged(testbed: Testbed) -> Section:
    store = testbed.replicated(REPLICA_DELAY_SECONDS)
    unacknowledged = store._replace(url=f"{store.url}?replicas=0")
    groups = {
        "Mutex": testbed.start(FENCELOCK, store),
        "Mutex, plain": testbed.start(PLAIN, store),
        READER.label: testbed.start(READER, store),
        PERMIT.label: testbed.start(PERMIT, store),
        "Mutex, unacknowledged": testbed.start(FENCELOCK, unacknowledged),
    }
    for group in groups.values():
        group.workers[0].call("pace", ACQUIRES_PER_SECOND, 100)
    cases = {label: partial(pace, group.workers[0]) for label, group in groups.items()}
    rows = (
        [
            label,
            summary(column(samples, "p50")),
            summary(column(samples, "p99")),
            f"{sum(column(samples, 'failed')):,} of {ACQUIRES_PER_SECOND * len(samples):,}",
        ]
        for label, samples in interleave(testbed, cases, rounds=3).items()
    )
    return Section([markdown(["Acquire", "p50, ms", "p99, ms", "Failed"], rows)])


def pace(worker: Worker) -> Sample:
    """Acquires at a fixed rate for one second. A failure counts as infinite latency."""
    count = ACQUIRES_PER_SECOND
    times = sorted(latency / 1e6 for latency in worker.call("pace", ACQUIRES_PER_SECOND, count))
    failed = count - len(times)
    times += [math.inf] * failed
    return {"p50": times[count // 2], "p99": times[count * 99 // 100], "failed": failed}

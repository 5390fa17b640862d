"""The Python package beside redis-py's `Lock`."""

import sys

from ..measure import CLIENT_CPU, CYCLE_TIME, CYCLES, HAND_OFFS, LONGEST_WAIT, compare, warm_up
from ..page import Section
from ..programs import PACKAGE_WORKER, PYTHON_WORKER, REDIS_PY, Library
from ..tables import add_ratio, headline, table
from ..testbed import Testbed

PACKAGE = Library("Fencelock", [*PACKAGE_WORKER, "fencelock"])
DEFAULTS = Library("redis-py, default polling", [sys.executable, PYTHON_WORKER, "defaults"])


def python(testbed: Testbed) -> Section:
    libraries = [PACKAGE, REDIS_PY, DEFAULTS]
    groups = [testbed.start(library, testbed.redis(), processes=4) for library in libraries]
    warm_up(testbed, groups, ["job"])
    contended = compare(testbed, groups, ["job"], rounds=9, seconds=0.5)
    ratio = add_ratio(contended, HAND_OFFS, REDIS_PY.label)
    tables = [table("4 processes, one name", contended, CYCLES, HAND_OFFS, ratio, LONGEST_WAIT)]

    headlines = []
    for cores in ["all cores", "one core"]:
        groups = [testbed.start(library, testbed.redis()) for library in (PACKAGE, REDIS_PY)]
        warm_up(testbed, groups, ["job"])
        results = compare(testbed, groups, ["job"], rounds=15, seconds=0.2)
        ratio = add_ratio(results, CYCLE_TIME, REDIS_PY.label)
        tables.insert(-1, table(f"One thread, {cores}", results, CYCLE_TIME, ratio, CLIENT_CPU))
        headlines.append(headline(f"Python on Redis, {cores}", results, CYCLES, REDIS_PY.label))
        testbed.use_one_core()
    return Section(tables, headlines=headlines)

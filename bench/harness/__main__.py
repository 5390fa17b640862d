"""Runs the benchmark and updates bench/results."""

import argparse
import resource
import signal
import subprocess
import sys
import time
import traceback

from . import page, versions
from .programs import ROOT
from .scenarios import SCENARIOS
from .tables import row
from .testbed import Testbed


def time_out(*_: object) -> None:
    raise RuntimeError("the scenario did not finish within its time limit")


def run(name: str, *, quick: bool, write: bool) -> None:
    start = time.monotonic()
    print(f"\n## {name}\n", flush=True)
    signal.alarm(SCENARIOS[name].limit_seconds)
    try:
        with Testbed(quick) as testbed:
            section = SCENARIOS[name].measure(testbed)
    finally:
        signal.alarm(0)
    headlines = map(row, section.headlines)
    duration = f"({time.monotonic() - start:.0f} s)"
    print(*section.tables, *headlines, duration, sep="\n\n", flush=True)
    if write:
        page.publish(name, section)


def main() -> None:
    parser = argparse.ArgumentParser(prog="bench/run", description=__doc__)
    choices = ", ".join(SCENARIOS)
    parser.add_argument("names", nargs="*", metavar="SCENARIO", help=f"{choices} (default: all)")
    parser.add_argument("--quick", action="store_true", help="run one small round; write nothing")
    parser.add_argument("--no-write", action="store_true", help="measure in full; write nothing")
    arguments = parser.parse_args()
    write = not (arguments.quick or arguments.no_write)
    names = arguments.names or list(SCENARIOS)
    for name in names:
        if name not in SCENARIOS:
            parser.error(f"unknown scenario {name!r}; choose from {choices}")
    if sys.platform != "linux":
        sys.exit("bench/run needs Linux")

    try:
        print(f"{versions.describe_run()}, {versions.describe_fencelock()}", flush=True)
    except RuntimeError as error:
        sys.exit(f"bench/run: {error}")

    programs = sorted({program for name in names for program in SCENARIOS[name].programs})
    if subprocess.call([ROOT / "bench/build", *programs]):
        sys.exit("bench/run: the build failed; bench/README.md lists the required tools")

    # Each of over a thousand workers has two pipes.
    _, limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
    signal.signal(signal.SIGALRM, time_out)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("bench/run: terminated"))

    failed = []
    for name in names:
        try:
            run(name, quick=arguments.quick, write=write)
        except Exception:  # noqa: BLE001 - One failure must not cost the other results.
            traceback.print_exc()
            failed.append(name)
    if write and not arguments.names:
        page.replace("setup", versions.describe_setup())
    if failed:
        sys.exit(f"bench/run: failed, and not updated: {' '.join(failed)}")


main()

"""The benchmark worker for redis-py and the Python package: `worker.py KIND URL`.

See bench/README.md for the protocol.
"""

import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager
from functools import partial

from redis import Redis

NewLock = Callable[[str], AbstractContextManager[object]]


def connect(kind: str, url: str) -> NewLock:
    if kind == "fencelock":
        import fencelock  # Only the scenario that needs the package builds it.

        return fencelock.connect(url).lock
    lock = partial(Redis.from_url(url).lock, timeout=30)
    return lock if kind == "defaults" else partial(lock, sleep=0.001)


def cycle(lock: NewLock, end: int, name: str) -> list[int]:
    grants: list[int] = []
    while not grants or grants[-1] < end:
        with lock(name):
            grants.append(time.monotonic_ns())
    return grants


def main() -> None:
    lock = connect(sys.argv[1], sys.argv[2])
    print(flush=True)
    with ThreadPoolExecutor(max_workers=64) as threads:
        for line in sys.stdin:
            _, end, *names = line.split()
            for grants in list(threads.map(partial(cycle, lock, int(end)), names)):
                print(*grants, flush=True)


if __name__ == "__main__":
    main()

"""A process that uses its client, and then forks a worker that inherits it."""

import os
import warnings

import fencelock


def work(url: str) -> None:
    locks = fencelock.connect(url)
    with locks.lock("job"):
        print("working")

    warnings.filterwarnings("ignore", "This process .* is multi-threaded")
    if os.fork() == 0:
        with locks.lock("job"):
            print("working")
        os._exit(0)

    os.wait()

"""An application with a module-level client that is used on import, and so before any fork."""

import multiprocessing
import os
from collections.abc import Callable

import fencelock
from support import LIMIT, increment

locks = fencelock.connect(os.environ["TEST_STORE"], request_timeout=LIMIT)
NAME = os.environ["TEST_NAME"]


def count(client: fencelock.Client | None = None) -> int:
    with (client or locks).lock(NAME, wait=LIMIT):
        increment(os.environ["TEST_FOLDER"])
        assert locks.inspect(NAME).pid == os.getpid()
    return os.getpid()


def application(_environ: object, start_response: Callable[..., object]) -> list[bytes]:
    body = str(count()).encode()
    start_response("200 OK", [("Content-Length", str(len(body)))])
    return [body]


def use_pool(method: str) -> None:
    """Counts with the module's client and with a pickled one, while holding another lock."""
    with locks.lock(f"{NAME}:parent") as held:
        with multiprocessing.get_context(method).Pool(3) as pool:
            assert os.getpid() not in pool.map(count, [None, locks] * 20, chunksize=1)
        assert locks.inspect(f"{NAME}:parent").fencing_token == held.fencing_token


if multiprocessing.current_process().name == "MainProcess":
    count()

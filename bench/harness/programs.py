"""The servers, the programs that bench/build produces, and the lock implementations in them."""

import os
import shutil
import subprocess
import sys
from functools import cache
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]
BUILD = ROOT / "target/bench"
WORKER = f"{BUILD}/release/worker"
CLI = f"{BUILD}/release/fencelock"
PYTHON_WORKER = f"{ROOT}/bench/workers/worker.py"
PACKAGE_WORKER = ["env", f"PYTHONPATH={BUILD}/python", sys.executable, PYTHON_WORKER]
CLASS_PATH = f"{BUILD}/classes:{BUILD}/jars/*"
# The optimising compiler would still be running, in the background, during the measurements.
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-cp", CLASS_PATH]
NODE = ["env", f"NODE_PATH={BUILD}/node_modules", "node"]


class Library(NamedTuple):
    label: str
    command: list[str]
    warm_up_seconds: float = 0.2


@cache
def redis_program() -> str:
    """Finds the server that FENCELOCK_REDIS_SERVER names, or else the pinned Redis."""
    chosen = os.environ.get("FENCELOCK_REDIS_SERVER")
    if chosen:
        path = shutil.which(chosen)
        if not path:
            raise RuntimeError(f"FENCELOCK_REDIS_SERVER names {chosen!r}, which is not a program")
        return path

    pinned = subprocess.run(
        ROOT / "testing/servers", stdout=subprocess.PIPE, text=True, check=False
    )
    if pinned.returncode != 0:
        raise RuntimeError("no pinned Redis; install micromamba, or set FENCELOCK_REDIS_SERVER")
    return pinned.stdout.splitlines()[0]


@cache
def pgbouncer_program() -> str:
    """Finds a PgBouncer that can keep prepared statements."""
    return subprocess.check_output(ROOT / "testing/pgbouncer", text=True).strip()


def postgres_program(name: str) -> str:
    """Finds a server program. Debian keeps them off the PATH."""
    found = sorted(Path("/usr/lib/postgresql").glob(f"*/bin/{name}"))
    return str(found[-1]) if found else name


def rust(label: str, kind: str) -> Library:
    return Library(label, [WORKER, kind])


def package(label: str, kind: str) -> Library:
    return Library(label, [*PACKAGE_WORKER, kind])


def python_peer(label: str, kind: str) -> Library:
    return Library(label, [sys.executable, PYTHON_WORKER, kind])


def optimised_redisson(label: str, kind: str) -> Library:
    """Runs Redisson with the JVM's optimising compiler, which needs a longer warm-up."""
    return Library(label, ["java", "-cp", CLASS_PATH, "Worker", kind], warm_up_seconds=18)


FENCELOCK = rust("Fencelock", "mutex")
STRICT = rust("Fencelock, strict FIFO", "strict")
BARGING = rust("Fencelock, barging", "barging")
PLAIN = rust("Fencelock, plain", "plain")
READER = rust("Read lock", "reader")
PERMIT = rust("Semaphore", "permit")

RAW = rust("Raw client", "raw")
MINIMAL_FENCED = rust("Minimal fenced script", "minimal-fenced")
MINIMAL_QUEUE = rust("Minimal queue script", "minimal-queue")

REDISSON_PERMIT = Library("Redisson", [*JAVA, "Worker", "permit"], warm_up_seconds=3)
REPLICATED_REDISSON = Library("Redisson", [*JAVA, "Worker", "replicated"], warm_up_seconds=8)
REDIS_SEMAPHORE = Library(
    "redis-semaphore", [*NODE, f"{ROOT}/bench/workers/worker.js", "permit"], warm_up_seconds=1
)

RSLOCK = rust("rslock", "rslock")
REDIS_PY = python_peer("redis-py", "lock")
PEERS = [
    RSLOCK,
    Library("redislock", [f"{BUILD}/worker-go", "redislock"]),
    Library("rueidislock", [f"{BUILD}/worker-go", "rueidislock"]),
    Library("Redisson", [*JAVA, "Worker", "lock"], warm_up_seconds=8),
    REDIS_PY,
]

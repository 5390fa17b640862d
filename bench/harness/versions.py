"""Describes the hardware and the versions that were measured."""

import os
import platform
import re
import subprocess
import time
from importlib.metadata import version
from pathlib import Path

from .programs import CLI, ROOT, pgbouncer_program, postgres_program, redis_program


def describe_run() -> str:
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    cores = f"{len(os.sched_getaffinity(0))} {model[1] if model else platform.machine()} cores"
    return f"{time.strftime('%Y-%m-%d')}, {cores}, {describe_redis()}"


def describe_redis() -> str:
    banner = subprocess.check_output([redis_program(), "--version"], text=True)
    product = "Redis" if banner.startswith("Redis") else "Valkey"
    return f"{product} {first_version(banner)}"


def describe_fencelock() -> str:
    return f"Fencelock {pinned('Cargo.toml', '[workspace.package]')}"


def describe_setup() -> str:
    cargo, go = "bench/workers/rust/Cargo.lock", "bench/workers/go/go.mod"
    pom = "testing/interop/peers/redisson/drive/pom.xml"
    versions = {
        "Linux": first_version(platform.release()),
        "Fencelock": reported(CLI, "--version"),
        "redis-rs": pinned(cargo, 'name = "redis"'),
        "rslock": pinned(cargo, 'name = "rslock"'),
        "redislock": pinned(go, "bsm/redislock"),
        "rueidislock": pinned(go, "redis/rueidis"),
        "Redisson": pinned(pom, "<redisson.version>"),
        "redis-py": version("redis"),
        "Rust": reported("rustc", "--version"),
        "Go": reported("go", "version"),
        "Java": reported("java", "--version"),
        "Python": platform.python_version(),
    }
    return f"Last full run: {describe_run()}, {', '.join(map(' '.join, versions.items()))}."


def describe_node() -> str:
    package = "testing/interop/peers/node/package.json"
    library, client = (pinned(package, f'"{name}"') for name in ("redis-semaphore", "ioredis"))
    node = reported("node", "--version")
    return f"redis-semaphore {library} ran with ioredis {client} on Node.js {node}."


def describe_postgres() -> str:
    server = reported(postgres_program("postgres"), "--version")
    pooler = reported(pgbouncer_program(), "--version")
    return f"The server was PostgreSQL {server}, and the pooler was PgBouncer {pooler}."


def describe_psycopg() -> str:
    return f"The lease ran on psycopg {version('psycopg')}, with its C extension."


def describe_pglock() -> str:
    module = "bench/workers/go/go.mod"
    library = pinned(module, "cirello.io/pglock")
    driver = pinned(module, "jackc/pgx/v5")
    return f"pglock {library} ran with pgx {driver}."


def reported(*command: str) -> str:
    return first_version(subprocess.check_output(command, text=True))


def pinned(file: str, marker: str) -> str:
    return first_version((ROOT / file).read_text().partition(marker)[2])


def first_version(text: str) -> str:
    match = re.search(r"\d+(\.\d+)*", text)
    return match[0] if match else "(unknown version)"

"""Runs the examples in the documentation, and compares the stubs with the native module."""

import re
import runpy
import socket
import sqlite3
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

import fencelock
from servers import Redis, redis_server
from support import COMMAND_LINE, LIMIT, TESTS, eventually, run, started, waiting

ROOT = TESTS.parents[2]
PAGES = [
    "docs/guide/getting-started.md",
    "docs/guide/python.md",
    "docs/guide/testing.md",
    "README.md",
    "crates/python/README.md",
]
EXAMPLES = [
    example
    for page in PAGES
    for example in re.findall(r"^```python\n(.*?)^```", (ROOT / page).read_text(), re.M | re.S)
]


def save(example: str, server: Redis, folder: Path) -> str:
    path = folder / "example.py"
    path.write_text(example.replace("redis://localhost/", server.url))
    return str(path)


def example_with(text: str) -> str:
    [example] = [example for example in EXAMPLES if text in example]
    return example


@pytest.mark.parametrize("example", EXAMPLES, ids=range(len(EXAMPLES)))
def test_example_runs(example: str, server: Redis, tmp_path: Path) -> None:
    output = run([sys.executable, save(example, server, tmp_path)], cwd=tmp_path)
    assert "None" not in output


def test_fenced_write_rejects_a_stale_holder(
    server: Redis, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    path = save(example_with("accounts.db"), server, tmp_path)
    first, second = runpy.run_path(path), runpy.run_path(path)
    with closing(first["db"]), closing(second["db"]):
        with pytest.raises(RuntimeError, match="newer holder"):
            first["update"](42, first["held"].fencing_token, 0)
    with closing(sqlite3.connect("accounts.db")) as db:
        assert db.execute("SELECT balance FROM accounts").fetchall() == [(40,)]


# Stands for the work. The first attempt at a report fails in the way that its day names.
CELERY_WORK = """
import os

def print(_, day):
    if day in ("killed", "failed") and not os.path.exists(day):
        open(day, "w").close()
        if day == "killed":
            os.kill(os.getpid(), 9)
        raise redis.ConnectionError
    with open("sent", "a") as sent:
        sent.write(f"{day}\\n")
"""


def test_celery_task_runs_once_despite_copies_kills_and_failures(tmp_path: Path) -> None:
    worker = [sys.executable, "-m", "celery", "--app=example", "worker", "--concurrency=3"]
    worker += ["--loglevel=info", "--without-mingle", "--without-gossip"]
    days = ["killed", "failed", *"ababab"]
    send = f"import example\nfor day in {days}: example.send_report.delay(day)"
    example = example_with("Celery").replace("backoff_max=10", "backoff_max=1") + CELERY_WORK
    log = tmp_path / "log"
    with redis_server() as server, log.open("w") as output:
        save(example, server, tmp_path)
        with started(worker, cwd=tmp_path, stdout=output, stderr=subprocess.STDOUT):
            run([sys.executable, "-c", send], cwd=tmp_path)
            eventually(lambda: log.read_text().count("succeeded") >= len(days))
    assert sorted((tmp_path / "sent").read_text().split()) == ["a", "b", "failed", "killed"]


@contextmanager
def serving(folder: Path) -> Iterator[Callable[[str], int]]:
    """Runs the saved example under uvicorn. Yields a function that posts and returns the status."""
    with socket.create_server(("127.0.0.1", 0), backlog=256) as listener:
        command = [sys.executable, "-m", "uvicorn", f"--fd={listener.fileno()}", "--no-access-log"]
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

        def post(path: str) -> int:
            address = f"http://127.0.0.1:{listener.getsockname()[1]}{path}"
            try:
                response = opener.open(address, b"", timeout=LIMIT)
            except urllib.error.HTTPError as error:
                response = error
            with response:
                return response.status

        with started([*command, "example:app"], cwd=folder, pass_fds=[listener.fileno()]):
            yield post


FASTAPI_ROUTES = """
import asyncio, time

@app.post("/accounts/{account}/hang")
async def hang(held: Annotated[fencelock.Guard, Depends(hold_account, scope="function")]):
    await asyncio.sleep(600)

@app.exception_handler(fencelock.Lost)
async def lost(request, error):
    return JSONResponse({}, status_code=503)

permits = locks.semaphore("render", 4)

def hold_permit():
    with permits as held:
        yield held

@app.post("/render")
def render(held: Annotated[fencelock.Guard, Depends(hold_permit)]):
    time.sleep(0.01)
    held.check()
"""


def test_fastapi_handler(tmp_path: Path) -> None:
    example = example_with("FastAPI").replace("wait=5", f"wait={LIMIT} if account != 2 else 0")
    with redis_server() as server, fencelock.connect(server.url, request_timeout=LIMIT) as locks:
        save(example + FASTAPI_ROUTES, server, tmp_path)
        with serving(tmp_path) as post:
            with ThreadPoolExecutor(80) as pool:
                assert set(pool.map(post, ["/accounts/1/charge"] * 80)) == {200}
            with locks.lock("account:2"):
                assert post("/accounts/2/charge") == 409
            with ThreadPoolExecutor(16) as pool:
                assert set(pool.map(post, ["/render"] * 80)) == {200}
                hung = pool.submit(post, "/accounts/3/hang")
                eventually(lambda: locks.inspect("account:3"))
                server.client.flushall()
                assert hung.result() == 503


def test_leader_gives_way_when_revoked(tmp_path: Path) -> None:
    with redis_server() as server, fencelock.connect(server.url, request_timeout=LIMIT) as locks:
        example = example_with("def lead").replace("wait=5", f"wait={LIMIT}")
        command = [sys.executable, save(f"{example}\nlead(threading.Event())", server, tmp_path)]
        with started(command) as first:
            term = int(first.stdout.readline().split()[-1])
            with started(command) as second:
                eventually(lambda: waiting(locks, "scheduler"))
                run([COMMAND_LINE, "revoke", "--store", server.url, "scheduler"])
                assert int(second.stdout.readline().split()[-1]) > term
                assert locks.inspect("scheduler").pid == second.pid


def test_unit_test_needs_no_server(tmp_path: Path) -> None:
    with redis_server() as server:
        path = save(example_with("TestStore"), server, tmp_path)
    runpy.run_path(path)["test_export"]()


def test_stubs_match_the_native_module(tmp_path: Path) -> None:
    (tmp_path / "mypy.ini").write_text("[mypy]\nignore_missing_imports = True\n")
    stubtest = [sys.executable, "-m", "mypy.stubtest", "--mypy-config-file=mypy.ini"]
    assert "Success" in run([*stubtest, "fencelock._native"], cwd=tmp_path)

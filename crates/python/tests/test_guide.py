"""Runs the examples in the documentation, and compares the stubs with the native module."""

import re
import runpy
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from servers import Redis, redis_server
from support import TESTS, eventually, run, started

ROOT = TESTS.parents[2]
PAGES = [
    "docs/guide/getting-started.md",
    "docs/guide/python.md",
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
    path = save(example_with("accounts"), server, tmp_path)
    first, second = runpy.run_path(path), runpy.run_path(path)
    with closing(first["db"]), closing(second["db"]):
        with pytest.raises(RuntimeError, match="newer holder"):
            first["update"](42, first["held"].fencing_token, 0)
    with closing(sqlite3.connect("accounts.db")) as db:
        assert db.execute("SELECT balance FROM accounts").fetchall() == [(40,)]


def test_celery_task_runs_once(tmp_path: Path) -> None:
    worker = [sys.executable, "-m", "celery", "--app=example", "worker", "--concurrency=3"]
    worker += ["--loglevel=info", "--without-mingle", "--without-gossip"]
    send = "import example\nfor day in 'abababab': example.send_report.delay(day)"
    log = tmp_path / "log"
    with redis_server() as server, log.open("w") as output:
        save(example_with("Celery"), server, tmp_path)
        with started(worker, cwd=tmp_path, stdout=output, stderr=subprocess.STDOUT):
            run([sys.executable, "-c", send], cwd=tmp_path)
            eventually(lambda: len(re.findall("succeeded|raised", log.read_text())) >= 8)
    results = re.findall(r"succeeded in \S+ '(\w+)'", log.read_text())
    assert sorted(results) == ["sent"] * 2 + ["skipped"] * 6


def test_stubs_match_the_native_module(tmp_path: Path) -> None:
    (tmp_path / "mypy.ini").write_text("[mypy]\nignore_missing_imports = True\n")
    stubtest = [sys.executable, "-m", "mypy.stubtest", "--mypy-config-file=mypy.ini"]
    assert "Success" in run([*stubtest, "fencelock._native"], cwd=tmp_path)

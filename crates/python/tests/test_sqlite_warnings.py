"""The warnings about a lock file with other tables, and about another library's URL."""

import subprocess
import sys
from pathlib import Path

import pytest

import fencelock
from support import program, run


def create_orders(file: Path) -> None:
    """Uses another process, because two copies of SQLite in this one could damage the file."""
    script = "import sqlite3, sys; sqlite3.connect(sys.argv[1]).execute('CREATE TABLE orders (a)')"
    run([sys.executable, "-c", script, str(file)])


def lock_once(url: str) -> None:
    with fencelock.connect(url) as locks, locks.lock("job"):
        pass


def test_foreign_table_is_reported_once(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    file = tmp_path / "app.db"
    lock_once(f"sqlite:{file}")
    create_orders(file)

    lock_once(f"sqlite:{file}")
    lock_once(f"sqlite:{file}")

    [warning] = [message for message in caplog.messages if str(file) in message]
    assert '"orders"' in warning


def test_forked_worker_is_warned_before_its_work(tmp_path: Path) -> None:
    file = tmp_path / "app.db"
    lock_once(f"sqlite:{file}")
    create_orders(file)

    output = run(program("forked_worker", "work", f"sqlite:{file}"), stderr=subprocess.STDOUT)

    before_parent, before_child, rest = output.split("working\n")
    assert '"orders"' in before_parent
    assert '"orders"' in before_child
    assert rest == ""


def test_url_of_sqlalchemy_is_reported_once_and_keeps_its_file(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    file = tmp_path / "locks.db"

    lock_once(f"sqlite:///.{file}")
    lock_once(f"sqlite:///.{file}")

    [warning] = [message for message in caplog.messages if str(file) in message]
    assert f'"sqlite:{file}"' in warning
    assert file.exists()


def test_absolute_urls_are_not_reported(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    for prefix in ["sqlite:", "sqlite://", "sqlite:///"]:
        lock_once(f"{prefix}{tmp_path}/locks.db")

    assert str(tmp_path) not in caplog.text

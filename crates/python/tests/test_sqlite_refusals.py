"""A lock file with other tables, and SQLite URLs in another library's spelling."""

import pickle
import sqlite3
import sys
from contextlib import closing
from pathlib import Path

import pytest

import fencelock
from support import eventually, run


def execute_elsewhere(file: Path, statement: str) -> str:
    """Runs a statement in another process, which removes the log if it finds no other user."""
    script = """
import sqlite3, sys
database = sqlite3.connect(sys.argv[1], isolation_level=None, timeout=0)
try:
    print(*database.execute(sys.argv[2]).fetchone() or ())
except sqlite3.OperationalError as error:
    print(error)
database.close()
"""
    return run([sys.executable, "-c", script, str(file), statement]).strip()


def lock_once(url: str) -> None:
    with fencelock.connect(url) as locks, locks.lock("job"):
        pass


def open_database(file: Path) -> closing[sqlite3.Connection]:
    return closing(sqlite3.connect(file, isolation_level=None))


def assert_commits_are_stored(database: sqlite3.Connection, file: Path) -> None:
    """Fails if the connection has lost its log, or the file locks that protect that."""
    for count in ("1", "2"):
        database.execute("INSERT INTO orders VALUES (1)")
        assert execute_elsewhere(file, "SELECT count(*) FROM orders") == count


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "app.db"


def test_file_with_another_table_is_refused(file: Path) -> None:
    lock_once(f"sqlite:{file}")
    execute_elsewhere(file, "CREATE TABLE orders (a)")

    with pytest.raises(fencelock.Misconfigured, match=r'"orders".*a file of their own'):
        lock_once(f"sqlite:{file}")


def test_holder_loses_its_lock_when_a_table_appears(
    file: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with fencelock.connect(f"sqlite:{file}") as locks:
        held = locks.lock("job", ttl=2).acquire()

        eventually(lambda: execute_elsewhere(file, "CREATE TABLE orders (a)") == "")

        eventually(lambda: not held.is_valid)
        eventually(lambda: "a lock was lost" in caplog.text)
        assert 'the table "orders"' in caplog.text


def test_closing_the_client_keeps_the_commits_of_its_process(file: Path) -> None:
    locks = fencelock.connect(f"sqlite:{file}")
    locks.lock("job").acquire().release()

    with open_database(file) as database:
        database.execute("CREATE TABLE orders (a)")
        locks.close()

        assert_commits_are_stored(database, file)


@pytest.mark.parametrize("is_lock_file", [True, False])
def test_refusal_keeps_the_commits_of_its_process(file: Path, is_lock_file: bool) -> None:
    if is_lock_file:
        lock_once(f"sqlite:{file}")

    with open_database(file) as database:
        database.execute("PRAGMA journal_mode = WAL")
        database.execute("CREATE TABLE orders (a)")

        for _ in range(2):
            with pytest.raises(fencelock.Misconfigured):
                lock_once(f"sqlite:{file}")

        assert_commits_are_stored(database, file)


@pytest.mark.needs_linux
@pytest.mark.parametrize("journal", ["lock file", "WAL", "DELETE"])
def test_refusal_leaves_an_open_transaction_alone(file: Path, journal: str) -> None:
    if journal == "lock file":
        lock_once(f"sqlite:{file}")
    else:
        execute_elsewhere(file, f"PRAGMA journal_mode = {journal}")

    with open_database(file) as database:
        database.execute("CREATE TABLE orders (a)")
        database.execute("BEGIN IMMEDIATE")

        with pytest.raises(fencelock.Error):
            fencelock.connect(f"sqlite:{file}", connect_timeout=0.2).lock("job").try_acquire()

        assert execute_elsewhere(file, "INSERT INTO orders VALUES (1)") == "database is locked"


@pytest.mark.parametrize(
    ("url", "spelling"),
    [
        ("sqlite:///locks.db", "sqlite:/locks.db"),
        ("sqlite:///./locks.db", "sqlite:./locks.db"),
        ("sqlite:locks.db?timeout=5", "sqlite:locks.db"),
        ("sqlite:~/locks.db", "absolute path"),
    ],
)
def test_url_of_another_library_is_refused(url: str, spelling: str) -> None:
    with pytest.raises(ValueError, match=spelling):
        fencelock.connect(url)


@pytest.mark.parametrize("folder", ["~", "page?id=7", "why?"])
@pytest.mark.parametrize("path", ["locks.db", "year=2026/locks.db", "./~/locks.db"])
def test_relative_path_works_in_any_folder_and_in_a_pickle(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, folder: str, path: str
) -> None:
    (tmp_path / folder).mkdir()
    monkeypatch.chdir(tmp_path / folder)

    with fencelock.connect(f"sqlite:{path}") as locks, locks.lock("job"):
        monkeypatch.chdir(tmp_path)

        with pickle.loads(pickle.dumps(locks)) as unpickled:
            assert unpickled.inspect("job")

"""Imports. `testing/python lint` checks the types, in `typed`."""

import sys

from support import run

from .database import Database
from .marks import on


def test_importing_the_package_loads_no_orm() -> None:
    loaded = run([sys.executable, "-c", "import fencelock, sys; print(*sys.modules)"]).split()

    assert not {"django", "sqlalchemy"} & set(loaded)


@on("sqlite")
def test_second_import_shares_a_guard_and_its_rows(db: Database) -> None:
    run([sys.executable, "-c", f"from orm import workers; workers.import_twice({db.url!r})"])

    assert db.balance() == 96

"""Blocks behind PgBouncer, under gevent, in Celery and across a fork."""

import os
import sys
from contextlib import closing

import pytest

from fencelock import Guard, Lost
from servers import Redis, pgbouncer
from support import eventually, run, started

from .database import Database
from .holders import race, twins
from .marks import POSTGRES, on, using
from .orms import ORMS, Orm


@pytest.mark.needs_extended
@on(POSTGRES)
@pytest.mark.needs_pgbouncer
@pytest.mark.parametrize("kind", ORMS)
def test_pgbouncer_in_transaction_mode(db: Database, kind: str) -> None:
    direct = db.engine.url.query["host"]
    with pgbouncer(direct) as pooled:
        # PgBouncer supports prepared statements only from 1.21.
        with closing(ORMS[kind](db.url.replace(direct, pooled), prepare_threshold=None)) as orm:
            for _ in range(5):
                with twins() as guards:
                    assert race(orm, guards, orm.models.Account) == 1

    assert db.balance() == 95


@pytest.mark.needs_extended
@on(POSTGRES)
@pytest.mark.parametrize(("is_fenced", "lost"), [(True, 0), (False, 5)])
def test_greenlets_lose_updates_only_if_unfenced(db: Database, is_fenced: bool, lost: int) -> None:
    code = "from gevent import monkey; monkey.patch_all(); from orm import workers"
    call = f"workers.greenlets({db.url!r}, {is_fenced})"
    accepted = int(run([sys.executable, "-c", f"{code}; {call}"]))

    assert accepted > 0
    assert db.balance() == 100 - accepted + lost


@pytest.mark.needs_extended
@on(POSTGRES)
def test_celery_tasks_can_record_their_own_failure(db: Database, server: Redis, name: str) -> None:
    code = f"from orm import workers; workers.celery({db.url!r}, {server.url!r}, {name!r})"
    with started([sys.executable, "-c", code]):
        eventually(lambda: server.client.get(f"{name}:done") == b"10")

    assert db.balance() == 90


@on("sqlite")
@using("django", "sqlalchemy")
def test_forked_child_cannot_use_the_guard(orm: Orm, db: Database, held: Guard) -> None:
    orm.withdraw(held)

    child = os.fork()
    if child == 0:
        try:
            orm.withdraw(held)
        except Lost as lost:
            os._exit(0 if lost.reason == "forked" else 1)
        finally:
            os._exit(1)
    assert os.waitpid(child, 0)[1] == 0

    orm.withdraw(held)
    assert db.balance() == 98

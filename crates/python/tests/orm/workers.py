"""Programs that need a process of their own."""

import importlib
import sys
import threading
from contextlib import closing, suppress

import gevent
import redis

import fencelock
from support import LIMIT, LONG_TTL

from .holders import holder
from .orms import ORMS

KINDS = ["django", "sqlalchemy"]


def greenlets(url: str, is_fenced: bool) -> None:
    """Has holders of both ORMs read before any writes, and prints how many withdrew."""
    kinds = KINDS * 3
    all_have_read = threading.Barrier(len(kinds), timeout=LIMIT)

    def withdraw(kind: str) -> bool:
        with closing(ORMS[kind](url)) as orm, holder() as held, suppress(fencelock.Lost):
            try:
                with orm.fenced(held, orm.models.Account, 1) as account:
                    seen = account.balance
            finally:
                all_have_read.wait()

            with orm.fenced(held, orm.models.Account, 1) as account:
                account.balance = seen
                orm.debit(account)
            return True
        return False

    def withdraw_unfenced(kind: str) -> bool:
        with closing(ORMS[kind](url)) as orm:
            account = orm.read()
            all_have_read.wait()
            orm.debit(account)
            orm.commit()
        return True

    work = withdraw if is_fenced else withdraw_unfenced
    workers = [gevent.spawn(work, kind) for kind in kinds]
    print(sum(worker.get() for worker in workers))


def celery(url: str, redis_url: str, name: str) -> None:
    """Queues ten tasks, and runs a prefork worker. Each task's first block fails."""
    from celery import Celery

    app = Celery(broker=redis_url)
    app.conf.task_default_queue = f"{name}:queue"
    locks = fencelock.connect(redis_url, request_timeout=LIMIT, connect_timeout=LIMIT)

    @app.task
    def withdraw(kind: str) -> None:
        with closing(ORMS[kind](url)) as orm, locks.lock(name, ttl=LONG_TTL) as held:
            with suppress(KeyError), orm.fenced(held, orm.models.Account, 1) as account:
                orm.debit(account, 50)
                raise KeyError
            orm.withdraw(held)
        redis.from_url(redis_url).incr(f"{name}:done")

    for kind in KINDS * 5:
        withdraw.delay(kind)
    app.worker_main(["worker", "--concurrency=2", "--without-mingle", "--without-gossip"])


def import_twice(url: str) -> None:
    for name in list(sys.modules):
        if name.startswith("fencelock"):
            del sys.modules[name]

    for kind in KINDS:
        second = importlib.import_module(f"fencelock.{kind}")
        with closing(ORMS[kind](url)) as orm, holder() as held:
            with orm.fenced(held, orm.models.Account, 1) as account:
                orm.debit(account)

            session = [orm.session] if kind == "sqlalchemy" else []
            with second.fenced(held, *session, orm.models.Account, 1) as account:
                orm.debit(account)

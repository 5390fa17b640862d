"""Times a fenced block beside a hand-written transaction. Run it with `testing/python bench`.

It uses the models and servers of the Python package's tests. The lock is acquired outside the
timed part, so a debug build will do.
"""

import random
import statistics
import tempfile
import time
from collections.abc import Callable
from contextlib import closing

import sqlalchemy as sa
from django.db import transaction
from fencelock import Guard
from orm.database import Database
from orm.holders import holder
from orm.orms import Django, Orm, SqlAlchemy
from servers import postgres_server

ROUNDS = 200

Work = Callable[[Orm, Guard], None]


def django_by_hand(orm: Django, held: Guard) -> None:
    accounts = orm.models.Account.objects
    with transaction.atomic(durable=True):
        assert accounts.filter(pk=1, fence__lt=held.fencing_token).update(fence=held.fencing_token)
        orm.debit(accounts.select_for_update(no_key=True).get(pk=1))
        held.check()


def sqlalchemy_by_hand(orm: SqlAlchemy, held: Guard) -> None:
    model = orm.models.Account
    with orm.session.begin():
        claim = sa.update(model).where(model.id == 1, model.fence < held.fencing_token)
        assert orm.session.execute(claim.values(fence=held.fencing_token)).rowcount

        locking = {"key_share": True}
        orm.debit(orm.session.get(model, 1, with_for_update=locking, populate_existing=True))
        orm.session.flush()
        held.check()


def seconds(work: Work, orm: Orm, held: Guard) -> float:
    start = time.perf_counter()
    work(orm, held)
    return time.perf_counter() - start


def summarise(ratios: list[float]) -> str:
    median = statistics.median(ratios)
    deviation = statistics.median(abs(ratio - median) for ratio in ratios)
    return f"{median:.1f} ±{deviation / median:.0%}"


def compare(orm: Orm, by_hand: Work) -> str:
    first_ratios = []
    later_ratios = []
    for _ in range(ROUNDS):
        for is_fenced in random.sample([True, False], 2):
            with holder() as held:
                if is_fenced:
                    first = seconds(Orm.withdraw, orm, held)
                    later = seconds(Orm.withdraw, orm, held)
                else:
                    baseline = seconds(by_hand, orm, held)

        first_ratios.append(first / baseline)
        later_ratios.append(later / baseline)

    return f"{summarise(first_ratios)} | {summarise(later_ratios)}"


def measure(name: str, url: str) -> None:
    database = Database(url)
    database.create_tables()
    database.reset()
    database.engine.dispose()

    with closing(Django(url)) as orm:
        print(f"| Django on {name} | {compare(orm, django_by_hand)} |")
    with closing(SqlAlchemy(url)) as orm:
        print(f"| SQLAlchemy on {name} | {compare(orm, sqlalchemy_by_hand)} |")


if __name__ == "__main__":
    print("| Workload | A guard's first block | Later blocks |\n|---|--:|--:|")
    with postgres_server() as url:
        measure("PostgreSQL", url.replace("postgres:", "postgresql+psycopg:"))
    with tempfile.TemporaryDirectory() as folder:
        measure("SQLite", f"sqlite:///{folder}/orm.db")

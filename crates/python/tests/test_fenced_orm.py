"""Runs the guide's fenced Django and SQLAlchemy code beside a second holder or a replica."""

import asyncio
import re
import sqlite3
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any
from uuid import uuid4

import django
import django.conf
import django.db
import psycopg
import pytest
import sqlalchemy
from django.test import override_settings
from sqlalchemy.orm import Session

import fencelock
from examples import (
    DJANGO_MODELS,
    SQLALCHEMY_MODELS,
    example_with,
    replace_once,
    without_fencing,
)
from servers import Redis, postgres_server, redis_server, split_brain
from support import LIMIT, LONG_TTL, eventually

Database = sqlite3.Connection | psycopg.Connection
Scope = dict[str, Any]

on_postgres = pytest.mark.parametrize(
    "db", [pytest.param("postgres", marks=pytest.mark.needs_postgres)], indirect=True
)
SQLALCHEMY = pytest.param("sqlalchemy", marks=pytest.mark.needs_extended)  # Its view uses FastAPI.
with_sqlalchemy = pytest.mark.parametrize("shop", [SQLALCHEMY], indirect=True)


class ReplicaRouter:
    """Sends Django's reads to the replica."""

    def db_for_read(self, model: type, **hints: object) -> str:
        return "replica"

    def db_for_write(self, model: type, **hints: object) -> str:
        return "default"


class RoutingSession(Session):
    """Sends every `SELECT` to the replica."""

    def get_bind(self, mapper: object = None, clause: object = None) -> sqlalchemy.Engine:
        return self.info["replica"] if isinstance(clause, sqlalchemy.Select) else self.bind


class LockAwareSession(RoutingSession):
    """Sends a `SELECT` to the replica unless it locks rows."""

    def get_bind(self, mapper: object = None, clause: object = None) -> sqlalchemy.Engine:
        return self.bind if "FOR UPDATE" in str(clause) else super().get_bind(mapper, clause)


class Shop:
    """One framework's recipes, and an account. A statement fails if it has to wait for a lock."""

    def __init__(self, framework: str, models: Scope, db: Database, path: Path) -> None:
        self.framework = framework
        self.models = models
        self.db = db
        self.path = path
        self.replica: psycopg.Connection | None = None
        self.routing_session: type[Session] = LockAwareSession

        if framework == "django":
            job, view = example_with("def bill(pk)"), example_with("LockErrors")
        else:
            job, view = example_with("def bill(pk: int)"), example_with("FastAPI()")
        # The view's example has all the imports and globals that the job needs.
        self.source = view + job[job.index("def bill") :]

    def read(self, column: str) -> int:
        [(value,)] = self.db.execute(f"SELECT {column} FROM shop_account")
        return value

    def edit(self, pattern: str, replacement: str) -> None:
        self.source, count = re.subn(pattern, replacement, self.source)
        assert count > 0

    def bill(self, store: Redis, meanwhile: Callable[[], object] = lambda: None) -> bool:
        """Runs the job with a fee of 30, and returns `False` if it is refused."""

        def fetch_fee(_: int) -> int:
            meanwhile()
            return 30

        return self._run(store, lambda scope: scope["bill"](1), fetch_fee=fetch_fee)

    def charge(self, store: Redis, **names: object) -> None:
        """Calls the view, without the web server that `test_transactions` has."""
        if self.framework == "django":
            assert self._run(store, lambda scope: scope["charge"](None, 1, uuid4()), **names)
        else:
            assert self._run(store, lambda scope: asyncio.run(scope["charge"](1, uuid4())), **names)

    def _run(self, store: Redis, call: Callable[[Scope], object], **names: object) -> bool:
        source = re.sub(r"from \S+ import Account, Charge\n", "", self.source)
        source = replace_once(source, "redis://localhost/", store.url)
        # With this TTL, no renewal tells a holder that the store has forgotten its lock.
        source = source.replace("ttl=10, wait=5, max_hold=30", f"wait={LIMIT}, ttl={LONG_TTL}")
        scope: Scope = {**self.models, **names}
        exec(source, scope)

        def run() -> bool:
            with self._connected(scope), scope["locks"]:
                try:
                    call(scope)
                except fencelock.Lost as error:
                    # Any other loss is found at the release, after the commit.
                    return error.reason != "fenced"
            return True

        # Each holder needs a thread, for its own Django connection and to avoid `AlreadyHeld`.
        with ThreadPoolExecutor(1) as pool:
            return pool.submit(run).result()

    @contextmanager
    def _connected(self, scope: Scope) -> Iterator[None]:
        with ExitStack() as stack:
            scope["engine"] = stack.enter_context(self._connection("default", self.db))
            if self.replica:
                replica = stack.enter_context(self._connection("replica", self.replica))
                if self.framework == "django":
                    stack.enter_context(override_settings(DATABASE_ROUTERS=[ReplicaRouter()]))
                else:
                    scope["Session"] = partial(self.routing_session, info={"replica": replica})
            yield

    @contextmanager
    def _connection(self, alias: str, db: Database) -> Iterator[sqlalchemy.Engine | None]:
        """Registers a Django connection as `alias`, or yields an engine for SQLAlchemy."""
        if isinstance(db, sqlite3.Connection):
            url = f"sqlite:///{self.path}"
            settings = {"ENGINE": "django.db.backends.sqlite3", "NAME": self.path}
            options = {"timeout": 0}
        else:
            url = "postgresql+psycopg:///postgres"
            settings = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres"}
            options = {"host": db.info.host, "port": db.info.port, "user": db.info.user}
            options["options"] = "-c lock_timeout=1"

        with ExitStack() as stack:
            if self.framework == "django":
                databases = {"default": {}, alias: {**settings, "OPTIONS": options}}
                handler = django.db.ConnectionHandler(databases)
                django.db.connections[alias] = stack.enter_context(closing(handler[alias]))
                yield None
            else:
                engine = sqlalchemy.create_engine(url, connect_args=options)
                stack.callback(engine.dispose)
                yield engine


@pytest.fixture(scope="session")
def models() -> dict[str, Scope]:
    if not django.conf.settings.configured:
        django.conf.settings.configure(LOGGING_CONFIG=None, TIME_ZONE=None)
    django.setup()

    def define(source: str) -> Scope:
        scope: Scope = {"__name__": __name__}
        exec(source, scope)
        return {"Account": scope["Account"], "Charge": scope["Charge"]}

    return {"django": define(DJANGO_MODELS), "sqlalchemy": define(SQLALCHEMY_MODELS)}


@pytest.fixture(params=["sqlite", pytest.param("postgres", marks=pytest.mark.needs_postgres)])
def db(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Database]:
    if request.param == "sqlite":
        db = sqlite3.connect(tmp_path / "shop.db", isolation_level=None, check_same_thread=False)
    else:
        db = psycopg.connect(request.getfixturevalue("postgres_url"), autocommit=True)

    with closing(db):
        db.execute("CREATE TABLE shop_account (id int PRIMARY KEY, balance int, fence bigint)")
        db.execute("INSERT INTO shop_account VALUES (1, 100, 0)")
        db.execute("CREATE TABLE shop_charge (id uuid, account_id int)")
        yield db
        db.execute("DROP TABLE shop_charge")
        db.execute("DROP TABLE shop_account")


@pytest.fixture(params=["django", SQLALCHEMY])
def shop(
    request: pytest.FixtureRequest, models: dict[str, Scope], db: Database, tmp_path: Path
) -> Shop:
    return Shop(request.param, models[request.param], db, tmp_path / "shop.db")


@pytest.fixture
def store() -> Iterator[Redis]:
    with redis_server() as server:
        yield server


@pytest.fixture(scope="module")
def replica_url(postgres_url: str) -> Iterator[str]:
    with postgres_server(replica_of=postgres_url) as url:
        yield url


@pytest.fixture
def routed_shop(shop: Shop, replica_url: str) -> Iterator[Shop]:
    """A shop whose reads go to a replica, which stays at a balance of 100 until the test ends."""
    with psycopg.connect(replica_url, autocommit=True) as replica:

        def wait_until(condition: str) -> None:
            eventually(lambda: replica.execute(f"SELECT {condition}").fetchone() == (True,))

        [(written,)] = shop.db.execute("SELECT pg_current_wal_flush_lsn()")
        wait_until(f"pg_last_wal_replay_lsn() >= '{written}'")
        replica.execute("SELECT pg_wal_replay_pause()")
        wait_until("pg_get_wal_replay_pause_state() = 'paused'")

        shop.replica = replica
        yield shop
        replica.execute("SELECT pg_wal_replay_resume()")


def test_view_stores_its_token_even_if_it_only_reads(shop: Shop, store: Redis) -> None:
    shop.edit(r"\w+\.balance -= 1|account\.save\(.*\)", "pass")
    shop.charge(store)

    assert shop.read("fence") > 0


def test_view_keeps_a_newer_holder_out_until_it_commits(shop: Shop, store: Redis) -> None:
    def lose_lock_to_newer() -> None:
        store.client.flushall()
        errors = (django.db.OperationalError, sqlalchemy.exc.OperationalError)
        with pytest.raises(errors, match=r"database is locked|lock timeout"):
            shop.charge(store, after_read=lambda: None)

    shop.edit(r"(?=\b\w+\.balance -= 1)", "after_read(); ")
    shop.charge(store, after_read=lose_lock_to_newer)

    assert shop.read("balance") == 99


@pytest.mark.parametrize("is_fenced", [True, False], ids=["recipe", "control"])
def test_paused_job_loses_an_update_unless_fenced(
    shop: Shop, store: Redis, is_fenced: bool
) -> None:
    def lose_lock_to_newer() -> None:
        store.client.flushall()
        assert shop.bill(store)

    if not is_fenced:
        shop.source = without_fencing(shop.source)
    is_refused = not shop.bill(store, lose_lock_to_newer)

    assert is_refused == is_fenced
    assert shop.read("balance") == 70  # The control has accepted two fees of 30.


@pytest.mark.parametrize("is_fenced", [True, False], ids=["recipe", "control"])
def test_jobs_with_equal_tokens_lose_an_update_unless_fenced(
    shop: Shop, store: Redis, is_fenced: bool
) -> None:
    if not is_fenced:
        shop.source = without_fencing(shop.source)

    def run_second() -> None:
        is_refused = not shop.bill(promoted)
        assert is_refused == is_fenced

    shop.charge(store)  # The first run is slow, and the tokens are equal for only ten seconds.
    with redis_server() as promoted:
        split_brain(store, promoted, "account:1")
        assert shop.bill(store, run_second)

    assert shop.read("balance") == 69  # The control has accepted two fees of 30.


def test_job_is_refused_after_a_stale_instance_has_put_an_old_token_back(
    shop: Shop, store: Redis
) -> None:
    def save_stale_instance() -> None:
        shop.db.execute("UPDATE shop_account SET balance = 200, fence = 0")

    assert not shop.bill(store, save_stale_instance)
    assert shop.read("balance") == 200


@on_postgres
@pytest.mark.parametrize("is_fenced", [True, False], ids=["recipe", "control"])
def test_view_beside_a_lagging_replica_loses_an_update_unless_fenced(
    routed_shop: Shop, store: Redis, is_fenced: bool
) -> None:
    if not is_fenced:
        routed_shop.source = without_fencing(routed_shop.source)

    routed_shop.charge(store)
    routed_shop.charge(store)

    assert routed_shop.read("balance") == (98 if is_fenced else 99)


@on_postgres
def test_job_beside_a_lagging_replica_loses_no_update(routed_shop: Shop, store: Redis) -> None:
    # The result equals the replica's balance, so SQLAlchemy would skip the write if the later
    # transaction read that.
    routed_shop.db.execute("UPDATE shop_account SET balance = 130")

    assert routed_shop.bill(store)
    assert routed_shop.read("balance") == 100


@on_postgres
@with_sqlalchemy
@pytest.mark.parametrize("work", [Shop.charge, Shop.bill])
def test_session_that_sends_locking_reads_to_a_replica_fails_without_writing(
    routed_shop: Shop, store: Redis, work: Callable[[Shop, Redis], object]
) -> None:
    routed_shop.routing_session = RoutingSession

    with pytest.raises(RuntimeError, match="primary"):
        work(routed_shop, store)

    assert routed_shop.read("balance") == 100


@with_sqlalchemy
def test_job_reloads_a_row_that_its_session_already_has(shop: Shop, store: Redis) -> None:
    # The session does not notice a change that is made in plain SQL.
    steps = [
        "db.expire_on_commit = False",
        "cached = db.get_one(Account, pk)",
        "db.connection().exec_driver_sql('UPDATE shop_account SET balance = 200')",
        "db.commit()",
    ]
    shop.edit(r"as db:\n( +)", rf"\g<0>{'; '.join(steps)}\n\1")

    assert shop.bill(store)
    assert shop.read("balance") == 170

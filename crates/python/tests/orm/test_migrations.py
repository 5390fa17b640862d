"""Migrations of a table that is in use, including each declaration of `fence` that we advise."""

import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
import sqlalchemy as sa
from alembic.autogenerate import produce_migrations
from alembic.migration import MigrationContext
from alembic.operations import Operations
from django.db import migrations, models
from django.db.migrations.state import ProjectState
from sqlalchemy.orm import Mapped, declarative_base, mapped_column

import fencelock.django
import fencelock.sqlalchemy
from examples import ROOT
from fencelock import Guard
from support import eventually

from .database import Database
from .holders import holder
from .marks import POSTGRES, on, using
from .orms import Django, Orm

DECLARATIONS = {
    "django": r"fence = models\.\w+\(.*?\)",
    "sqlalchemy": r"fence(?:: Mapped\[int\] = mapped_column| = Column)\(.*?\)",
}


@pytest.fixture(autouse=True)
def live_table(db: Database) -> Iterator[None]:
    db.run("CREATE TABLE ledger (id integer NOT NULL PRIMARY KEY)")
    db.run("INSERT INTO ledger VALUES (1)")
    yield
    db.run("DROP TABLE ledger")


def advice(orm: Orm, held: Guard, source: str) -> str:
    if source == "docstring":
        return fencelock.django.fenced.__doc__ + fencelock.sqlalchemy.fenced.__doc__

    if source in ("Entry", "Narrow"):
        with pytest.raises(TypeError) as error:
            orm.fenced(held, getattr(orm.models, source), 1)
        return str(error.value)

    return (ROOT / source).read_text()


def migrate_with_django(orm: Django, declaration: str) -> type:
    scope = {"models": models}
    exec(declaration, scope)

    state = ProjectState()
    key = ("id", models.IntegerField(primary_key=True))
    migrations.CreateModel("Ledger", [key], {"db_table": "ledger"}).state_forwards("shop", state)

    migration = migrations.Migration("add_fence", "shop")
    migration.operations = [migrations.AddField("Ledger", "fence", scope["fence"])]
    with orm.connection.schema_editor() as editor:
        return migration.apply(state, editor).apps.get_model("shop", "Ledger")


def declare_with_sqlalchemy(declaration: str) -> type:
    body = ["__tablename__ = 'ledger'", "id = Column(Integer, primary_key=True)", declaration]
    scope = {**vars(sa), "Base": declarative_base(), "Mapped": Mapped}
    scope["mapped_column"] = mapped_column
    exec(f"class Ledger(Base): {'; '.join(body)}", scope)
    return scope["Ledger"]


def migrate_with_alembic(db: Database, declaration: str) -> type:
    model = declare_with_sqlalchemy(declaration)

    def is_ledger(name: str | None, kind: str, _parents: object) -> bool:
        return kind != "table" or name == "ledger"

    with db.engine.begin() as connection:
        context = MigrationContext.configure(connection, opts={"include_name": is_ledger})
        [change] = produce_migrations(context, model.metadata).upgrade_ops.ops
        [add_column] = change.ops
        Operations(context).invoke(add_column)
    return model


@pytest.mark.parametrize("orm", DECLARATIONS, indirect=True)
@pytest.mark.parametrize(
    "source",
    ["docs/python-orm.md", "docstring", "Entry", "Narrow"],
    ids=["manual", "docstring", "missing-column", "narrow-column"],
)
def test_old_code_can_insert_after_the_migration(
    orm: Orm, db: Database, held: Guard, source: str
) -> None:
    kind = "django" if isinstance(orm, Django) else "sqlalchemy"
    declarations = set(re.findall(DECLARATIONS[kind], advice(orm, held, source)))
    assert declarations

    for declaration in declarations:
        if kind == "django":
            model = migrate_with_django(orm, declaration)
        else:
            model = migrate_with_alembic(db, declaration)
        db.run("INSERT INTO ledger (id) VALUES (2)")

        assert db.run("SELECT fence FROM ledger") == [0, 0], declaration
        with holder() as newer, orm.fenced_all(newer, model, [1, 2]) as rows:
            assert [row.fence for row in rows] == [newer.fencing_token] * 2

        db.run("DELETE FROM ledger WHERE id = 2")
        db.run("ALTER TABLE ledger DROP COLUMN fence")


@on("sqlite")
@using("sqlalchemy")
def test_declaration_suits_an_existing_column_without_a_default(
    orm: Orm, db: Database, held: Guard
) -> None:
    """Alembic ignores a change of the server's default, unless it is told to compare those."""
    db.run("DROP TABLE ledger")
    db.run("CREATE TABLE ledger (id integer PRIMARY KEY, fence bigint NOT NULL)")
    [declaration] = re.findall(DECLARATIONS["sqlalchemy"], advice(orm, held, "Narrow"))

    orm.session.add(declare_with_sqlalchemy(declaration)(id=1))
    orm.commit()

    assert db.run("SELECT fence FROM ledger") == [0]


@on(POSTGRES)
@using("django", "sqlalchemy")
@pytest.mark.parametrize("model", ["Account", "Savings"])
def test_block_does_not_deadlock_with_a_migration_of_two_steps(
    orm: Orm, db: Database, held: Guard, model: str
) -> None:
    def withdraw() -> None:
        with orm.another() as own, own.fenced(held, getattr(own.models, model), 1) as account:
            own.debit(account)

    orm.withdraw(held)

    with ThreadPoolExecutor(1) as pool, db.engine.connect() as migration:  # This rolls back.
        migration.exec_driver_sql("CREATE INDEX ON account (balance)")
        block = pool.submit(withdraw)
        eventually(db.has_waiter)

        migration.exec_driver_sql("ALTER TABLE account ADD COLUMN note text")

    block.result()
    assert db.balance() == 98

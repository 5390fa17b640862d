"""Prepares and inspects a database without an ORM."""

from typing import Any

import sqlalchemy as sa

from .sqlalchemy_models import Base


class Database:
    def __init__(self, url: str) -> None:
        self.url = url
        self.engine = sa.create_engine(url)
        self.kind = self.engine.dialect.name

    def run(self, statement: str) -> list[Any]:
        """Commits a statement, and returns the first column of its result."""
        with self.engine.begin() as connection:
            result = connection.execute(sa.text(statement))
            return list(result.scalars()) if result.returns_rows else []

    def create_tables(self) -> None:
        if self.kind == "postgresql":
            self.run(
                "CREATE COLLATION caseless "
                "(provider = icu, locale = 'und-u-ks-level2', deterministic = false)"
            )
        Base.metadata.create_all(self.engine)

    def reset(self) -> None:
        """Leaves only the accounts 1 and 2, each with a balance of 100."""
        with self.engine.begin() as connection:
            for table in reversed(Base.metadata.sorted_tables):
                connection.execute(table.delete())
            connection.execute(sa.text("INSERT INTO account VALUES (1, 100, 0), (2, 100, 0)"))
            connection.execute(sa.text("INSERT INTO savings VALUES (1), (2)"))

    def balance(self, pk: int = 1) -> int:
        return self.run(f"SELECT balance FROM account WHERE id = {pk}")[0]

    def fence(self, pk: int = 1) -> int:
        return self.run(f"SELECT fence FROM account WHERE id = {pk}")[0]

    def is_unlocked(self, rows: str = "account WHERE id = 1") -> bool:
        """Returns whether the rows could be written without waiting."""
        probe = [f"SELECT 1 FROM {rows} FOR UPDATE NOWAIT"]
        if self.kind == "sqlite":
            probe = ["PRAGMA busy_timeout = 0", "BEGIN IMMEDIATE"]

        with self.engine.connect() as connection:
            try:
                for statement in probe:
                    connection.exec_driver_sql(statement)
            except sa.exc.OperationalError:
                return False
        return True

    def has_waiter(self) -> bool:
        """Returns whether a statement on PostgreSQL or MariaDB is waiting for a lock."""
        if self.kind == "mysql":
            return self.run(
                "SELECT variable_value FROM information_schema.global_status "
                "WHERE variable_name = 'innodb_row_lock_current_waits'"
            ) != ["0"]

        return bool(self.run("SELECT 1 FROM pg_locks WHERE NOT granted"))

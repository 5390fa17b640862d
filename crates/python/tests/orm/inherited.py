"""A row that spans several tables. `Customer` has the fence, a parent and two descendants."""

from .database import Database

TABLES = ["person", "customer", "member", "patron"]


def locked_tables(db: Database) -> list[str]:
    return [table for table in TABLES if not db.is_unlocked(table)]

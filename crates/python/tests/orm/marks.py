"""Limits a test to some of the ORMs or databases. By default, it runs with all."""

import pytest

POSTGRES = pytest.param("postgres", marks=pytest.mark.needs_postgres)
MARIADB = pytest.param("mariadb", marks=pytest.mark.needs_mariadb)


def on(*databases: object) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("db", databases, indirect=True)


def using(*orms: str) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("orm", orms, indirect=True)

"""Serves the recipe that stores a payment once, on PostgreSQL."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from uuid import uuid4

import psycopg
import pytest

from examples import example_with, replace_once, save, serving
from servers import Redis
from support import LIMIT, LONG_TTL

pytestmark = [pytest.mark.needs_extended, pytest.mark.needs_postgres]

# Without a primary key, only the handler can keep a payment from being stored twice.
TABLES = """
CREATE TABLE wallets AS SELECT 1 AS id, 0 AS balance, 0::bigint AS fence;
CREATE TABLE payments (wallet integer, request_id uuid);
"""


@pytest.fixture
def shop(postgres_url: str) -> Iterator[psycopg.Connection]:
    with psycopg.connect(postgres_url, autocommit=True) as db:
        db.execute(TABLES)
        yield db

        db.execute("DROP TABLE wallets, payments")


@pytest.fixture
def source(postgres_url: str) -> str:
    source = example_with("record_payment")
    source = replace_once(source, "postgresql://localhost/shop", postgres_url)
    return replace_once(source, "ttl=10, wait=5, max_hold=30", f"ttl={LONG_TTL}, wait={LIMIT}")


def balance(shop: psycopg.Connection) -> int:
    [(amount,)] = shop.execute("SELECT balance FROM wallets")
    return amount


@pytest.mark.parametrize(("if_stored", "expected"), [("return", 5), ("pass", 20)])
def test_repeated_requests_pay_once_only_if_the_handler_looks_for_their_id(
    shop: psycopg.Connection,
    source: str,
    server: Redis,
    tmp_path: Path,
    if_stored: str,
    expected: int,
) -> None:
    save(replace_once(source, "return  #", f"{if_stored}  #"), server, tmp_path)
    paths = [f"/wallets/1/payments/{uuid4()}?amount=1" for _ in range(5)] * 4

    with serving(tmp_path) as post, ThreadPoolExecutor(len(paths)) as callers:
        statuses = set(callers.map(post, paths))

    assert statuses == {200}
    assert balance(shop) == expected


def test_outdated_holder_is_refused(
    shop: psycopg.Connection, source: str, server: Redis, tmp_path: Path
) -> None:
    save(source, server, tmp_path)
    shop.execute("UPDATE wallets SET fence = %s", [2**53])

    with serving(tmp_path) as post:
        status = post(f"/wallets/1/payments/{uuid4()}?amount=1")

    assert status == 409
    assert balance(shop) == 0

"""Changes a semaphore's limit, by a deploy or with `set_limit`."""

import asyncio

import pytest

import fencelock
from fencelock import Client, LimitChange
from servers import STORES
from support import eventually

pytestmark = pytest.mark.parametrize("url", STORES, indirect=True)


def test_lower_limit_needs_only_a_deploy(locks: Client, other: Client, name: str) -> None:
    with locks.semaphore(name, 6, permits=4):
        assert other.semaphore(name, 4).try_acquire() is None

        with other.semaphore(name, 5, wait=0):
            assert locks.details(name).limit == 6


def test_higher_limit_warns_once_and_needs_set_limit(
    locks: Client, other: Client, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    larger = other.semaphore(name, 3, wait=0)
    with locks.semaphore(name, 2), larger:
        assert larger.try_acquire() is None

        # The package's own thread may be the one that logs it.
        warning = f"`{name}` keeps its stored limit of 2"
        eventually(lambda: warning in caplog.text)
        assert caplog.text.count(warning) == 1

        assert other.set_limit(name, 3) == LimitChange(before=2, used=2)

        larger.try_acquire().release()


def test_more_permits_than_the_stored_limit_are_misconfigured(locks: Client, name: str) -> None:
    assert asyncio.run(locks.set_limit_async(name, 2)) == LimitChange(before=None, used=0)

    with pytest.raises(fencelock.Misconfigured, match=r"stored limit is 2.*`set_limit`"):
        locks.semaphore(name, 3, permits=3).acquire()


@pytest.mark.parametrize(
    ("limit", "error"), [(0, ValueError), (2_000_000, ValueError), ("6", TypeError)]
)
def test_invalid_limit_changes_nothing(
    locks: Client, name: str, limit: int, error: type[Exception]
) -> None:
    locks.set_limit(name, 2)

    with pytest.raises(error) as raised:
        locks.set_limit(name, limit)

    assert raised.type is error
    assert locks.details(name).limit == 2

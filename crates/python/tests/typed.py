"""Checks under `mypy --strict` that `run_in_thread` keeps its function's types. This is never run.

Each `type: ignore` marks a call that must be refused, because an unused one is an error.
"""

from asgiref.sync import sync_to_async
from typing_extensions import assert_type

from fencelock import Guard, Lock


def describe(held: Guard, pk: int, unit: str = "EUR") -> str:
    return f"{pk} {unit}"


async def accepted(lock: Lock) -> None:
    assert_type(await lock.run_in_thread(describe, 1), str)
    assert_type(await lock.run_in_thread(describe, 1, "USD", via=sync_to_async), str)
    assert_type(await lock.run_in_thread(lambda held: held.is_valid), bool)


async def refused(lock: Lock) -> None:
    await lock.run_in_thread(describe)  # type: ignore[arg-type]
    await lock.run_in_thread(describe, "1")  # type: ignore[arg-type]

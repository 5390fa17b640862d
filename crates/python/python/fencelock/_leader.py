"""Runs a candidate's work in each term that the native module's campaigns win."""

from __future__ import annotations

import asyncio
import enum
import inspect
import logging
import sys
import threading
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import TypeVar

from . import _loops
from ._deferred import ResultCheck, reject_generator_function
from ._errors import Lost
from ._lock import Guard
from ._native import Candidate

T = TypeVar("T")

_WATCH_SECONDS = 1
"""How long the thread that watches `stop` can outlive its call."""

_check_result = ResultCheck(
    "leader",
    coroutine_remedy="use `leader_async`",
    future_remedy="wait for its result before returning",
)


class _Outcome(enum.Enum):
    STAND_AGAIN = enum.auto()


def lead(
    candidate: Candidate, work: Callable[[Guard], T], stop: threading.Event | None
) -> T | None:
    _check_work(work)
    if inspect.iscoroutinefunction(work):
        raise _check_result.coroutine_error()

    if stop is None:
        return _lead_until(candidate, work, threading.Event())

    # Other types, such as gevent's replacement for this one, must work too.
    if not hasattr(stop, "is_set") or inspect.iscoroutinefunction(stop.wait):
        raise TypeError(f"stop must be a threading.Event, not {_class_name(stop)}")
    with _stopped_by(stop, candidate):
        return _lead_until(candidate, work, stop)


async def lead_async(candidate: Candidate, work: Callable[[Guard], Awaitable[T]]) -> T:
    _check_work(work)

    while True:
        held = await _loops.run(candidate.start_campaign(Guard, asyncio.current_task()))
        assert held is not None, "nothing stops this candidate"

        cancellations = _count_cancellations()
        outcome = await _term_async(held, work)
        if outcome is not _Outcome.STAND_AGAIN:
            return outcome

        # The work may have swallowed the caller's cancellation. Before Python 3.13, a failed
        # `TaskGroup` raises the count too, so it is believed only if the work had a loss to handle.
        is_count_trusted = sys.version_info >= (3, 13) or held._was_lost
        if is_count_trusted and _count_cancellations() > cancellations:
            raise asyncio.CancelledError


def _check_work(work: Callable[..., object]) -> None:
    if not callable(work):
        raise TypeError(f"work must be a function that takes the guard, not {_class_name(work)}")
    reject_generator_function(work)


def _class_name(value: object) -> str:
    return f"{type(value).__module__}.{type(value).__name__}".removeprefix("builtins.")


def _lead_until(
    candidate: Candidate, work: Callable[[Guard], T], stop: threading.Event
) -> T | None:
    while not stop.is_set():
        held = candidate.start_campaign(Guard, None).run()
        if held is None:
            break

        outcome = _term(held, work, stop)
        if outcome is not _Outcome.STAND_AGAIN:
            return outcome
    return None


def _term(held: Guard, work: Callable[[Guard], T], stop: threading.Event) -> T | _Outcome:
    is_finished = False
    try:
        with held:
            # The thread that watches `stop` may not have run yet.
            if stop.is_set():
                return _Outcome.STAND_AGAIN

            result = work(held)
            _check_result(work, result)
            is_finished = not held._was_lost and (stop.is_set() or not held.is_revoked)
    except Exception as error:
        # Finished work may have overlapped another leader's, which only the caller can judge.
        if is_finished or not held._was_lost:
            raise
        _log_unless_lost(held, error)

    return result if is_finished else _Outcome.STAND_AGAIN


async def _term_async(held: Guard, work: Callable[[Guard], Awaitable[T]]) -> T | _Outcome:
    """Works like `_term`."""
    is_finished = False
    try:
        async with held:
            working = work(held)
            if not inspect.isawaitable(working):
                raise TypeError("the work returned nothing to await; use `async def`, or `leader`")

            result = await working
            _check_result(work, result)
            is_finished = not held._was_lost and not held.is_revoked
    except Exception as error:
        if is_finished or not held._was_lost:
            raise
        _log_unless_lost(held, error)

    return result if is_finished else _Outcome.STAND_AGAIN


def _count_cancellations() -> int:
    """Returns how many requests to cancel this task are open. Python 3.10 does not count them."""
    task = asyncio.current_task()
    if sys.version_info >= (3, 11) and task is not None:
        return task.cancelling()
    return 0


def _log_unless_lost(held: Guard, error: Exception) -> None:
    # The native module has logged the loss itself.
    if not isinstance(error, Lost):
        logging.getLogger("fencelock").warning(
            "%s: the leader's work failed in a term that was lost", held._key, exc_info=error
        )


@contextmanager
def _stopped_by(stop: threading.Event, candidate: Candidate) -> Iterator[None]:
    """Stops the candidate when the event is set. An event has no callbacks, so a thread waits."""
    has_ended = False

    def watch() -> None:
        while not has_ended:
            if stop.wait(_WATCH_SECONDS):
                candidate.stop()
                return

    try:
        threading.Thread(target=watch, name="fencelock-stop", daemon=True).start()
        yield
    finally:
        has_ended = True

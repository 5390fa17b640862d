"""The grant of a `run_in_thread` call, while that call waits for a thread.

The lock is held and renewed during the wait, but its hold limits count from the start of the work.
Work that began just before one of them would pass `check`, and then commit after the lock had
ended. The wait has a limit of its own instead.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from ._arguments import Options
from ._errors import Lost

if TYPE_CHECKING:
    from ._lock import Guard

_OPTION_OF_REASON = {"max_hold": "max_hold", "no_progress": "progress_within"}


class StartLimit(NamedTuple):
    """How long after its grant a call's work can still begin."""

    seconds: float
    reason: str
    """The `reason` of the `Lost` that the call raises after that."""


def start_limit(options: Options) -> StartLimit | None:
    """Lets a call wait for a thread for as long as a hung holder could keep its lock."""
    limits = []

    if options.max_hold is not None:
        limits.append(StartLimit(options.max_hold, "max_hold"))
    if options.progress_within is not None:
        limits.append(StartLimit(options.progress_within + options.ttl, "no_progress"))

    return min(limits, default=None)


class QueuedGrant:
    """A guard whose hold limits have been deferred by the length of `limit`."""

    def __init__(self, held: Guard, limit: StartLimit | None, max_hold: float | None) -> None:
        self.held = held
        self._limit = limit
        self._max_hold = max_hold
        self._age_at_start = 0.0

    def time_to_start(self) -> float | None:
        """Returns the seconds left for the work to begin, or `None` if there is no limit."""
        if self._limit is None:
            return None
        return self._limit.seconds - self.held._age

    def start_work(self) -> None:
        """Starts the hold limits, or raises `Lost` if the work must not begin.

        The thread calls this, and waits here while the lease is about to expire.
        """
        self._check()

        if renewal := self.held._watch_overdue_renewal():
            renewal.run()
            self._check()

        if self._limit is not None:
            self.held._start_limits()
            self._age_at_start = self.held._age

    def _check(self) -> None:
        # The caller enforces the limit too, but its event loop may be blocked.
        time_to_start = self.time_to_start()
        is_late = time_to_start is not None and time_to_start < 0

        if is_late or not self.held.is_valid:
            raise self.refusal()

    def refusal(self) -> Lost:
        """Returns the error of a call that has lost its lock, or else has exceeded the limit."""
        reason = self._reason_for_refusal()

        if option := _OPTION_OF_REASON.get(reason):
            explanation = (
                f"the wait for a thread took too long for `{option}`, so nothing ran; try again, "
                f"and if this is frequent, use a larger pool or a longer `{option}`"
            )
        else:
            explanation = f"the lock ended during the wait for a thread ({reason}), so nothing ran"

        error = Lost(f"{self.held._key}: lost: {explanation}")
        error.reason = reason
        return error

    def _reason_for_refusal(self) -> str:
        try:
            self.held.check()
        except Lost as loss:
            return loss.reason

        assert self._limit is not None, "only a limit can refuse a valid lock"
        return self._limit.reason

    def max_hold_left(self) -> float | None:
        """Returns the seconds left of `max_hold`, for work that has begun."""
        if self._max_hold is None:
            return None

        time_at_work = self.held._age - self._age_at_start
        return self._max_hold - time_at_work

"""Keeps a grant fit for work while its `run_in_thread` call waits for a thread.

The lock is held during that wait, so its limits are running. Work that began just before one of
them would pass `check`, and then commit after the lock had ended.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING, Any, NamedTuple

from ._arguments import Options
from ._errors import Lost

if TYPE_CHECKING:
    from ._lock import Guard, Lock


class _Limit(NamedTuple):
    """How long after its grant a call can still be given a thread."""

    seconds: float
    reason: str
    """The `reason` of the `Lost` that the call raises after that."""


_OPTION_OF_REASON = {"max_hold": "max_hold", "no_progress": "progress_within"}


class QueuedGrant:
    """The guard of a call whose function has not begun."""

    def __init__(self, lock: Lock, options: Options, held: Guard) -> None:
        self.held = held
        self._lock = lock
        self._options = options
        self._has_thread = False

    async def wait_for_thread(self, submission: asyncio.Future[Any]) -> str | None:
        """Waits until a thread has the call or `submission` ends, for as long as the lock allows.

        Returns the reason of the limit that ended the wait, if one did. Without a limit, it returns
        at once.
        """
        limit = self._limit()
        if limit is None:
            return None

        progress_within = self._options.progress_within
        while not self._has_thread and not submission.done():
            pause = limit.seconds - self.held._age
            if pause <= 0:
                return limit.reason

            if progress_within is not None:
                # Without reports, the work could begin when it is too late to resume renewal.
                with contextlib.suppress(Lost):  # The thread reports a loss.
                    self.held.report_progress()

                # Renewal may pause in between, but resumes with over a third of the TTL left.
                report_interval = max(progress_within / 2, self._options.ttl / 4)
                pause = min(pause, report_interval)

            await asyncio.wait([submission], timeout=pause)

        return None

    def prepare_for_work(self) -> None:
        """Reports progress, and replaces `held` if half of `max_hold` has gone.

        The thread calls this, and may wait for the store here. After an error, nothing may run.
        """
        self._has_thread = True

        # A lost lock is not replaced, so that a call fails in the same way whether its thread or
        # its caller notices first.
        try:
            self.held.report_progress()
        except Lost as loss:
            if loss.reason == "max_hold":
                raise self.too_late(loss.reason) from None
            raise

        max_hold = self._options.max_hold
        if max_hold is None or self.held._age <= max_hold / 2:
            return

        # A new grant would hide a revocation from the work.
        if self.held.is_revoked:
            raise self.too_late("max_hold")

        # The attempt follows this client's release, so it cannot find the old grant in its way.
        # It must not wait, because waiters could take every thread from the holder.
        self.held._abandon_unused()
        renewed = self._lock.try_acquire()
        if renewed is None:
            raise self.too_late("max_hold")
        self.held = renewed

    def max_hold_left(self) -> float | None:
        max_hold = self._options.max_hold
        return None if max_hold is None else max_hold - self.held._age

    def too_late(self, reason: str) -> Lost:
        option = _OPTION_OF_REASON[reason]
        error = Lost(
            f"{self.held._key}: lost: the wait for a thread took too long for `{option}`, "
            "so nothing ran; try again, and check for a full thread pool or a blocked event loop"
        )
        error.reason = reason
        return error

    def _limit(self) -> _Limit | None:
        options = self._options
        limits = []

        if options.max_hold is not None:
            limits.append(_Limit(options.max_hold, "max_hold"))

        # The reports in `wait_for_thread` must not keep a lock for longer than a silent holder can.
        if options.progress_within is not None:
            limits.append(_Limit(options.progress_within + options.ttl, "no_progress"))

        return min(limits, default=None)

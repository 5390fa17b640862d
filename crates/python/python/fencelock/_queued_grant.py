"""Keeps a grant fit for work while its `run_in_thread` call waits for a thread.

The lock is held during that wait, so its limits are running. Work that began just before one of
them would pass `check`, and then commit after the lock had ended.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import threading
import time
import weakref
from typing import TYPE_CHECKING, Any, NamedTuple

from ._arguments import Options
from ._deadline_queue import DeadlineQueue
from ._errors import Closed, Lost
from ._timed_wait import wait_until_done

if TYPE_CHECKING:
    from ._lock import Guard, Lock
    from ._native import Replacement


class _Limit(NamedTuple):
    """How long after its grant a call can still be given a thread."""

    seconds: float
    reason: str
    """The `reason` of the `Lost` that the call raises after that."""


_OPTION_OF_REASON = {"max_hold": "max_hold", "no_progress": "progress_within"}

# A replacement in progress stops the clock of its call, which must not then poll at a high rate.
_MIN_PAUSE = 0.05

# Each loop's calls that have a limit, by the time at which they become late. Threads look for the
# late ones themselves, because the loop may be blocked.
_queue_of_loop: weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, DeadlineQueue[QueuedGrant]]
_queue_of_loop = weakref.WeakKeyDictionary()


class QueuedGrant:
    """The guard of a call whose function has not begun."""

    def __init__(self, lock: Lock, options: Options, held: Guard) -> None:
        held._mark_unused()
        self.held = held
        self._lock = lock
        self._options = options
        self._queue = _queue_of_loop.setdefault(asyncio.get_running_loop(), DeadlineQueue())

        # The mutex lets the loop or another call's thread start the replacement. It is reentrant,
        # because the garbage collector can call `abandon` on a thread that has it.
        self._mutex = threading.RLock()
        self._has_thread = False
        self._replacement: Replacement | None = None

    async def wait_for_thread(self, submission: asyncio.Future[Any]) -> str | None:
        """Waits until a thread has the call or `submission` ends, for as long as the lock allows.

        Returns the reason of the limit that ended the wait, if one did. Without a limit, it returns
        at once.
        """
        limit = self._limit()
        if limit is None:
            return None

        late_at = time.monotonic() + self._time_until_late()
        key = self._queue.add(self, late_at)
        try:
            self._replace_if_late_on_arrival()
            return await self._wait_within(limit, submission)
        finally:
            self._queue.discard(key)

    def _replace_if_late_on_arrival(self) -> None:
        # After a blocked loop, a late call can join the queue when every thread has searched it.
        # Its grant could end before the next search.
        self._replace_in_background()

    async def _wait_within(self, limit: _Limit, submission: asyncio.Future[Any]) -> str | None:
        progress_within = self._options.progress_within
        while not self._has_thread and not submission.done():
            pause = limit.seconds - self._time_in_queue()
            if pause <= 0:
                return limit.reason

            if self._replacement is not None:
                pause = max(pause, _MIN_PAUSE)

            if progress_within is not None:
                # Without reports, the work could begin when it is too late to resume renewal. A
                # replacement needs none, because it waits for at most half of `limit`.
                with contextlib.suppress(Lost):  # The thread reports a loss.
                    self.held.report_progress()

                # Renewal may pause in between, but resumes with over a third of the TTL left.
                report_interval = max(progress_within / 2, self._options.ttl / 4)
                pause = min(pause, report_interval)

            await wait_until_done(submission, timeout=pause)

        return None

    def _time_in_queue(self) -> float:
        # Replacements hold up the queue, which must not fail a call that would have been in time.
        # One starts after half of `max_hold`, so its grant still waits for less than half.
        delay = 0 if self._replacement is None else self._replacement.duration
        return self.held._age - delay

    def prepare_for_work(self) -> None:
        """Reports progress, and replaces `held` if half of `max_hold` has gone.

        A late call also starts the replacements of the loop's other late calls.

        The thread calls this, and may wait for the store here. After an error, nothing may run.
        """
        try:
            self._replace_if_late()
        except Closed:
            # This call had its lock, so it fails as any holder on a closed client does.
            raise self._lost("closed") from None

        try:
            self.held.report_progress()
        except Lost as loss:
            raise self._lost(loss.reason) from None

        if self._is_late():
            raise self._lost("max_hold")

    def abandon(self) -> None:
        """Releases the lock in the background, whatever its `min_hold`."""
        with self._mutex:
            self.held._abandon()
            if self._replacement is not None:
                self._replacement.cancel()

    def _replace_if_late(self) -> None:
        with self._mutex:
            self._has_thread = True
            if self._should_replace():
                self._replacement = self._lock._start_replacement(self.held)

        if self._replacement is None:
            return

        # If each late call kept a thread for its own round trips, the queue would slow down until
        # its calls ran out of `max_hold`.
        self._replace_other_late_grants()

        renewed = self._replacement.wait()
        if renewed is None:
            raise self._lost("max_hold")
        self.held = renewed

    def _replace_other_late_grants(self) -> None:
        # A call that has a thread may have its new grant too, and must not hide those behind it.
        while other := self._queue.pop_if(lambda call: call._has_thread or call._is_late()):
            other._replace_in_background()

    def _replace_in_background(self) -> None:
        with self._mutex:
            if self._has_thread or not self._should_replace():
                return

            with contextlib.suppress(Closed):  # The call's own thread reports that.
                self._replacement = self._lock._start_replacement(self.held)

    def _should_replace(self) -> bool:
        if self._replacement is not None:
            return False

        # A lost lock is not replaced, so that a call fails in the same way whether its thread or
        # its caller notices first. A new grant would also hide a revocation from the work.
        return self._is_late() and self.held.is_valid and not self.held.is_revoked

    def _is_late(self) -> bool:
        return self._time_until_late() < 0

    def _time_until_late(self) -> float:
        max_hold = self._options.max_hold
        return math.inf if max_hold is None else max_hold / 2 - self.held._age

    def max_hold_left(self) -> float | None:
        max_hold = self._options.max_hold
        return None if max_hold is None else max_hold - self.held._age

    def error_at_limit(self, reason: str) -> Lost:
        """Returns the error of a call without a thread, whose first grant may have ended sooner."""
        try:
            self.held.check()
        except Lost as loss:
            # A replacement releases the first grant.
            if loss.reason != "released":
                return self._lost(loss.reason)

        return self._lost(reason)

    def _lost(self, reason: str) -> Lost:
        if option := _OPTION_OF_REASON.get(reason):
            explanation = (
                f"the wait for a thread took too long for `{option}`, so nothing ran; try again, "
                "and check for a full thread pool or a blocked event loop"
            )
        else:
            explanation = f"the lock ended (`{reason}`) before the work began, so nothing ran"

        error = Lost(f"{self.held._key}: lost: {explanation}")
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

"""The exceptions. The native module creates them, so none may define `__init__`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from . import _native

if TYPE_CHECKING:
    from ._holder import Holder


class Error(Exception):
    """The base class of Fencelock's exceptions.

    An invalid argument raises `TypeError` or `ValueError` instead. Warnings go to the `fencelock`
    logger, from a background thread if necessary.
    """


class Busy(Error):
    """The wait limit expired while another holder had the lock."""

    _holder: dict[str, Any] | None = None
    _summary: str = ""
    """The message, without its advice."""

    @property
    def holder(self) -> Holder | None:
        """The holder when the wait ended, if it is known."""
        from ._holder import Holder  # This class outlives a second import of the package.

        return None if self._holder is None else Holder(**self._holder)


class Lost(Error):
    """The lock is no longer held, so another holder may have run at the same time."""

    reason: str = "unknown"
    """The cause of the loss. Later versions may add others to this list.

    - `expired`: No renewal succeeded in time, as during an outage or a pause of the process.
    - `disappeared`: The store has no record of the lock. It was deleted or lost, or it expired.
    - `expired_at_store`: The store reports that the lock expired or was released by force.
    - `taken`: Another holder acquired the lock.
    - `released`: The lock has been released, by this guard or with its lease token.
    - `foreign`: The lock's key was overwritten with unrelated data.
    - `clock_step`: The store's clock stepped forward past the end of the lease.
    - `max_hold`: The lock was held for the whole of its `max_hold`, or `run_in_thread` waited that
      long for a thread.
    - `no_progress`: The holder did not report progress as often as `progress_within` requires, or
      `run_in_thread` waited for a thread for that time plus the TTL.
    - `closed`: The client was closed.
    - `forked`: This process is a forked child, and the lock belongs to its parent.
    - `fenced`: A row refused the fencing token in a `fenced` block. The guard can still be valid.
    """


class AlreadyHeld(Error):
    """A block that cannot end during the wait holds the lock, so waiting would deadlock."""


class Unavailable(Error):
    """The store could not serve the request. The same call may succeed later."""


class Denied(Error):
    """Authentication failed, or a required permission is missing."""


class Misconfigured(Error, ValueError):
    """The store cannot be used with this client's settings.

    For example, its database does not exist, its certificate is not trusted, or a semaphore's
    stored limit is below the requested permits. The same call may succeed once an operator has
    corrected that. This is also a `ValueError`.
    """


class Unsupported(Error, ValueError):
    """The store or dialect does not support this kind of lock or option.

    This is also a `ValueError`.
    """


class Closed(Error):
    """The client is closed."""


# A second import of the package keeps the first classes, so that `except` works with either copy.
_classes: list[type] = [Error, *Error.__subclasses__()]
globals().update(_native.share_errors({it.__name__: it for it in _classes}))

"""Distributed locks with automatic renewal, loss detection and fencing tokens.

Start with `connect`::

    locks = fencelock.connect("redis://localhost/")

    with locks.lock("invoice:42", ttl=30, wait=5) as held:
        charge(held.fencing_token)
"""

import atexit
import contextvars
import logging
import sys

from . import _errors, _loops, _native
from ._client import Client, connect
from ._errors import AlreadyHeld, Busy, Closed, Denied, Error, Lost, Unavailable, Unsupported
from ._holder import Holder
from ._lock import Guard, Lock
from ._native import __version__

__all__ = [
    "AlreadyHeld",
    "Busy",
    "Client",
    "Closed",
    "Denied",
    "Error",
    "Guard",
    "Holder",
    "Lock",
    "Lost",
    "Unavailable",
    "Unsupported",
    "__version__",
    "connect",
]

# Tracebacks and pickles use the public names.
for _name in set(__all__) - {"__version__"}:
    globals()[_name].__module__ = __name__

_native.install(
    errors=_errors,
    guard=Guard,
    warn=logging.getLogger(__name__).warning,
    enclosing=contextvars.ContextVar("fencelock.enclosing"),
    wait_on_hub=_loops.wait_on_hub,
    modules=sys.modules,
)
atexit.register(_native.flush_at_exit)

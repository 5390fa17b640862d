"""How the tests start and observe processes on Unix. `windows.system` has the same interface."""

import ctypes
import os
import pwd
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path
from typing import Any

SIGCONT, SIGQUIT, SIGSTOP = signal.SIGCONT, signal.SIGQUIT, signal.SIGSTOP


def descriptors() -> int:
    return len(os.listdir("/dev/fd"))


def sleep_with_gil(seconds: int) -> None:
    ctypes.PyDLL(None).sleep(seconds)  # `PyDLL` keeps the GIL during the call.


@contextmanager
def started(
    command: list[str],
    env: dict[str, str],
    **options: Any,  # noqa: ANN401
) -> Iterator[subprocess.Popen[str]]:
    """Runs a command in its own process group, which is killed at the end of the block."""
    with subprocess.Popen(
        command, env={**os.environ, **env}, text=True, start_new_session=True, **options
    ) as process:
        try:
            yield process
        finally:
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(process.pid, signal.SIGKILL)


def server_folder(**placement: str) -> AbstractContextManager[str]:
    return tempfile.TemporaryDirectory(**placement)


def unprivileged(folder: str) -> dict[str, object]:
    """Returns options for `started` that avoid root, and gives the folder to that account."""
    if os.geteuid() != 0:
        return {}

    account = pwd.getpwnam("nobody")
    os.chown(folder, account.pw_uid, account.pw_gid)
    return {"user": account.pw_uid, "group": account.pw_gid, "extra_groups": []}


def postgres_programs() -> Path | None:
    found = shutil.which("initdb") or max(
        Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None
    )
    return Path(found).resolve().parent if found else None


def postgres_address(folder: str) -> tuple[list[str], str]:
    """Returns the arguments that say where a server listens, and the same as a URL's parameters."""
    return ["-k", folder, "-c", "listen_addresses="], f"host={folder}"

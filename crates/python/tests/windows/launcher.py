"""Runs on Linux, and starts Linux programs for the tests under Wine, which could not control them.

Usage: launcher.py COMMAND...

It serves until the command ends. The command's `TEST_LAUNCHER` has the port and a secret key.
Each connection controls one process, which is killed when the connection closes.
"""

import os
import secrets
import subprocess
import sys
import tempfile
import threading
from contextlib import ExitStack, suppress
from multiprocessing import AuthenticationError
from multiprocessing.connection import Connection, Listener
from operator import attrgetter
from typing import Any

import unix


class Session:
    def __init__(self) -> None:
        self._stack = ExitStack()
        self._errors = tempfile.TemporaryFile()
        self.process: subprocess.Popen[str] | None = None

    def start(self, command: list[str], env: dict[str, str], options: dict[str, Any]) -> None:
        if options.pop("is_unprivileged", False):
            options.update(unix.unprivileged(options["cwd"]))

        options.setdefault("stderr", self._errors)
        self.process = self._stack.enter_context(unix.started(command, env, **options))

    def stop(self) -> tuple[int | None, str]:
        """Returns the exit code, and what the process wrote to standard error."""
        self._stack.close()

        self._errors.seek(0)
        errors = self._errors.read().decode(errors="replace")
        return (self.process.returncode if self.process else None), errors


def serve(connection: Connection, sessions: set[Session]) -> None:
    session = Session()
    sessions.add(session)

    with connection, suppress(EOFError, OSError):
        while True:
            method, arguments, options = connection.recv()
            try:
                result = attrgetter(method)(session)(*arguments, **options)
            except Exception as error:
                result = error
            connection.send(result)

    session.stop()
    sessions.remove(session)


def accept(listener: Listener, sessions: set[Session]) -> None:
    while True:
        with suppress(AuthenticationError, EOFError, ConnectionError):
            connection = listener.accept()
            threading.Thread(target=serve, args=(connection, sessions), daemon=True).start()


def main() -> int:
    key = secrets.token_hex()
    listener = Listener(("127.0.0.1", 0), backlog=64, authkey=key.encode())
    sessions: set[Session] = set()
    threading.Thread(target=accept, args=(listener, sessions), daemon=True).start()

    environment = {**os.environ, "TEST_LAUNCHER": f"{listener.address[1]} {key}"}
    # The developer's settings must not reach the programs under test.
    for variable in environment:
        if variable.startswith(("FENCELOCK_", "PG")):
            del os.environ[variable]

    try:
        return subprocess.call(sys.argv[1:], env=environment)
    finally:
        for session in list(sessions):
            session.stop()


if __name__ == "__main__":
    sys.exit(main())

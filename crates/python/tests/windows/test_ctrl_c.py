"""Ctrl-C. Wine turns a SIGINT from Linux into the console's event, which runs on a new thread."""

import os
import time
from contextlib import AbstractContextManager
from subprocess import PIPE

import pytest

from examples import ROOT
from fencelock import Client
from support import eventually, waiting

from .programs import LOOPS, command
from .system import SIGINT, LinuxProcess, started_on_linux

pytestmark = pytest.mark.parametrize("url", ["redis"], indirect=True)


def interruptible(function: str, *arguments: object) -> AbstractContextManager[LinuxProcess]:
    wine = [str(ROOT / "testing" / "wine"), "run", *command(function, *arguments)]
    environment = {"PYTHONPATH": os.environ["PYTHONPATH"], "PYTHONUNBUFFERED": "1"}
    return started_on_linux(wine, environment, stdin=PIPE, stdout=PIPE)


@pytest.mark.parametrize("style", ["thread", "gevent", *LOOPS])
def test_ctrl_c_ends_a_wait_and_leaves_the_queue(
    url: str, locks: Client, name: str, style: str
) -> None:
    with locks.lock(name), interruptible("wait", url, name, style) as waiter:
        eventually(lambda: waiting(locks, name))

        start = time.monotonic()
        waiter.send_signal(SIGINT)

        eventually(lambda: waiting(locks, name) == 0)
        assert waiter.stdout.readline() == "interrupted\n"
        assert time.monotonic() - start < 10
        assert waiter.poll() is None


@pytest.mark.parametrize("kind", LOOPS)
def test_ctrl_c_ends_an_async_block_and_releases(
    url: str, locks: Client, name: str, kind: str
) -> None:
    with interruptible("hold_until_interrupted", url, name, kind) as holder:
        assert holder.stdout.readline() == "held\n"

        holder.send_signal(SIGINT)

        eventually(lambda: locks.inspect(name) is None)
        assert holder.stdout.readline() == "interrupted\n"
        assert holder.poll() is None

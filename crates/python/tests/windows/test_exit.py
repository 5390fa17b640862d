"""Releases that are pending at exit, when Windows kills a DLL's threads before its hooks run."""

import subprocess
import time

import pytest

from fencelock import Client
from support import LIMIT, run, started

from .programs import LOOPS, command

EXIT_CODES = {"exit": 3, "interrupt": 0xC000013A}

pytestmark = pytest.mark.parametrize("url", ["redis"], indirect=True)


@pytest.mark.parametrize("dropped_by", ["program", "hook", "finalisation"])
def test_exit_waits_for_releases(url: str, locks: Client, name: str, dropped_by: str) -> None:
    assert run(command("exit_holding", url, name, dropped_by, "return")) == "held\n"

    assert locks.inspect(name) is None


@pytest.mark.parametrize("ending", ["exit", "interrupt"])
def test_exit_by_an_exception_waits_for_releases(
    url: str, locks: Client, name: str, ending: str
) -> None:
    holder = command("exit_holding", url, name, "finalisation", ending)

    with started(holder, stderr=subprocess.DEVNULL) as process:
        output, _ = process.communicate(timeout=LIMIT)

    assert output == "held\n"
    assert process.returncode == EXIT_CODES[ending]

    left = locks.inspect(name)
    if ending == "interrupt":
        assert left is None or left.remaining <= 1, "interrupted work keeps its lock for a second"
    else:
        assert left is None


def test_worker_waits_for_the_releases_of_a_client_that_it_was_passed(
    url: str, locks: Client, name: str
) -> None:
    assert run(command("exit_holding_in_worker", url, name)) == "held\n"

    assert locks.inspect(name) is None


def test_exit_waits_although_other_modules_have_taken_every_hook(
    url: str, locks: Client, name: str
) -> None:
    assert run(command("exit_without_room_for_a_hook", url, name)) == "held\n"

    assert locks.inspect(name) is None


@pytest.mark.parametrize("kind", LOOPS)
def test_exit_with_an_open_loop_is_quiet(url: str, name: str, kind: str) -> None:
    assert run(command("leave_loop_open", url, name, kind), stderr=subprocess.STDOUT) == ""


@pytest.mark.parametrize("code", [0, 259])  # 259 also means that a thread is still running.
def test_exit_does_not_wait_for_threads_that_are_gone(url: str, name: str, code: int) -> None:
    with started(command("exit_abruptly", url, name, code)) as process:
        assert process.stdout.readline() == "exiting\n"
        start = time.monotonic()
        process.wait(LIMIT)

    assert time.monotonic() - start < 6
    assert process.returncode == code

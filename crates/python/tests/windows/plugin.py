"""Adapts pytest to Wine: it leaves out the tests that cannot apply, and chooses the event loop."""

import asyncio
import os
import re
import tempfile

import pytest

from .exclusions import EXCLUSIONS
from .programs import LOOPS

ON_BOTH_LOOPS = {"test_asyncio", "test_cancelled_thread", "windows.test_loops"}


@pytest.hookimpl(tryfirst=True)
def pytest_configure() -> None:
    """Moves temporary files to a folder that the servers on Linux can use too."""
    os.environ["TEMP"] = os.environ["TEST_TEMP"]
    tempfile.tempdir = None  # The module has cached the old folder.


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if metafunc.module.__name__ in ON_BOTH_LOOPS:
        metafunc.parametrize("loop_kind", LOOPS, indirect=True)


@pytest.fixture(autouse=True)
def loop_kind(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    """Makes new event loops of one kind. Event loop policies are deprecated."""
    # psycopg refuses the proactor loop.
    uses_psycopg = "db" in request.fixturenames and "postgres" in request.node.name
    kind = getattr(request, "param", "selector" if uses_psycopg else "proactor")

    for module in (asyncio, asyncio.events):
        monkeypatch.setattr(module, "new_event_loop", LOOPS[kind])
    return kind


def is_excluded(item: pytest.Item) -> bool:
    """Matches the patterns with the test's ID, followed by its markers and its lock store."""
    words = [item.nodeid, *(f"@{marker.name}" for marker in item.iter_markers())]
    if hasattr(item, "callspec") and "url" in item.callspec.params:
        words.append(f"url={item.callspec.params['url']}")

    text = " ".join(words)
    return any(re.search(pattern, text) for group in EXCLUSIONS.values() for pattern in group)


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    excluded = {item for item in items if is_excluded(item)}
    config.hook.pytest_deselected(items=list(excluded))
    items[:] = [item for item in items if item not in excluded]


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    for reason in EXCLUSIONS:
        terminalreporter.write_line(f"ignored: {reason}")


def pytest_sessionfinish(session: pytest.Session) -> None:
    """Fails the run if a test was skipped."""
    if session.config.pluginmanager.get_plugin("terminalreporter").stats.get("skipped"):
        session.exitstatus = pytest.ExitCode.TESTS_FAILED

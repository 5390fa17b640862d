"""Runs the recipe for a scheduled job."""

import sys
from pathlib import Path

import pytest

import fencelock
from examples import example_with, replace_once, save
from servers import Redis
from support import LIMIT, run

PERIOD = 1800


@pytest.mark.parametrize("stop_signal", ["SIGTERM", "SIGINT"])
def test_stopped_job_finishes_and_keeps_its_lock_for_most_of_the_period(
    server: Redis, name: str, tmp_path: Path, stop_signal: str
) -> None:
    source = replace_once(example_with("def clean_up"), "PERIOD = 60", f"PERIOD = {PERIOD}")
    source = replace_once(source, "clean-up", name)
    source = replace_once(source, 'localhost/"', f'localhost/", request_timeout={LIMIT}')
    source = replace_once(source, "print(", f"signal.raise_signal(signal.{stop_signal}); print(")

    output = run([sys.executable, save(source + "main()", server, tmp_path)])

    assert output == "cleaning up\n"
    with fencelock.connect(server.url, request_timeout=LIMIT) as locks:
        assert locks.inspect(name).remaining == pytest.approx(0.9 * PERIOD, abs=LIMIT)

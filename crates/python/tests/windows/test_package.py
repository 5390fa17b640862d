"""What the package refuses on Windows, and its thread for warnings."""

import subprocess
from pathlib import Path

import pytest

import fencelock
from support import started

from .programs import command


@pytest.mark.parametrize(
    ("address", "alternative"),
    [
        ("sqlite:locks.db", "memory:"),
        (r"sqlite:C:\locks\locks.db", "memory:"),
        ("sqlite:///C:/locks/locks.db", "memory:"),
        ("redis+unix:///run/redis.sock", "redis://"),
        ("unix:///run/redis.sock", "redis://"),
        ("postgres:///shop?host=/run/postgresql", "localhost"),
    ],
    ids=["relative", "absolute", "slashes", "redis", "redis-py", "postgres"],
)
def test_connect_refuses_a_store_that_is_not_ported(
    address: str, alternative: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)

    with pytest.raises(ValueError, match="Windows") as refusal:
        fencelock.connect(address)

    assert alternative in str(refusal.value)
    assert not list(tmp_path.iterdir())


def test_loss_is_logged_despite_a_default_timeout_of_sockets() -> None:
    with started(command("lose_lock_with_default_timeout"), stderr=subprocess.STDOUT) as process:
        assert "a lock was lost" in process.stdout.readline()

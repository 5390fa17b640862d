"""Runs the manual's leader under gunicorn and uvicorn, through a reload and a stop."""

import signal
import socket
import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest

import fencelock
from examples import example_with, save
from servers import redis_server
from support import LIMIT, eventually, run, started, waiting

pytestmark = pytest.mark.needs_extended

# Stands for the work, and records each process that campaigns or leads. With this TTL, the lock
# changes hands only if it is released.
WORK = """
import os

from support import LONG_TTL

def print(*_):
    open(f"led-{os.getpid()}", "w").close()

def recording(campaign):
    def record(*args, **options):
        open(f"started-{os.getpid()}", "w").close()
        return campaign(*args, **options, ttl=LONG_TTL)
    return record

fencelock.Client.leader = recording(fencelock.Client.leader)
fencelock.Client.leader_async = recording(fencelock.Client.leader_async)
"""

WSGI_APP = """
import scheduler

def app(environ, respond):
    respond("200 OK", [])
    return []
"""

FAILING_CLEAN_UP = """
is_leading = asyncio.Event()

async def send_reminders(held):
    try:
        is_leading.set()
        await held.wait_lost_async()
    finally:
        raise ConnectionError("the last flush failed")

async def main():
    for _ in range(2):  # An application's own tests start it more than once.
        async with lifespan(app):
            await is_leading.wait()
        is_leading.clear()

asyncio.run(main())
"""

PATCH = "from gevent import monkey; monkey.patch_all()"


def check_leadership(folder: Path, module: str, server: str, *options: str) -> None:
    """Serves `web:app`. A worker must lead, a new one after a reload, and none after a stop."""
    with (
        redis_server() as store,
        fencelock.connect(store.url, request_timeout=LIMIT) as locks,
        socket.create_server(("127.0.0.1", 0)) as listener,
    ):
        Path(save(module + WORK, store, folder)).rename(folder / "scheduler.py")
        descriptor = listener.fileno()
        bind = {"gunicorn": f"--bind=fd://{descriptor}", "uvicorn": f"--fd={descriptor}"}
        command = [sys.executable, "-m", server, bind[server], "--workers=2", *options, "web:app"]
        address = f"http://127.0.0.1:{listener.getsockname()[1]}/"

        def working_leader() -> int | None:
            holder = locks.inspect("scheduler")
            if holder and (folder / f"led-{holder.pid}").exists():
                return holder.pid
            return None

        def candidates() -> set[int]:
            return {int(path.name.removeprefix("started-")) for path in folder.glob("started-*")}

        with started(command, cwd=folder, pass_fds=[descriptor]) as master:
            eventually(working_leader)
            eventually(lambda: waiting(locks, "scheduler"))
            old_workers = candidates()
            assert len(old_workers) == 2
            assert master.pid not in old_workers

            # Neither leading nor waiting may block a worker's requests.
            with urllib.request.urlopen(address, timeout=LIMIT) as response:
                assert response.status == 200

            master.send_signal(signal.SIGHUP)
            eventually(lambda: len(candidates()) == 4)
            eventually(lambda: working_leader() in candidates() - old_workers)

            master.terminate()
            master.wait(LIMIT)
            # A cancelled leader keeps its lock for a second.
            eventually(lambda: locks.inspect("scheduler") is None)


@pytest.mark.parametrize("options", [[], ["--preload"]], ids=["plain", "preload"])
@pytest.mark.parametrize("worker", ["sync", "gthread", "gevent"])
def test_gunicorn_worker_leads(worker: str, options: list[str], tmp_path: Path) -> None:
    (tmp_path / "gunicorn.conf.py").write_text(example_with("post_worker_init"))
    (tmp_path / "web.py").write_text(WSGI_APP)

    check_leadership(
        tmp_path, example_with("def schedule"), "gunicorn", f"--worker-class={worker}", *options
    )


def test_gunicorn_worker_leads_if_gevent_has_patched_the_master(tmp_path: Path) -> None:
    (tmp_path / "gunicorn.conf.py").write_text(example_with("post_worker_init"))
    (tmp_path / "web.py").write_text(PATCH + WSGI_APP)

    check_leadership(
        tmp_path, example_with("def schedule"), "gunicorn", "--worker-class=gevent", "--preload"
    )


def test_uvicorn_worker_leads(tmp_path: Path) -> None:
    (tmp_path / "web.py").write_text('from scheduler import app\napp.get("/")(lambda: None)')

    # On a busy machine, uvicorn would replace a worker that is slow to start.
    check_leadership(
        tmp_path, example_with("def lifespan"), "uvicorn", f"--timeout-worker-healthcheck={LIMIT}"
    )


def test_lifespan_ends_even_if_the_clean_up_of_its_work_fails(tmp_path: Path) -> None:
    with redis_server() as store:
        path = save(example_with("def lifespan") + FAILING_CLEAN_UP, store, tmp_path)

        output = run([sys.executable, path], stderr=subprocess.STDOUT)

    assert output.count("the scheduler failed") == 2

"""Starts the stores and workers of one scenario, and stops them afterwards."""

import os
import pwd
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

from redis import Redis

from . import relay
from .programs import WORKER, Library, pgbouncer_program, postgres_program, redis_program


class Store(NamedTuple):
    url: str
    server_pid: int | None = None


class Worker:
    """A process that speaks the protocol in bench/README.md."""

    def __init__(self, label: str, process: subprocess.Popen[bytes]) -> None:
        assert process.stdin and process.stdout
        self.label, self.pid = label, process.pid
        self._input, self._output = process.stdin, process.stdout

    def send(self, *words: object) -> None:
        self._input.write(" ".join(map(str, words)).encode() + b"\n")
        self._input.flush()

    def receive(self) -> list[int]:
        try:
            line = self._output.readline()
        except RuntimeError as timeout:
            timeout.add_note(f"while waiting for {self.label}")
            raise
        if not line:
            raise RuntimeError(f"the worker for {self.label} exited")
        return [int(word) for word in line.split()]

    def call(self, *words: object) -> list[int]:
        self.send(*words)
        return self.receive()


class Group(NamedTuple):
    """The processes of one library, and the stores that they share."""

    library: Library
    workers: list[Worker]
    stores: Sequence[Store]

    def client_cpu(self) -> float:
        return sum(cpu_seconds(worker.pid) for worker in self.workers)

    def server_cpu(self) -> float:
        servers = [store.server_pid for store in self.stores if store.server_pid]
        return sum(cpu_seconds(pid) + children_cpu_seconds(pid) for pid in servers)


class Testbed(ExitStack):
    def __init__(self, quick: bool) -> None:
        super().__init__()
        self.quick = quick
        self.folder = self.enter_context(tempfile.TemporaryDirectory(prefix="fencelock-bench-"))
        # The user's own settings must not select another store.
        self._environment = {"PATH": os.environ["PATH"], "HOME": self.folder}
        self._processes: list[subprocess.Popen[bytes]] = []
        self.callback(self._stop_processes)

    def use_one_core(self) -> None:
        """Confines all processes that start from now on to the same core."""
        cores = os.sched_getaffinity(0)
        self.callback(os.sched_setaffinity, 0, cores)
        os.sched_setaffinity(0, {min(cores)})

    def redis(self) -> Store:
        port = free_port()
        log = Path(tempfile.mkdtemp(dir=self.folder), "log")
        log.touch()
        server = self._spawn(
            [redis_program(), "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
            + ["--dir", str(log.parent), "--logfile", str(log), "--repl-diskless-sync-delay", "0"]
        )
        wait_until(lambda: server.poll() is not None or "Ready to accept" in log.read_text())
        if server.returncode is not None:
            raise RuntimeError(f"{redis_program()} did not start:\n{log.read_text()}")
        return Store(f"redis://127.0.0.1:{port}", server.pid)

    def replicated(self, delay: float) -> Store:
        """Starts a primary whose replica is online, and `delay` seconds away in each direction."""
        store = self.redis()
        route = self.relay(store, delay) if delay else store
        primary = self.connect(store)
        self.connect(self.redis()).replicaof("127.0.0.1", route.url.rpartition(":")[2])

        def has_confirmed() -> bool:
            primary.set("ready", "")
            return primary.wait(1, 200) == 1

        wait_until(has_confirmed)
        return store

    def postgres(self, flush_delay_us: int) -> Store:
        """Starts a server with default durability. Its data is in /var/tmp, which is on a disk."""
        data = self.enter_context(tempfile.TemporaryDirectory(dir="/var/tmp"))
        user = pwd.getpwnam("nobody").pw_uid if os.geteuid() == 0 else None
        if user:
            os.chown(data, user, -1)
        initdb = [postgres_program("initdb"), "--auth=trust", "--username=postgres", "--no-locale"]
        subprocess.check_output([*initdb, data], user=user, cwd=data, env=self._environment)
        port = free_port()
        settings = [f"--port={port}", "--listen_addresses=127.0.0.1", "--unix_socket_directories="]
        settings += [f"--commit_delay={flush_delay_us}", "--commit_siblings=0"]
        command = [postgres_program("postgres"), "-D", data, "--max_connections=300", *settings]
        server = subprocess.Popen(
            [*command, "--log_min_messages=panic"], user=user, cwd=data, env=self._environment
        )
        self.callback(server.wait)
        self.callback(server.send_signal, signal.SIGQUIT)
        url = f"postgres://postgres@127.0.0.1:{port}/postgres?sslmode=disable"
        wait_until_ready("postgres", server, url)
        return Store(url, server.pid)

    def pgbouncer(self, store: Store) -> Store:
        """Starts a pooler in transaction mode. Its CPU time does not count as the server's."""
        folder = Path(self.enter_context(tempfile.TemporaryDirectory()))
        folder.chmod(0o755)
        port, server_port = free_port(), urlsplit(store.url).port
        (folder / "ini").write_text(
            f"[databases]\npostgres = host=127.0.0.1 port={server_port} user=postgres\n"
            f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\n"
            "auth_type = any\npool_mode = transaction\n"
            # These two are the defaults of version 1.24. Earlier ones keep no statements by default.
            "default_pool_size = 20\nmax_prepared_statements = 200\n"
            # Each task of a peer has its own connection.
            "max_client_conn = 300\n"
        )
        user = ["--user=nobody"] if os.geteuid() == 0 else []
        pooler = self._spawn([pgbouncer_program(), "--quiet", *user, str(folder / "ini")])
        url = store.url.replace(f":{server_port}/", f":{port}/")
        wait_until_ready("pgbouncer", pooler, url)
        return Store(url, store.server_pid)

    def quorum(self, servers: int) -> list[Store]:
        nodes = [self.redis() for _ in range(servers)]
        self.run(WORKER, "init", *(node.url for node in nodes))
        return nodes

    def relay(self, store: Store, delay: float) -> Store:
        """Returns a route to the store with a delay in each direction."""
        server_port = urlsplit(store.url).port
        assert server_port

        listener = self.enter_context(socket.create_server(("127.0.0.1", 0)))
        self.callback(listener.shutdown, socket.SHUT_RDWR)
        relay.start(listener, server_port, delay)

        port = listener.getsockname()[1]
        return store._replace(url=store.url.replace(f":{server_port}", f":{port}"))

    def sqlite(self) -> Store:
        return Store(f"sqlite:{tempfile.mkdtemp(dir=self.folder)}/locks.db")

    def connect(self, store: Store) -> Redis:
        client = Redis.from_url(store.url)
        self.callback(client.close)
        return client

    def start(self, library: Library, *stores: Store, processes: int = 1) -> Group:
        command = library.command + [store.url for store in stores]
        workers = [Worker(library.label, self._spawn(command)) for _ in range(processes)]
        for worker in workers:
            worker.receive()
        return Group(library, workers, stores)

    def run(self, *command: str) -> bytes:
        return subprocess.check_output(
            command, stdin=subprocess.DEVNULL, cwd=self.folder, env=self._environment
        )

    def _spawn(self, command: list[str]) -> subprocess.Popen[bytes]:
        pipe = subprocess.PIPE
        process = subprocess.Popen(command, stdin=pipe, stdout=pipe, env=self._environment)
        self._processes.append(process)
        return process

    def _stop_processes(self) -> None:
        # Kill all before waiting for any, so that the others have no time to react.
        for process in reversed(self._processes):
            process.kill()
        for process in self._processes:
            process.communicate()


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return int(probe.getsockname()[1])


def wait_until(condition: Callable[[], object]) -> None:
    """Polls until the condition holds. The scenario's time limit bounds the wait."""
    while not condition():
        time.sleep(0.02)


def wait_until_ready(name: str, process: subprocess.Popen[bytes], url: str) -> None:
    """Waits until a PostgreSQL server or pooler accepts connections."""
    is_ready = [postgres_program("pg_isready"), "--quiet", f"--dbname={url}"]
    wait_until(lambda: process.poll() is not None or subprocess.call(is_ready) == 0)
    if process.returncode is not None:
        raise RuntimeError(f"{name} did not start")


def peak_memory_bytes(pid: int) -> int:
    status = Path(f"/proc/{pid}/status").read_text()
    return int(status.partition("VmHWM:")[2].split()[0]) * 1024


def cpu_seconds(pid: int) -> float:
    # This is the clock ID that clock_getcpuclockid(3) returns on Linux.
    return time.clock_gettime((~pid << 3) | 2)


def children_cpu_seconds(pid: int) -> float:
    """Adds up the running children of a process, such as PostgreSQL's backends."""
    total = 0.0
    for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
        with suppress(OSError):
            total += cpu_seconds(int(child))
    return total

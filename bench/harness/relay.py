"""A TCP relay that adds latency without limiting throughput."""

import socket
import time
from contextlib import suppress
from queue import SimpleQueue
from threading import Thread

Chunks = SimpleQueue[tuple[float, bytes] | None]
"""Received data with the time at which to forward it. `None` ends the stream."""


def start(listener: socket.socket, port: int, delay: float) -> None:
    """Relays connections to a local port, with a delay in each direction, until shut down."""
    Thread(target=accept, args=(listener, port, delay), daemon=True).start()


def accept(listener: socket.socket, port: int, delay: float) -> None:
    with suppress(OSError):
        while True:
            join(listener.accept()[0], socket.create_connection(("127.0.0.1", port)), delay)


def join(near: socket.socket, far: socket.socket, delay: float) -> None:
    for source, sink in [(near, far), (far, near)]:
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        queue = Chunks()
        Thread(target=read, args=(source, queue, delay), daemon=True).start()
        Thread(target=write, args=(sink, queue), daemon=True).start()


def read(source: socket.socket, queue: Chunks, delay: float) -> None:
    with suppress(OSError):
        while data := source.recv(1 << 16):
            queue.put((time.monotonic() + delay, data))
    queue.put(None)


def write(sink: socket.socket, queue: Chunks) -> None:
    with sink, suppress(OSError):
        for due, data in iter(queue.get, None):
            time.sleep(max(0, due - time.monotonic()))
            sink.sendall(data)

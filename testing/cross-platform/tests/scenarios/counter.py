"""Increments a counter from two threads or two tasks, as `src/counter.rs` does.

Usage: counter.py threads|asyncio FILE BARRIER ROUNDS
"""

import asyncio
import os
import socket
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import fencelock

STYLE = sys.argv[1]
FILE = Path(sys.argv[2])
HOST, PORT = sys.argv[3].split(":")
ROUNDS = int(sys.argv[4])

locks = fencelock.connect(os.environ["FENCELOCK_STORE"], connect_timeout=20, request_timeout=20)


def count_in_thread() -> None:
    barrier = socket.create_connection((HOST, int(PORT)))
    lock = locks.lock("counter")

    def meet() -> None:
        barrier.sendall(b".")
        if not barrier.recv(1):
            raise EOFError("another worker has failed")

    with barrier:
        for _ in range(ROUNDS):
            meet()
            held = lock.try_acquire()
            if held is None:
                meet()
                held = lock.acquire()
                value = int(FILE.read_text())
            else:
                value = int(FILE.read_text())
                meet()

            FILE.write_text(str(value + 1))
            held.release()


async def count_in_task() -> None:
    reader, writer = await asyncio.open_connection(HOST, int(PORT))
    lock = locks.lock("counter")

    async def meet() -> None:
        writer.write(b".")
        await reader.readexactly(1)

    for _ in range(ROUNDS):
        await meet()
        held = await lock.try_acquire_async()
        if held is None:
            await meet()
            held = await lock.acquire_async()
            value = int(FILE.read_text())
        else:
            value = int(FILE.read_text())
            await meet()

        FILE.write_text(str(value + 1))
        await held.release_async()

    writer.close()


async def count_in_tasks() -> None:
    await asyncio.gather(count_in_task(), count_in_task())


if STYLE == "asyncio":
    asyncio.run(count_in_tasks())
else:
    with ThreadPoolExecutor() as pool:
        workers = [pool.submit(count_in_thread), pool.submit(count_in_thread)]
    for worker in workers:
        worker.result()

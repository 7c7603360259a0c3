# SPDX-License-Identifier: Apache-2.0
"""A pool of asyncio workers on one shared queue, in as many processes as are started. They compute checksums of files.

python examples/worker_pool.py work &
python examples/worker_pool.py work &
python examples/worker_pool.py add docs/*.md

What a worker has begun when it is stopped, or killed, goes to another one.
"""

import contextlib
import hashlib
import sys
from pathlib import Path

import dthreading.asyncio as asyncio
from dthreading import LockLost

TASKS = 8
"""The number of worker tasks in each process."""

files: asyncio.Queue[str] = asyncio.Queue(100, name="files to check", redeliver=True)


def checksum(path: str) -> str:
    """Return the file's SHA-256, or the error if it cannot be read."""
    try:
        return hashlib.sha256(Path(path).read_bytes()).hexdigest()
    except OSError as error:
        return str(error.strerror)


async def worker() -> None:
    """Process files from the queue, one at a time."""
    while True:
        path = await files.get()
        print(await asyncio.to_thread(checksum, path), path, flush=True)
        with contextlib.suppress(LockLost):  # this process's lease expired, and the file was requeued
            files.task_done()


async def work() -> None:
    """Run the workers until Ctrl-C."""
    async with asyncio.TaskGroup() as pool:
        for _ in range(TASKS):
            pool.create_task(worker())


async def add(paths: list[str]) -> None:
    """Put the files on the queue, and wait until it has no unfinished task."""
    for path in paths:
        await files.put(str(Path.cwd() / path))
    await files.join()


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["work"]:
            with contextlib.suppress(KeyboardInterrupt):
                asyncio.run(work())
        case ["add", *paths]:
            asyncio.run(add(paths))
        case _:
            sys.exit("usage: worker_pool.py work | add FILE...")

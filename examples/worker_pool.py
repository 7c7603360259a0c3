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
"""In each process."""

files: asyncio.Queue[str] = asyncio.Queue(100, name="files to check", redeliver=True)


def checksum(path: str) -> str:
    """Or why there is none."""
    try:
        return hashlib.sha256(Path(path).read_bytes()).hexdigest()
    except OSError as error:
        return str(error.strerror)


async def worker() -> None:
    """One file after the other."""
    while True:
        path = await files.get()
        print(await asyncio.to_thread(checksum, path), path, flush=True)
        with contextlib.suppress(LockLost):  # this process was cut off for a whole lease, and the file has gone back
            files.task_done()


async def work() -> None:
    """Until Ctrl-C."""
    async with asyncio.TaskGroup() as pool:
        for _ in range(TASKS):
            pool.create_task(worker())


async def add(paths: list[str]) -> None:
    """Returns when the queue has no unfinished task."""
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

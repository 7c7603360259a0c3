# SPDX-License-Identifier: Apache-2.0
"""A FastAPI service with many workers: one of them runs the nightly job, and each user has two uploads at a time.

pip install fastapi uvicorn
uvicorn --app-dir examples web_service:app --workers 4
curl --data-binary @README.md http://127.0.0.1:8000/uploads/ada
"""

import contextlib
import hashlib
import os
import time
from collections.abc import AsyncIterator
from pathlib import Path

from fastapi import FastAPI, HTTPException, Request

import dthreading.asyncio as asyncio
from dthreading import Busy, LockLost

DAY_S = float(os.environ.get("DAY_S", "86400"))
"""The job runs whenever the time since 1970 is a multiple of this: at midnight UTC."""

UPLOADS_MAX = 2
WAIT_S = 1.0
"""How long an upload over the limit waits before it is refused."""


def nightly_job(fence: int | None) -> None:
    """Do the job. In a database, record the fence before reading, and check it at each write: see docs/locks.md."""
    with Path("nightly.log").open("a") as log:
        log.write(f"{os.getpid()} {fence}\n")


async def run_nightly() -> None:
    """Run the job in the worker that holds the lock. If that worker exits or dies, another one takes over."""
    # The other workers wait here for ever, so exempt this lock from DthreadingStuckLock: see docs/metrics.md.
    lock = asyncio.Lock(name="nightly job")
    while True:
        with contextlib.suppress(LockLost):  # this worker's lease expired, so it waits for the lock again
            async with lock:
                while True:
                    await asyncio.sleep(DAY_S - time.time() % DAY_S)
                    await asyncio.to_thread(nightly_job, lock.fence)  # reading the fence raises if the lock is lost


@contextlib.asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    """Run `run_nightly` for the lifetime of this worker."""
    nightly = asyncio.create_task(run_nightly())
    yield
    nightly.cancel()


app = FastAPI(lifespan=lifespan)


@app.post("/uploads/{user}")
async def upload(user: str, request: Request) -> dict[str, str]:
    """Accept an upload. The limit applies across all workers; unused semaphores cost nothing, so each user has one."""
    uploads = asyncio.Semaphore(UPLOADS_MAX, name=f"uploads of {user}")
    try:
        async with uploads.within(WAIT_S):
            digest = hashlib.sha256()
            async for chunk in request.stream():
                digest.update(chunk)
    except Busy:
        raise HTTPException(429, f"{user} has {UPLOADS_MAX} uploads under way") from None
    return {"sha256": digest.hexdigest()}

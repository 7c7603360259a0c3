# SPDX-License-Identifier: Apache-2.0
"""The clients of the benchmark `pressure`: python -m benchmarks.harness.heavy_clients WORKLOAD SIZE

Each does its work while it holds a lock, and prints the outcome and whether it has lost that lock.
"""

import asyncio
import json
import os
import socket
import sys
from collections import Counter
from collections.abc import Awaitable, Iterable
from typing import Any

import dthreading
from dthreading.asyncio import Dict, Event, Lock, Queue
from dthreading.coordination import Members, follow, named
from dthreading.errors import DThreadingError, LimitExceeded, LockLost

MB = 1_000_000
UPLOAD_S = 16
"""The link is so slow that all uploads together take this long, which is longer than a lease."""
PROBED_S = 15
SO_MAX_PACING_RATE = 47


async def all_at_once(calls: Iterable[Awaitable[object]]) -> str:
    results = await asyncio.gather(*calls, return_exceptions=True)
    counts = Counter(type(result).__name__ if isinstance(result, BaseException) else "done" for result in results)
    return ", ".join(f"{count:,} {outcome}" for outcome, count in counts.items())


async def idle(_: int) -> str:
    await asyncio.to_thread(sys.stdin.readline)
    return ""


async def reads(count: int) -> str:
    cache = Dict(name="cache")
    await cache.set("page", bytes(MB))

    async def read() -> None:
        assert len(await cache.get("page")) == MB

    return await all_at_once(read() for _ in range(count))


async def puts(count: int) -> str:
    jobs = Queue(name="jobs")
    return await all_at_once(jobs.put(bytes(MB)) for _ in range(count))


async def uploads(count: int) -> str:
    return await puts(count)


async def uploads_to_full_queue(count: int) -> str:
    jobs = Queue(2, name="jobs")

    async def drain() -> None:
        for _ in range(count):
            await jobs.get()

    draining = asyncio.create_task(drain())
    outcome = await all_at_once(jobs.put(bytes(MB)) for _ in range(count))
    draining.cancel()
    return outcome


async def backlog(megabytes: int) -> str:
    jobs = Queue(name="jobs")
    for stored in range(megabytes):
        try:
            await jobs.put_many([os.urandom(MB // 10)] * 10)
        except LimitExceeded:
            return f"refused after {stored} MB"
    return f"{megabytes} MB stored"


async def probes(timers: int) -> str:
    async def connection() -> None:
        async with asyncio.timeout(600):
            await asyncio.Future()

    async def request() -> None:
        async with Lock(name="customer"), Lock(name="export"):
            pass

    connections = [asyncio.create_task(connection()) for _ in range(timers)]
    async with Lock(name="export"):
        requests = [asyncio.create_task(request()) for _ in range(2)]
        await asyncio.sleep(PROBED_S)
    for task in connections:
        task.cancel()
    return await all_at_once(requests)


async def burst(count: int) -> str:
    ready = Event(name="ready")
    waits = [asyncio.create_task(ready.wait()) for _ in range(count)]
    await Dict(name="cache").get("page")  # lets the waits begin
    ready.set()
    return await all_at_once(waits)


async def watchers(count: int) -> str:
    members = named("nodes", Members)
    await asyncio.to_thread(members.here)
    following = [follow(members.here) for _ in range(count)]
    await asyncio.gather(*map(anext, following))
    changes = asyncio.create_task(all_at_once(map(anext, following)))
    await asyncio.sleep(1)
    await asyncio.to_thread(members.join, "new member")
    return await changes


def slow_down_sockets(bytes_per_s: int) -> None:
    """Makes the kernel pace what this process sends, so that the links between the replicas stay fast."""

    def on_event(event: str, arguments: tuple[Any, ...]) -> None:
        if event == "socket.connect":
            arguments[0].setsockopt(socket.SOL_SOCKET, SO_MAX_PACING_RATE, bytes_per_s)

    sys.addaudithook(on_event)


def main(name: str, size: int) -> None:
    workload = globals()[name]
    if workload in (uploads, uploads_to_full_queue):
        slow_down_sockets(size * MB // UPLOAD_S)
    lock = dthreading.Lock(name=f"held during {name}")
    lock.acquire()
    print(json.dumps("holding"), flush=True)
    try:
        outcome = asyncio.run(workload(size))
    except DThreadingError as error:
        outcome = type(error).__name__
    lost_locks = 0
    try:
        lock.release()
    except LockLost:
        lost_locks = 1
    print(json.dumps({"outcome": outcome, "lost_locks": lost_locks}), flush=True)


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))

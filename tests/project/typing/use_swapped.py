# SPDX-License-Identifier: Apache-2.0
"""A typed program with its imports swapped, and a library that expects the standard classes. Checked, never run."""

import asyncio as standard_asyncio
import queue as standard_queue
import signal
import threading as standard
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from logging.handlers import QueueHandler
from typing import Any, assert_type

import dthreading as threading
from dthreading import asyncio, queue

lock: standard.Lock = threading.Lock()
reentrant: standard.RLock = threading.RLock()
condition: standard.Condition = threading.Condition(threading.Lock())
semaphore: standard.Semaphore = threading.BoundedSemaphore(2)
bounded: standard.BoundedSemaphore = threading.BoundedSemaphore(2)
event: standard.Event = threading.Event()
barrier: standard.Barrier = threading.Barrier(2)
fifo: standard_queue.Queue[int] = queue.Queue[int]()
lifo: standard_queue.LifoQueue[int] = queue.LifoQueue[int]()
ordered: standard_queue.PriorityQueue[int] = queue.PriorityQueue[int]()
simple: standard_queue.SimpleQueue[int] = queue.SimpleQueue[int]()
wrong: standard_queue.Queue[str] = queue.Queue[int]()  # type: ignore[assignment]
managers: list[AbstractContextManager[bool]] = [threading.Lock(), threading.Semaphore(), threading.Condition()]
callbacks: list[Callable[[], None]] = [threading.Event().set, threading.Lock().release, asyncio.Lock().release]
QueueHandler(queue.Queue[Any]())


class CountingEvent(asyncio.Event):
    def set(self) -> None:
        super().set()


class CountingQueue(queue.Queue[int]):
    def put(self, item: int, block: bool = True, timeout: float | None = None) -> None:
        super().put(item, block, timeout)


async def main() -> None:
    stop: standard_asyncio.Event = asyncio.Event()
    jobs: standard_asyncio.Queue[int] = asyncio.LifoQueue[int]()
    guard: AbstractAsyncContextManager[None] = asyncio.Semaphore()
    done: Callable[[], None] = asyncio.Queue[int]().task_done
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, asyncio.Event().set)
    try:
        async with guard, asyncio.timeouts.timeout(1):
            assert_type(await jobs.get(), int)
    except asyncio.exceptions.CancelledError:
        stop.set()
        done()


class CountingSemaphore(threading.Semaphore):
    def release(self, n: int = 1) -> None:
        super().release(n)


class Outbox(queue.SimpleQueue[int]):
    pass

# SPDX-License-Identifier: Apache-2.0
"""A program as users write it, with their annotations. Checked by mypy --strict (see test_typing.py), never run."""

from dataclasses import dataclass
from typing import assert_type

import dthreading as threading
from dthreading import queue

lock: threading.Lock = threading.Lock(name="orders")
maybe: threading.Lock | None = None
reentrant: threading.RLock = threading.RLock()
condition: threading.Condition = threading.Condition(lock)
semaphore: threading.Semaphore = threading.BoundedSemaphore(3)
event: threading.Event = threading.Event()
barrier: threading.Barrier = threading.Barrier(2, action=event.set, timeout=1.5, name="meet")
numbers: queue.Queue[int] = queue.Queue(maxsize=3, redeliver=True)
words: queue.PriorityQueue[str] = queue.PriorityQueue(key=len)
pairs: queue.LifoQueue[tuple[int, str]] = queue.LifoQueue()
simple = queue.SimpleQueue[bytes]()


@dataclass
class Worker:
    """A class with annotated fields and parameters."""

    guard: threading.Lock | threading.RLock
    tasks: queue.Queue[str]
    thread: threading.Thread | None = None

    def start(self) -> None:
        self.thread = threading.Thread(target=self.run, args=(threading.current_thread(),), daemon=True)
        self.thread.start()

    def run(self, parent: threading.Thread) -> None:
        with self.guard:
            assert_type(self.tasks.get(timeout=1.0), str)
        assert_type(parent.name, str)


def use() -> None:
    """Results have the types that a user expects."""
    assert_type(lock.acquire(timeout=0.5), bool)
    assert_type(lock.fence, int | None)
    assert_type(lock.name, str)
    with condition as entered:
        assert_type(entered, bool)
        assert_type(condition.wait(1), bool)
        assert_type(condition.wait_for(lambda: 7, timeout=2), int)
    assert_type(semaphore.acquire(blocking=False), bool)
    assert_type(event.is_set(), bool)
    assert_type(barrier.wait(), int)
    numbers.put(1, block=False)
    assert_type(numbers.get(), int)
    assert_type(numbers.peek_failed()[0].item, int)
    assert_type(pairs.get_nowait(), tuple[int, str])
    assert_type(simple.get(), bytes)
    assert_type(numbers.maxsize, int)
    numbers.maxsize = 4
    Worker(reentrant, queue.Queue()).start()


def look_up(prices: threading.ReadWriteLock) -> None:
    """Each side is a lock."""
    with prices.reader:
        assert_type(prices.reader.fence, int | None)
    assert_type(prices.writer.acquire(timeout=1), bool)


def fail() -> None:
    """Errors are caught by the familiar classes."""
    try:
        numbers.get_nowait()
    except queue.Empty, queue.ShutDown:
        pass
    except threading.LockLost as error:
        assert_type(error, threading.LockLost)
    except threading.BrokenBarrierError:
        threading.excepthook(threading.ExceptHookArgs((ValueError, None, None, None)))


threading.settrace_all_threads(lambda *_: None)
threading.setprofile_all_threads(None)
assert_type(next(threading.serialize_iterator([1])), int)
threading.synchronized_iterator(lambda: iter([1]))
threading.concurrent_tee([1])
assert_type(threading.active_count(), int)

threading.configure(servers="one:7000,two:7000", namespace="shop", lease=5)
threading.delete("orders")

# Each of these lines must be an error. Otherwise mypy reports its ignore comment as unused.
threading.Lock(1)  # type: ignore[arg-type]
threading.Lock("orders")  # type: ignore[arg-type]
numbers.put("one")  # type: ignore[arg-type]
condition_over_number = threading.Condition(3)  # type: ignore[arg-type]
lock.fence = 3  # type: ignore[misc]

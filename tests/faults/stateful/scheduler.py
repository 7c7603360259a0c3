# SPDX-License-Identifier: Apache-2.0
"""A deterministic scheduler for real threads, of which exactly one runs at a time, and a virtual clock.

A thread runs until it waits (`wait`) or finishes its job (`begin`). Threads resume in the order in which they
became runnable. Time advances only through `pass_time`. So every run is the same, and a blocked thread is known
to be blocked: no real clock is read and nothing sleeps.

A waiting thread can be interrupted by Ctrl-C, either at once or just as it becomes runnable.
"""

import _thread
import re
import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any

from dthreading.errors import LockLost


class Unwind(BaseException):
    """Raised in the workers that are still waiting when a run ends."""


class Worker:
    """A scheduled thread. It is reused across runs, because threads are expensive to start."""

    def __init__(self) -> None:
        self.go = _thread.allocate_lock()
        self.go.acquire()
        self.scheduler: Scheduler | None = None
        self.work: Callable[[], Any] | None = None
        self.outcome: tuple[Any, ...] = ()
        threading.Thread(target=self._run, name="a simulated thread", daemon=True).start()

    def _run(self) -> None:
        _current.worker = self
        while True:
            self.go.acquire()
            assert self.work is not None
            assert self.scheduler is not None
            try:
                self.outcome = ("returned", self.work())
            except Unwind:
                self.outcome = ("unwound",)
            except BaseException as error:
                self.outcome = ("raised", *as_standard(error))
            self.work = None
            self.scheduler.back.release()


def as_standard(error: BaseException) -> tuple[str, str]:
    """Return an error's class and message as the standard library would have them.

    If another process has released the caller's hold, we raise LockLost, a RuntimeError whose message ends with the
    standard one.
    """
    if isinstance(error, LockLost) and re.search(r"another process .*\(release unlocked lock\)$", str(error)):
        return "RuntimeError", "release unlocked lock"
    return type(error).__name__, str(error)


class _Current(threading.local):
    worker: Worker | None = None


_current = _Current()
_idle: list[Worker] = []


def current() -> Worker | None:
    """Return the worker of this thread, or None in the scheduler's thread."""
    return _current.worker


class Scheduler:
    """The scheduler for one run of some workers."""

    def __init__(self, workers: int) -> None:
        self.now = 0.0
        self.back = _thread.allocate_lock()
        self.back.acquire()
        self.workers = [_idle.pop() if _idle else Worker() for _ in range(workers)]
        for worker in self.workers:
            worker.scheduler, worker.outcome = self, ()
        self.on_turn: Callable[[Worker], None] = lambda _: None
        """Called before a worker runs."""
        self.is_local = False
        """Whether our object is still private, in which case Ctrl-C affects it as it does the standard library's."""
        self._able: deque[Worker] = deque()
        self._waiting: dict[Worker, float | None] = {}
        self._woken: set[Worker] = set()
        self._struck: set[Worker] = set()
        self._shielded: set[Worker] = set()
        self._over = False

    # --- for the scheduling thread

    def begin(self, worker: Worker, work: Callable[[], Any]) -> None:
        """Give a worker its work, and run until no worker can proceed."""
        assert worker.work is None
        worker.work, worker.outcome = work, ()
        self._able.append(worker)
        self.settle()

    def settle(self) -> None:
        """Run until all workers are waiting or idle."""
        self.pass_time(0)

    def pass_time(self, seconds: float) -> None:
        """Advance the clock, ending the waits that time out one at a time, each with all its consequences."""
        end = self.now + seconds
        while True:
            while self._able:
                self._turn(self._able.popleft())
            due = [(at, order, worker) for order, (worker, at) in enumerate(self._waiting.items()) if at is not None]
            at, _, worker = min(due, key=lambda one: one[:2], default=(end + 1, 0, None))
            if worker is None or at > end:
                break
            self.now = max(self.now, at)
            del self._waiting[worker]
            self._able.append(worker)
        self.now = end

    def expire(self, workers: Iterable[Worker]) -> None:
        """Time out these workers now, if their waits have a timeout."""
        for worker in [one for one in workers if self._waiting.get(one) is not None]:
            del self._waiting[worker]
            self._able.append(worker)
        self.settle()

    def delay(self, seconds: float) -> None:
        """Advance the clock without running anything. Workers notice their timeouts after the next step."""
        self.now += seconds

    def arm_interrupt(self, worker: Worker) -> None:
        """Arrange for a waiting worker to get KeyboardInterrupt as soon as it resumes."""
        assert worker in self._waiting
        self._struck.add(worker)

    def interrupt(self, worker: Worker) -> None:
        """Raise KeyboardInterrupt in a waiting worker now."""
        self.arm_interrupt(worker)
        if worker not in self._shielded:
            del self._waiting[worker]
            self._able.append(worker)

    def has_pending_interrupt(self, worker: Worker) -> bool:
        """Return whether a worker has an interrupt pending."""
        return worker in self._struck

    def is_waiting(self, worker: Worker) -> bool:
        """Return whether a worker is blocked in a call."""
        return worker.work is not None

    def end(self) -> None:
        """Unwind the waiting workers, and free all workers for the next run."""
        self._over = True
        for worker in list(self._waiting):
            while worker.work is not None:
                self._turn(worker)
        _idle.extend(self.workers)

    def _turn(self, worker: Worker) -> None:
        self.on_turn(worker)
        worker.go.release()
        self.back.acquire()

    # --- for the workers

    def wait(self, seconds: float | None = None) -> bool:
        """Block the calling worker. Return True if it was woken, or False if it timed out."""
        worker = current()
        assert worker is not None, "the scheduler's thread must not wait"
        if self._over:
            raise Unwind
        self._waiting[worker] = None if seconds is None else self.now + seconds
        self.back.release()
        worker.go.acquire()
        if self._over:
            raise Unwind
        woken = worker in self._woken
        self._woken.discard(worker)
        if worker not in self._shielded:
            self.raise_interrupt()
        return woken

    def raise_interrupt(self) -> None:
        """Raise KeyboardInterrupt if one is pending for the calling worker."""
        worker = current()
        if worker in self._struck:
            self._struck.discard(worker)
            raise KeyboardInterrupt

    def defer_interrupt(self) -> None:
        """Defer the interrupt that the calling worker has just received."""
        worker = current()
        assert worker is not None
        self._struck.add(worker)

    @contextmanager
    def shield(self) -> Iterator[None]:
        """Defer interrupts of the calling worker until after this context."""
        worker = current()
        assert worker is not None
        self._shielded.add(worker)
        try:
            yield
        finally:
            self._shielded.discard(worker)

    def wake(self, worker: Worker) -> None:
        """Make a waiting worker runnable."""
        if worker in self._waiting:
            del self._waiting[worker]
            self._woken.add(worker)
            self._able.append(worker)

    def time(self) -> float:
        """Replace `time.monotonic`."""
        return self.now


class ScheduledLock:
    """`_thread.lock` for workers, handed directly to the next waiter in FIFO order."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._locked = False
        self._line: deque[Worker] = deque()

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        if blocking is not True or timeout != -1:
            _thread.allocate_lock().acquire(blocking, timeout)  # only to check the arguments
        if not self._locked:
            self._locked = True
            return True
        if not blocking or timeout == 0:
            return False
        return self.acquire_within(None if timeout == -1 else timeout)

    def acquire_within(self, seconds: float | None) -> bool:
        """Wait for a lock that is held. Other workers run first, even with a zero timeout."""
        worker = current()
        assert worker is not None
        assert self._locked
        self._line.append(worker)
        try:
            if self._scheduler.wait(seconds):
                return True  # the releaser left it locked for us
        except KeyboardInterrupt:
            if worker in self._line:
                self._line.remove(worker)
            else:
                self.release()  # it was already handed to us, so pass it on
            raise
        self._line.remove(worker)
        return False

    def release(self) -> None:
        if not self._locked:
            _thread.allocate_lock().release()
        if self._line:
            self._scheduler.wake(self._line.popleft())
        else:
            self._locked = False

    def locked(self) -> bool:
        return self._locked

    def __enter__(self) -> bool:
        return self.acquire()

    def __exit__(self, *_: object) -> None:
        self.release()


class FreeLock(ScheduledLock):
    """A lock that goes to whichever worker runs first, instead of being handed over.

    A Condition's returning waiters have priority over new arrivals. Both are allowed for `_thread.lock`.
    """

    def __init__(self, scheduler: Scheduler) -> None:
        super().__init__(scheduler)
        self._returning: deque[Worker] = deque()

    def acquire_within(self, seconds: float | None) -> bool:
        assert seconds is None, "the standard library's classes wait for their inner locks without a timeout"
        return self._acquire(self._line)

    def _acquire(self, line: deque[Worker]) -> bool:
        worker = current()
        assert worker is not None
        while self._locked:
            line.append(worker)
            try:
                self._scheduler.wait()
            except KeyboardInterrupt:
                if worker in line:
                    line.remove(worker)
                elif not self._locked:
                    self._let_in()  # wake another waiter instead
                raise
        self._locked = True
        return True

    def release(self) -> None:
        assert self._locked
        self._locked = False
        self._let_in()

    def _let_in(self) -> None:
        line = self._returning or self._line
        if line:
            self._scheduler.wake(line.popleft())

    # The methods that a Condition uses if its lock has them.

    def _release_save(self) -> None:
        self.release()

    def _acquire_restore(self, _: None) -> None:
        self._acquire(self._returning)

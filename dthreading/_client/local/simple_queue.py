# SPDX-License-Identifier: Apache-2.0
"""SimpleQueue while local. A finalizer or signal handler may put during any call or move, so `put` takes no lock: it
checks afterwards whether the queue has moved. `get` takes a lock, or it could return a late item ahead of those that
are on their way to the group.
"""

# ruff: noqa: TRY301 - a getter that leaves, for whatever reason, passes its wake-up on

from __future__ import annotations

import _thread
import contextlib
import operator
from collections import deque
from collections.abc import Callable
from itertools import repeat
from queue import Empty
from typing import Any, Final

from dthreading._client.calls import runtime
from dthreading._client.local.monitor import Moved, moved_to
from dthreading._client.local.on_demand import SharedOnDemand
from dthreading._client.primitives import queue_items
from dthreading._client.primitives.arguments import timeout_in_seconds
from dthreading._client.primitives.simple_queue import SimpleQueue
from dthreading._client.process.interpreter import exhaust, run_uninterrupted
from dthreading._client.proxies.local import moving_counterpart, sharing
from dthreading._client.session.calls import PUT_SIMPLE
from dthreading._system.os_calls import monotonic
from dthreading.wire.values import encode_item

__all__ = ["LineQueue"]

_release: Final = operator.methodcaller("release")


def move_all(items: deque[Any], into: list[Any] | deque[Any]) -> None:
    """Moves all items atomically, so that an interrupt loses none."""
    with contextlib.suppress(IndexError):
        run_uninterrupted(repeat(items.popleft), into)


class SimpleQueueState:
    """Items and waiting getters. Closing is final: after a failed move the queue gets a new `SimpleQueueState`."""

    __slots__ = ("closed", "items", "leaving", "taking", "waiting")

    def __init__(self) -> None:
        self.items: deque[Any] = deque()
        self.leaving: list[Any] = []
        """Items that were taken out to be sent to the group."""
        self.waiting: deque[Any] = deque()
        self.taking = _thread.RLock()
        self.closed: Callable[[], Exception] | None = None
        """Once closed, makes the exception that callers get."""

    def wake(self) -> None:
        """Wakes the first waiter."""
        with contextlib.suppress(IndexError):
            exhaust(map(_release, map(operator.call, (self.waiting.popleft,))))

    def close(self, why: Callable[[], Exception]) -> None:
        """Closes the line and wakes all waiters. A `put` that is under way still appends its item."""
        with self.taking:
            self.closed = why
        while self.waiting:
            self.wake()

    def get(self, taken: list[Any], waits: bool, seconds: float | None) -> Any:
        """Moves the first item into the list, and returns it."""
        begun = monotonic() if seconds else 0.0
        waiter: Any = None
        try:
            while True:
                with self.taking, contextlib.suppress(IndexError):
                    if self.closed is None:
                        run_uninterrupted((self.items.popleft,), taken)
                if taken:
                    if self.waiting and self.items:
                        self.wake()  # the getter woken for the next item may have timed out, or not slept yet
                    return taken[0]
                if self.closed is not None:
                    moved = self.closed()
                    if seconds and isinstance(moved, Moved):
                        moved.remaining = max(0.0, seconds - (monotonic() - begun))
                    raise moved
                if not waits:
                    raise Empty
                left = -1.0 if seconds is None else max(0.0, seconds - (monotonic() - begun))
                waits = left != 0  # else it looks once more
                waiter = _thread.allocate_lock()
                self._sleep(waiter, left)
        except BaseException:
            self._leave(waiter)
            if self.items:
                self.wake()  # pass on a wake-up that this getter may have used up
            raise

    def _sleep(self, waiter: Any, most_s: float) -> None:
        """Sleeps until an item may have come."""
        waiter.acquire()
        self.waiting.append(waiter)
        if not self.items and self.closed is None:
            waiter.acquire(True, most_s)
        self._leave(waiter)

    def _leave(self, waiter: Any) -> None:
        with contextlib.suppress(ValueError):
            self.waiting.remove(waiter)


class LineQueue(SharedOnDemand):
    """The methods that a private SimpleQueue has in place of calls to the group."""

    _local: SimpleQueueState
    _serializer: Any

    def _local_begin(self) -> None:
        self._local_open(SimpleQueueState())

    def put(self, item: Any, block: bool = True, timeout: float | None = None) -> None:  # noqa: ARG002
        # As in the shared class: nothing so far has allocated an object that could start the garbage collector.
        line = self._local
        try:
            line.items.append(item)
            if line.waiting:
                line.wake()
        except BaseException:
            line.wake()
            raise
        if line.closed is not None:
            _follow_move(self, line, item)

    def get(self, block: bool = True, timeout: float | None = None) -> Any:
        line, seconds = self._local, None
        taken: list[Any] = []
        try:
            if block and timeout is not None:
                if timeout < 0:
                    raise ValueError("'timeout' must be a non-negative number")
                seconds = timeout_in_seconds(timeout)
            elif line.items and not line.waiting:  # as in `SimpleQueueState.get`, where there is nobody to wake
                with line.taking:
                    if line.closed is None and line.items:
                        taken.extend(map(operator.call, (line.items.popleft,)))
                        return taken[0]
            return line.get(taken, bool(block) and seconds != 0, seconds)
        except Moved as moved:
            timeout = moved.left(timeout)
        except BaseException:
            for item in taken:
                line.items.appendleft(item)
                line.wake()
                if line.closed is not None:
                    _follow_move(self, line, item)
            raise
        return moved_to(self).get(block, timeout)

    def qsize(self) -> int:
        line = self._local
        size = len(line.items)
        return size if line.closed is None else int(_retry_target(self, line).qsize())

    def _proxy_peek(self, operation: str) -> Any:
        if SharedOnDemand._local_is_elsewhere(self):  # noqa: SLF001 - the class may have changed just now
            return None
        return self.qsize() if operation == "qsize" else super()._proxy_peek(operation)

    # --- the move

    def _local_close(self, *, if_new: bool = False) -> bool:
        line = self._local
        line.close(Moved)
        if if_new and line.items:
            self._local_reopen()
            return False
        return True

    def _local_reopen(self) -> None:
        """Replaces the closed line. Calls that still find the old one are redirected to the new one."""
        former, line = self._local, SimpleQueueState()
        if former.closed is not None:
            line.items.extend(former.leaving)
            move_all(former.items, line.items)
            self._local = line
            move_all(former.items, line.items)

    def _local_fill(self) -> None:
        line, token, sent = self._local, runtime.thread_token(), 0
        while line.items:  # after the last test nothing is called before the class changes
            move_all(line.items, line.leaving)
            items = [encode_item(item, self._serializer) for item in line.leaving[sent:]]
            sent += len(items)
            each = [(False, queue_items.send(self, item), None, token) for item in items]
            runtime.client().call_each(self._proxy_target, "put", each, PUT_SIMPLE)

    def _local_replace(self, closed: Any) -> None:
        former, self._local = self._local, SimpleQueueState()
        self._local.leaving.extend(former.items)
        self._local.close(closed)


class _LocalSimpleQueue(LineQueue, SimpleQueue[Any], shared=SimpleQueue):
    """A private SimpleQueue."""


# --- Calls that may be under way during a move. Functions, since the queue's class may have changed by then.


def _retry_target(queue: Any, line: SimpleQueueState) -> Any:
    """The object on which to retry a call that found the line closed."""
    assert line.closed is not None
    why = line.closed()
    if not isinstance(why, Moved):
        raise why
    return moved_to(queue)


def _follow_move(queue: Any, line: SimpleQueueState, item: Any) -> None:
    """Passes on an item that was just put into a closed line."""
    if _takes_back(queue, line, item):
        _retry_target(queue, line).put(item)


def _takes_back(queue: Any, line: SimpleQueueState, item: Any) -> bool:
    """Takes back an item that was just put into a closed line. False: the move has sent it, or will."""
    with sharing:
        if moving_counterpart(queue) is not None:
            return False  # this very thread is moving the queue, and checks for late items last
        rest: deque[Any] = deque()
        move_all(line.items, rest)
        place = next((place for place, other in enumerate(rest) if other is item), None)
        if place is not None:
            del rest[place]
        line.items.extendleft(reversed(rest))
        return place is not None

# SPDX-License-Identifier: Apache-2.0
"""Wakes a task from another thread, also if an interrupt or a closing loop drops the wake-up.

`loop.call_soon_threadsafe` alone has two faults. It writes to the loop's pipe for every task, although the service
thread may complete a thousand calls at once. And its callback can be lost without notice. Suppose that a lock is
granted to a task just as its loop is closed. The callback never runs, and nobody would release that lock.

So each loop has an inbox of sleepers, and a single callback wakes them all. The invariant is that a sleeper which is
woken either has its future resolved, or has its `on_closed` called.
"""

import asyncio
import contextlib
import weakref
from collections import deque
from typing import Final
lazy from collections.abc import Callable, Generator

from dthreading._client.process.coroutines import require_loop

running_loop: Final = asyncio._get_running_loop  # noqa: SLF001 - exported, and returns None instead of raising


class LoopSleeper:
    """A future of the running loop that another thread can resolve.

    Args:
        on_closed: called, unless it is None, if the loop is closed before a wake-up is delivered.

    """

    __slots__ = ("_inbox", "future", "is_woken_again", "on_closed")

    def __init__(self, on_closed: Callable[[], object] | None) -> None:
        loop = running_loop() or require_loop()  # for speed, the latter runs only to raise
        self.future: asyncio.Future[None] = loop.create_future()
        self.on_closed = on_closed
        self.is_woken_again = False
        """Whether the loop has dropped a wake-up of this sleeper, which has then been repeated."""
        self._inbox = _inboxes.get(loop) or _inboxes.setdefault(loop, _Inbox())
        # An interrupt may have stopped a scheduled delivery. Its traceback may still refer to that delivery, whose
        # `__del__` then cannot repeat it. Clearing the flag makes the next `wake` schedule a new one.
        self._inbox.is_scheduled = False

    def wake(self) -> None:
        """Resolves the future, from any thread. Only the first sleeper in the inbox has to wake the loop."""
        inbox = self._inbox
        inbox.sleepers.append(self)
        if not inbox.is_scheduled:
            inbox.is_scheduled = True
            try:
                self.future.get_loop().call_soon_threadsafe(_Delivery(inbox))
            except RuntimeError:
                return  # the loop is closed, and drops the delivery

    def wake_in_loop(self, _task: object = None) -> None:
        """Resolves the future, from its own loop. A timer passes its task only so that `task_waits` can find it."""
        if not self.future.done():
            self.future.set_result(None)


class _Inbox:
    """The sleepers of one loop that are to be woken."""

    def __init__(self) -> None:
        self.sleepers: deque[LoopSleeper] = deque()
        self.is_scheduled = False
        """Whether a delivery is scheduled. Clearing this flag is always safe, and costs at most a needless delivery."""

    def take(self) -> Generator[LoopSleeper]:
        """Removes and yields all sleepers. The flag is cleared first, so a sleeper added meanwhile is not missed."""
        self.is_scheduled = False
        with contextlib.suppress(IndexError):
            while True:
                yield self.sleepers.popleft()


class _Delivery:
    """The callback that wakes the sleepers in an inbox.

    A loop gives no notice when it closes, but it drops its callbacks. So a delivery that is finalized before it has
    ended calls each sleeper's `on_closed`. If the loop is still open, an interrupt was the cause, and it is repeated.
    That is done only once, since a toolkit's loop may refuse or drop all callbacks without being closed.
    """

    __slots__ = ("_inbox",)

    def __init__(self, inbox: _Inbox) -> None:
        self._inbox: _Inbox | None = inbox

    def __call__(self) -> None:
        assert self._inbox is not None
        sleepers = self._inbox.sleepers
        try:
            self._inbox.is_scheduled = False  # first, so that a sleeper which is added meanwhile is not missed
            while sleepers:
                sleepers[0].wake_in_loop()
                del sleepers[0]  # only now, so that an interrupt leaves it for the next delivery
            self._inbox = None
        finally:
            if self._inbox is not None and sleepers:  # the interrupt's traceback may keep `__del__` from running
                sleepers[0].future.get_loop().call_soon(self)

    def __del__(self) -> None:
        if self._inbox is None:
            return
        for sleeper in list(self._inbox.take()):  # a copy, since `wake` adds to the inbox
            if not (sleeper.is_woken_again or sleeper.future.get_loop().is_closed()):
                sleeper.is_woken_again = True
                sleeper.wake()
            elif sleeper.on_closed is not None:
                sleeper.on_closed()


_inboxes: Final[weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, _Inbox]] = weakref.WeakKeyDictionary()

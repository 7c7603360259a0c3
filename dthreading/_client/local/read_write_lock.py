# SPDX-License-Identifier: Apache-2.0
"""ReadWriteLock while local: its holders and waiters, in a `Monitor`. After a move the waiters queue again.

A *level* is one acquire of the reader or the writer that its thread has not released yet.
"""

import _thread
import contextlib
from collections.abc import Sequence
from itertools import takewhile

from dthreading._client.local.monitor import Monitor, Moved
from dthreading._client.local.monitored import Monitored
from dthreading._client.naming.names import Name, Site
from dthreading._client.primitives.read_write_lock import ReadWriteLockProxy, refuse_upgrade
from dthreading._client.process.interpreter import holder_of
from dthreading._client.process.thread_ids import token_of
from dthreading._client.proxies.holding import fencing
from dthreading._client.proxies.holding.grants import HeldGrant
from dthreading._client.proxies.proxy_handle import ProxyHandle
from dthreading._client.session.calls import TRY_ACQUIRE
from dthreading._system.os_calls import monotonic

__all__ = ["LocalReadWriteLock"]


class LocalReadWriteLock(Monitored[ReadWriteLockProxy]):
    """Follows the same rules as the replicated lock. Threads are identified by their idents.

    A signal handler or finalizer may call it in the middle of its thread's own call, so the mutex is reentrant. Other
    threads run while the handler waits, and the interrupted call then has to look at the state again.
    """

    def __init__(self, handle: ProxyHandle, chosen: Name | Site) -> None:
        super().__init__(handle, chosen)
        self.monitor = Monitor(_thread.RLock())
        self.levels: dict[int, tuple[bool, ...]] = {}
        """The levels of each thread, as their `writes`."""
        self.line: dict[int, bool] = {}
        """The waiting threads, in order, each with whether it wants to write."""
        self._acquire_count = 0
        """The number of acquires so far. It changes under a thread that holds the mutex only if a handler runs."""
        self.register()

    def held_levels(self) -> Sequence[bool]:
        if not self.monitor.is_closed:
            return self.levels.get(_thread.get_ident(), ())
        return self.follow().held_levels()

    def acquire_side(self, writes: bool, seconds: float | None) -> bool:
        try:
            return self._acquire(writes, seconds)
        except Moved as moved:
            seconds = moved.left(seconds)
        return self.follow().acquire_side(writes, seconds)

    def own_fence(self, writes: bool) -> int | None:
        return self.share().own_fence(writes)  # only the group has fences

    def _acquire(self, writes: bool, seconds: float | None) -> bool:
        """Acquires one more level for the calling thread. Returns False after `seconds`.

        If the thread is in line already, the caller is a handler that has interrupted an outer acquire. The handler
        would wait behind that acquire for ever, so the outer one leaves the line, and rejoins it afterwards.
        """
        me = _thread.get_ident()
        with self.monitor:
            self._acquire_count += 1
            was_in_line = me in self.line
            outer_writes = was_in_line and self.line[me]
            try:
                if was_in_line:
                    self._leave_line(me)
                self.line[me] = writes
                granted = self._take_turn(me, writes, seconds)
                self._leave_line(me)  # inside the `try`, so that it is repeated if it is interrupted
            except BaseException:
                self._leave_line(me)
                raise
            finally:
                if was_in_line:
                    self.line[me] = outer_writes
                    self.monitor.notify_all()
        return granted

    def _take_turn(self, me: int, writes: bool, seconds: float | None) -> bool:
        """Waits in line, and records the new level. Returns False after `seconds`. A holder never has to wait."""
        until = None if seconds is None else monotonic() + seconds
        while True:
            count_before = self._acquire_count
            levels = self.levels.get(me, ())
            refuse_upgrade(levels, writes)
            if levels or self._is_turn(me, writes):
                levels = (*levels, writes)
                self.monitor.raise_if_closed()  # a handler may have moved the lock
                # If a handler has acquired meanwhile, the checks above are repeated. None can run between this test and
                # the assignment, since no call lies between them.
                if count_before == self._acquire_count:
                    self.levels[me] = levels
                    return True
            elif until is None:
                self._wait(None, count_before)
            elif monotonic() >= until:
                return False
            else:
                self._wait(until - monotonic(), count_before)

    def _wait(self, seconds: float | None, count_before: int) -> None:
        """Waits for a change of the state, unless a handler has made one since `count_before` was read.

        The calls that this one has interrupted also hold the mutex. It is released for them too, or no other thread
        could release the lock.
        """
        mutex = self.monitor.lock
        interrupted_calls = range(holder_of(mutex).depth - 1)
        for _ in interrupted_calls:
            mutex.release()
        try:
            self.monitor.wait(seconds, unless=lambda: count_before != self._acquire_count or self.monitor.is_closed)
        finally:
            for _ in interrupted_calls:
                mutex.acquire()

    def _is_turn(self, me: int, writes: bool) -> bool:
        """Whether no holder or earlier waiter conflicts. It iterates over copies, which no handler can change."""
        line = self.line.copy()
        threads_ahead = list(takewhile(me.__ne__, line))
        if writes:
            return not threads_ahead and not self.levels
        is_writer_ahead = any(map(line.get, threads_ahead))
        if is_writer_ahead:
            return False
        # A writer is alone, so any one holder tells whether there is one.
        holder_levels = next(iter(self.levels.copy().values()), ())
        return True not in holder_levels

    def status(self) -> tuple[int, int]:
        """How many threads hold the reader, and how many the writer."""
        holders = list(self.levels.values())
        readers = sum(False in levels for levels in holders)
        writers = sum(True in levels for levels in holders)
        # The test comes afterwards, so that the counts are from before any move.
        return self.follow().status() if self.monitor.is_closed else (readers, writers)

    def _leave_line(self, me: int) -> None:
        self.line.pop(me, None)
        if self.line:
            self.monitor.notify_all()

    def release_side(self, writes: bool) -> None:
        """Releases one level."""
        me = _thread.get_ident()
        with contextlib.suppress(Moved), self.monitor:
            rest = list(self.levels.get(me, ()))
            if writes not in rest:
                raise RuntimeError("cannot release un-acquired lock")
            rest.remove(writes)
            if self.line:
                self.monitor.notify_all()  # first, so that an interrupt after the change leaves nobody asleep
            self.monitor.raise_if_closed()  # a handler may have moved this level to the group
            if rest:
                self.levels[me] = (*rest,)
            else:
                del self.levels[me]
            return
        self.follow().release_side(writes)

    # --- the move

    def is_new(self) -> bool:
        return not self.levels and not self.line

    def fill(self, counterpart: ReadWriteLockProxy) -> None:
        """Acquires each hold under its thread's token. Nobody else knows the counterpart yet."""
        waits = False
        for ident, levels in self.levels.items():
            thread = token_of(ident)
            # The write side comes first, since a reader cannot upgrade.
            for writes in sorted(set(levels), reverse=True):
                fence, session = counterpart.call("acquire", (waits, thread, writes), TRY_ACQUIRE)
                inner = levels.count(writes) - 1
                counterpart.holds.note(HeldGrant(thread, None, session, fence, inner=inner, writes=writes))
                fencing.note_moved(counterpart.holds, thread, session)

    def inherited(self, why: object) -> None:  # noqa: ARG002 - used by queues
        """Keeps this thread's holds, since the child may be inside its parent's `with`. The other threads are gone."""
        self.monitor = Monitor(_thread.RLock())
        self.levels = {ident: levels for ident, levels in self.levels.items() if ident == _thread.get_ident()}
        self.line = {}

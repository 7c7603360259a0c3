# SPDX-License-Identifier: Apache-2.0
"""ReadWriteLock while local: its holders and waiters, in a `Monitor`. After a move the waiters queue again."""

# ruff: noqa: SLF001 - proxies know each other; the underscore is for users

from __future__ import annotations

import _thread
from itertools import takewhile

from dthreading._client.local.monitor import Monitor, Monitored, Moved, moved_to
from dthreading._client.primitives.read_write_lock import Level, ReadWriteLock, refuse_upgrade, without_last
from dthreading._client.process.interpreter import holder_of
from dthreading._client.process.thread_ids import token_of
from dthreading._client.proxies.holding import fencing
from dthreading._client.proxies.local import share
from dthreading._client.session.calls import TRY_ACQUIRE
from dthreading._system.os_calls import monotonic

__all__ = ["LocalReadWriteLock"]


class MonitoredReadWriteLock:
    """Follows the same rules as the replicated lock. Threads are identified by their idents.

    A signal handler or finalizer may call it in the middle of its thread's own call, so the mutex is reentrant. Other
    threads run while the handler waits, and the interrupted call then has to look at the state again.
    """

    def __init__(self) -> None:
        self._cond = Monitor(_thread.RLock())
        self.levels: dict[int, tuple[Level, ...]] = {}
        self.line: dict[int, bool] = {}
        """The waiting threads, in order, each with whether it wants to write."""
        self._acquires = 0
        """How many have begun. If it changes while a thread holds the mutex, a handler has interrupted that thread."""

    def acquire(self, writes: bool, seconds: float | None) -> bool:
        """Acquires one more level for the calling thread."""
        me = _thread.get_ident()
        with self._cond:
            self._acquires += 1
            outer_writes = self.line.get(me)  # a handler's call must not wait behind the one that it interrupts
            try:
                if outer_writes is not None:
                    self._leave_line(me)
                self.line[me] = writes
                granted = self._take_turn(me, writes, seconds)
                self._leave_line(me)
            except BaseException:
                self._leave_line(me)
                raise
            finally:
                if outer_writes is not None:
                    self.line[me] = outer_writes
                    self._cond.notify_all()
        return granted

    def _take_turn(self, me: int, writes: bool, seconds: float | None) -> bool:
        """Waits in line, and records the new level. False: it timed out."""
        until = None if seconds is None else monotonic() + seconds
        while True:
            acquires, levels = self._acquires, self.levels.get(me, ())
            refuse_upgrade(levels, writes)
            if levels or self._is_turn(me, writes):
                levels = (*levels, Level(writes))
                self._cond.check()
                if acquires == self._acquires:  # no handler runs before the next line: see `interpreter`
                    self.levels[me] = levels
                    return True
            elif until is not None and monotonic() >= until:
                return False
            else:
                self._wait(None if until is None else until - monotonic(), acquires)

    def _wait(self, seconds: float | None, acquires: int) -> None:
        """Waits for a change. Meanwhile it also releases the mutex for the calls that this one has interrupted."""
        mutex = self._cond.lock
        interrupted = range(holder_of(mutex).depth - 1)
        for _ in interrupted:
            mutex.release()
        try:
            self._cond.wait(seconds, unless=lambda: acquires != self._acquires or self._cond.closed is not None)
        finally:
            for _ in interrupted:
                mutex.acquire()

    def _is_turn(self, me: int, writes: bool) -> bool:
        line = self.line.copy()
        ahead = [line[other] for other in takewhile(me.__ne__, line)]
        if writes:
            return not ahead and not self.levels
        # A writer is alone, so any one holder tells whether there is one.
        return not any(ahead) and not any(level.writes for level in next(iter(self.levels.copy().values()), ()))

    def _leave_line(self, me: int) -> None:
        self.line.pop(me, None)
        if self.line:
            self._cond.notify_all()

    def release(self, writes: bool) -> None:
        """Releases one level."""
        me = _thread.get_ident()
        with self._cond:
            _, rest = without_last(self.levels.get(me, ()), writes)
            if self.line:
                self._cond.notify_all()  # first, so that an interrupt after the change leaves nobody asleep
            self._cond.check()  # a handler may have moved this level to the group
            if rest:
                self.levels[me] = rest
            else:
                del self.levels[me]


class LocalReadWriteLock(ReadWriteLock, Monitored, shared=ReadWriteLock):
    """A private ReadWriteLock."""

    __slots__ = ()

    _local: MonitoredReadWriteLock

    def _local_begin(self) -> None:
        self._local_open(MonitoredReadWriteLock())

    def _held_levels(self) -> tuple[Level, ...]:
        local = self._local
        return (
            local.levels.get(_thread.get_ident(), ()) if local._cond.closed is None else moved_to(self)._held_levels()
        )

    def _acquire_side(self, writes: bool, seconds: float | None) -> bool:
        try:
            return self._local.acquire(writes, seconds)
        except Moved as moved:
            seconds = moved.left(seconds)
        return bool(moved_to(self)._acquire_side(writes, seconds))

    def _release_side(self, writes: bool) -> None:
        try:
            self._local.release(writes)
            return
        except Moved:
            pass
        moved_to(self)._release_side(writes)

    def _proxy_status(self) -> tuple[int, int]:
        local = self._local
        sides = [level.writes for levels in list(local.levels.values()) for level in set(levels)]
        return (sides.count(False), sides.count(True)) if local._cond.closed is None else moved_to(self)._proxy_status()

    def _own_fence(self, writes: bool) -> int | None:
        share(self)
        return ReadWriteLock._own_fence(self, writes)

    def _local_is_new(self) -> bool:
        return not self._local.levels and not self._local.line

    def _local_fill(self) -> None:
        """Acquires each hold under its thread's token. Nobody else knows the counterpart yet."""
        for ident, levels in self._local.levels.items():
            thread, granted = token_of(ident), {}
            for writes in sorted({level.writes for level in levels}, reverse=True):
                granted[writes] = Level(writes, *self._proxy_call("acquire", (False, thread, writes), TRY_ACQUIRE))
            self._proxy_holds.note(thread, tuple(granted[level.writes] for level in levels))
            fencing.note_moved(self._proxy_holds, thread, granted[levels[0].writes].session)

    def _local_inherited(self, why: object) -> None:  # noqa: ARG002 - used by queues
        """Keeps this thread's holds, since the child may be inside its parent's `with`. The other threads are gone."""
        me, levels = _thread.get_ident(), self._local.levels
        self._local = MonitoredReadWriteLock()
        if me in levels:
            self._local.levels[me] = levels[me]

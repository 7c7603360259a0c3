# SPDX-License-Identifier: Apache-2.0
"""ReadWriteLock while local: its holders and waiters, in a `Monitor`. After a move the waiters queue again."""

# ruff: noqa: SLF001 - proxies know each other; the underscore is for users

from __future__ import annotations

import _thread
from itertools import takewhile

from dthreading._client.local.monitor import Monitor, Monitored, Moved, moved_to
from dthreading._client.primitives.read_write_lock import Level, ReadWriteLock, refuse_upgrade, without_last
from dthreading._client.process.thread_ids import token_of
from dthreading._client.proxies import fencing
from dthreading._client.proxies.local import share
from dthreading._client.session.calls import TRY_ACQUIRE

__all__ = ["LocalReadWriteLock"]


class MonitoredReadWriteLock:
    """Follows the same rules as the replicated lock. Threads are identified by their idents."""

    def __init__(self) -> None:
        self._cond = Monitor()
        self.levels: dict[int, tuple[Level, ...]] = {}
        self.line: dict[object, bool] = {}
        """The waiting calls, in order, each with whether it wants to write."""
        self._waiting: dict[int, object] = {}
        """By thread, its innermost call in the line."""

    def acquire(self, writes: bool, seconds: float | None) -> bool:
        """Acquires one more level for the calling thread."""
        me, call = _thread.get_ident(), object()
        with self._cond:
            levels = self.levels.get(me, ())
            refuse_upgrade(levels, writes)
            outer = self._waiting.get(me)  # a signal handler's call must not wait behind the one that it interrupts
            outer_writes = self.line.get(outer)
            try:
                self._waiting[me] = call
                if outer is not None:
                    self._leave_line(outer)
                self.line[call] = writes
                granted = bool(levels) or self._cond.wait_for(lambda: self._is_turn(call), seconds)
                if granted:
                    self.levels[me] = (*levels, Level(writes))
                self._leave_line(call)
            except BaseException:
                self._leave_line(call)
                raise
            finally:
                self._waiting.pop(me, None)
                if outer_writes is not None:
                    self._waiting[me], self.line[outer] = outer, outer_writes
                    self._cond.notify_all()
        return granted

    def _is_turn(self, call: object) -> bool:
        ahead = [self.line[other] for other in takewhile(lambda other: other is not call, self.line)]
        if self.line[call]:
            return not ahead and not self.levels
        # A writer is alone, so any one holder tells whether there is one.
        return not any(ahead) and not any(level.writes for level in next(iter(self.levels.values()), ()))

    def _leave_line(self, call: object) -> None:
        self.line.pop(call, None)
        if self.line:
            self._cond.notify_all()

    def release(self, writes: bool) -> None:
        """Releases one level."""
        me = _thread.get_ident()
        with self._cond:
            _, rest = without_last(self.levels.get(me, ()), writes)
            if self.line:
                self._cond.notify_all()  # first, so that an interrupt after the change leaves nobody asleep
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

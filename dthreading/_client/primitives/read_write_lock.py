# SPDX-License-Identifier: Apache-2.0
"""ReadWriteLock, and its two sides, each of which is used like an RLock.

The group knows one hold for each side that a thread has. Only the process knows the depth of recursion.
"""

# ruff: noqa: SLF001 - a lock and its sides know each other; the underscore is for users

import _thread
from typing import Any, ClassVar, NamedTuple, Never

from dthreading._client.calls import runtime
from dthreading._client.primitives.arguments import misplaced_argument, timeout_in_seconds
from dthreading._client.primitives.with_statement import INTERRUPTS_MAX, WithBlock
from dthreading._client.process import pending_writes
from dthreading._client.process.logger import logger
from dthreading._client.proxies.holding import fencing
from dthreading._client.proxies.holding.holds import is_in_fork
from dthreading._client.proxies.holding.losses import check_valid, refusal
from dthreading._client.proxies.process_records import Record, outliving, record_of
from dthreading._client.proxies.proxy import Proxy
from dthreading._client.session.calls import ACQUIRE, READ, REENTER, RELEASE, TRY_ACQUIRE, TRY_REENTER, Answer, Request
from dthreading._system.os_calls import monotonic
from dthreading.errors import DThreadingError, LockLost

__all__ = ["Level", "Levels", "ReadWriteLock", "Side", "refuse_upgrade", "without_last"]


class Level(NamedTuple):
    """One acquire that was not released yet. A thread's levels of the same side are equal."""

    writes: bool
    fence: int = 0
    session: int = 0


def refuse_upgrade(levels: tuple[Level, ...], writes: bool) -> None:
    """Two readers that each waited to write would wait for each other."""
    if writes and levels and not any(level.writes for level in levels):
        raise RuntimeError("cannot acquire the writer while holding the reader: release the reader first")


def without_last(levels: tuple[Level, ...], writes: bool) -> tuple[Level, tuple[Level, ...]]:
    """The innermost level of that side, and all others."""
    for place, level in reversed(list(enumerate(levels))):
        if level.writes == writes:
            return level, levels[:place] + levels[place + 1 :]
    raise RuntimeError("cannot release un-acquired lock")


class Levels(Record):
    """The levels of one lock in this process."""

    __slots__ = ("by_thread", "forker_held")

    def __init__(self, *, outlives_proxies: bool) -> None:
        super().__init__(outlives_proxies=outlives_proxies)
        self.by_thread: dict[int, tuple[Level, ...]] = {}
        """Outermost first. Each thread replaces its own, and no other."""
        self.forker_held = False
        """Whether the forking thread held the lock, so that this process may reach its parent's release."""

    def note(self, thread: int, levels: tuple[Level, ...]) -> None:
        """Replaces that thread's levels."""
        if levels:
            self.by_thread[thread] = levels
        else:
            self.by_thread.pop(thread, None)
        if not self.by_thread:
            outliving.discard(self)
        if self.by_thread and self._outlives_proxies:  # no `else`: another thread may have come in between
            outliving.add(self)
        if levels:
            fencing.note(self, thread, levels[0].session)
            self.stop_keeping_others(levels[0].session)

    def session_of(self, task: int) -> int:
        """The session of that task's or thread's hold; 0 if it has none."""
        levels = self.by_thread.get(task)
        return levels[0].session if levels else 0

    def fences(self, thread: int, session: int) -> bool:
        """See `fencing`."""
        levels = self.by_thread.get(thread)
        return levels is not None and levels[0].session == session

    def is_held_by(self, task: int, session: int) -> bool:
        """The same, as the records of tasks call it."""
        return self.fences(task, session)

    def has(self, session: int) -> bool:
        return any(levels[0].session == session for levels in list(self.by_thread.values()))

    def forget_all(self) -> None:
        self.by_thread.clear()
        outliving.discard(self)

    def leave_to_parent(self, forker: int) -> None:
        self.forker_held = self.forker_held or forker in self.by_thread
        self.forget_all()


class Side(WithBlock):
    """The `reader` or the `writer` of a ReadWriteLock. It belongs to the thread that has acquired it."""

    __slots__ = ("_lock", "_writes")

    def __init__(self, lock: "ReadWriteLock", *, writes: bool) -> None:
        self._lock = lock
        self._writes = writes

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        """Acquire this side. `blocking`, `timeout` and the result are as for `Lock.acquire`.

        Raises:
            RuntimeError: this is the writer, and the thread holds only the reader.
            LockLost: the thread holds either side already, and the lease has ended.

        """
        if blocking is not True or timeout != -1:
            _thread.allocate_lock().acquire(blocking, timeout)  # raises what the running version raises
        seconds = 0.0 if not blocking else None if timeout == -1 else timeout_in_seconds(timeout)
        before = len(self._lock._held_levels())
        try:
            granted = self._lock._acquire_side(self._writes, seconds)
            return granted  # noqa: RET504 - see WithBlock.__enter__
        except BaseException:
            if len(self._lock._held_levels()) > before:
                self._release_quietly()
            raise

    def release(self) -> None:
        """Release one level of recursion; the last one frees this side.

        Raises:
            RuntimeError: this thread does not hold it.
            LockLost: the lease ended during the hold, an operator took it, or the hold is the parent process's.

        """
        self._lock._release_side(self._writes)

    def locked(self) -> bool:
        """Whether anybody holds this side, in any process."""
        return bool(self._lock._proxy_status()[self._writes])

    @property
    def fence(self) -> int | None:
        """The fence of this thread's hold, as `Lock.fence` is. None if the thread does not hold this side.

        Each hold has a larger fence than all earlier holds of either side. A writer that also acquires the reader keeps
        its fence.

        Raises:
            LockLost: the lease has ended, and the hold with it.

        """
        return self._lock._own_fence(self._writes)

    def _before_exit(self) -> int:
        return len(self._lock._held_levels())

    def _exit_interrupted(self, before: int | None) -> None:
        if before in {None, len(self._lock._held_levels())}:  # the release had not begun
            self._release_quietly()

    def _for_log(self) -> object:
        return f"the {'writer' if self._writes else 'reader'} of ReadWriteLock {self._lock.name!r}"

    def __reduce__(self) -> tuple[Any, ...]:
        return getattr, (self._lock, "writer" if self._writes else "reader")

    def __repr__(self) -> str:
        return f"<{'writer' if self._writes else 'reader'} of {self._lock!r}>"


class ReadWriteLock(Proxy):
    """Many readers or one writer, among all processes that use the group: `with lock.reader:`, `with lock.writer:`.

    Callers are served in arrival order, so a waiting writer keeps later readers out. A thread may acquire again what it
    holds, and the reader while it holds the writer, but not the writer while it holds only the reader.

    Args:
        name: as for `Lock`.
        private: as for `Lock`.
        temporary: as for `Lock`.

    """

    __slots__ = ("_proxy_holds",)
    __module__ = "dthreading"
    _proxy_kind: ClassVar = "ReadWriteLock"
    _proxy_probe = ("state", ())
    _proxy_holds: Levels

    def __init__(
        self, *misplaced: Never, name: str | None = None, private: bool = False, temporary: bool = False
    ) -> None:
        if misplaced:
            raise misplaced_argument(self, misplaced[0])
        self._proxy_init(name, private=private, temporary=temporary)

    @property
    def reader(self) -> Side:
        """The side that many may hold at once."""
        return Side(self, writes=False)

    @property
    def writer(self) -> Side:
        """The side that keeps everybody else out."""
        return Side(self, writes=True)

    def _proxy_find_record(self) -> None:
        self._proxy_holds = record_of(Levels, self._proxy_target)

    # --- called by its sides

    def _held_levels(self) -> tuple[Level, ...]:
        """The calling thread's levels."""
        return self._levels_of(runtime.thread_token())

    def _acquire_side(self, writes: bool, seconds: float | None) -> bool:
        """Acquires one level. A grant is recorded even if this raises."""
        thread, answer = runtime.thread_token(), None
        request = self._begin_acquire(thread, writes, waits=seconds != 0)
        if request is None:
            return True
        try:
            answer = self._proxy_call(
                "acquire", request.arguments, request.policy, seconds or None, within=request.within
            )
            return self._note_answer(thread, writes, answer)
        except BaseException:
            if answer is not None:
                self._note_answer(thread, writes, answer)
            raise

    def _release_side(self, writes: bool) -> None:
        pending_writes.write()
        levels, thread = self._held_levels(), runtime.thread_token()
        if self._proxy_holds.forker_held and not any(level.writes == writes for level in levels):
            if is_in_fork():  # a lock that is acquired around a fork is released in both processes
                return
            raise LockLost(f"{self._proxy_target}: this process was forked, and left the hold to its parent")
        level, rest = without_last(levels, writes)
        try:
            self._proxy_holds.note(thread, rest)
            self._check_valid(level)
            if level not in rest:
                self._proxy_call("release", (level.fence,), RELEASE, within=level.session)
        except LockLost:
            raise refusal(self._proxy_target, level.session, level.fence) from None
        except DThreadingError:
            raise
        except BaseException:  # Ctrl-C, or what a signal handler raises
            self._finish_release(thread, level, rest)
            raise

    def _finish_release(self, thread: int, level: Level, rest: tuple[Level, ...]) -> None:
        """Completes an interrupted release, as for a Lock. Releasing twice is harmless, so it retries for up to one
        lease.
        """
        until = 0.0
        for _ in range(INTERRUPTS_MAX):
            try:
                until = until or monotonic() + runtime.client().settings.lease
                self._proxy_holds.note(thread, rest)
                if level not in rest:
                    self._proxy_call("release", (level.fence,), RELEASE, within=level.session)
                return
            except DThreadingError:  # the hold has ended, or its session has
                return
            except BaseException:  # noqa: BLE001 - the caller raises the first interrupt
                if until and monotonic() >= until:
                    break
        logger.warning("%r may still be held after an interrupted release", self._proxy_target)

    def _proxy_status(self) -> tuple[int, int]:
        """The numbers of readers and of writers."""
        readers, writers = self._proxy_call("state", (), READ).value
        return readers, writers

    def _own_fence(self, writes: bool) -> int | None:
        return self._fence_of(runtime.thread_token(), writes)

    # --- the same for a thread and for a task, each identified by its token

    def _levels_of(self, thread: int) -> tuple[Level, ...]:
        if not self._proxy_resolved:
            self._proxy_resolve()
        return self._proxy_holds.by_thread.get(thread, ())

    def _begin_acquire(self, thread: int, writes: bool, *, waits: bool) -> Request | None:
        """The request for the group. None: the thread holds that side already, and is now one level deeper."""
        levels = self._levels_of(thread)
        if levels:
            self._check_valid(levels[0])
        refuse_upgrade(levels, writes)
        for level in levels:
            if level.writes == writes:
                self._proxy_holds.note(thread, (*levels, level))
                return None
        within = levels[0].session if levels else 0
        policy = (REENTER if waits else TRY_REENTER) if within else (ACQUIRE if waits else TRY_ACQUIRE)
        return Request(self._proxy_target, "acquire", (waits, thread, writes), policy, (), within)

    def _note_answer(self, thread: int, writes: bool, answer: Answer) -> bool:
        """Returns whether the answer is a grant, and if so records it. Idempotent."""
        levels, level = self._levels_of(thread), Level(writes, *answer)
        if answer.value is not False and level not in levels:
            self._proxy_holds.note(thread, (*levels, level))
        return answer.value is not False

    def _fence_of(self, thread: int, writes: bool) -> int | None:
        levels = self._levels_of(thread)
        if not any(level.writes == writes for level in levels):
            return None
        self._check_valid(levels[0])
        return levels[0].fence

    def _check_valid(self, level: Level) -> None:
        check_valid(self._proxy_target, level.session, level.fence)

    def __repr__(self) -> str:
        try:
            readers, writers = self._proxy_status()
        except Exception:  # noqa: BLE001 - repr must not fail; the error comes again at the next use
            return self._proxy_repr("unknown")
        return self._proxy_repr(f"readers={readers} writers={writers}")

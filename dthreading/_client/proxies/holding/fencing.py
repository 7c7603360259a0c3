# SPDX-License-Identifier: Apache-2.0
"""Ties the changes that a thread makes under a lock or permit to the session of that hold.

A hold ends with its session, and so do the session's calls. So a change that is made in that session, and never retried
in another, cannot happen after the lock has passed on.

The records of the objects say who holds what. This module only remembers where to look: it is told of each grant, and
drops an entry when it finds that the hold has ended. So releases cost nothing, whichever thread makes them.
"""

import threading
import weakref
from collections.abc import Callable
from typing import Final, NamedTuple, Protocol

from dthreading._client.calls import runtime
from dthreading._client.process import pool_jobs
from dthreading._client.process.public_calls import describe
from dthreading._client.process.thread_ids import thread_token
from dthreading._client.proxies.holding.losses import ending_of
from dthreading._client.session.calls import CallPolicy, Target
from dthreading._client.session.endings import CHANGES
from dthreading.errors import LockLost

__all__ = ["Held", "note", "note_kept", "note_moved", "session_for", "sources"]

SWEEP_MIN: Final = 32
"""An index is searched for ended holds after this many grants, plus as many as it had entries after the last search."""


class Held(NamedTuple):
    """A hold that fences the caller's changes."""

    session: int
    lock: str
    """The lock or semaphore, as errors name it."""


class Holdable(Protocol):
    """The record of a lock or semaphore."""

    label: str

    def fences(self, thread: int, session: int) -> bool:
        """Whether the thread was granted it in that session, lost or not, and has not released it."""


class KeptObject(Protocol):
    """A kept lock or semaphore, whose record shows its holders only once it is closed."""

    is_closed: bool
    session_id: int

    @property
    def record(self) -> Holdable: ...
    def holder(self, thread: int) -> object: ...
    def close(self) -> None: ...


class _Index:
    """The records in which threads may have holds, by session and thread."""

    __slots__ = ("_notes_left", "records")

    def __init__(self) -> None:
        self.records: dict[tuple[int, int], dict[weakref.ref[Holdable], None]] = {}
        self._notes_left = SWEEP_MIN

    def note(self, record: Holdable, thread: int, session: int) -> None:
        references, reference = self.records.get((session, thread)), weakref.ref(record)
        if references is not None and reference in references:
            return
        self.records.setdefault((session, thread), {})[reference] = None
        self._notes_left -= 1
        if self._notes_left < 0:
            self._sweep()

    def oldest(self, thread: int) -> Held | None:
        """A hold of that thread in its earliest session."""
        for (session, holder), references in sorted(self.records.copy().items()):
            while holder == thread and references:
                try:
                    reference = next(reversed(references))
                except (RuntimeError, StopIteration):  # a signal handler has changed it
                    continue
                if (record := self._check(reference, thread, session)) is not None:
                    return Held(session, record.label)
        return None

    def _sweep(self) -> None:
        for (session, thread), references in self.records.copy().items():
            for reference in references.copy():
                self._check(reference, thread, session)
        self._notes_left = SWEEP_MIN + sum(map(len, self.records.copy().values()))

    def _check(self, reference: weakref.ref[Holdable], thread: int, session: int) -> Holdable | None:
        """The record, if the hold lasts. Otherwise its entry is dropped."""
        record = reference()
        if record is not None and record.fences(thread, session):
            return record
        references = self.records.get((session, thread), {})
        references.pop(reference, None)
        if not references:
            self.records.pop((session, thread), None)
        return None


class _Own(threading.local):
    """Each thread has its own index, which ends with it."""

    def __init__(self) -> None:
        self.index = _Index()
        self.lines: dict[tuple[KeptObject, int], None] = {}
        """The kept objects that the thread has used, each with its token."""
        self.is_pool_thread = pool_jobs.is_pool_thread()


_own: Final = _Own()

_moved: Final[dict[weakref.ref[Holdable], list[tuple[int, int]]]] = {}
"""(thread, session) of the holds that another thread has recorded, when it moved a private lock to the group."""

sources: Final[list[Callable[[], Held | None]]] = []
"""Each returns the oldest hold of the caller that this module is not told of, such as a task's."""


def note(record: Holdable, thread: int, session: int) -> None:
    """Notes a grant that `record` shows already. Does nothing unless `thread` is the calling one."""
    if thread == thread_token():
        _own.index.note(record, thread, session)
        if _own.is_pool_thread:
            pool_jobs.note_grant(record)


def note_kept(line: KeptObject, thread: int) -> bool:
    """Notes that the calling thread holds a kept object. True: its further holds there need not be noted."""
    if (line, thread) not in _own.lines:
        _own.lines[line, thread] = None
        _held_in_lines(thread)  # drops the closed ones
    # The frames to skip are this one, `_acquire_kept` and `acquire`. Looking at them would double the cost
    # of a pair in benchmarks/latency/kept_locks.py.
    return not (_own.is_pool_thread and pool_jobs.note_grant(line.record, skip=3))


def _held_in_lines(thread: int) -> Held | None:
    """A hold of the calling thread in a kept object. Closed lines are replaced by their records, in the index."""
    held = None
    for line, user in list(_own.lines):
        if user == thread and line.holder(thread) is not None:
            here = Held(line.session_id, line.record.label)
            held = min(held or here, here)
        elif line.is_closed:
            line.close()  # the thread that began to close it may not have recorded the holders yet
            _own.index.note(line.record, user, line.session_id)
            _own.lines.pop((line, user), None)
    return held


def note_moved(record: Holdable, thread: int, session: int) -> None:
    """Notes any thread's hold of a private lock that the caller has moved to the group."""
    pop = _moved.pop  # globals may be gone when the interpreter shuts down
    _moved.setdefault(weakref.ref(record, lambda gone: pop(gone, None)), []).append((thread, session))


def session_for(target: Target, operation: str, policy: CallPolicy) -> int:
    """The session in which the caller has to make that call; 0 if any will do.

    Calls that change an object are fenced. Those that read, wait, acquire or give something back are not. A `get` is
    refused after a loss, since its item could not be passed on; once begun, it goes on in the next session.

    Raises:
        LockLost: it is a change or a `get`, and the caller has lost a lock or permit that it has not released yet.

    """
    if policy.gives_back or not (policy.on_lost is CHANGES or policy.uses_up):
        return 0
    held = _oldest_of_thread() if _moved or _own.lines or _own.index.records else None
    for source in sources:
        if (other := source()) is not None and (held is None or other < held):
            held = other
    if held is None:
        return 0
    if not runtime.client().holds_are_valid(held.session):
        raise LockLost(
            f"{describe(operation, target)} did not happen: the caller has acquired {held.lock} and not released it,"
            f" but {ending_of(held.session)}; somebody else may hold it now"
        )
    return held.session if policy.on_lost is CHANGES else 0


def _oldest_of_thread() -> Held | None:
    index, thread = _own.index, thread_token()
    for reference, noted in _moved.copy().items():
        if (record := reference()) is None:
            continue
        holds = [hold for hold in noted if record.fences(*hold)]
        if not holds:
            _moved.pop(reference, None)
        for holder, session in holds:
            if holder == thread:
                index.note(record, thread, session)
    kept = _held_in_lines(thread) if _own.lines else None
    held = index.oldest(thread) if index.records else None
    return min(held, kept) if held and kept else held or kept

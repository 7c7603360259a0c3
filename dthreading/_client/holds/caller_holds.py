# SPDX-License-Identifier: Apache-2.0
"""Finds the locks and permits that the calling thread or task holds, whether or not they are lost.

Each object's record (see `records`) says who holds that object. `fencing` has the opposite question before every
change: what does this caller hold? A process may have thousands of records, so it cannot ask them all.

This module therefore remembers which records to ask. It notes each grant, and drops an entry when it finds that the
hold has ended. So a release costs nothing here, whichever thread makes it. The invariant is that every hold of a caller
is in one of four places, which may also list holds that have ended:

- its thread's `_Index`, for grants by the group;
- its thread's `kept_objects`, for locks that the process keeps. They pass to the index when the keeping has ended;
- `_moved`, for private locks that were shared while held. The holder copies them to its index;
- the hooks in `hold_sources`, for holds that belong to an asyncio task or a `task()` block instead of a thread.

Threads are identified by their tokens.
"""

import weakref
from collections.abc import Callable
from typing import Any, Final, NamedTuple, Protocol

from dthreading._client.process import stacks
from dthreading._client.process.threads import thread_token
from dthreading._client.session.calls import (
    OWN_GROUP,
)
from dthreading._system import unpatched

SWEEP_MIN: Final = 32
"""An index is searched for ended holds after this many grants, plus as many as it had entries after the last search."""


class FencingHold(NamedTuple):
    """A hold that fences the caller's changes. Those of one group compare by session, so the smallest is the oldest."""

    session: int
    lock: str
    """The lock or semaphore, as errors name it."""
    advice: str = ""
    """Tells the user how to end the hold, if that is not done by a release."""


class Holdable(Protocol):
    """The part of the record of a lock or semaphore that this module uses."""

    group: str
    kind: str
    label: str

    def fences(self, thread: int, session: int) -> bool:
        """Whether the thread was granted the object in that session, lost or not, and has not released it."""

    def fence_of(self, thread: int) -> int:
        """The fence of the thread's hold. Permits have none, so a semaphore numbers each thread's holds instead."""


class KeptObject(Protocol):
    """A lock or semaphore that this process keeps: see `locks.kept`. Its record lacks the holders until it closes."""

    is_closed: bool
    session_id: int
    fence: int

    @property
    def record(self) -> Holdable: ...
    def holder(self, thread: int) -> object: ...
    def identify_hold(self, thread: int) -> object: ...
    def was_handed_over(self, waiter: Any) -> bool: ...
    def close(self) -> None: ...


class _AnyRecord(Protocol):
    """The record of the holds of threads or of tasks."""

    group: str
    kind: str


class OwnHold(NamedTuple):
    """A lock or permit that the caller has acquired. It equals no earlier or later hold."""

    record: _AnyRecord
    label: str
    fence: int
    """The result of `Holdable.fence_of`."""
    marker: object = None
    """Tells apart holds that have the same fence: those of a kept lock, by their waiter, and a task's permits."""
    kept: KeptObject | None = None

    def is_among(self, holds: set[OwnHold]) -> bool:
        """Whether this hold is in a later result of `own_holds`, even if a kept lock has passed to the group since."""
        if self in holds:
            return True
        if self.kept is None or not self.kept.is_closed:
            return False
        self.kept.close()  # another thread may not have finished that
        return self.kept.was_handed_over(self.marker) and OwnHold(self.record, self.label, self.fence) in holds


class _MovedHold(NamedTuple):
    """A hold that a private lock had when it was moved to the group."""

    thread: int
    session: int


class _Index:
    """The records in which threads may have holds.

    A signal handler may change the index at any time, so loops run over copies.
    """

    __slots__ = ("_notes_left", "mark", "records")

    def __init__(self) -> None:
        self.records: dict[tuple[int, int, str], dict[weakref.ref[Holdable], None]] = {}
        """An ordered set of records for each (session, thread, group). The session is first, since `oldest` sorts."""
        self._notes_left = SWEEP_MIN
        """How many more entries may be added before the next `_sweep`."""
        self.mark = object()
        """An object that is replaced at each grant: see `grants_mark`."""

    def note(self, record: Holdable, thread: int, session: int) -> None:
        """Adds an entry for the hold, unless there is one."""
        self.mark = object()
        key = session, thread, record.group
        references = self.records.get(key)
        reference = weakref.ref(record)
        if references is not None and reference in references:
            return
        self.records.setdefault(key, {})[reference] = None
        self._notes_left -= 1
        if self._notes_left < 0:
            self._sweep()

    def oldest(self, thread: int, group: str) -> FencingHold | None:
        """A hold of that thread in its earliest session of that group. The ended holds that it passes are dropped."""
        for key, references in sorted(self.records.copy().items()):
            session, holder, its_group = key
            if holder != thread or its_group != group:
                continue
            while references:  # each `_record_or_drop` either finds a hold or drops an entry
                try:
                    reference = next(reversed(references))
                except RuntimeError, StopIteration:  # a signal handler has changed it
                    continue
                if (record := self._record_or_drop(reference, key)) is not None:
                    return FencingHold(session, record.label)
        return None

    def held_by(self, thread: int) -> list[Holdable]:
        """The records in which that thread has holds. Its ended holds are dropped."""
        found = []
        for key, references in self.records.copy().items():
            _, holder, _ = key
            if holder == thread:
                found += [self._record_or_drop(reference, key) for reference in references.copy()]
        return [record for record in found if record is not None]

    def _sweep(self) -> None:
        """Drops the entries of all holds that have ended."""
        for key, references in self.records.copy().items():
            for reference in references.copy():
                self._record_or_drop(reference, key)
        self._notes_left = SWEEP_MIN + sum(map(len, self.records.copy().values()))

    def _record_or_drop(self, reference: weakref.ref[Holdable], key: tuple[int, int, str]) -> Holdable | None:
        """Returns the record if the hold lasts. Otherwise drops its entry, and returns None."""
        session, thread, _ = key
        record = reference()
        if record is not None and record.fences(thread, session):
            return record
        references = self.records.get(key, {})
        references.pop(reference, None)
        if not references:
            self.records.pop(key, None)
        return None


class _ThreadState(unpatched.local):
    """Each thread has its own index, which ends with it.

    Entries still name a token, since one thread has several under `dthreading.testing`: see `threads.rename`.
    """

    def __init__(self) -> None:
        self.index = _Index()
        self.kept_objects: dict[tuple[KeptObject, int], None] = {}
        """An ordered set of (kept object, thread's token), for the kept objects that this thread has used."""
        self.is_pool_thread = stacks.is_pool_thread()


_own: Final = _ThreadState()

_moved: Final[dict[weakref.ref[Holdable], list[_MovedHold]]] = {}
"""The holds of the locks that were moved to the group, by record.

The thread that moves a lock cannot reach the holder's index, so the holder collects its holds from here.
"""

hold_sources: Final[list[Callable[[str], FencingHold | None]]] = []
"""Hooks for the holds of asyncio tasks and `task()` blocks. Each returns the caller's oldest such hold in a group."""

task_hold_sources: Final[list[Callable[[bool], list[OwnHold]]]] = []
"""Hooks that return the locks and permits of the calling asyncio task, with or without the inherited ones."""


def note(record: Holdable, thread: int, session: int) -> None:
    """Notes a grant that `record` shows already. Does nothing unless `thread` is the calling one."""
    if thread == thread_token():
        _own.index.note(record, thread, session)
        if _own.is_pool_thread:
            stacks.note_grant(record)


def note_kept(kept: KeptObject, thread: int) -> bool:
    """Notes that the calling thread holds a kept object.

    Returns whether the thread may skip this call at its next acquires of that object.
    """
    if (kept, thread) not in _own.kept_objects:
        _own.kept_objects[kept, thread] = None
        for other, token in list(_own.kept_objects):
            if other.is_closed:
                _move_to_index(other, token)
    if not _own.is_pool_thread:
        return True
    # The frames to skip are this one, `_acquire_kept` and `acquire`. Inspecting them would double the cost of acquiring
    # and releasing a kept lock.
    return not stacks.note_grant(kept.record, skip=3)


def _oldest_kept_hold(thread: int, group: str) -> FencingHold | None:
    """The calling thread's oldest hold of a kept object. Objects that are no longer kept move to the index."""
    held = None
    for kept, token in list(_own.kept_objects):
        if token == thread and kept.holder(thread) is not None:
            candidate = FencingHold(kept.session_id, kept.record.label)
            if kept.record.group == group and (held is None or candidate < held):
                held = candidate
        elif kept.is_closed:
            _move_to_index(kept, token)
    return held


def _move_to_index(kept: KeptObject, thread: int) -> None:
    """Moves an object that is no longer kept from `kept_objects` to the index, since its record now has the holders."""
    kept.close()  # the thread that began to close it may not have recorded them yet
    _own.index.note(kept.record, thread, kept.session_id)
    _own.kept_objects.pop((kept, thread), None)


def note_moved(record: Holdable, thread: int, session: int) -> None:
    """Notes any thread's hold of a private lock that the caller has moved to the group."""
    pop = _moved.pop  # globals may be gone when the interpreter shuts down
    reference = weakref.ref(record, lambda dead: pop(dead, None))
    _moved.setdefault(reference, []).append(_MovedHold(thread, session))


def grants_mark() -> object:
    """Returns an object that stays the same until the calling thread gets another grant: see `own_holds`."""
    return _own.index.mark


def own_holds(*, with_inherited: bool = False, known: object = None) -> list[OwnHold]:
    """All shared locks and permits that the calling thread or task has acquired and not released, lost or not.

    A task or `to_thread` call *inherits* the holds under which a task has started it. They may end at any time.

    `known` is the `grants_mark` from before an earlier call. The holds which that call has returned may be left out.
    """
    thread = thread_token()
    holds = [hold for source in task_hold_sources for hold in source(with_inherited)]
    if _moved:
        _index_moved_holds(_own.index, thread)
    for kept, token in list(_own.kept_objects):  # before the index, since this may add to it
        if token == thread and (waiter := kept.identify_hold(thread)) is not None:
            holds.append(OwnHold(kept.record, kept.record.label, kept.fence, waiter, kept))
        elif kept.is_closed:
            _move_to_index(kept, token)
    if known is _own.index.mark:
        return holds
    return holds + [OwnHold(record, record.label, record.fence_of(thread)) for record in _own.index.held_by(thread)]


def oldest_hold(group: str) -> FencingHold | None:
    """Returns one of the caller's holds in its earliest session of that group, or None if it has no hold there."""
    held = None
    if _moved or _own.kept_objects or _own.index.records:  # every change asks, and most threads hold nothing
        held = _oldest_of_thread(group)
    for source in hold_sources:
        if (other := source(group)) is not None and (held is None or other < held):
            held = other
    return held


def _oldest_of_thread(group: str = OWN_GROUP) -> FencingHold | None:
    """A hold of the calling thread in its earliest session of that group."""
    index = _own.index
    thread = thread_token()
    if _moved:
        _index_moved_holds(index, thread)
    kept_hold = None
    if _own.kept_objects:
        kept_hold = _oldest_kept_hold(thread, group)  # first, since it may add to the index
    if not index.records:
        return kept_hold
    indexed_hold = index.oldest(thread, group)
    if indexed_hold is None or kept_hold is None:
        return indexed_hold or kept_hold
    return min(indexed_hold, kept_hold)


def _index_moved_holds(index: _Index, thread: int) -> None:
    """Adds the thread's holds in `_moved` to its index, and drops the records whose holds have all ended."""
    for reference, holds in _moved.copy().items():
        if (record := reference()) is None:
            continue
        lasting = [hold for hold in holds if record.fences(hold.thread, hold.session)]
        if not lasting:
            _moved.pop(reference, None)
        for hold in lasting:
            if hold.thread == thread:
                index.note(record, thread, hold.session)

# SPDX-License-Identifier: Apache-2.0
"""The table of this process's records, in which all proxies of one object find the same record.

A *record* says what this process has taken from an object, such as the holds of a lock. A program may make many proxies
of one named object, and release through another proxy than it acquired through. So records belong to objects, and a
proxy looks its record up with `record_of`.

An object has at most one record of each subclass of `Record`: for a lock's holders, for threads' permits or items, for
asyncio's tasks, and for `task()` blocks. Threads and tasks are identified by their tokens. A forked child empties its
records, since it inherits nothing that its parent holds.

A process that acquires a lock or semaphore very often may *keep* it: the session goes on holding it, and threads take
turns without calling the group. `locks.kept`, which imports this module, does that.
"""

import os
import weakref
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any, Final, Protocol

from dthreading._client.kinds import Family, excludes, kinds_of
from dthreading._client.naming.executions import KINDS_WITH_DATA, next_moment
from dthreading._client.process.interpreter import InternalLock
from dthreading._client.session import attachments
from dthreading._client.session.calls import OWN_GROUP, DeletionMarks, SessionKey, Target
from dthreading._client.transport import deadlock_reports, session_events
from dthreading._client.transport.runtime import clients, forking_thread
from dthreading.wire.kinds.queue_rules import FAILED_SUFFIX
from dthreading.wire.messages import Lifetime

USES: Final = 50
"""After this many consecutive grants the process asks to keep a lock or semaphore. Fewer are not worth it."""

_KINDS_WITH_TAKERS: Final = kinds_of(Family.SEMAPHORE, Family.QUEUE)


class _Kept(Protocol):
    """The part of `locks.kept.KeptPrimitive` that records use."""

    session_id: int

    @property
    def record(self) -> Record: ...

    def endangers(self, other: Record) -> bool: ...

    def close(self) -> None: ...


class Record:
    """The record of one object. It ends with the last proxy, unless a named object is in use or was used recently.

    Args:
        outlives_proxies: whether a new proxy of the object may be made after the last one has gone.

    """

    __slots__ = (
        "__weakref__", "_outlives_proxies", "excludes", "group", "kind", "label", "own_deletion_marks", "redelivers",
    )  # fmt: skip

    def __init__(self, *, outlives_proxies: bool) -> None:
        self._outlives_proxies = outlives_proxies
        self.group = OWN_GROUP
        """The key of the object's group, to which all ids of sessions in this record belong."""
        self.redelivers = False
        """Whether the latest get was from a queue with `redeliver=True`. A later queue may reuse the record."""
        self.own_deletion_marks: DeletionMarks = []
        """As `Target.deletion_marks`, for a queue that this process deletes."""
        self.kind = ""
        """The name of the object's kind, a key of `kinds.KINDS`."""
        self.label = ""
        """The object, as errors name it."""
        self.excludes = False
        """Whether the object gives mutual exclusion: see `kinds.excludes`."""

    def has(self, session: int) -> bool:
        """Whether anything on record may have been granted to that session."""
        return bool(self.takers(session))

    def takers(self, session: int) -> dict[int, int]:
        """How many permits or items each thread has taken in the session; empty if that is unknown. Never waits."""
        del session
        return {}

    def latest_fence(self) -> int | None:
        """The fence of a task's latest hold of the lock, lost or not; None if no task has one."""
        return None

    def forget_all(self) -> None:
        """Empties the record."""
        raise NotImplementedError

    def is_busy(self, now: float) -> bool:
        """Whether the object is acquired so often that this process keeps it, or tries to."""
        del now
        return False

    def stop_keeping_others(self, session: int) -> None:
        """Gives back the kept locks that would endanger a new hold of this object. Called after each grant."""
        if keeping:  # saves the copy, which is needed because `close` removes an entry
            for kept in list(keeping):
                if kept.session_id == session and kept.endangers(self) and kept.record.group == self.group:
                    kept.close()

    def stop_keeping(self) -> None:
        """Gives the object back to the group, if this process keeps it."""

    def leave_to_parent(self, forker: int) -> None:
        """Called in a forked child, which holds nothing. `forker` is the token that its thread had in the parent."""
        del forker
        self.forget_all()


class ItemOrigin:
    """Stands for the queue from which items came. It is true once that queue is known to be deleted.

    A target learns of a deletion only by a call. A program that has deleted the queue may go on with new proxies.
    """

    __slots__ = ("_of_record", "_of_target", "restore_originals")

    def __init__(self, record: Record, target: Target) -> None:
        self._of_record = record.own_deletion_marks
        self._of_target = target.deletion_marks
        self.restore_originals: Callable[[], None] | None = None
        """If an unnamed queue has handed out originals, this is called before an interrupt sends their items back."""

    def __bool__(self) -> bool:
        return bool(self._of_record or self._of_target)


nonempty_records: Final[set[Record]] = set()
"""Keeps non-empty records alive while their objects may get a new proxy. Records add and remove themselves."""

keeping: Final[dict[_Kept, None]] = {}
"""An ordered set with the `KeptPrimitive` of each object that this process keeps, or asks to keep."""

definitions: Final[dict[tuple[str, str, str], Any]] = {}
"""The definition that each automatic name last had, by the object's address. `handles.name_checks` updates it."""

first_changes: Final[dict[tuple[str, str, str], int]] = {}
"""When this process first changed each unnamed container or replicated object, by its address: see `note_change`."""

RECENT_MAX: Final = 200
"""The records of this many recent grants stay alive, at a few hundred bytes to a kilobyte each."""

recent_records: Final[deque[Record]] = deque(maxlen=RECENT_MAX)
"""Keeps records alive, so that uses are counted even if each makes its own proxy, as `with Lock(name="x")` does."""

_known: Final[weakref.WeakValueDictionary[tuple[type, str, str, str, str], Record]] = weakref.WeakValueDictionary()
"""All records, by their class and their object's group, namespace, name and kind.

A record may outlive its object, whose name an object of another kind may then take.
"""

_records_lock: Final = InternalLock()
"""Reentrant, since a finalizer or signal handler may use an object for the first time inside `record_of`."""


def record_of[R: Record](record_class: type[R], target: Target) -> R:
    """The object's record of that class, made if there is none."""
    key = record_class, target.group, target.namespace, target.name, target.kind
    with _records_lock:
        record = _known.get(key)
        if record is None:
            record = record_class(outlives_proxies=target.lifetime != Lifetime.PRIVATE)
            _known[key] = record
            record.group = target.group
            record.kind = target.kind
            record.label = repr(target)
            record.excludes = excludes(target.kind, target.arguments)
        assert isinstance(record, record_class)
        return record


def note_change(target: Target) -> None:
    """Records that this process changes the object, if that is an unnamed container or replicated object."""
    if target.kind in KINDS_WITH_DATA and target.address in definitions:
        first_changes.setdefault(target.address, next_moment())


def fence_on_record(lock: Target) -> int | None:
    """The fence with which a task of this process has acquired that lock, and not released it. Makes no call."""
    records = _records_named(lock.group, lock.namespace, lock.name, [lock.kind])
    return next(filter(None, (record.latest_fence() for record in records)), None)


def _records_named(group: str, namespace: str, name: str, kinds: Iterable[str]) -> Iterator[Record]:
    """The existing records of that object, if it is of one of these kinds."""
    # Higher layers define the classes, and trying each saves a scan of all records.
    classes = [Record]
    for record_class in classes:
        classes += record_class.__subclasses__()
        for kind in kinds:
            record = _known.get((record_class, group, namespace, name, kind))
            if record is not None:
                yield record


@contextmanager
def deleting(group: str, namespace: str, name: str) -> Iterator[None]:
    """Encloses a deletion, after which the records of that queue and of its failed items end with their last proxy.

    They are not emptied, since a proxy may still call `task_done`. A get from a new queue keeps them alive again.
    Another thread may get before the deletion has returned, so they are released first, and put back after an error.
    For the same reason, only an `ItemOrigin` from before the deletion counts as deleted.
    """
    former_marks = {
        record: record.own_deletion_marks
        for deleted in (name, name + FAILED_SUFFIX)
        for record in _records_named(group, namespace, deleted, kinds_of(Family.QUEUE))
    }
    released = [record for record in former_marks if record in nonempty_records]
    nonempty_records.difference_update(released)
    try:
        for record in former_marks:
            record.own_deletion_marks = []
        yield
    except BaseException:
        nonempty_records.update(released)
        for record, marks in former_marks.items():
            record.own_deletion_marks = marks
        raise
    for marks in former_marks.values():
        marks.append(True)


def _takers(namespace: str, name: str, session: SessionKey) -> dict[int, int]:
    """Returns how many permits or items of that object each thread or task has, from all its records."""
    counts: dict[int, int] = {}
    for record in _records_named(session.group, namespace, name, _KINDS_WITH_TAKERS):
        counts.update(record.takers(session.id))
    return counts


def _has_holds(session: SessionKey) -> bool:
    """Whether that session may hold anything of an object that is not private."""
    return any(record.has(session.id) for record in list(nonempty_records) if record.group == session.group)


def _is_held(target: Target, session: int) -> bool:
    """Whether that session may hold the lock or semaphore."""
    records = _records_named(target.group, target.namespace, target.name, [target.kind])
    return any(record.excludes and record.has(session) for record in records)


# The connection is a lower layer, and reaches the records through these hooks.
attachments.hold_checks.append(_is_held)
session_events.holders.append(_has_holds)
deadlock_reports.taken_counters.append(_takers)


def is_own(session: int) -> bool:
    """Whether a session on record belongs, or belonged, to the caller's client.

    That is always true, except with `testing.local`, whose clients share one process. Only they define `has_had`.
    """
    has_had = getattr(clients.get(OWN_GROUP), "has_had", None)
    return has_had is None or has_had(session)


def all_records() -> list[Record]:
    """The records of all objects that this process knows."""
    # `valuerefs` copies in one step. A loop over `values` would fail if another thread added a record meanwhile.
    records = [reference() for reference in _known.valuerefs()]
    return [record for record in records if record is not None]


def forget_all() -> None:
    """Empties all records, because the group has gone."""
    for record in all_records():
        record.forget_all()
    definitions.clear()
    first_changes.clear()
    recent_records.clear()


def stop_keeping() -> None:
    """Gives back all locks and semaphores that this process keeps, and lets the records of unused ones end."""
    for record in all_records():
        record.stop_keeping()
    recent_records.clear()


def _leave_to_parent() -> None:
    """Empties all records in a forked child, since the holds stay with its parent."""
    _records_lock._at_fork_reinit()  # type: ignore[attr-defined]  # noqa: SLF001 - its holder may be gone
    recent_records.clear()
    for record in all_records():
        record.leave_to_parent(forking_thread())


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_leave_to_parent)

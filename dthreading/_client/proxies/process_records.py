# SPDX-License-Identifier: Apache-2.0
"""What this process knows of an object, shared by all its proxies: one record of each kind. A forked child starts
its records anew.
"""

from __future__ import annotations

import _thread
import os
import weakref
from collections import deque
from collections.abc import Iterator
from typing import Any, Final, TypeVar, cast

from dthreading._client.calls.runtime import client, forking_thread
from dthreading._client.connection.deadlock_reports import takers
from dthreading._client.connection.session_events import holders
from dthreading._client.session.calls import Target
from dthreading.wire.messages import Lifetime

__all__ = [
    "USES",
    "KeepableRecord",
    "Record",
    "all_records",
    "excludes",
    "forget_all",
    "is_made_anew",
    "is_own",
    "keeping",
    "outliving",
    "record_of",
    "stop_keeping",
]

USES: Final = 50
"""After this many consecutive grants the process asks to keep a lock or semaphore. Fewer are not worth it."""


class Record:
    """The record of one object. It ends with the last proxy, unless the object is named and is in use or was used
    recently.

    Args:
        outlives_proxies: whether a new proxy of the object may be made after the last one has gone.

    """

    __slots__ = ("__weakref__", "_outlives_proxies", "excludes", "label")

    def __init__(self, *, outlives_proxies: bool) -> None:
        self._outlives_proxies = outlives_proxies
        self.label = ""
        """The object, as errors name it."""
        self.excludes = False
        """Whether it is a lock, or a semaphore that does not begin as a counter."""

    def has(self, session: int) -> bool:
        """Whether anything on record may have been granted to this session."""
        raise NotImplementedError

    def takers(self, session: int) -> dict[int, int]:
        """How many each thread has taken in that session; empty if that is unknown. Never waits."""
        del session
        return {}

    def forget_all(self) -> None:
        """Empties the record."""
        raise NotImplementedError

    def is_busy(self, now: float) -> bool:
        """Whether the object is acquired so often that this process keeps it, or tries to."""
        del now
        return False

    def stop_keeping_others(self, session: int) -> None:
        """Called when the group has granted this object: gives back the locks that may not be kept beside its hold."""
        if keeping:
            for kept in list(keeping):
                if kept.session_id == session and kept.endangers(self):
                    kept.close()

    def stop_keeping(self) -> None:
        """Gives the object back to the group, if this process keeps it."""

    def leave_to_parent(self, forker: int) -> None:
        """Called in a forked child, which holds nothing. `forker`: the parent's number for the thread that forked."""
        raise NotImplementedError


class KeepableRecord(Record):
    """The record of a lock or semaphore, which the process may keep: see `kept_locks`."""

    __slots__ = ("busy_until", "counted_since", "kept", "uses_left", "uses_needed")

    def __init__(self, *, outlives_proxies: bool) -> None:
        super().__init__(outlives_proxies=outlives_proxies)
        self.kept: Any = None
        """The `Kept`, while this process keeps the object. Its holders are recorded only when it closes."""
        self.uses_needed, self.uses_left = USES, 1
        self.counted_since = self.busy_until = float("-inf")

    def is_busy(self, now: float) -> bool:
        return self.kept is not None or now < self.busy_until

    def fences(self, thread: int, session: int) -> bool:
        """See `fencing`."""
        raise NotImplementedError

    def count_use(self) -> bool:
        """Counts a grant by the group. Returns whether there have been enough to ask to keep the object."""
        if self._outlives_proxies:
            _recent.append(self)
        self.uses_left -= 1
        return self.uses_left <= 0

    def reset_use_count(self) -> None:
        """Restarts the count of uses."""
        self.uses_left = self.uses_needed

    def note_once(self, holds: Iterator[Any]) -> None:
        """Records these holds. Several threads may pass the same iterator: it is consumed atomically, so none of them
        records a hold that has been released meanwhile. Never waits.
        """
        raise NotImplementedError

    def stop_keeping(self) -> None:
        if (kept := self.kept) is not None:
            kept.close()
        self.kept, self.uses_left, self.counted_since = None, 1, float("-inf")


R = TypeVar("R", bound=Record)

outliving: Final[set[Record]] = set()
"""Strong references to the non-empty records of objects that may get a new proxy."""

keeping: Final[dict[Any, None]] = {}
"""An ordered set: the `Kept` of each object that this process keeps, or has asked to keep."""

RECENT_MAX: Final = 200
"""The records of this many recent grants stay alive, at a few hundred bytes to a kilobyte each."""

_recent: Final[deque[Record]] = deque(maxlen=RECENT_MAX)
"""Keeps the count of uses where each use makes its own proxy: `with Lock(name="orders")`."""

holders.append(lambda session: any(record.has(session) for record in list(outliving)))

_known: Final[weakref.WeakValueDictionary[tuple[type, str, str], Record]] = weakref.WeakValueDictionary()
_knowing: Final = _thread.RLock()  # a finalizer or signal handler may use an object for the first time inside another's


def record_of(kind: type[R], target: Target) -> R:
    """The object's record of that kind, made if there is none."""
    place = kind, target.namespace, target.name
    with _knowing:
        known = _known.get(place)
        if known is None:
            known = _known[place] = kind(outlives_proxies=target.lifetime != Lifetime.PRIVATE)
            known.label, known.excludes = repr(target), excludes(target.kind, target.arguments)
        return cast("R", known)


def excludes(kind: str, arguments: tuple[Any, ...]) -> bool:
    """Whether an object of that kind, made with these arguments, is a lock or a semaphore that begins with permits."""
    return bool(arguments[0]) if kind.endswith("Semaphore") else kind.endswith("Lock")


def is_made_anew(kind: str, arguments: tuple[Any, ...]) -> bool:
    """Whether a private object loses nothing if it ends: its state is holds and waits, which end with their users."""
    return excludes(kind, arguments) or kind == "Condition"


def _takers(namespace: str, name: str, session: int) -> dict[int, int]:
    kinds = (*Record.__subclasses__(), *KeepableRecord.__subclasses__())
    records = [_known.get((kind, namespace, name)) for kind in kinds]
    return {thread: n for record in records if record is not None for thread, n in record.takers(session).items()}


takers.append(_takers)


def is_own(session: int) -> bool:
    """Whether a session on record is, or was, the caller's. A local group of tests plays several processes in one."""
    has_had = getattr(client(), "has_had", None)
    return has_had is None or has_had(session)


def all_records() -> list[Record]:
    """The records of all objects that this process knows."""
    return [record for reference in _known.valuerefs() if (record := reference()) is not None]


def forget_all() -> None:
    """Empties all records, because the group has gone."""
    for record in list(_known.values()):
        record.forget_all()


def stop_keeping() -> None:
    """Gives back all locks and semaphores that this process keeps."""
    for record in list(_known.values()):
        record.stop_keeping()


def _leave_to_parent() -> None:
    _knowing._at_fork_reinit()  # type: ignore[attr-defined]  # noqa: SLF001 - made for this
    _recent.clear()
    for record in list(_known.values()):
        record.leave_to_parent(forking_thread())


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_leave_to_parent)

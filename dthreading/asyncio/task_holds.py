# SPDX-License-Identifier: Apache-2.0
"""Records what the tasks of this process have acquired of one object: lock holds, permits, items.

A thread makes one call at a time, so its token tells the group which grant it means. A task may have many calls in
flight, and another task may release what it acquired. So here each grant has its own token.
"""

import _thread
import asyncio
import itertools
import operator
import weakref
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextvars import ContextVar
from types import MappingProxyType
from typing import Any, Final, NamedTuple, Protocol, TypeVar

from dthreading._client.calls.event_loops import running_loop
from dthreading._client.process.thread_ids import Ticket, thread_token
from dthreading._client.proxies.holding import fencing
from dthreading._client.proxies.process_records import Record, is_own, outliving

__all__ = [
    "NOBODY",
    "Grants",
    "HoldRecord",
    "HoldingTask",
    "TaskGrant",
    "acting_as",
    "new_ticket",
    "note_acquiring",
    "note_released",
    "release_lost",
    "releaser",
    "running_task",
    "task_token",
]

T = TypeVar("T")

GRANTS_MAX: Final = 16_384
"""The most grants on record for one object. The oldest is dropped, since many programs never call `task_done`."""

NOBODY: Final = 0
"""In place of a task's token, for what was acquired while the object was private."""

SWEEP_FROM: Final = 16
"""A context that lists this many locks drops those whose acquire failed, or that another task has released."""

_tasks: Final[weakref.WeakKeyDictionary["asyncio.Task[Any]", Ticket]] = weakref.WeakKeyDictionary()


def running_task() -> "asyncio.Task[Any] | None":
    """The current task; None outside of one."""
    loop = running_loop()
    return None if loop is None else asyncio.current_task(loop)


def new_ticket() -> Ticket:
    """A new token for one call of the running task."""
    return Ticket(running_task())


def task_token() -> int:
    """The token of the running task; outside a task, that of the thread."""
    task = running_task()
    if task is None:
        return thread_token()
    return (_tasks.get(task) or _tasks.setdefault(task, Ticket(task))).token


class HoldingTask(NamedTuple):
    """The task for which a release is made."""

    task: int
    session: int = 0
    """The session of the hold that is meant; 0 for the task's latest."""


_acting: Final[ContextVar[tuple["HoldRecord", HoldingTask] | None]] = ContextVar("dthreading.releaser", default=None)


def acting_as(record: "HoldRecord", holder: HoldingTask, release: Callable[[], T]) -> T:
    """Calls `release` on behalf of a holder of that object. It is no argument, since subclasses override `release`."""
    former = _acting.set((record, holder))
    try:
        return release()
    finally:
        _acting.reset(former)


def releaser(record: "HoldRecord") -> HoldingTask:
    """The task for which the caller releases: its own, except at the end of a block."""
    of_record, holder = _acting.get() or (None, None)
    return holder if holder is not None and of_record == record else HoldingTask(task_token())


class HoldRecord(Protocol):
    """The record of a lock or semaphore, by task."""

    @property
    def label(self) -> str:
        """The object, as errors name it."""

    @property
    def excludes(self) -> bool:
        """Whether its holds fence changes: those of a counter do not."""

    def session_of(self, task: int) -> int:
        """The session of the task's latest hold, lost or not; 0 if it has none."""

    def is_held_by(self, task: int, session: int) -> bool:
        """Whether the task was granted it in that session, lost or not, and has not released it."""


class _Fence:
    """Stands for one task's holds of one object in the contexts that they fence."""

    lost_session = 0
    """Set when a cancelled block has released its lost hold. The work that it has started stays fenced."""


_fences: Final[ContextVar[Mapping[tuple[HoldRecord, int], _Fence]]] = ContextVar(
    "dthreading.fences", default=MappingProxyType({})
)
"""By record and task, the holds that fence the caller's changes. Tasks and `to_thread` calls that are started under a
lock inherit them, as `wait_for` and `gather` need. So a mapping is replaced, and never changed.
"""


def note_acquiring(record: HoldRecord, task: int) -> None:
    """Fences the changes that are made in this context for as long as the task holds that object."""
    fences = _fences.get()
    if (record, task) in fences and record.session_of(task):
        return
    kept = {}
    for (other, holder), fence in fences.items():
        if fence.lost_session:
            is_kept = other != record  # a new hold replaces an inherited one that is lost
        else:
            is_kept = len(fences) < SWEEP_FROM or other.session_of(holder) != 0
        if is_kept:
            kept[other, holder] = fence
    kept[record, task] = _Fence()
    _fences.set(kept)


def note_released(record: HoldRecord, task: int) -> None:
    """Keeps the tasks that are started from now on from being fenced by this task's later holds."""
    if not record.session_of(task):
        fences = dict(_fences.get())
        if fences.pop((record, task), None) is not None:
            _fences.set(fences)


def release_lost(record: HoldRecord, holder: HoldingTask, release: Callable[[], T]) -> T:
    """`acting_as` for a cancelled block, whose threads and shielded tasks may run on."""
    fence = _fences.get().get((record, holder.task))
    try:
        return acting_as(record, holder, release)
    finally:
        if fence is not None and holder.task == task_token() and (record, holder.task) not in _fences.get():
            fence.lost_session = holder.session


def _oldest_hold() -> fencing.Held | None:
    holds = [
        fencing.Held(fence.lost_session or record.session_of(task), record.label)
        for (record, task), fence in _fences.get().items()
    ]
    return min((held for held in holds if held.session), default=None)


fencing.sources.append(_oldest_hold)


class TaskGrant(NamedTuple):
    """One hold, permit or item."""

    task: int
    ticket: Ticket
    session: int
    fence: int = 0

    @property
    def token(self) -> int:
        """What the group sees as the holding thread."""
        return self.ticket.token


_session: Final = operator.attrgetter("session")


def _of_this_process(grants: Iterable[TaskGrant]) -> Iterator[TaskGrant]:
    return (grant for grant in grants if not grant.session or is_own(grant.session))


class Grants(Record):
    """The grants of one object, oldest first."""

    __slots__ = ("_all", "_by_task", "_updating", "forker")

    def __init__(self, *, outlives_proxies: bool) -> None:
        super().__init__(outlives_proxies=outlives_proxies)
        self.forker: int | None = None
        """The thread that forked this process while tasks had grants. It is in no task any more, and may reach the end
        of its parent's `async with`.
        """
        self._all: OrderedDict[int, TaskGrant] = OrderedDict()
        self._by_task: dict[int, OrderedDict[int, TaskGrant]] = {}
        self._updating = _thread.RLock()  # for loops in several threads

    def note(self, grant: TaskGrant) -> None:
        """Records a grant."""
        with self._updating:
            token, own = grant.token, self._by_task.get(grant.task) or OrderedDict()
            self._all[token] = own[token] = grant
            self._by_task[grant.task] = own
            if len(self._all) > GRANTS_MAX:
                self.forget(next(iter(self._all.values())))
            if self._outlives_proxies:
                outliving.add(self)
        self.stop_keeping_others(grant.session)

    def latest(self, task: int, session: int = 0) -> TaskGrant | None:
        """The latest grant of that task, else of any task: for a lock, its hold. `session`: in no other."""
        with self._updating:
            for grant in reversed(self._by_task.get(task, self._all).values()):
                if not grant.session or (grant.session == session if session else is_own(grant.session)):
                    return grant
            return None

    def session_of(self, task: int) -> int:
        """See `HoldRecord`."""
        if (own := self._by_task.get(task)) is None:
            return 0
        with self._updating:
            return next(map(_session, reversed(own.values())), 0)

    def is_held_by(self, task: int, session: int) -> bool:
        """See `HoldRecord`."""
        with self._updating:
            own = self._by_task.get(task)
            return own is not None and session in map(_session, reversed(own.values()))

    def give_back(self, task: int, session: int = 0) -> TaskGrant | None:
        """Removes the grant that a release by this task means: its oldest in that session or its latest one, else the
        oldest of any task, which may be lost.
        """
        with self._updating:
            own = self._by_task.get(task)
            if own is not None:
                session = session or next(reversed(own.values())).session
                grant = next((one for one in own.values() if one.session == session), None)
            else:
                grant = None if task == self.forker else next(_of_this_process(self._all.values()), None)
            if grant is not None:
                self.forget(grant)
            return grant

    def releasable(self, task: int, most: int) -> list[TaskGrant]:
        """The first `most` grants in the order in which `give_back` would remove them."""
        with self._updating:
            latest, own = self.session_of(task), self._by_task.get(task, OrderedDict()).values()
            others = () if task == self.forker else _of_this_process(self._all.values())
            in_order = itertools.chain(
                (grant for grant in own if grant.session == latest),
                (grant for grant in own if grant.session != latest),
                (grant for grant in others if grant.task != task),
            )
            return list(itertools.islice(in_order, most))

    def forget(self, grant: TaskGrant) -> None:
        """Removes a grant, if it is on record."""
        with self._updating:
            token = grant.token
            if self._all.pop(token, None) is None:
                return
            own = self._by_task[grant.task]
            del own[token]
            if not own:
                del self._by_task[grant.task]
            if not self._all:
                outliving.discard(self)

    def has(self, session: int) -> bool:
        with self._updating:
            return any(grant.session == session for grant in self._all.values())

    def takers(self, session: int) -> dict[int, int]:
        if not self._updating.acquire(blocking=False):
            return {}
        try:
            return {grant.token: 1 for grant in self._all.values() if grant.session == session}
        finally:
            self._updating.release()

    def forget_all(self) -> None:
        self._all.clear()
        self._by_task.clear()
        outliving.discard(self)

    def leave_to_parent(self, forker: int) -> None:
        del forker  # it has a new token by now
        self.forker = thread_token() if self._all else None
        self._updating._at_fork_reinit()  # type: ignore[attr-defined]  # noqa: SLF001 - made for this
        self.forget_all()

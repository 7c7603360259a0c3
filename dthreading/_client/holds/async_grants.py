# SPDX-License-Identifier: Apache-2.0
"""Records the locks, permits and items that asyncio's tasks have taken, and finds the holds that fence their changes.

Tokens
------
A *token* is the number by which the group knows a thread, a task or a call. A thread makes one call at a time, so its
token tells the group which grant it means. A task may have many calls in flight, and another task may release what it
acquired. So each call of a task has a token of its own, which is carried by a `Ticket` (see `process.threads`). A
parameter `task` in this module is the token of the task itself.

Fencing
-------
A hold *fences* the changes that are made under it: they are tied to its session, and raise LockLost once that session
has ended and the hold is *lost*. `fencing` enforces this, and asks this module for the holds of tasks.

The change may be made by another task than the holder. In `async with lock: await gather(save(a), save(b))`, two new
tasks do the writing, and must be fenced too. So the holds are listed in a context variable, which new tasks and
`to_thread` calls inherit.
"""

import asyncio
import weakref
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from typing import Any, Final, NamedTuple, Protocol

from dthreading._client.holds import caller_holds
from dthreading._client.holds.grants import NO_FENCE, Grants, HeldGrant, UndoLog
from dthreading._client.process.threads import Ticket, thread_token
from dthreading._client.transport.event_loops import running_loop
from dthreading.errors import DThreadingError

# --- the tokens of tasks, and releasing on behalf of another task

NOBODY: Final = 0
"""Stands for an unknown task, such as the holder of a lock that was acquired while it was private."""

NO_SESSION: Final = 0
"""Stands in place of a session's id, where there is none or the caller names none.

A grant without a session is a *placeholder*: the group does not know it.
"""

_task_tickets: Final[weakref.WeakKeyDictionary[asyncio.Task[object], Ticket]] = weakref.WeakKeyDictionary()


def running_task() -> asyncio.Task[object] | None:
    """Returns the current task, or None outside of one."""
    loop = running_loop()
    if loop is None:
        return None
    return asyncio.current_task(loop)


def new_ticket() -> Ticket:
    """Returns a ticket with a new token, for one call of the running task."""
    return Ticket(running_task())


def task_token() -> int:
    """Returns the token of the running task or, outside a task, that of the thread."""
    task = running_task()
    return thread_token() if task is None else token_of_task(task)


def token_of_task(task: asyncio.Task[object]) -> int:
    """Returns the token of that task, which is assigned when it is first asked for."""
    ticket = _task_tickets.get(task)
    if ticket is None:
        ticket = _task_tickets.setdefault(task, Ticket(task))
    return ticket.token


class HoldRecord(Protocol):
    """The record of a lock or semaphore, as tasks use it. `TaskGrants` and `LockHolds` implement this."""

    group: str
    kind: str
    label: str
    excludes: bool
    """`records.Record` explains these four attributes."""

    def session_of(self, task: int) -> int:
        """The session of the task's latest hold, lost or not; NO_SESSION if it has none."""

    def is_held_by(self, task: int, session: int) -> bool:
        """Whether the task was granted it in that session, lost or not, and has not released it."""

    def fence_of(self, task: int, /) -> int:
        """The fence of the task's hold; NO_FENCE if it has none, or for a permit."""


class HoldingTask(NamedTuple):
    """The task for which a release is made."""

    task: int
    session: int = NO_SESSION
    """The session of the hold that is meant; by default, that of the task's latest hold."""


_acting: Final[ContextVar[tuple[HoldRecord, HoldingTask] | None]] = ContextVar("dthreading.releaser", default=None)
"""While `acting_as` runs, its record and its holder."""


def acting_as[T](record: HoldRecord, holder: HoldingTask, release: Callable[[], T]) -> T:
    """Calls `release` on behalf of `holder`. During the call, `releaser(record)` returns that holder.

    The holder cannot be passed as an argument, since subclasses override `release`.
    """
    former = _acting.set((record, holder))
    try:
        return release()
    finally:
        _acting.reset(former)


def is_acting() -> bool:
    """Whether the caller runs inside `acting_as`."""
    return _acting.get() is not None


def releaser(record: HoldRecord) -> HoldingTask:
    """Returns the task for which the caller releases: the running task, unless `acting_as` has named another."""
    acting = _acting.get()
    if acting is not None:
        acting_record, holder = acting
        if acting_record == record:
            return holder
    return HoldingTask(task_token())


# --- the record

GRANTS_MAX: Final = 16_384
"""The most grants that tasks have on record for one object.

Beyond that the oldest is dropped, since many programs get items and never call `task_done`.
"""


class TaskGrants(Grants):
    """The record of what tasks have taken from one lock, semaphore or queue. All its proxies share the record.

    While the process keeps a lock or semaphore, its holders are in the wait queue of `kept` (see `locks.async_kept`),
    and not on record. The methods that ask about one task look there too. Code that needs the grants themselves calls
    `settle` first.
    """

    __slots__ = ("last_awaited",)

    FINAL_ERRORS = DThreadingError

    def __init__(self, *, outlives_proxies: bool) -> None:
        super().__init__(outlives_proxies=outlives_proxies)
        self.last_awaited: Any = None
        """The kept object at which a task last waited. Its waiters may outlast `kept`, and must not be overtaken."""

    # --- while the process keeps the object

    def has_any(self) -> bool:
        """Whether any grant is on record. Holds in the wait queue of a kept object do not count."""
        return bool(self._handed_over or self._all)

    def kept_for(self, task: int) -> Any:
        """Returns the kept object whose wait queue the task has to join, or None if it has to ask the group.

        A task that has holds from the group always asks the group, since those are to be released first.
        """
        kept = self.kept or self.last_awaited
        if kept is None:
            return None
        if kept.is_closed and kept.is_empty():
            self.last_awaited = None
            return None
        if self._handed_over:
            self._record_handover()
        return None if task in self.by_holder else kept

    def _kept_held_by(self, task: int) -> Any:
        """Returns the kept object if the task holds it locally. Otherwise puts all the task's holds on record."""
        kept = self.kept
        if kept is not None:
            if kept.holder(task) is not None:
                return kept
            if kept.is_closed:
                kept.close()  # the thread that began to close it may not have recorded the holders yet
        if self._handed_over:
            self._record_handover()
        return None

    def settle(self) -> None:
        """Ends the keeping, so that all holds are on record."""
        kept = self.kept
        if kept is not None and kept.is_agreed:
            kept.close()
        if self._handed_over:
            self._record_handover()

    def takers(self, session: int) -> dict[int, int]:
        takers = super().takers(session)
        for grant in list(self._handed_over):
            if grant.session == session:
                takers[grant.holder] = takers.get(grant.holder, 0) + 1
        return takers

    def stop_keeping(self) -> None:
        super().stop_keeping()
        self.last_awaited = None

    # --- the grants

    def hold_for(self, task: int, session: int = NO_SESSION) -> HeldGrant | None:
        """Returns the hold of a Lock that the task would release: its own, or else that of any other task."""
        if task not in self.by_holder:
            self.settle()
        with self._updating:
            return self.latest_of(task if task in self.by_holder else None, session)

    def note(self, grant: HeldGrant, amount: int = 1, log: UndoLog | None = None) -> None:
        """Records a grant, or replaces that with the same key. `log` gets a new one in the same step."""
        if not (self._all and self.update(grant)):
            self.add(grant, amount, log)
        if len(self._all) > GRANTS_MAX:
            with self._updating:
                self.forget(next(iter(self._of(None))))
        self.stop_keeping_others(grant.session)

    def latest_fence(self) -> int | None:
        grant = self.hold_for(NOBODY)
        return None if grant is None or grant.fence == NO_FENCE else grant.fence

    def _last_of(self, task: int) -> HeldGrant | None:
        """Returns the task's latest grant, whether that is on record or in the wait queue of a kept object."""
        if (kept := self._kept_held_by(task)) is not None:
            return kept.grant_of(task)  # type: ignore[no-any-return]
        if task not in self.by_holder:
            return None
        with self._updating:
            return next(reversed(self._of(task)), None)

    def session_of(self, task: int) -> int:
        kept = self.kept
        if (kept is None or kept.is_free()) and not (self._handed_over or self._all):  # a shortcut, for each release
            return NO_SESSION
        grant = self._last_of(task)
        return NO_SESSION if grant is None else grant.session

    def fence_of(self, task: int) -> int:
        grant = self._last_of(task)
        return NO_FENCE if grant is None or grant.is_replaced else grant.fence

    def is_held_by(self, task: int, session: int) -> bool:
        if (kept := self._kept_held_by(task)) is not None and kept.session_id == session:
            return True
        with self._updating:
            return any(grant.session == session for grant in reversed(self._of(task)))

    def state_of(self, task: int, session: int) -> object:
        """Returns a value that changes with each release by the task, so that an interrupted exit can detect one."""
        if (kept := self._kept_held_by(task)) is not None and kept.session_id == session:
            if count := kept.count_of(task):
                return 1, kept.grant_of(task), count  # the same value as below, once the keeping has ended
            self.settle()
        with self._updating:
            grant = self.next_to_release(task, session)
            return len(self.by_holder.get(task, ())), grant, grant and self._amounts[grant.key]

    def _note_fork(self, forker: int) -> None:  # noqa: ARG002 - any task may have held it
        # A second fork clears the mark, so a grandchild's release counts as an ordinary one without a permit. Keeping
        # the mark would raise LockLost in programs that become daemons inside `async with`.
        self.forker = thread_token() if self._all else None


# --- the holds that fence the caller's changes

FENCES_BEFORE_PRUNING: Final = 16
"""A context that lists this many locks drops those whose acquire failed, or that another task has released."""


class _FenceState:
    """The state of one task's holds of one object. All contexts that these holds fence share the same instance."""

    lost_session = NO_SESSION
    """Set when a cancelled block has released its lost hold. The work that it has started stays fenced."""


_fencing_holds: Final[ContextVar[Mapping[tuple[HoldRecord, int], _FenceState]]] = ContextVar(
    "dthreading.fences", default=frozendict()
)
"""The holds that fence the caller's changes, by record and task.

Tasks and `to_thread` calls that are started under a lock inherit this mapping. So it is replaced, and never changed.
"""


def note_acquiring(record: HoldRecord, task: int) -> None:
    """Fences the changes that are made in this context for as long as the task holds that object."""
    states = _fencing_holds.get()
    if not states:  # a shortcut for kept locks
        _fencing_holds.set({(record, task): _FenceState()})
        return
    if (record, task) in states and record.session_of(task) != NO_SESSION:
        return  # the task holds the object already, and keeps the state that other contexts may have inherited
    # The mapping has to be copied anyway, so its obsolete entries are dropped here.
    new_states = {}
    for (other_record, other_task), state in states.items():
        if state.lost_session != NO_SESSION:
            is_needed = other_record != record  # a new hold replaces an inherited one that is lost
        elif len(states) < FENCES_BEFORE_PRUNING:
            is_needed = True
        else:
            is_needed = other_record.session_of(other_task) != NO_SESSION
        if is_needed:
            new_states[other_record, other_task] = state
    new_states[record, task] = _FenceState()
    _fencing_holds.set(new_states)


def note_released(record: HoldRecord, task: int) -> None:
    """Undoes `note_acquiring` in this context, once the task has no hold of the object left.

    Otherwise the tasks that are started from now on would be fenced by this task's later holds.
    """
    if record.session_of(task) == NO_SESSION:
        states = {**_fencing_holds.get()}
        if states.pop((record, task), None) is not None:
            _fencing_holds.set(states)


def holders_around_caller(record: HoldRecord) -> list[int]:
    """Returns the tasks whose holds of that object fence the caller: itself, and those under which it was started."""
    return [task for other_record, task in _fencing_holds.get() if other_record == record]


def release_lost[T](record: HoldRecord, holder: HoldingTask, release: Callable[[], T]) -> T:
    """Releases the lost hold of a cancelled `async with` block, as `acting_as` does.

    Threads and shielded tasks that the block has started may run on. They stay fenced, so that their changes fail.
    """
    state = _fencing_holds.get().get((record, holder.task))
    try:
        return acting_as(record, holder, release)
    finally:
        # If the holder has released its last hold, `note_released` has removed the entry from its context.
        if state is not None and holder.task == task_token():
            was_last_hold = (record, holder.task) not in _fencing_holds.get()
            if was_last_hold:  # only the contexts that have inherited the state still see it
                state.lost_session = holder.session


def _oldest_task_hold(group: str) -> caller_holds.FencingHold | None:
    """Returns the caller's hold with the oldest session in that group. If any hold is lost, this one is."""
    holds = []
    for (record, task), state in _fencing_holds.get().items():
        session = state.lost_session
        if session == NO_SESSION:
            session = record.session_of(task)
        if session != NO_SESSION and record.group == group:
            holds.append(caller_holds.FencingHold(session, record.label))
    return min(holds, default=None)


def _own_holds(with_inherited: bool) -> list[caller_holds.OwnHold]:
    """The holds of the calling task: see `caller_holds.own_holds`."""
    return [
        caller_holds.OwnHold(record, record.label, record.fence_of(task), marker=state)
        for (record, task), state in _fencing_holds.get().items()
        if (with_inherited or task == task_token()) and record.session_of(task) != NO_SESSION
    ]


caller_holds.hold_sources.append(_oldest_task_hold)
caller_holds.task_hold_sources.append(_own_holds)

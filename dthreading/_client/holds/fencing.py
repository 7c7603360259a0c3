# SPDX-License-Identifier: Apache-2.0
"""Refuses the changes that a thread or task makes under a lock or permit that it has lost.

Suppose that a thread runs `with lock: balances[key] = total`, and its process is paused beyond its lease inside the
block. The group ends the session, and gives the lock to another process. When the thread goes on, the client opens a
new session. A write in that session would overwrite the new holder's work.

So a change that is made under a *hold*, an acquired lock or permit, is tied to the session of that hold, and is never
retried in another. A session's calls end with it, as its holds do, so the change cannot happen after the lock has
passed on. We say that the hold *fences* the change. Each call asks `session_for` which session it is tied to. If the
caller has holds in several sessions, the earliest one counts, since that is the one which may have been lost.

Three cases need more:

- A lock that an operator has taken ends without its session. Changes under it are refused once the process has heard.
- A job can be stopped without its session too. So a change names its `task()` blocks, and the group checks them.
- A hold fences only the objects of its own group. `_groups.hooks` checks the changes in other groups.

Finding the caller's holds
--------------------------
The objects' records (see `records`) say who holds what. This module only remembers which records to ask. It notes each
grant, and drops an entry when it finds that the hold has ended. So releases cost nothing here, whichever thread makes
them. Threads are identified by their tokens. A caller's holds are looked up in four places:

- its thread's `_Index`, for grants by the group;
- its thread's `kept_objects`, for locks that the process keeps. They pass to the index when the keeping has ended;
- `_moved`, for private locks that were shared while held. The holder copies them to its index;
- the hooks in `hold_sources`, for holds that belong to an asyncio task or a `task()` block instead of a thread.

Since every change passes through `session_for`, that function also refuses a direct change inside the block of a
transaction: see `DirectChanges`.
"""

# ruff: noqa: SLF001 - `sys._getframe` is the only way to see who calls

import sys
import weakref
from _thread import get_ident
from collections.abc import Callable
from contextvars import ContextVar
from types import FrameType
from typing import Any, Final, NamedTuple, Protocol

from dthreading._client.holds.records import Record, note_change
from dthreading._client.kinds import Family, kinds_of
from dthreading._client.process import pending_writes, stacks
from dthreading._client.process.stacks import describe
from dthreading._client.process.threads import thread_token
from dthreading._client.session.calls import (
    ANY_SESSION,
    CALL,
    CHANGES,
    OWN_GROUP,
    TAKES,
    CallPolicy,
    Request,
    SessionInBlocks,
    SessionKey,
    Target,
    lost_session_of,
)
from dthreading._client.settings.config import other_groups
from dthreading._client.transport import runtime
from dthreading._system import unpatched
from dthreading.errors import GroupUnreachable, LockLost, OutcomeUnknown
from dthreading.wire.kinds.containers import TRANSACT
from dthreading.wire.kinds.primitives import is_leadership
from dthreading.wire.messages import Lifetime

# --- direct changes inside a transaction

_KINDS_WITH_STEPS: Final = kinds_of(Family.CONTAINER, Family.QUEUE)

_FORWARDING_PACKAGES: Final = frozenset({"dthreading", "collections", "_collections_abc", "contextlib"})
"""The packages whose frames may lie between the program's and ours, as with mixins of containers and `ExitStack`."""

_GENERATOR_EXPRESSION: Final = "<genexpr>"
"""The name of a generator expression's frame, which counts as part of the function around it."""

_INDIRECT_MODULES: Final = (
    "dthreading._client.forking.",
    "dthreading._client.events.private",
    "dthreading._client.handles.private",
    "dthreading._client.locks.private",
    "dthreading._client.semaphores.private",
    "dthreading._transactions",
    "dthreading.django",
    "dthreading.futures",
    "dthreading.limits",
)
"""The modules that write for their own purposes: to move a private object, or to keep their state in a container."""

_INDIRECT_FUNCTIONS: Final = frozenset({"Source.flush", "ContainerProxy.set_initial"})
"""The functions that write a change that was made earlier, or the initial content of a container."""

innermost: Final[ContextVar[DirectChanges | None]] = ContextVar("dthreading.direct_changes", default=None)
"""The `DirectChanges` of the caller's transaction. A task that was started inside the block keeps it afterwards."""


def _programs_frame(*, only_direct: bool) -> FrameType | None:
    """Returns the program's frame that has called dthreading.

    With `only_direct`, returns None if the present change is one that the library makes for its own purposes.
    """
    frame: FrameType | None = sys._getframe()
    while frame is not None:
        module, code = str(frame.f_globals.get("__name__")), frame.f_code
        if module.partition(".")[0] not in _FORWARDING_PACKAGES and code.co_name != _GENERATOR_EXPRESSION:
            return frame
        if only_direct and (module.startswith(_INDIRECT_MODULES) or code.co_qualname in _INDIRECT_FUNCTIONS):
            return None
        frame = frame.f_back
    return None


class DirectChanges:
    """Watches one `with Transaction()` block for changes by the objects' own methods, which are never undone.

    Such a change is refused if the function that has the `with` makes it. Other functions, tasks and handlers may know
    nothing of the transaction, as when a log record is put into a queue, so their changes go ahead.

    Create the instance when the block is entered.
    """

    def __init__(self) -> None:
        self.edited: dict[tuple[Target, bytes], bytes] = {}
        """By container and key, the encoded value that its last edit of a nested part has written."""
        self.is_open = True
        self.thread = get_ident()
        """Only this thread's edits count. Without the GIL, a thread that the block starts inherits its context."""
        self._frame = _programs_frame(only_direct=False)
        """The frame that has the `with`, until the block ends."""
        outer = innermost.get()
        self._outer = outer if outer is not None and outer.is_open else None
        innermost.set(self)

    def check(self, target: Target) -> None:
        """Raises RuntimeError if the function that has the `with`, here or in an outer block, changes the object."""
        if target.kind not in _KINDS_WITH_STEPS or (writer := _programs_frame(only_direct=True)) is None:
            return
        block: DirectChanges | None = self
        while block is not None:
            if block._frame is writer:
                raise RuntimeError(
                    f"{target} was not changed: inside the block of a transaction, that would happen at once and never"
                    " be undone. Use a step of `with Transaction() as t:`, such as t.set(), t.increment() or t.put(),"
                    " or make the change before or after the block"
                )
            block = block._outer

    def close(self) -> None:
        """Ends the block. That may happen in another context, where `ContextVar.reset` would raise."""
        self.is_open = False
        self._frame = None
        if innermost.get() is self:
            innermost.set(self._outer)


def note_edit(target: Target, key: bytes, written: bytes) -> None:
    """Notes that the caller has edited a dict, list or set inside the value of that key."""
    changes = innermost.get()
    if changes is not None and changes.is_open and changes.thread == get_ident():
        changes.edited[target, key] = written


# --- the errors for a lost hold, each of which says how it has ended


class LockLostDuringRelease(LockLost, OutcomeUnknown):
    """A task's permit was lost while its release was in flight."""


class LockLostBeforeRelease(LockLost, GroupUnreachable):
    """A task's permit was lost before its release could be sent."""


def as_lost_permit(target: Target, session: int, error: Exception) -> Exception:
    """Makes the error of an unanswered release a LockLost too, if the end of `session` has freed the permits."""
    is_unanswered = isinstance(error, OutcomeUnknown | GroupUnreachable)
    if not is_unanswered or runtime.client(target.group).holds_are_valid(session):
        return error
    error_class = LockLostDuringRelease if isinstance(error, OutcomeUnknown) else LockLostBeforeRelease
    return error_class(str(_session_ended_error(target, session, fence=0)))


def ending_of(session: int, group: str) -> str:
    """Returns a clause for a message, which says why a session of this process has ended."""
    why = runtime.client(group).why_ended(session) or "its lease ran out, or the group ended it"
    return f"session {session} has ended ({why})"


def check_valid(target: Target, session: int, fence: int = 0) -> None:
    """Raises LockLost if the session of a hold has ended. A semaphore's permit has no `fence`."""
    if not runtime.client(target.group).holds_are_valid(session):
        raise _session_ended_error(target, session, fence)


def _hold(target: Target, fence: int) -> str:
    """Names a hold in a message. A leader knows its election's fence, and has never seen that of the lock."""
    return "the term" if is_leadership(target.kind, target.name) else f"the hold with fence {fence}"


def _session_ended_error(target: Target, session: int, fence: int) -> LockLost:
    hold = _hold(target, fence) if fence else "its permit"
    return LockLost(f"{target}: {ending_of(session, target.group)}, and {hold} with it; somebody else may hold it now")


def refused_release_error(target: Target, session: int, fence: int, error: Exception | None = None) -> LockLost:
    """Returns the error for a hold whose release the group has refused.

    `error` is the RuntimeError for a lock that is not held, if the group has answered with one. The message quotes it.
    """
    if not runtime.client(target.group).holds_are_valid(session):
        return _session_ended_error(target, session, fence)
    message = f"{target}: {_who_released(target, fence)}"
    if error is not None:
        message += f" ({error})"
    return LockLost(message)


def _who_released(target: Target, fence: int) -> str:
    """Returns a clause for a message, which says who has ended a hold whose session is still alive."""
    if target.kind == "Lock":
        was_forced = runtime.client(target.group).was_forced(fence)
    else:
        was_forced = True  # another process can release only a Lock, so it was an operator
    if was_forced is None:  # a connection was lost, so the notice of a forced release may have been missed
        return f"an operator or another process has released {_hold(target, fence)}"
    if was_forced:
        return f"an operator has taken {_hold(target, fence)} with `dthreading release --force`"
    return (
        f"another process has released {_hold(target, fence)}, so nothing was released now. If one process is to"
        " acquire and another to release, use dthreading.objects.ready.Claim"
    )


# --- finding the caller's holds, and the session for its calls

FENCED_WAIT: Final = CALL._replace(only_waits=True)
"""Makes `session_for` check a wait that changes nothing, but must not outlast the caller's holds."""

_UNNAMED: Final = int(Lifetime.AUTOMATIC)  # a member of an enum is slow to look up

_LOCKS: Final = kinds_of(Family.LOCK)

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

    @property
    def group(self) -> str: ...
    @property
    def kind(self) -> str: ...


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

block_sources: Final[list[Callable[[str], tuple[int, ...]]]] = []
"""Hooks that return the tokens of the unfinished `task()` blocks that the caller is inside, in a group."""

checks_of_other_groups: Final[list[Callable[[Target, str, CallPolicy], None]]] = []
"""Hooks that check a call against the caller's holds in other groups."""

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


def follows_writes(policy: CallPolicy) -> bool:
    """Whether `pending_writes` must precede a call with this policy: the call may wait, or change something."""
    return policy.parks or policy.on_lost is not TAKES


def prepare(request: Request) -> Request:
    """Prepares an asynchronous call: makes the pending writes, and ties the request to the caller's hold, if any."""
    if pending_writes.sources and follows_writes(request.policy):
        pending_writes.write(request.target.group)
    if request.within:
        return request
    session = session_for(request.target, request.operation, request.policy)
    if session:
        return request._replace(within=session)
    return request


def session_for(target: Target, operation: str, policy: CallPolicy) -> int:
    """The session in which the caller has to make that call, or `ANY_SESSION`.

    Calls that change an object are fenced. Those that read, wait, acquire or give something back are not. A `get` is
    refused after a loss, since its item could not be passed on; once begun, it goes on in the next session.

    Raises:
        LockLost: it is a change or a `get`, and the caller has lost a lock or permit that it has not released yet.

    """
    if policy.gives_back or not (policy.on_lost is CHANGES or policy.consumes_item):  # a `get` uses up its item
        return ANY_SESSION
    if policy.on_lost is CHANGES and operation != TRANSACT:
        if (direct := innermost.get()) is not None:
            direct.check(target)
        if target.lifetime == _UNNAMED and not policy.only_waits:  # all changes pass here, so they are noted here
            note_change(target)
    if other_groups:
        for check in checks_of_other_groups:
            check(target, operation, policy)
    held = None  # this is `oldest_hold`, inlined
    if _moved or _own.kept_objects or _own.index.records:  # saves a call if the thread holds nothing
        held = _oldest_of_thread(target.group)
    for source in hold_sources:
        other = source(target.group)
        if other is None:
            continue
        if held is None or other < held:
            held = other
    if held is None:
        return ANY_SESSION
    client = runtime.client(target.group)
    if not client.holds_are_valid(held.session):
        raise refusal(target, operation, held, target.group)
    if client.forced_fences:  # saves a call
        check_not_forced(target, operation, target.group)
    if policy.on_lost is not CHANGES:
        return ANY_SESSION
    for blocks_in in block_sources:
        if blocks := blocks_in(target.group):
            within = SessionInBlocks(held.session)
            within.blocks = blocks
            return within
    return held.session


def check_not_forced(target: Target, operation: str, group: str) -> None:
    """Refuses the call with LockLost if an operator is known to have taken one of the caller's locks in `group`."""
    forced = runtime.client(group).forced_fences
    if not forced:
        return
    for hold in own_holds(with_inherited=True):
        if hold.fence in forced and hold.record.group == group and hold.record.kind in _LOCKS:
            raise LockLost(
                f"{describe(operation, target)} did not happen: the caller has acquired {hold.label} and not released"
                " it, but an operator has taken it with `dthreading release --force`"
            )


def oldest_hold(group: str) -> FencingHold | None:
    """Returns one of the caller's holds in its earliest session of that group, or None if it has no hold there."""
    holds = [_oldest_of_thread(group), *[source(group) for source in hold_sources]]
    return min(filter(None, holds), default=None)


def refusal(target: Target, operation: str, held: FencingHold, group: str) -> LockLost:
    """Returns the error for a call under a hold that was lost in `group`."""
    return LockLost(
        f"{describe(operation, target)} did not happen: the caller has acquired {held.lock} and not released it,"
        f" but {ending_of(held.session, group)}; somebody else may hold it now{held.advice and ': '}{held.advice}"
    )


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
    if indexed_hold is None:
        return kept_hold
    if kept_hold is None:
        return indexed_hold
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


# --- whether a wait may go on in the next session

unreported_losses: Final[list[Callable[[SessionKey], bool]]] = []
"""Hooks that say whether a session had something whose loss has no error of its own, such as a plain leadership."""

_redelivering: Final[weakref.WeakValueDictionary[int, Record]] = weakref.WeakValueDictionary()
"""By their ids, the records of the queues with `redeliver=True` from which this process has taken items."""


def note_redelivering(record: Record) -> None:
    """Notes that the items in a queue's record return to that queue when their session ends."""
    _redelivering[id(record)] = record


def redelivering(group: str) -> list[Record]:
    """The noted records of that group whose queues still redeliver."""
    records = [reference() for reference in _redelivering.valuerefs()]
    return [record for record in records if record is not None and record.redelivers and record.group == group]


def thread_has_item(group: str, session: int) -> bool:
    """Whether the calling thread has an unfinished item that returns to its queue when that session ends."""
    thread = runtime.thread_token()
    return any(thread in record.takers(session) for record in redelivering(group))


def may_repeat(client: runtime.Client, target: Target, error: Exception) -> bool:
    """Whether a wait at `target` that has raised `error` in that client is to be made again in the next session.

    `Condition.wait_for` goes on only if its wait was reported as parked, which proves that the calls before it are
    stored, and if nothing else was lost with the session. This function checks the second condition.
    """
    session = lost_session_of(error)
    if session is None or not session.id or not runtime.is_current(client):
        return False
    if any(has_loss(session) for has_loss in unreported_losses):
        return False
    try:
        session_for(target, "call", FENCED_WAIT)  # raises if the caller itself has lost a hold
    except LockLost:
        return False
    return True

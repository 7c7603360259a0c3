# SPDX-License-Identifier: Apache-2.0
"""Lock, RLock, ReadWriteLock and Condition in the replicated state.

A lock has one holder and one wait queue. Each grant gets a new *fence*, a number that is higher than all earlier ones.
The holder names its fence when it releases. Suppose that its session has expired during a pause, and another process
has the lock by now: the old fence no longer matches, so the late release raises LockLost instead of freeing that lock.

A holder is (session, thread). The thread is a token from the client, and is unique only within its session. A Lock
records the thread only for display: any thread may release it, as in `threading`. A session that is alone may *keep*
the lock, and pass it among its threads without calls: see `keepable.py`.

A ReadWriteLock has many readers or one writer, and each grant is a hold with its own fence. The waiters of both sides
share one wait queue, and no call overtakes a waiter. So a waiting writer blocks later readers, and neither side can
starve the other.

The waiters of a Condition queue twice: first at the condition, to be notified, and then at the lock, to hold it again.
"""

# ruff: noqa: ARG002 - operations and hooks have fixed signatures

from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple

from dthreading.wire import refusal_texts
from dthreading.wire.admin.answers import ShownHolder
from replicas.migration.versions import BLAME_SINCE
from replicas.objects.base import (
    Blockers,
    Caller,
    Parked,
    Refused,
    Release,
    Replicated,
    Services,
    Waiter,
    WaitQueue,
    operation,
)
from replicas.objects.keepable import ACQUIRE, KEEP, RELEASE, Keepable

# --- Lock and RLock

_NO_FENCE: Final = 0
"""Below the fence of every grant."""

_NOT_HELD: Final = 0
"""The value of `held` when a kept lock is taken back while none of the keeper's threads has it."""

_KEPT_DEPTH: Final = 0
"""The recursion depth of a keeper, whose threads count their own."""

# A waiter's payload begins with the recursion depth at which it is to hold the lock.
_ACQUIRE_PAYLOAD: Final = (1,)
_KEEP_PAYLOAD: Final = (_KEPT_DEPTH,)


class Ownable(Keepable):
    """The base of Lock and RLock, with the methods that a Condition needs of either.

    The lock is in one of three states:

        state   owner       thread                count                 kept
        free    None        0                     0                     0
        held    a session   the holder's thread   the recursion depth   0
        kept    a session   the keeper's token    _KEPT_DEPTH           the keeper's token
    """

    _early_release_fence = _NO_FENCE
    """The fence of the last hold whose release `predict_answer` has answered ahead of the log. It is not replicated."""

    def __init__(self, machine: Services, *arguments: object) -> None:
        super().__init__(machine, *arguments)
        # Invariants: the holder's session is alive. Calls wait only while there is a holder.
        self.owner: int | None = None
        """The holder's session, or None while the lock is free."""
        self.thread = 0
        """The holder's thread, or the keeper's token while the lock is kept."""
        self.count = 0
        """The recursion depth. It is 0 while the lock is free or kept."""
        self.fence = _NO_FENCE
        """The fence of the latest grant, which stays after a release. If the holder's session ends and no waiter
        follows, it becomes _NO_FENCE, so that a call with the old fence gets LockLost.
        """

    @operation(reads=True)
    def locked(self, call: Caller) -> bool:
        """Answers whether anybody holds the lock."""
        return self.owner is not None

    @operation(reads=True)
    def holder(self, call: Caller) -> tuple[int, int, int, int] | None:
        """Answers (session, thread, fence, depth) of the hold, or None if the lock is free."""
        if self.owner is None:
            return None
        return (self.owner, self.thread, self.fence, self.count)

    # --- keeping: see `Keepable`

    @operation(undo=True, takes=True)
    def keep(self, call: Caller, token: int) -> int | Parked:
        """Waits as `acquire` does, and answers the fence; False if other sessions are attached or waiting."""
        if not token or not self.machine.is_alone(call.session, self):
            return False
        if self.owner is not None:
            return call.park(self.waiting, _KEEP_PAYLOAD, thread=token)
        self.kept = token
        return self._take(call.session, thread=token, count=_KEPT_DEPTH)

    def _take_back(self, held: int, *, lost: bool) -> None:
        if held != _NOT_HELD:
            self.thread = held  # `held` is the keeper's thread that has the lock; the fence stays the same
            self.count = 1
        else:
            self._pass_on()
        if lost:
            self.fence = _NO_FENCE

    def _is_keeping_refused(self, waiter: Waiter) -> bool:
        """Whether the waiter just taken from the queue asks to keep the lock and may not."""
        if waiter.operation.name != KEEP:
            return False
        return bool(self.waiting) or not self.machine.is_alone(waiter.session, self)

    # --- for a Condition over this lock

    def owned_by(self, session: int, thread: int) -> bool:
        """Whether this thread may wait on, or notify, a Condition over the lock."""
        raise NotImplementedError

    def give_up(self) -> int:
        """Frees the lock whatever its depth, and returns that depth."""
        depth = self.count
        self._pass_on()
        return depth

    def readmit(self, waiter: Waiter) -> None:
        """Gives the lock back to a Condition's waiter: now if it is free, otherwise by queueing it.

        Its payload begins with the depth to restore. Its owner's `reacquired` is called when it holds the lock.
        """
        if self.owner is None:
            self._grant(waiter)
        else:
            self.waiting.park(waiter)

    def check_fence(self, fence: int | None) -> None:
        """Raises if the caller names a fence that is not the latest: it has lost its hold."""
        if fence is not None and fence != self.fence:
            raise Refused("lock_lost", f"{self.kind} {self.name!r}: the hold with fence {fence} was lost")

    def is_held_as(self, session: int, thread: int, fence: int | None) -> bool:
        """Whether this thread of `session` holds the lock under `fence`."""
        return self.owner == session and self.fence == fence and self.count > 0 and self.owned_by(session, thread)

    # --- granting and passing on

    def _take(self, session: int, thread: int, count: int) -> int:
        """Gives the free lock to a thread, at the recursion depth `count`. Returns the new fence."""
        assert self.owner is None
        fence = self.machine.next_fence()
        assert fence > self.fence, "fences increase"
        self.owner = session
        self.thread = thread
        self.count = count
        self.fence = fence
        self.machine.add_holder(session, self)
        return fence

    def _pass_on(self) -> None:
        """Ends the hold, and grants the lock to the first waiter, if any."""
        assert self.owner is not None
        self.machine.remove_holder(self.owner, self)
        self.owner = None
        self.thread = 0
        self.count = 0
        waiter = self.waiting.unpark()
        while waiter is not None and self._is_keeping_refused(waiter):
            waiter.answer(False)
            waiter = self.waiting.unpark()
        if waiter is not None:
            self._grant(waiter)

    def _grant(self, waiter: Waiter) -> None:
        """Gives the free lock to a waiter that has left its queue, and answers the call."""
        count, *_ = waiter.payload
        fence = self._take(waiter.session, waiter.thread, count)
        if count == _KEPT_DEPTH:
            self.kept = waiter.thread
            waiter.answer(fence)
        elif waiter.owner is self:
            waiter.answer(self._answer_for(waiter, fence))
        else:  # the call is `Condition.wait`
            self._return_to_condition(waiter, fence)

    def _return_to_condition(self, waiter: Waiter, fence: int) -> None:
        try:
            waiter.owner.reacquired(waiter, fence)
        except Exception as error:  # noqa: BLE001 - see `Services.blame`
            self.machine.blame(waiter.owner, error)
            waiter.answer((False, fence))  # as after a timeout: the caller has the lock, and must know that

    def _answer_for(self, waiter: Waiter, fence: int) -> object:
        """Returns the answer to an acquire that had to wait."""
        return fence

    # --- hooks of `Replicated`

    def would_park(self, session: int, arguments: tuple[object, ...]) -> bool:
        is_held_by_thread = not self.kept and self.count > 0
        if not is_held_by_thread or len(arguments) != 2:  # the arguments are not validated yet
            return False
        blocking, thread = arguments
        if blocking is not True:
            return False
        if self.fence == self._early_release_fence:
            return bool(self.waiting)  # the release is on its way, and frees the lock unless a waiter takes it
        return (session, thread) != (self.owner, self.thread)

    def undo(self, operation: str, session: int, call_slot: int, answer: object) -> None:
        if self.owner == session and self.fence == answer:  # the hold that the call has obtained still lasts
            if operation != KEEP:
                self._pass_on()
            elif self.kept:  # otherwise it was given back already, and one of the session's threads holds it
                self._stop_keeping(held=_NOT_HELD)

    def session_ended(self, session: int) -> None:
        if self.owner != session:
            return
        if self.kept:
            self._stop_keeping(held=_NOT_HELD, lost=True)
            return
        self._pass_on()
        if self.owner is None:
            self.fence = _NO_FENCE

    def holders(self) -> tuple[int, ...]:
        if self.owner is None:
            return ()
        return (self.owner,)

    def hold_id(self) -> int | None:
        return None if self.owner is None else self.fence

    def shown_holders(self) -> list[ShownHolder]:
        return [{"session": session, "fence": self.fence} for session in self.holders()]

    def releases(self, fence: int) -> list[Release]:
        if self.owner is None or fence != self.fence:
            return []
        return [Release(self.owner, fence, *self._release_call())]

    def _release_call(self) -> tuple[str, tuple[object, ...]]:
        """Returns the operation and the arguments with which the holder would free the lock."""
        return RELEASE, (self.fence,)

    def blockers(self, waiter: Waiter) -> Blockers:
        if self.owner is None:
            return Blockers()
        return Blockers(threads=((self.owner, self.thread),))

    def is_initial(self) -> bool:
        return self.owner is None

    def summary(self) -> dict[str, object]:
        if self.kept:
            return {"fence": self.fence, "thread": 0, "count": 0, "kept": True}
        return {"fence": self.fence, "thread": self.thread, "count": self.count}

    def dump(self) -> tuple[object, ...]:
        return (self.owner, self.thread, self.count, self.fence)

    def load(self, state: tuple[Any, ...]) -> None:
        self.owner, self.thread, self.count, self.fence = state
        self._derive_kept()

    def _derive_kept(self) -> None:
        """Sets `kept` from the fields that a snapshot has."""
        if self.owner is not None and self.count == _KEPT_DEPTH:
            self.kept = self.thread

    def dropped(self) -> None:
        if self.owner is None:
            self.kept = 0  # a bug in `keep` may have set it, but there is no keeper to recall
        elif self.machine.limits.machine_version >= BLAME_SINCE:
            self._derive_kept()  # a bug may have struck between two changes, and a restored replica must do the same
        super().dropped()


class Lock(Ownable):
    """`threading.Lock`. `acquire` answers the fence."""

    kind = "Lock"

    @operation(undo=True, takes=True)
    def acquire(self, call: Caller, blocking: bool, thread: int) -> int | Parked:
        if self.owner is None:
            return self._take(call.session, thread, 1)
        if not blocking:
            return False
        return call.park(self.waiting, _ACQUIRE_PAYLOAD, thread)

    @operation
    def release(self, call: Caller, fence: int | None) -> None:
        """Ends the hold with this fence. None ends any hold that the caller may end, for a lock that is a signal."""
        self.check_fence(fence)
        if self.owner is None:
            raise Refused("runtime", "release unlocked lock")
        if self.owner != call.session and self.is_only_for_holders:
            raise Refused("runtime", f"release unlocked lock: another process holds Lock {self.name!r}")
        self._pass_on()

    def predict_answer(self, session: int, operation: str, arguments: tuple[Any, ...]) -> tuple[object] | None:
        """Predicts at most one release of each hold: if two threads release it at once, the second must fail."""
        if operation != RELEASE or self.fence == self._early_release_fence:
            return None
        (fence,) = arguments
        if not self.is_held_as(session, thread=0, fence=fence):  # a Lock ignores the thread
            return None
        self._early_release_fence = self.fence
        return (None,)

    def owned_by(self, session: int, thread: int) -> bool:
        if self.owner != session and self.is_only_for_holders:
            return False
        return self.count > 0  # any thread will do, as in the standard library


class RLock(Ownable):
    """`threading.RLock`. `acquire` answers (fence, depth); the fence is that of the outermost acquire."""

    kind = "RLock"

    @operation(undo=True, takes=True)
    def acquire(self, call: Caller, blocking: bool, thread: int) -> tuple[int, int] | bool | Parked:
        if self.owner is None:
            return (self._take(call.session, thread, 1), 1)
        if self.owned_by(call.session, thread):
            self.count += 1
            return (self.fence, self.count)
        if not blocking:
            return False
        return call.park(self.waiting, _ACQUIRE_PAYLOAD, thread)

    @operation
    def release(self, call: Caller, fence: int | None, thread: int) -> int:
        """Undoes one acquire, and answers the remaining depth."""
        self._check_owner(call, fence, thread)
        if self.count > 1:
            self.count -= 1
            return self.count
        self._pass_on()
        return 0

    @operation
    def release_save(self, call: Caller, thread: int, fence: int | None = None) -> tuple[int, int]:
        """Frees the lock whatever its depth, for a `threading.Condition` over it. Answers the former (depth, fence)."""
        self._check_owner(call, fence, thread)
        former_fence = self.fence  # the next holder gets a new one
        depth = self.give_up()
        return (depth, former_fence)

    @operation(undo=True)
    def acquire_restore(self, call: Caller, thread: int, count: int) -> int | Parked:
        """Reacquires the lock at the depth `count` after `release_save`. Answers the new fence."""
        if count < 1:
            raise Refused("value", "the depth to restore must be 1 or more")
        if self.owner is None:
            return self._take(call.session, thread, count)
        if self.owned_by(call.session, thread):
            raise Refused("runtime", "cannot restore a lock that is held")
        return call.park(self.waiting, (count,), thread)

    def predict_answer(self, session: int, operation: str, arguments: tuple[Any, ...]) -> tuple[object] | None:
        """Predicts only the release that frees the lock, and notes its fence for `would_park`."""
        if operation != RELEASE or self.count != 1:
            return None
        fence, thread = arguments
        if not self.is_held_as(session, thread, fence):
            return None
        self._early_release_fence = self.fence
        return (0,)  # the remaining depth

    def owned_by(self, session: int, thread: int) -> bool:
        return self.owner == session and self.thread == thread and not self.kept

    def _release_call(self) -> tuple[str, tuple[object, ...]]:
        return "release_save", (self.thread, self.fence)  # whatever its depth

    def _check_owner(self, call: Caller, fence: int | None, thread: int) -> None:
        self.check_fence(fence)
        if not self.owned_by(call.session, thread):
            raise Refused("runtime", "cannot release un-acquired lock")

    def _answer_for(self, waiter: Waiter, fence: int) -> object:
        if waiter.operation.name == ACQUIRE:
            return (fence, self.count)
        return fence  # the caller of `acquire_restore` knows the depth

    def undo(self, operation: str, session: int, call_slot: int, answer: Any) -> None:
        if operation != ACQUIRE:
            super().undo(operation, session, call_slot, answer)
            return
        if not answer or self.owner != session:  # the acquire has failed, or the hold has ended
            return
        fence, _depth = answer
        if fence == self.fence:  # the hold still lasts: take back only the one level that this call has added
            self.count -= 1
            if not self.count:
                self._pass_on()


# --- ReadWriteLock

HOLDS_MAX: Final = 10_000
"""Per session and lock. No process has as many threads, and a client that never releases must not fill memory."""


class SideHold(NamedTuple):
    """A thread's hold of one side of the lock: reading or writing."""

    thread: int
    writes: bool


class ReadWriteLock(Replicated):
    """The holds and waiters of one lock. Recursion depths are counted by the client."""

    kind = "ReadWriteLock"
    excludes = True

    def __init__(self, machine: Services, *arguments: object) -> None:
        super().__init__(machine, *arguments)
        # Invariants: while a thread writes, no other thread has a hold. The first waiter conflicts with a hold.
        self.holds: dict[int, dict[int, SideHold]] = {}
        """The current holds, by session and then by fence."""
        self.writing = 0
        """The number of holds for writing."""
        self.waiting = WaitQueue(self)
        """A waiter's payload is whether it writes."""

    @operation(undo=True, takes=True)
    def acquire(self, call: Caller, blocking: bool, thread: int, writes: bool) -> int | Parked:
        """Answers the fence of the new hold, or False if the caller would have to wait and is not `blocking`."""
        holds = self.holds.get(call.session, {})
        if len(holds) >= HOLDS_MAX:
            raise Refused("limit", f"a session has at most {HOLDS_MAX} holds of one ReadWriteLock (HOLDS_MAX)")
        # A thread that already writes, or reads and asks to read again, bypasses the queue: the waiters there are
        # waiting for this thread.
        is_inside = SideHold(thread, writes=True) in holds.values() or SideHold(thread, writes) in holds.values()
        if is_inside or (not self.waiting and self._can_grant(writes)):
            return self._grant(call.session, SideHold(thread, writes))
        if not blocking:
            return False
        return call.park(self.waiting, writes, thread)

    @operation
    def release(self, call: Caller, fence: int) -> None:
        """Ends the caller's hold with that fence."""
        if not self._has_hold(call.session, fence):
            raise Refused("lock_lost", f"{self.kind} {self.name!r}: the hold with fence {fence} was lost")
        self._end_hold(call.session, fence)

    @operation(reads=True)
    def state(self, call: Caller) -> tuple[int, int]:
        """Answers how many holds read, and how many write."""
        total = sum(map(len, self.holds.values()))
        return total - self.writing, self.writing

    # --- granting and passing on

    def _can_grant(self, writes: bool) -> bool:
        """Whether the current holds allow a new hold for writing or, if not `writes`, for reading."""
        if writes:
            return not self.holds
        return not self.writing

    def _grant(self, session: int, hold: SideHold) -> int:
        fence = self.machine.next_fence()
        if session not in self.holds:
            self.machine.add_holder(session, self)
        self._add_hold(session, fence, hold)
        return fence

    def _add_hold(self, session: int, fence: int, hold: SideHold) -> None:
        self.holds.setdefault(session, {})[fence] = hold
        if hold.writes:
            self.writing += 1

    def _has_hold(self, session: int, fence: int) -> bool:
        return fence in self.holds.get(session, ())

    def _all_holds(self) -> Iterator[tuple[int, int, SideHold]]:
        """Yields each hold with its session and fence."""
        for session, holds in self.holds.items():
            for fence, hold in holds.items():
                yield session, fence, hold

    def _end_hold(self, session: int, fence: int) -> None:
        hold = self.holds[session].pop(fence)
        if hold.writes:
            self.writing -= 1
        if not self.holds[session]:
            del self.holds[session]
            self.machine.remove_holder(session, self)
        self._grant_waiting()

    def _grant_waiting(self) -> None:
        """Grants the lock to the waiters in order, up to the first that conflicts with a hold."""
        while self.waiting:
            first = next(iter(self.waiting))
            writes = first.payload
            if not self._can_grant(writes):
                return
            first.leave()
            first.answer(self._grant(first.session, SideHold(first.thread, writes)))

    # --- hooks of `Replicated`

    def withdrawn(self, waiter: Waiter) -> None:
        super().withdrawn(waiter)
        self._grant_waiting()  # readers may be queued behind a writer that gives up

    def abandoned(self, waiter: Waiter, queue: WaitQueue | None) -> None:
        self._grant_waiting()

    def undo(self, operation: str, session: int, call_slot: int, answer: int) -> None:
        if self._has_hold(session, answer):
            self._end_hold(session, answer)

    def session_ended(self, session: int) -> None:
        for hold in self.holds.pop(session, {}).values():
            if hold.writes:
                self.writing -= 1
        self._grant_waiting()

    def holders(self) -> tuple[int, ...]:
        return tuple(self.holds)

    def blockers(self, waiter: Waiter) -> Blockers:
        if self._can_grant(waiter.payload):  # only the writer at the head of the queue holds this reader up
            first = next(iter(self.waiting))
            return Blockers(threads=((first.session, first.thread),))
        threads = dict.fromkeys((session, hold.thread) for session, _, hold in self._all_holds())
        return Blockers(threads=tuple(threads))

    def hold_id(self) -> int | None:
        """The fence of the oldest hold, since other readers may come and go while one hangs."""
        return min(map(min, self.holds.values()), default=None)

    def shown_holders(self) -> Iterable[ShownHolder]:
        for session, fence, hold in self._all_holds():
            yield {"session": session, "fence": fence, "thread": hold.thread, "operation": _side_name(hold.writes)}

    def releases(self, fence: int) -> list[Release]:
        return [
            Release(session, hold_fence, "release", (hold_fence,))
            for session, hold_fence, _ in self._all_holds()
            if hold_fence <= fence
        ]

    def title(self, waiter: Waiter) -> str:
        return f"{_side_name(waiter.payload)}.acquire"

    def summary(self) -> dict[str, object]:
        fences = (fence for _, fence, _ in self._all_holds())
        return {"fence": max(fences, default=0)}

    def is_initial(self) -> bool:
        return not self.holds

    def dump(self) -> tuple[object, ...]:
        return ()

    def load(self, state: tuple[object, ...]) -> None:
        """Does nothing, since all state of this kind is in rows."""

    def dump_rows(self) -> list[tuple[int, int, int, bool]]:
        """Returns (session, fence, thread, writes) for each hold."""
        return [(session, fence, *hold) for session, fence, hold in self._all_holds()]

    def load_row(self, row: tuple[int, int, int, bool]) -> None:
        session, fence, thread, writes = row
        self._add_hold(session, fence, SideHold(thread, writes))


def _side_name(writes: bool) -> str:
    return "ReadWriteLock.writer" if writes else "ReadWriteLock.reader"


# --- Condition

RECORD_ELEMENTS_MAX: Final = 65_000
"""The most sessions and call slots of `unacknowledged` in one snapshot record, since an array has at most ELEMENTS_MAX
elements. With more, they are written as rows.
"""

_ALL: Final = -1
"""The number of waiters that a client sends for `notify_all`."""


class _Payload(NamedTuple):
    """The payload of a waiter. A snapshot restores it as a plain tuple."""

    depth: int
    """The recursion depth at which the waiter held the lock. `Ownable.readmit` needs it to be the first field."""
    is_notified: bool
    lock_number: int


def is_payload_of_condition(payload: object) -> bool:
    """Whether a waiter in the operation "wait" has called a Condition, and not an Event or a Barrier."""
    return isinstance(payload, tuple) and len(payload) == len(_Payload._fields)


def details_for_resuming(waiter: Waiter) -> tuple[int, bool]:
    """Returns the last arguments of the `resume_wait` that continues this wait after it was taken back."""
    payload = _Payload(*waiter.payload)
    return payload.depth, payload.is_notified


class Condition(Replicated):
    """`threading.Condition` over the lock that its arguments name: (namespace, name, kind).

    `wait` is one command, which frees the lock and parks, so no `notify` can come in between. A notification or a
    timeout moves the waiter to the lock's queue, and it is answered when it holds the lock at its former depth.

    A notification is never spent on a waiter that has gone. A notified waiter that goes before it holds the lock passes
    its notification on. So does one whose session ends before it acknowledges the answer: it may have been dead for a
    whole lease when it was notified.
    """

    kind = "Condition"
    parameters = (str, str, str)
    parameters_text = "the namespace, the name and the kind of its lock"

    def __init__(self, machine: Services, *arguments: str) -> None:
        super().__init__(machine, *arguments)
        # Invariant: each waiter, here or in the lock's queue, has pinned the lock and this condition.
        self.waiting = WaitQueue(self)
        # By session, the call slots whose answer says "notified" and may not have arrived. Invariant: none is empty.
        self.unacknowledged: dict[int, dict[int, None]] = {}

    @operation(follow=True, takes=True)
    def wait(self, call: Caller, lock_handle: int, thread: int, fence: int | None) -> Parked:
        """Releases the lock and waits. Answers whether the caller was notified, and the fence of its new hold."""
        lock = self._held_lock(call, lock_handle, thread, fence, "cannot wait on un-acquired lock")
        self.machine.touch(lock)
        self.machine.pin(lock)
        self.machine.pin(self)
        parked = call.park(self.waiting, _Payload(lock.count, is_notified=False, lock_number=lock.number), thread)
        try:
            lock.give_up()
        except Exception as error:  # noqa: BLE001 - see `Services.blame`
            self.machine.blame(lock, error)
            self._refuse_waiters_of(lock)
        return parked

    @operation(follow=True)
    def resume_wait(self, call: Caller, lock_handle: int, thread: int, depth: int, is_notified: bool) -> Parked:
        """Continues a `wait` that was taken back when it needed only the lock. Answers as that does."""
        if depth < 1:
            raise Refused("value", "the depth to restore must be 1 or more")
        lock = self._lock_by_handle(call.session, lock_handle)
        if lock.kept or (depth > 1 and not isinstance(lock, RLock)):
            raise Refused("runtime", "cannot resume a wait on this lock")
        self.machine.pin(lock)
        self.machine.pin(self)
        parked = call.park(self.waiting, _Payload(depth, is_notified, lock.number), thread)
        self.withdrawn(next(reversed(self.waiting)))
        return parked

    def take_back(self, session: int, call_slot: int, answer: tuple[bool, int]) -> tuple[int, bool] | None:
        """Frees the lock that a `wait` has got back, and passes its notification on.

        Returns the `details_for_resuming`, or None if the hold has ended otherwise.
        """
        is_notified, fence = answer
        namespace, name, _kind = self.arguments
        lock = self.machine.find(namespace, name)
        if not isinstance(lock, Ownable) or lock.fault is not None or (lock.owner, lock.fence) != (session, fence):
            return None
        self.machine.touch(lock)
        self.acknowledged(session, call_slot)
        self._notify(int(is_notified))
        depth = lock.count
        try:
            lock.give_up()
        except Exception as error:  # noqa: BLE001 - see `Services.blame`
            self.machine.blame(lock, error)
            self._refuse_waiters_of(lock)
        return depth, is_notified

    @operation
    def notify(self, call: Caller, lock_handle: int, thread: int, n: int, fence: int | None) -> None:
        """Notifies the first `n` waiters; all of them if `n` is _ALL."""
        lock = self._held_lock(call, lock_handle, thread, fence, "cannot notify on un-acquired lock")
        self.machine.touch(lock)
        if n == _ALL:
            n = len(self.waiting)
        self._notify(n)

    @operation(reads=True)
    def waiters(self, call: Caller) -> int:
        """Answers how many calls wait to be notified."""
        return len(self.waiting)

    def _lock_by_handle(self, session: int, handle: int) -> Ownable:
        """Returns the lock that `handle` stands for. Raises Refused unless it is the lock of this condition."""
        lock = self.machine.attached(session, handle)
        namespace, name, kind = self.arguments
        if not isinstance(lock, Ownable) or lock.kind != kind or self.machine.find(namespace, name) is not lock:
            own_lock = f"{kind} {name!r} of {namespace!r}"
            raise Refused("mismatch", refusal_texts.OTHER_LOCK.format(name=repr(self.name), lock=own_lock))
        return lock

    def _held_lock(self, call: Caller, handle: int, thread: int, fence: int | None, message: str) -> Ownable:
        """As `_lock_by_handle`, but also raises Refused, with `message`, unless the caller holds the lock."""
        lock = self._lock_by_handle(call.session, handle)
        lock.check_fence(fence)
        if not lock.owned_by(call.session, thread):
            raise Refused("runtime", message)
        return lock

    def _notify(self, n: int) -> None:
        """Moves the first `n` waiters to their lock, marked as notified."""
        for _ in range(min(n, len(self.waiting))):
            waiter = self.waiting.unpark()
            assert waiter is not None
            waiter.amend(_Payload(*waiter.payload)._replace(is_notified=True))
            self._return_to_lock(waiter)

    def _touch_lock_of(self, waiter: Waiter) -> Ownable | None:
        """Returns the lock that the waiter has released, ready to be changed, or None if the lock was deleted.

        The lock is found by its number, since a new lock may have taken its name.
        """
        lock = self.machine.numbered(_Payload(*waiter.payload).lock_number)
        if lock is None:
            return None
        assert isinstance(lock, Ownable)
        self.machine.touch(lock)
        return lock

    def _return_to_lock(self, waiter: Waiter) -> None:
        """Lets the waiter reacquire its lock, or refuses the call if the lock is deleted or broken."""
        lock = self._touch_lock_of(waiter)
        if lock is None:
            self._unpin(waiter)
            waiter.refuse(Refused("gone", f"the lock of Condition {self.name!r} was deleted"))
        elif lock.fault is not None:
            self._unpin(waiter)
            waiter.refuse(lock.fault)
        else:
            try:
                lock.readmit(waiter)
            except Exception as error:  # noqa: BLE001 - the lock's quarantine refuses the waiter
                self.machine.blame(lock, error)

    def _refuse_waiters_of(self, broken: Ownable) -> None:
        """Refuses the waiters that nobody can notify any more, since that needs their lock."""
        for waiter in list(self.waiting):
            if _Payload(*waiter.payload).lock_number == broken.number:
                waiter.leave()
                self._return_to_lock(waiter)

    def _unpin(self, waiter: Waiter) -> None:
        """Removes the pins by which `wait` has kept the lock and this condition from being dropped."""
        lock = self._touch_lock_of(waiter)
        if lock is not None:
            self.machine.unpin(lock)
        self.machine.unpin(self)

    # --- hooks of `Replicated`

    def predict_answer(self, session: int, operation: str, arguments: tuple[Any, ...]) -> tuple[None] | None:
        if operation != "notify":
            return None
        handle, thread, _, fence = arguments
        if not self._lock_by_handle(session, handle).is_held_as(session, thread, fence):
            return None
        return (None,)

    def pinned_by(self, waiter: Waiter) -> tuple[int, int]:
        return self.number, _Payload(*waiter.payload).lock_number

    def reacquired(self, waiter: Waiter, fence: int) -> None:
        self.machine.touch(self)
        self._unpin(waiter)
        is_notified = _Payload(*waiter.payload).is_notified
        if is_notified:
            if waiter.session not in self.unacknowledged:
                self.machine.add_holder(waiter.session, self)
                self.unacknowledged[waiter.session] = {}
            self.unacknowledged[waiter.session][waiter.call_slot] = None
        waiter.answer((is_notified, fence))

    def acknowledged(self, session: int, call_slot: int) -> None:
        call_slots = self.unacknowledged.get(session)
        if call_slots is None:
            return
        call_slots.pop(call_slot, None)
        if not call_slots:
            del self.unacknowledged[session]
            self.machine.remove_holder(session, self)

    def session_ended(self, session: int) -> None:
        call_slots = self.unacknowledged.pop(session, ())
        self._notify(len(call_slots))  # pass on the notifications that the session may never have received

    def holders(self) -> tuple[int, ...]:
        return tuple(self.unacknowledged)

    def blockers(self, waiter: Waiter) -> Blockers:
        # Whether or not the waiter is notified, it cannot return without the lock.
        lock = self.machine.numbered(_Payload(*waiter.payload).lock_number)
        if lock is None:
            return Blockers()
        return lock.blockers(waiter)

    def withdrawn(self, waiter: Waiter) -> None:
        if waiter.queue is self.waiting:
            waiter.leave()
            self._return_to_lock(waiter)
        # Else it is in the lock's queue already, and its answer comes when it holds the lock.

    def abandoned(self, waiter: Waiter, queue: WaitQueue | None) -> None:
        self._unpin(waiter)
        if _Payload(*waiter.payload).is_notified:
            self._notify(1)

    def is_initial(self) -> bool:
        return not self.unacknowledged

    def dump(self) -> tuple[tuple[int, ...], ...]:
        if not self._fits_one_record:
            return ()
        return tuple((session, *call_slots) for session, call_slots in self.unacknowledged.items())

    def load(self, state: tuple[tuple[int, ...], ...]) -> None:
        for row in state:
            self.load_row(row)

    def dump_rows(self) -> Iterable[tuple[int, ...]]:
        if self._fits_one_record:
            return ()
        rows = []
        slots_per_row = RECORD_ELEMENTS_MAX - 1  # the first element is the session
        for session, unacknowledged in self.unacknowledged.items():
            call_slots = list(unacknowledged)
            starts = range(0, len(call_slots), slots_per_row)
            rows += [(session, *call_slots[start : start + slots_per_row]) for start in starts]
        return rows

    def load_row(self, row: tuple[int, ...]) -> None:
        session, *call_slots = row
        self.unacknowledged.setdefault(session, {}).update(dict.fromkeys(call_slots))

    @property
    def _fits_one_record(self) -> bool:
        call_slots = sum(map(len, self.unacknowledged.values()))
        return len(self.unacknowledged) + call_slots <= RECORD_ELEMENTS_MAX

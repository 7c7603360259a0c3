# SPDX-License-Identifier: Apache-2.0
"""Condition: its waiters queue here to be notified, and then in the lock's queue to hold the lock again.

wait() is one command, which frees the lock and parks. notify() or a timeout moves the waiter to the lock's queue, and
it is answered when it holds the lock at its former depth.

A notify is never spent on a waiter that has gone. A notified waiter that goes before it holds the lock passes its
notify on. So does one whose session ends before it acknowledges the answer: it may have been dead for a whole lease
when it was notified.
"""

# ruff: noqa: ARG002 - operations and hooks have fixed signatures

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from replicas.objects.base import Blockers, Caller, Refused, Replicated, Services, Waiter, WaitQueue, operation
from replicas.objects.kinds.lock import Ownable

__all__ = ["Condition"]

TOGETHER_MAX: Final = 65_000
"""The most sessions and call slots of `unacknowledged` in one snapshot record, since an array has at most ELEMENTS_MAX
elements. With more, they are written as rows.
"""


class _Payload(NamedTuple):
    """Names the fields of a waiter's payload, which is stored as a plain tuple."""

    depth: int
    """Of the lock, to be restored."""
    is_notified: bool
    lock_number: int


class Condition(Replicated):
    """`threading.Condition` over the lock that its arguments name: (namespace, name, kind)."""

    kind = "Condition"
    parameters = (str, str, str)
    parameters_text = "the namespace, the name and the kind of its lock"

    def __init__(self, machine: Services, *arguments: Any) -> None:
        super().__init__(machine, *arguments)
        # Invariant: each waiter, here or in the lock's queue, has pinned the lock and this condition.
        self.waiting = WaitQueue(self)
        # By session, the call slots whose answer says "notified" and may not have arrived. Invariant: none is empty.
        self.unacknowledged: dict[int, dict[int, None]] = {}

    @operation(follow=True, takes=True)
    def wait(self, call: Caller, lock: int, thread: int, fence: int | None) -> Any:
        """Answers (notified, fence of the new hold)."""
        owned = self._owned(call, lock, thread, fence, "cannot wait on un-acquired lock")
        self.machine.touch(owned)
        self.machine.pin(owned)
        self.machine.pin(self)
        parked = call.park(self.waiting, (owned.count, False, owned.number), thread)
        owned.give_up()
        return parked

    @operation
    def notify(self, call: Caller, lock: int, thread: int, n: int, fence: int | None) -> None:
        """Notifies the first `n` waiters; all of them if `n` is -1."""
        owned = self._owned(call, lock, thread, fence, "cannot notify on un-acquired lock")
        self.machine.touch(owned)
        self._notify(len(self.waiting) if n == -1 else n)

    @operation(reads=True)
    def waiters(self, call: Caller) -> int:
        """How many wait to be notified."""
        return len(self.waiting)

    def _lock(self, session: int, handle: int) -> Ownable:
        lock = self.machine.attached(session, handle)
        namespace, name, kind = self.arguments
        if not isinstance(lock, Ownable) or lock.kind != kind or self.machine.find(namespace, name) is not lock:
            raise Refused("mismatch", f"Condition {self.name!r} is over {kind} {name!r} of {namespace!r}, not this one")
        return lock

    def _owned(self, call: Caller, handle: int, thread: int, fence: int | None, message: str) -> Ownable:
        lock = self._lock(call.session, handle)
        lock.check_fence(fence)
        if not lock.owned_by(call.session, thread):
            raise Refused("runtime", message)
        return lock

    def _notify(self, n: int) -> None:
        for _ in range(min(n, len(self.waiting))):
            waiter = self.waiting.unpark()
            assert waiter is not None
            depth, _, number = waiter.payload
            waiter.amend((depth, True, number))
            self._back_to_lock(waiter)

    def _lock_of(self, waiter: Waiter) -> Ownable | None:
        """The lock that the waiter gave up; None when that one was deleted (another may have its name now)."""
        lock = self.machine.numbered(_Payload(*waiter.payload).lock_number)
        if lock is None:
            return None
        assert isinstance(lock, Ownable)
        self.machine.touch(lock)
        return lock

    def _back_to_lock(self, waiter: Waiter) -> None:
        lock = self._lock_of(waiter)
        if lock is not None and lock.fault is None:
            lock.readmit(waiter)
            return
        self._unpin(waiter)
        fault = lock.fault if lock is not None else None
        waiter.refuse(fault or Refused("gone", f"the lock of Condition {self.name!r} was deleted"))

    def _unpin(self, waiter: Waiter) -> None:
        lock = self._lock_of(waiter)
        if lock is not None:
            self.machine.unpin(lock)
        self.machine.unpin(self)

    # --- hooks of `Replicated`

    def predict_answer(self, session: int, operation: str, arguments: tuple[Any, ...]) -> tuple[Any] | None:
        if operation != "notify":
            return None
        handle, thread, _, fence = arguments
        return (None,) if self._lock(session, handle).is_held_as(session, thread, fence) else None

    def reacquired(self, waiter: Waiter, fence: int) -> None:
        self.machine.touch(self)
        self._unpin(waiter)
        if _Payload(*waiter.payload).is_notified:
            if waiter.session not in self.unacknowledged:
                self.machine.add_holder(waiter.session, self)
            self.unacknowledged.setdefault(waiter.session, {})[waiter.call_slot] = None
        waiter.answer((_Payload(*waiter.payload).is_notified, fence))

    def acknowledged(self, session: int, call_slot: int) -> None:
        call_slots = self.unacknowledged.get(session, {})
        call_slots.pop(call_slot, None)
        if session in self.unacknowledged and not call_slots:
            del self.unacknowledged[session]
            self.machine.remove_holder(session, self)

    def session_ended(self, session: int) -> None:
        self._notify(len(self.unacknowledged.pop(session, ())))

    def holders(self) -> tuple[int, ...]:
        return tuple(self.unacknowledged)

    def blockers(self, waiter: Waiter) -> Blockers:
        lock = self.machine.numbered(_Payload(*waiter.payload).lock_number)  # needed again, notified or not
        return Blockers() if lock is None else lock.blockers(waiter)

    def withdrawn(self, waiter: Waiter) -> None:
        if waiter.queue is self.waiting:
            waiter.leave()
            self._back_to_lock(waiter)
        # Else it is in the lock's queue already, and its answer comes when it holds the lock.

    def abandoned(self, waiter: Waiter, queue: WaitQueue | None) -> None:
        self._unpin(waiter)
        if _Payload(*waiter.payload).is_notified:
            self._notify(1)

    def is_initial(self) -> bool:
        return not self.unacknowledged

    def dump(self) -> tuple[Any, ...]:
        if not self._fits_one_record:
            return ()
        return tuple((session, *call_slots) for session, call_slots in self.unacknowledged.items())

    def load(self, state: tuple[Any, ...]) -> None:
        for row in state:
            self.load_row(row)

    def dump_rows(self) -> Iterable[Any]:
        if self._fits_one_record:
            return ()
        unacknowledged = ((session, list(call_slots)) for session, call_slots in self.unacknowledged.items())
        most = TOGETHER_MAX - 1
        return [
            (session, *call_slots[at : at + most])
            for session, call_slots in unacknowledged
            for at in range(0, len(call_slots), most)
        ]

    def load_row(self, row: Any) -> None:
        session, *call_slots = row
        self.unacknowledged.setdefault(session, {}).update(dict.fromkeys(call_slots))

    @property
    def _fits_one_record(self) -> bool:
        return sum(map(len, self.unacknowledged.values()), len(self.unacknowledged)) <= TOGETHER_MAX

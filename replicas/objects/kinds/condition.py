# SPDX-License-Identifier: Apache-2.0
"""Condition: its waiters queue here to be notified, and then in the lock's queue to hold the lock again.

wait() is one command, which frees the lock and parks. notify() or a timeout moves the waiter to the lock's queue, and
it is answered when it holds the lock at its former depth.

A notify is never spent on a waiter that has gone. A notified waiter that goes before it holds the lock passes its
notify on. So does one whose session ends before it acknowledges the answer: it may have been dead for a whole lease
when it was notified.
"""

# ruff: noqa: ARG002 - operations and hooks have fixed signatures

from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from dthreading.wire import refusal_texts
from replicas.objects.base import Blockers, Caller, Parked, Refused, Replicated, Services, Waiter, WaitQueue
from replicas.objects.kinds.lock import Ownable, RLock
from replicas.objects.operations import operation

__all__ = ["Condition", "details_for_resuming", "is_payload_of_condition"]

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
    """The last arguments of the `resume_wait` that continues this wait after it was taken back."""
    payload = _Payload(*waiter.payload)
    return payload.depth, payload.is_notified


class Condition(Replicated):
    """`threading.Condition` over the lock that its arguments name: (namespace, name, kind)."""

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
        """How many wait to be notified."""
        return len(self.waiting)

    def _lock_by_handle(self, session: int, handle: int) -> Ownable:
        """Returns the lock that `handle` stands for. Raises Refused unless it is the lock of this condition."""
        lock = self.machine.attached(session, handle)
        namespace, name, kind = self.arguments
        if not isinstance(lock, Ownable) or lock.kind != kind or self.machine.find(namespace, name) is not lock:
            own_lock = f"{kind} {name!r} of {namespace!r}"
            raise Refused("mismatch", f"Condition {self.name!r} {refusal_texts.OTHER_LOCK} {own_lock}, not this one")
        return lock

    def _held_lock(self, call: Caller, handle: int, thread: int, fence: int | None, message: str) -> Ownable:
        """As `_lock_by_handle`, but also raises Refused, with `message`, unless the caller holds the lock."""
        lock = self._lock_by_handle(call.session, handle)
        lock.check_fence(fence)
        if not lock.owned_by(call.session, thread):
            raise Refused("runtime", message)
        return lock

    def _notify(self, n: int) -> None:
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

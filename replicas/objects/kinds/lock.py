# SPDX-License-Identifier: Apache-2.0
"""Lock and RLock: one holder, one wait queue, a new fence at every grant.

A holder is (session, thread); the thread is a token from the client, unique only within its session. A Lock records the
thread only for display: any thread of any client may release it, as in `threading`.
"""

# ruff: noqa: ARG002 - operations and hooks have fixed signatures

from __future__ import annotations

from typing import Any

from replicas.objects.base import Blockers, Caller, Refused, Release, Services, Waiter, operation
from replicas.objects.kinds.keepable import Keepable

__all__ = ["Lock", "Ownable", "RLock"]


class Ownable(Keepable):
    """What Lock and RLock share, and what a Condition needs of either."""

    _foreseen = 0
    """The fence whose release this replica has answered early. Not part of the state."""

    def __init__(self, machine: Services, *arguments: Any) -> None:
        super().__init__(machine, *arguments)
        # Invariants: the holder's session is alive. bool(waiting) implies that there is a holder. count > 0 exactly
        # when there is a holder and it is not kept. `fence` is that of the latest grant, and stays when a holder
        # releases; it is 0 when a holder was lost and nobody followed, so that a call with the old fence gets
        # LockLost. While it is kept `thread` is the token.
        self.owner: int | None = None
        self.thread = 0
        self.count = 0
        self.fence = 0

    @operation(reads=True)
    def locked(self, call: Caller) -> bool:
        """Whether anybody holds it."""
        return self.owner is not None

    @operation(reads=True)
    def holder(self, call: Caller) -> tuple[int, int, int, int] | None:
        """(session, thread, fence, depth) of the hold; None when it is free."""
        return None if self.owner is None else (self.owner, self.thread, self.fence, self.count)

    # --- keeping: see `Keepable`

    @operation(undo=True, takes=True, since=3)
    def keep(self, call: Caller, token: int) -> Any:
        """Waits as `acquire` does, and answers the fence; False if other sessions are attached or waiting."""
        if not token or not self.machine.is_alone(call.session, self):
            return False
        if self.owner is not None:
            return call.park(self.waiting, (0,), token)
        self.kept = token
        return self._take(call.session, token, 0)

    def _take_back(self, held: int, *, lost: bool) -> None:
        if held:
            self.thread, self.count = held, 1  # with the same fence
        else:
            self._pass_on()
        if lost:
            self.fence = 0

    def _is_keeping_refused(self, waiter: Waiter) -> bool:
        """Whether the waiter just taken from the queue asks to keep the lock and may not."""
        return waiter.operation.name == "keep" and (
            bool(self.waiting) or not self.machine.is_alone(waiter.session, self)
        )

    # --- for a Condition over this lock

    def owned_by(self, session: int, thread: int) -> bool:
        """What "owned" means to a Condition."""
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
        """Whether that caller has exactly the hold that it names."""
        return self.owner == session and self.fence == fence and self.count > 0 and self.owned_by(session, thread)

    # --- how it changes hands

    def _take(self, session: int, thread: int, count: int) -> int:
        assert self.owner is None
        fence = self.machine.next_fence()
        assert fence > self.fence, "fences increase"
        self.owner, self.thread, self.count, self.fence = session, thread, count, fence
        self.machine.add_holder(session, self)
        return fence

    def _pass_on(self) -> None:
        """Ends the hold, and grants the lock to the first waiter, if any."""
        assert self.owner is not None
        self.machine.remove_holder(self.owner, self)
        self.owner, self.thread, self.count = None, 0, 0
        waiter = self.waiting.unpark()
        while waiter is not None and self._is_keeping_refused(waiter):
            waiter.answer(False)
            waiter = self.waiting.unpark()
        if waiter is not None:
            self._grant(waiter)

    def _grant(self, waiter: Waiter) -> None:
        count, *_ = waiter.payload
        fence = self._take(waiter.session, waiter.thread, count)
        if not self.count:
            self.kept = waiter.thread
            waiter.answer(fence)
        elif waiter.owner is self:
            waiter.answer(self._granted(waiter, fence))
        else:
            waiter.owner.reacquired(waiter, fence)

    def _granted(self, waiter: Waiter, fence: int) -> Any:
        """The answer to an acquire that had to wait."""
        return fence

    # --- hooks of `Replicated`

    def would_park(self, session: int, arguments: tuple[Any, ...]) -> bool:
        if self.kept or not self.count or len(arguments) != 2:
            return False
        blocking, thread = arguments
        if blocking is not True:
            return False
        if self.fence == self._foreseen:
            return bool(self.waiting)
        return (session, thread) != (self.owner, self.thread)

    def undo(self, operation: str, session: int, call_slot: int, answer: Any) -> None:
        if self.owner == session and self.fence == answer:
            if operation != "keep":
                self._pass_on()
            elif self.kept:
                self._stop_keeping(0)

    def session_ended(self, session: int) -> None:
        if self.owner == session:
            if self.kept:
                self._stop_keeping(0, lost=True)
            else:
                self._pass_on()
                if self.owner is None:
                    self.fence = 0

    def holders(self) -> tuple[int, ...]:
        return () if self.owner is None else (self.owner,)

    def shown_holders(self) -> list[dict[str, Any]]:
        return [{"session": session, "fence": self.fence} for session in self.holders()]

    def releases(self, fence: int) -> list[Release]:
        return [Release(session, fence, *self._release_call()) for session in self.holders() if fence == self.fence]

    def _release_call(self) -> tuple[str, tuple[Any, ...]]:
        return "release", (self.fence,)

    def blockers(self, waiter: Waiter) -> Blockers:
        return Blockers(() if self.owner is None else ((self.owner, self.thread),))

    def is_initial(self) -> bool:
        return self.owner is None

    def summary(self) -> dict[str, Any]:
        if self.kept:
            return {"fence": self.fence, "thread": 0, "count": 0, "kept": True}
        return {"fence": self.fence, "thread": self.thread, "count": self.count}

    def dump(self) -> tuple[Any, ...]:
        return (self.owner, self.thread, self.count, self.fence)

    def load(self, state: tuple[Any, ...]) -> None:
        self.owner, self.thread, self.count, self.fence = state
        self.kept = 0 if self.count else self.thread


class Lock(Ownable):
    """`threading.Lock`. `acquire` answers the fence."""

    kind = "Lock"

    @operation(undo=True, takes=True)
    def acquire(self, call: Caller, blocking: bool, thread: int) -> Any:
        if self.owner is None:
            return self._take(call.session, thread, 1)
        return call.park(self.waiting, (1,), thread) if blocking else False

    @operation
    def release(self, call: Caller, fence: int | None) -> None:
        """`fence` is that of the hold to end; None: whoever holds it (a lock used as a signal)."""
        self.check_fence(fence)
        if self.owner is None:
            raise Refused("runtime", "release unlocked lock")
        self._pass_on()

    def predict_answer(self, session: int, operation: str, arguments: tuple[Any, ...]) -> tuple[Any] | None:
        """Only once for each hold: of two threads that release it at once, the second must get an error."""
        if operation != "release" or self.fence == self._foreseen or not self.is_held_as(session, 0, arguments[0]):
            return None
        self._foreseen = self.fence
        return (None,)

    def owned_by(self, session: int, thread: int) -> bool:
        return self.count > 0  # by somebody, as in the standard library


class RLock(Ownable):
    """`threading.RLock`. `acquire` answers (fence, depth); the fence is that of the outermost acquire."""

    kind = "RLock"

    @operation(undo=True, takes=True)
    def acquire(self, call: Caller, blocking: bool, thread: int) -> Any:
        if self.owner is None:
            return (self._take(call.session, thread, 1), 1)
        if self.owned_by(call.session, thread):
            self.count += 1
            return (self.fence, self.count)
        return call.park(self.waiting, (1,), thread) if blocking else False

    @operation
    def release(self, call: Caller, fence: int | None, thread: int) -> int:
        """Returns the depth that is left."""
        self._check_owner(call, fence, thread)
        if self.count > 1:
            self.count -= 1
            return self.count
        self._pass_on()
        return 0

    @operation
    def release_save(self, call: Caller, thread: int, fence: int | None = None) -> tuple[int, int]:
        """For a Condition of the standard library over this lock: frees it whatever its depth; (depth, fence)."""
        self._check_owner(call, fence, thread)
        fence = self.fence
        return (self.give_up(), fence)

    @operation(undo=True)
    def acquire_restore(self, call: Caller, thread: int, count: int) -> Any:
        """The inverse of `release_save`: holds it again, `count` deep; the answer is the new fence."""
        if count < 1:
            raise Refused("value", "the depth to restore must be 1 or more")
        if self.owner is None:
            return self._take(call.session, thread, count)
        if self.owned_by(call.session, thread):
            raise Refused("runtime", "cannot restore a lock that is held")
        return call.park(self.waiting, (count,), thread)

    def predict_answer(self, session: int, operation: str, arguments: tuple[Any, ...]) -> tuple[Any] | None:
        if operation != "release" or self.count != 1:
            return None
        fence, thread = arguments
        if not self.is_held_as(session, thread, fence):
            return None
        self._foreseen = self.fence
        return (0,)

    def owned_by(self, session: int, thread: int) -> bool:
        return self.owner == session and self.thread == thread and not self.kept

    def _release_call(self) -> tuple[str, tuple[Any, ...]]:
        return "release_save", (self.thread, self.fence)  # whatever its depth

    def _check_owner(self, call: Caller, fence: int | None, thread: int) -> None:
        self.check_fence(fence)
        if not self.owned_by(call.session, thread):
            raise Refused("runtime", "cannot release un-acquired lock")

    def _granted(self, waiter: Waiter, fence: int) -> Any:
        return fence if waiter.operation.name == "acquire_restore" else (fence, self.count)

    def undo(self, operation: str, session: int, call_slot: int, answer: Any) -> None:
        if operation != "acquire":
            super().undo(operation, session, call_slot, answer)
        elif answer and self.owner == session and self.fence == answer[0]:
            self.count -= 1
            if not self.count:
                self._pass_on()

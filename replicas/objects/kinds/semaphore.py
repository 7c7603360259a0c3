# SPDX-License-Identifier: Apache-2.0
"""Semaphore and BoundedSemaphore: permits, how many each session has taken, and their return when it ends."""

# ruff: noqa: ARG002 - operations and hooks have fixed signatures

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from replicas.objects.base import Blockers, Caller, Refused, Services, Waiter, operation
from replicas.objects.kinds.keepable import Keepable
from replicas.objects.resizable import Resizable

__all__ = ["BoundedSemaphore", "Semaphore"]


class Semaphore(Keepable, Resizable):
    """`threading.Semaphore`.

    A session's permits (acquired minus released) return when it ends. But a semaphore may be a *counter* of things that
    one program produces and another consumes, and a dead consumer's permits must not come back as things that nobody
    produced. So once any session has released more than it acquired, no permits return.
    """

    kind = "Semaphore"
    parameters = (int,)
    parameter_names = ("value",)
    parameters_text = "its initial value"

    def __init__(self, machine: Services, *arguments: Any) -> None:
        super().__init__(machine, *arguments)
        if arguments[0] < 0:
            raise Refused("value", "semaphore initial value must be >= 0")
        # Invariants: while permits are available nobody waits, but for one `keep`. taken holds live sessions with a
        # positive count only, and nobody when the semaphore is a counter. A keeper has taken all.
        self.available: int = arguments[0]
        """Negative while more permits are held than a lowered limit allows."""
        self.taken: dict[int, int] = {}
        self.is_counter = not self.available  # it starts empty, so every permit is produced by a release
        self.undone = 0
        """Earlier grants that were undone while it is kept. Their permits return when it is given back."""

    @operation(undo=True, takes=True)
    def acquire(self, call: Caller, blocking: bool, thread: int = 0) -> Any:
        """Answers True; False when it may not wait."""
        if self.available > 0:
            self._take(call.session, 1)
            return True
        return call.park(self.waiting, None, thread) if blocking else False

    @operation
    def release(self, call: Caller, n: int, taken_in: int = 0) -> None:
        """Adds `n` permits, acquired or not. `taken_in`: the session that acquired them, if known. If that session has
        ended they have returned already, unless this is a counter.
        """
        if n < 1:
            raise Refused("value", "n must be one or more")
        owner = taken_in or call.session
        if owner != call.session and not self.is_counter and self.taken.get(owner, 0) < n:
            raise Refused("lock_lost", f"what session {owner} had taken went back when that was over")
        self.check_bound(n)
        self._gave(owner, n)
        self._add(n)

    @operation(reads=True)
    def value(self, call: Caller) -> int:
        """How many permits are free."""
        return max(0, self.available)

    @property
    def limit(self) -> int:
        """How many permits there are."""
        limit: int = self.resized[-1] if self.resized else self.arguments[0]
        return limit

    def _set_limit(self, limit: int) -> None:
        if limit < 0:
            raise Refused("value", "semaphore value must be >= 0")
        self.available += limit - self.limit

    def _serve_waiters(self) -> None:
        if not self.kept:  # else they are deferred calls, which run when it is given back
            self._add(0)

    def _take_over(self, arguments: tuple[Any, ...]) -> None:
        if self.is_initial() and arguments[0] >= 0:
            self.machine.touch(self)
            self.is_counter = not arguments[0]
        super()._take_over(arguments)

    def check_bound(self, n: int) -> None:
        """Raises Refused if releasing `n` would exceed the bound."""

    def _add(self, n: int) -> None:
        self.available += n
        while self.available > 0 and (waiter := next(iter(self.waiting), None)) is not None:
            if waiter.operation.name != "keep":
                self._take(waiter.session, 1)
                answer: int = True
            elif len(self.waiting) > 1 or not self._may_keep(waiter.session):
                answer = False
            elif self.taken:
                return
            else:
                answer = self._begin_keeping(waiter.session, waiter.thread)
            waiter.leave()
            waiter.answer(answer)

    def _take(self, session: int, n: int) -> None:
        self.available -= n
        if self.is_counter:
            return
        count = self.taken.get(session, 0)
        if not count:
            self.machine.add_holder(session, self)
        self.taken[session] = count + n

    def _gave(self, session: int, n: int) -> None:
        if self.is_counter:
            return
        left = self.taken.pop(session, 0) - n
        if left < 0:
            self.is_counter = True
            for other in (session, *self.taken):
                self.machine.remove_holder(other, self)
            self.taken.clear()
        elif left:
            self.taken[session] = left
        else:
            self.machine.remove_holder(session, self)

    def _undo_grant(self, session: int) -> None:
        try:
            self.check_bound(1)
        except Refused:
            return  # another caller has released this permit, so all are free and `taken` is empty
        self._gave(session, 1)
        self._add(1)

    # --- keeping: see `Keepable`

    @operation(undo=True, takes=True, since=3)
    def keep(self, call: Caller, token: int) -> Any:
        """Waits until all permits are free, without blocking others, and answers the token. False if other sessions are
        attached, or if it is a counter, whose permits must outlive the keeper.
        """
        if not token or not self._may_keep(call.session) or (self.available > 0 and self.waiting):
            return False
        return call.park(self.waiting, None, token) if self.taken else self._begin_keeping(call.session, token)

    def _may_keep(self, session: int) -> bool:
        """A keeper admits as many threads as its own argument says, which a changed limit may differ from, and so may
        the default of 1.
        """
        differs = self.resized or (self.left_out[0] and self.limit != 1)
        return not self.is_counter and not differs and self.machine.is_alone(session, self)

    def _begin_keeping(self, session: int, token: int) -> int:
        self._take(session, self.available)
        self.kept = token
        return token

    def _take_back(self, held: int, *, lost: bool) -> None:
        ((keeper, permits),) = self.taken.items()
        if free := permits - min(max(held, 0), permits):
            self._gave(keeper, free)
            self._add(free)
        undone, self.undone = self.undone, 0
        for _ in range(undone):
            self._undo_grant(keeper)

    # --- hooks of `Replicated`

    def predict_answer(self, session: int, operation: str, arguments: tuple[Any, ...]) -> tuple[Any] | None:
        """Only for permits that this session has taken, since its end would return them too."""
        if operation != "release" or arguments[1:] != (session,) or self.kept:
            return None
        return (None,) if 0 < arguments[0] <= self.taken.get(session, 0) else None

    def would_park(self, session: int, arguments: tuple[Any, ...]) -> bool:
        # The first waiter's permit may be on its way.
        return not self.kept and len(self.waiting) > 1 and arguments[:1] == (True,)

    def undo(self, operation: str, session: int, call_slot: int, answer: Any) -> None:
        if operation == "keep":
            if self.kept and self.kept == answer and session in self.taken:
                self._stop_keeping(0)
        elif answer is True and self.kept:
            self.undone += 1
            self._recall()
        elif answer is True:
            self._undo_grant(session)

    def session_ended(self, session: int) -> None:
        if self.kept and session in self.taken:
            self._stop_keeping(0)
        elif count := self.taken.pop(session, 0):
            self._add(count)

    def holders(self) -> tuple[int, ...]:
        return tuple(self.taken)

    def blockers(self, waiter: Waiter) -> Blockers:
        return Blockers() if self.kept else Blockers(takers=self.taken, one_will_do=True)

    def is_initial(self) -> bool:
        return self.available == self.limit == self.arguments[0] and not self.taken

    def summary(self) -> dict[str, Any]:
        summary = {"value": max(0, self.available), "initial": self.limit, "counter": self.is_counter}
        return summary | {"kept": True} if self.kept else summary

    def dump(self) -> tuple[Any, ...]:
        added = (self.kept, self.undone, *self.resized) if self.kept or self.resized else ()
        return (self.available, self.is_counter, *added)

    def load(self, state: tuple[Any, ...]) -> None:
        self.available, self.is_counter = state[:2]
        self.kept, self.undone = state[2:4] or (0, 0)
        self.resized = state[4:]

    def dump_rows(self) -> Iterable[Any]:
        return list(self.taken.items())

    def load_row(self, row: Any) -> None:
        session, count = row
        self.taken[session] = count


class BoundedSemaphore(Semaphore):
    """`threading.BoundedSemaphore`: never more free permits than its limit."""

    kind = "BoundedSemaphore"

    def check_bound(self, n: int) -> None:
        if self.available + n > self.limit:
            raise Refused("value", "Semaphore released too many times")

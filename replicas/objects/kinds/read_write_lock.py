# SPDX-License-Identifier: Apache-2.0
"""ReadWriteLock: many readers or one writer, in one wait queue. Each grant is a hold with its own fence.

No call overtakes a waiter. So a waiting writer blocks later readers, and neither side can starve the other.
"""

# ruff: noqa: ARG002 - operations and hooks have fixed signatures

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from replicas.objects.base import Blockers, Caller, Refused, Release, Replicated, Services, Waiter, WaitQueue, operation

__all__ = ["ReadWriteLock"]

HOLDS_MAX: Final = 10_000
"""Per session and lock. No process has as many threads, and a client that never releases must not fill memory."""


class SideHold(NamedTuple):
    """One grant."""

    thread: int
    writes: bool


class ReadWriteLock(Replicated):
    """`acquire` answers the fence. The client counts a thread's recursion depth."""

    kind = "ReadWriteLock"
    since = 3
    excludes = True

    def __init__(self, machine: Services, *arguments: Any) -> None:
        super().__init__(machine, *arguments)
        # Invariants: while a hold writes, all holds are one thread's. The first waiter does not fit.
        self.holds: dict[int, dict[int, SideHold]] = {}
        """By session and fence."""
        self.writing = 0
        """How many of them write."""
        self.waiting = WaitQueue(self)

    @operation(undo=True, takes=True)
    def acquire(self, call: Caller, blocking: bool, thread: int, writes: bool) -> Any:
        """Answers the fence; False when it may not wait."""
        holds = self.holds.get(call.session, {})
        if len(holds) >= HOLDS_MAX:
            raise Refused("limit", f"a session has at most {HOLDS_MAX} holds of one ReadWriteLock (HOLDS_MAX)")
        # A thread that already has such a hold would wait for itself in the queue.
        is_inside = SideHold(thread, writes=True) in holds.values() or SideHold(thread, writes) in holds.values()
        if is_inside or (not self.waiting and self._fits(writes)):
            return self._grant(call.session, SideHold(thread, writes))
        return call.park(self.waiting, writes, thread) if blocking else False

    @operation
    def release(self, call: Caller, fence: int) -> None:
        """Ends the caller's hold with that fence."""
        if not self._end(call.session, fence):
            raise Refused("lock_lost", f"{self.kind} {self.name!r}: the hold with fence {fence} was lost")

    @operation(reads=True)
    def state(self, call: Caller) -> tuple[int, int]:
        """How many holds read, and how many write."""
        return sum(map(len, self.holds.values())) - self.writing, self.writing

    # --- how it changes hands

    def _fits(self, writes: bool) -> bool:
        return not (self.holds if writes else self.writing)

    def _grant(self, session: int, hold: SideHold) -> int:
        fence = self.machine.next_fence()
        if session not in self.holds:
            self.machine.add_holder(session, self)
        self.load_row((session, fence, *hold))
        return fence

    def _end(self, session: int, fence: int) -> bool:
        """Ends that hold. Returns whether it existed."""
        hold = self.holds.get(session, {}).pop(fence, None)
        if hold is None:
            return False
        self.writing -= hold.writes
        if not self.holds[session]:
            del self.holds[session]
            self.machine.remove_holder(session, self)
        self._grant_waiting()
        return True

    def _grant_waiting(self) -> None:
        """Grants from the head of the queue for as long as the waiters fit."""
        while (first := next(iter(self.waiting), None)) is not None and self._fits(first.payload):
            first.leave()
            first.answer(self._grant(first.session, SideHold(first.thread, first.payload)))

    # --- hooks of `Replicated`

    def withdrawn(self, waiter: Waiter) -> None:
        super().withdrawn(waiter)
        self._grant_waiting()  # readers may be queued behind a writer that gives up

    def abandoned(self, waiter: Waiter, queue: WaitQueue | None) -> None:
        self._grant_waiting()

    def undo(self, operation: str, session: int, call_slot: int, answer: Any) -> None:
        self._end(session, answer)

    def session_ended(self, session: int) -> None:
        self.writing -= sum(hold.writes for hold in self.holds.pop(session, {}).values())
        self._grant_waiting()

    def holders(self) -> tuple[int, ...]:
        return tuple(self.holds)

    def blockers(self, waiter: Waiter) -> Blockers:
        if self._fits(waiter.payload):  # a reader among readers, so the first waiter is a writer
            first = next(iter(self.waiting))
            return Blockers(((first.session, first.thread),))
        return Blockers(tuple(dict.fromkeys((session, thread) for session, _, thread, _ in self.dump_rows())))

    def shown_holders(self) -> Iterable[dict[str, Any]]:
        for session, fence, thread, writes in self.dump_rows():
            yield {"session": session, "fence": fence, "thread": thread, "operation": _side_name(writes)}

    def releases(self, fence: int) -> list[Release]:
        return [Release(session, held, "release", (held,)) for session, held, *_ in self.dump_rows() if held <= fence]

    def title(self, waiter: Waiter) -> str:
        return f"{_side_name(waiter.payload)}.acquire"

    def summary(self) -> dict[str, Any]:
        return {"fence": max(map(max, self.holds.values()), default=0)}

    def is_initial(self) -> bool:
        return not self.holds

    def dump(self) -> tuple[Any, ...]:
        return ()

    def load(self, state: tuple[Any, ...]) -> None:
        """All its state is in rows."""

    def dump_rows(self) -> list[tuple[int, int, int, bool]]:
        return [(session, fence, *hold) for session, holds in self.holds.items() for fence, hold in holds.items()]

    def load_row(self, row: Any) -> None:
        session, fence, thread, writes = row
        self.holds.setdefault(session, {})[fence] = SideHold(thread, writes)
        self.writing += writes


def _side_name(writes: bool) -> str:
    return "ReadWriteLock.writer" if writes else "ReadWriteLock.reader"

# SPDX-License-Identifier: Apache-2.0
"""Barrier: filling, running its action, broken.

    FILLING --(the last party came; one has an action)--> ACTING --(the action ended well)--> FILLING
       |                                                    |
       +--(timeout, abort, the end of a waiting session)--> BROKEN <--(the action failed)--+
                                                            BROKEN --reset--> FILLING

The last party fills it. If any party has an action, the last of those runs it in its own process while the others wait.
The standard library holds the barrier's lock meanwhile. Likewise, calls that arrive then (a party of the next round, an
abort, a reset) queue at the *entrance* until the action ends, and a timeout during the action does not break the
barrier. There is no draining phase: all parties are answered in one step.
"""

# ruff: noqa: ARG002 - operations and hooks have fixed signatures

from __future__ import annotations

from typing import Any, Final

from replicas.objects.base import Caller, Refused, Replicated, Services, Waiter, WaitQueue, operation

__all__ = ["Barrier"]

FILLING: Final = 0
ACTING: Final = 1
BROKEN: Final = 2

_PARTY: Final = 0
_LATE: Final = 1
"""A party that timed out at the entrance: it breaks the barrier when its turn comes."""
_ABORT: Final = 2
_RESET: Final = 3


class Barrier(Replicated):
    """`threading.Barrier`. wait() answers (index, whether this party is to run the action and report `action_done`)."""

    kind = "Barrier"
    parameters = (int,)
    parameter_names = ("parties",)
    parameters_text = "the number of its parties"

    def __init__(self, machine: Services, *arguments: Any) -> None:
        super().__init__(machine, *arguments)
        # Invariants: runner is not None exactly when ACTING, and its session is alive. The entrance is empty unless
        # ACTING. While FILLING, the payloads of `arrived` are (index, has_action); see `_fill` for the indices.
        self.parties: int = arguments[0]
        """Barrier(0), where Python allows it, never fills."""
        self.phase = FILLING
        self.runner: int | None = None
        self.must_break = False
        """A party's session ended while the action ran: the barrier breaks when it is done."""
        self.arrived = WaitQueue(self)
        self.entrance = WaitQueue(self)

    @operation(undo=True, takes=True)
    def wait(self, call: Caller, has_action: bool, thread: int = 0) -> Any:
        if self.phase == ACTING:
            return call.park(self.entrance, (_PARTY, has_action), thread)
        if self.phase == BROKEN:
            raise Refused("broken")
        parked = call.park(self.arrived, (len(self.arrived), has_action), thread)
        self._fill()
        return parked

    @operation(takes=True, since=3)
    def meet(self, call: Caller, thread: int) -> Any:
        """`asyncio.Barrier.wait`: a withdrawn party leaves without breaking the barrier."""
        return self.wait(call, False, thread)

    @operation
    def action_done(self, call: Caller, ok: bool) -> None:
        """The party that was told to run the action has done so."""
        if self.runner != call.session:
            raise Refused("runtime", "this session runs no action of this barrier")
        must_break = self.must_break
        self._end_action(ok=ok)
        if ok and must_break:
            raise Refused("broken")

    @operation
    def abort(self, call: Caller) -> Any:
        """Breaks it for current and future parties, until a reset."""
        if self.phase == ACTING:
            return call.park(self.entrance, (_ABORT, False))
        self._break()
        return None

    @operation
    def reset(self, call: Caller) -> Any:
        """Returns it to its initial state. Current waiters get BrokenBarrierError."""
        if self.phase == ACTING:
            return call.park(self.entrance, (_RESET, False))
        self._break()
        self.phase = FILLING
        return None

    @operation(reads=True)
    def state(self, call: Caller) -> tuple[int, int, bool]:
        """(parties, how many of them wait, broken)."""
        return (self.parties, self._waiting_count(), self.phase == BROKEN)

    # --- transitions

    def _waiting_count(self) -> int:
        return self.parties if self.phase == ACTING else len(self.arrived)

    def _fill(self) -> None:
        if len(self.arrived) != self.parties:
            return
        for index, waiter in enumerate(self.arrived):
            former_index, has_action = waiter.payload
            if former_index != index:  # an earlier party has left
                waiter.amend((index, has_action))
        for waiter in reversed(self.arrived):
            _, has_action = waiter.payload
            if has_action:
                self._act(waiter)
                return
        self._release()

    def _act(self, runner: Waiter) -> None:
        self.phase = ACTING
        self.runner = runner.session
        self.machine.add_holder(runner.session, self)
        runner.leave()
        index, _ = runner.payload
        runner.answer((index, True))

    def _release(self) -> None:
        for waiter in self.arrived.unpark_all():
            index, _ = waiter.payload
            waiter.answer((index, False))

    def _end_action(self, *, ok: bool) -> None:
        assert self.phase == ACTING
        assert self.runner is not None
        self.machine.remove_holder(self.runner, self)
        succeeded = ok and not self.must_break
        self.phase, self.runner, self.must_break = FILLING, None, False
        if succeeded:
            self._release()
        else:
            self._break()
        self._let_in()

    def _let_in(self) -> None:
        """Runs the calls that arrived during the action, until the next action begins."""
        while self.phase != ACTING and (waiter := self.entrance.unpark()) is not None:
            kind, has_action = waiter.payload
            if kind == _PARTY and self.phase == FILLING:
                waiter.amend((len(self.arrived), has_action))
                self.arrived.park(waiter)
                self._fill()
            elif kind == _PARTY:
                waiter.refuse(Refused("broken"))
            elif kind == _LATE:
                self._break()
                waiter.refuse(Refused("broken"))
            else:
                self._break()
                if kind == _RESET:
                    self.phase = FILLING
                waiter.answer(None)

    def _break(self) -> None:
        self.phase = BROKEN
        for waiter in self.arrived.unpark_all():
            waiter.refuse(Refused("broken"))

    # --- hooks of `Replicated`

    def title(self, waiter: Waiter) -> str:
        return "Barrier.wait" if waiter.operation.name == "meet" else super().title(waiter)

    def withdrawn(self, waiter: Waiter) -> None:
        kind, _ = waiter.payload
        if waiter.operation.name == "meet" and (self.phase == FILLING or waiter.queue is self.entrance):
            super().withdrawn(waiter)
        elif waiter.queue is self.arrived:
            if self.phase == FILLING:
                self._break()
            # Else the action runs: its outcome decides the answer.
        elif kind == _PARTY:
            waiter.amend((_LATE, False))
        elif kind != _LATE:
            super().withdrawn(waiter)

    def abandoned(self, waiter: Waiter, queue: WaitQueue | None) -> None:
        if queue is not self.arrived:
            return  # it had not been let in
        if self.phase == FILLING:
            self._break()
        elif self.phase == ACTING:
            self.must_break = True

    def undo(self, operation: str, session: int, call_slot: int, answer: Any) -> None:
        # An index cannot be taken back. But a runner that has gone will never report its action.
        if self.runner == session:
            _, runs_action = answer
            if runs_action:
                self._end_action(ok=False)

    def session_ended(self, session: int) -> None:
        if self.runner == session:
            self._end_action(ok=False)

    def holders(self) -> tuple[int, ...]:
        return () if self.runner is None else (self.runner,)

    def is_initial(self) -> bool:
        return self.phase == FILLING

    def summary(self) -> dict[str, Any]:
        phase = ("filling", "acting", "broken")[self.phase]
        return {"phase": phase, "parties": self.parties, "arrived": self._waiting_count()}

    def dump(self) -> tuple[Any, ...]:
        return (self.phase, self.runner, self.must_break)

    def load(self, state: tuple[Any, ...]) -> None:
        self.phase, self.runner, self.must_break = state

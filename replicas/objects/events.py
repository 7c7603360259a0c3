# SPDX-License-Identifier: Apache-2.0
"""Event and Barrier in the replicated state.

An Event is a flag, with the calls that wait until it is set. A Barrier has three phases:

    FILLING --(the last party came; one has an action)--> ACTING --(the action ended well)--> FILLING
       |                                                    |
       +--(timeout, abort, the end of a waiting session)--> BROKEN <--(the action failed)--+
                                                            BROKEN --reset--> FILLING

When all parties have arrived, the last party that has an action runs it in its own process while the others wait. The
standard library holds the barrier's lock meanwhile. Likewise, calls that arrive then (a party of the next round, an
abort, a reset) queue at the *entrance* until the action ends, and a timeout during the action does not break the
barrier. There is no draining phase: all parties are answered in one step.
"""

# ruff: noqa: ARG002 - operations and hooks have fixed signatures

from enum import IntEnum
from typing import Any

from dthreading.wire.kinds.primitives import NO_ACTION
from dthreading.wire.messages import Lifetime
from replicas.migration.versions import ACTING_THREADS_SINCE
from replicas.objects.base import Caller, Parked, Refused, Replicated, Services, Waiter, WaitQueue, operation

# --- Event


class Event(Replicated):
    """`threading.Event`. `set` answers all current waiters, even if it is cleared at once."""

    kind = "Event"

    def __init__(self, machine: Services, *arguments: object) -> None:
        super().__init__(machine, *arguments)
        # Invariant: nobody waits while the flag is set.
        self.flag = False
        self.setter = b""
        """While an unnamed event is set, the nonce of the session that set it.

        `reports/warnings.py` reads it, to warn of an event that an earlier program has left set. It changes no
        answer, so snapshots omit it.
        """
        self.waiting = WaitQueue(self)

    @operation(takes=True, touches_itself=True)
    def wait(self, call: Caller, thread: int = 0) -> bool | Parked:
        """Answers True; False if the caller times out first. `thread` identifies the waiter in reports."""
        if self.flag:
            return True
        self.machine.touch(self)
        return call.park(self.waiting, thread=thread)

    @operation
    def set(self, call: Caller) -> None:
        if not self.flag and self.lifetime == Lifetime.AUTOMATIC and not self.is_temporary:
            self.setter = self.machine.nonce_of(call.session)
        self.flag = True
        for waiter in self.waiting.unpark_all():
            waiter.answer(True)

    @operation
    def clear(self, call: Caller) -> None:
        self.flag = False
        self.setter = b""

    @operation(reads=True)
    def is_set(self, call: Caller) -> bool:
        return self.flag

    def is_initial(self) -> bool:
        return not self.flag

    def summary(self) -> dict[str, object]:
        return {"set": self.flag}

    def dump(self) -> tuple[bool, ...]:
        return (self.flag,)

    def load(self, state: tuple[bool, ...]) -> None:
        (self.flag,) = state


# --- Barrier


class BarrierPhase(IntEnum):
    """The phases in the module's diagram. Snapshots store the numbers."""

    FILLING = 0
    ACTING = 1
    BROKEN = 2


class _EntranceCall(IntEnum):
    """The kinds of calls at the entrance. Snapshots store the numbers, so they are compared by value."""

    PARTY = 0
    TIMED_OUT = 1
    """A party that timed out at the entrance: it breaks the barrier when its turn comes."""
    ABORT = 2
    RESET = 3


def _is_coroutine(waiter: Waiter) -> bool:
    """Whether the waiter is a party of an `asyncio.Barrier`."""
    return waiter.operation.name == Barrier.meet.__name__


class Barrier(Replicated):
    """`threading.Barrier` and `asyncio.Barrier`."""

    kind = "Barrier"
    parameters = (int,)
    parameter_names = ("parties",)
    parameters_text = "the number of its parties"

    def __init__(self, machine: Services, *arguments: int) -> None:
        super().__init__(machine, *arguments)
        # Invariants: runner is not None exactly when ACTING, and its session is alive. The entrance is empty unless
        # ACTING.
        (self.parties,) = arguments
        """How many parties fill the barrier. A barrier of 0 parties, where Python allows it, never fills."""
        self.phase = BarrierPhase.FILLING
        self.runner: int | None = None
        """The session of the party that is running the action."""
        self.runner_thread = 0
        """The thread that runs the action, or 0 if the action began below ACTING_THREADS_SINCE."""
        self.must_break = False
        """Whether a party's session has ended during the action. The barrier then breaks when the action is done."""
        self.arrived = WaitQueue(self)
        """The parties of the current round. Each payload is (index, has_action)."""
        self.entrance = WaitQueue(self)
        """The calls that have arrived during the action. Each payload is (`_EntranceCall`, has_action)."""

    @operation(undo=True, takes=True)
    def wait(self, call: Caller, has_action: bool, thread: int = 0) -> Parked:
        """Answers (index, runs_action). The party that runs the action must then call `action_done`.

        Even the last party is parked first, so that all parties are answered in the same way.
        """
        if self.phase == BarrierPhase.ACTING:
            return call.park(self.entrance, (_EntranceCall.PARTY, has_action), thread)
        if self.phase == BarrierPhase.BROKEN:
            raise Refused("broken")
        parked = call.park(self.arrived, (len(self.arrived), has_action), thread)
        self._trip_if_full()
        return parked

    @operation(takes=True)
    def meet(self, call: Caller, thread: int) -> Parked:
        """`asyncio.Barrier.wait`: a withdrawn party leaves without breaking the barrier."""
        return self.wait(call, has_action=False, thread=thread)

    @operation
    def action_done(self, call: Caller, ok: bool) -> None:
        """Reports the end of the action. Releases the other parties if it was `ok`, or else breaks the barrier."""
        if self.runner != call.session:
            raise Refused("runtime", NO_ACTION)
        must_break = self.must_break  # `_end_action` resets it
        self._end_action(ok=ok)
        if ok and must_break:
            raise Refused("broken")

    @operation
    def fail_action(self, call: Caller, thread: int) -> None:
        """`action_done(False)`, unless another thread of the session runs the action.

        A thread that is interrupted while it reports a success cannot know whether the next round has begun.
        """
        if self.runner_thread not in {0, thread}:
            raise Refused("runtime", NO_ACTION)
        self.action_done(call, ok=False)

    @operation
    def abort(self, call: Caller) -> Parked | None:
        """Breaks the barrier for current and future parties, until a reset."""
        if self.phase == BarrierPhase.ACTING:
            return call.park(self.entrance, (_EntranceCall.ABORT, False))
        self._break()
        return None

    @operation
    def reset(self, call: Caller) -> Parked | None:
        """Returns the barrier to its initial state. Current waiters get BrokenBarrierError."""
        if self.phase == BarrierPhase.ACTING:
            return call.park(self.entrance, (_EntranceCall.RESET, False))
        self._reset()
        return None

    @operation(reads=True)
    def state(self, call: Caller) -> tuple[int, int, bool]:
        """Answers the number of parties, how many of them wait, and whether the barrier is broken."""
        return (self.parties, self._waiting_count(), self.phase == BarrierPhase.BROKEN)

    # --- transitions

    def _waiting_count(self) -> int:
        if self.phase == BarrierPhase.ACTING:
            return self.parties
        return len(self.arrived)

    def _trip_if_full(self) -> None:
        """If all parties have arrived, starts the action or releases them."""
        if len(self.arrived) != self.parties:
            return
        for index, waiter in enumerate(self.arrived):
            former_index, has_action = waiter.payload
            if former_index != index:  # an earlier party has left
                waiter.amend((index, has_action))
        for waiter in reversed(self.arrived):
            _, has_action = waiter.payload
            if has_action:
                self._begin_action(waiter)
                return
        self._release()

    def _begin_action(self, runner: Waiter) -> None:
        """Answers `runner` alone, which then runs the action while the other parties wait."""
        self.phase = BarrierPhase.ACTING
        self.runner = runner.session
        if self.machine.limits.machine_version >= ACTING_THREADS_SINCE:
            self.runner_thread = runner.thread
        self.machine.add_holder(runner.session, self)
        runner.leave()
        index, _ = runner.payload
        runner.answer((index, True))

    def _release(self) -> None:
        for waiter in self.arrived.unpark_all():
            index, _ = waiter.payload
            waiter.answer((index, False))

    def _end_action(self, *, ok: bool) -> None:
        """Releases the parties or breaks the barrier, and then runs the calls at the entrance."""
        assert self.phase == BarrierPhase.ACTING
        assert self.runner is not None
        self.machine.remove_holder(self.runner, self)
        succeeded = ok and not self.must_break
        self.phase = BarrierPhase.FILLING
        self.runner = None
        self.runner_thread = 0
        self.must_break = False
        if succeeded:
            self._release()
        else:
            self._break()
        self._let_in()

    def _let_in(self) -> None:
        """Runs the calls that arrived during the action, until the next action begins."""
        while self.entrance and self.phase != BarrierPhase.ACTING:
            waiter = next(iter(self.entrance))
            waiter.leave()
            self._run_queued(waiter)

    def _run_queued(self, waiter: Waiter) -> None:
        """Runs one call that has waited at the entrance."""
        kind, has_action = waiter.payload
        match kind:
            case _EntranceCall.PARTY if self.phase == BarrierPhase.FILLING:
                waiter.amend((len(self.arrived), has_action))
                self.arrived.park(waiter)
                self._trip_if_full()
            case _EntranceCall.PARTY:  # the barrier is broken
                waiter.refuse(Refused("broken"))
            case _EntranceCall.TIMED_OUT:
                self._break()
                waiter.refuse(Refused("broken"))
            case _EntranceCall.ABORT:
                self._break()
                waiter.answer(None)
            case _EntranceCall.RESET:
                self._reset()
                waiter.answer(None)

    def _reset(self) -> None:
        self._break()
        self.phase = BarrierPhase.FILLING

    def _break(self) -> None:
        self.phase = BarrierPhase.BROKEN
        for waiter in self.arrived.unpark_all():
            waiter.refuse(Refused("broken"))

    # --- hooks of `Replicated`

    def title(self, waiter: Waiter) -> str:
        if _is_coroutine(waiter):
            return "Barrier.wait"
        return super().title(waiter)

    def withdrawn(self, waiter: Waiter) -> None:
        """Handles a timeout or a cancellation.

        A coroutine simply leaves, as in `asyncio`. A thread breaks the barrier, as in `threading`: at once while the
        barrier fills, or when it is let in from the entrance. A party whose round is already running its action stays,
        and the outcome of the action decides its answer.
        """
        if waiter.queue is self.entrance:
            kind, _ = waiter.payload
            if _is_coroutine(waiter) or kind in {_EntranceCall.ABORT, _EntranceCall.RESET}:
                super().withdrawn(waiter)
            elif kind == _EntranceCall.PARTY:
                waiter.amend((_EntranceCall.TIMED_OUT, False))
        elif self.phase == BarrierPhase.FILLING:
            if _is_coroutine(waiter):
                super().withdrawn(waiter)
            else:
                self._break()

    def abandoned(self, waiter: Waiter, queue: WaitQueue | None) -> None:
        if queue is not self.arrived:
            return  # it had not been let in
        if self.phase == BarrierPhase.FILLING:
            self._break()
        elif self.phase == BarrierPhase.ACTING:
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
        if self.runner is None:
            return ()
        return (self.runner,)

    def is_initial(self) -> bool:
        return self.phase == BarrierPhase.FILLING

    def summary(self) -> dict[str, object]:
        return {"phase": self.phase.name.lower(), "parties": self.parties, "arrived": self._waiting_count()}

    def dump(self) -> tuple[object, ...]:
        if self.runner_thread:  # otherwise it keeps the form of older machine versions
            return (self.phase.value, self.runner, self.must_break, self.runner_thread)
        return (self.phase.value, self.runner, self.must_break)

    def load(self, state: tuple[Any, ...]) -> None:
        phase, self.runner, self.must_break, *thread = state
        (self.runner_thread,) = thread or [0]
        self.phase = BarrierPhase(phase)

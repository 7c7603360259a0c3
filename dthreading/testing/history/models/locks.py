# SPDX-License-Identifier: Apache-2.0
"""The models of Lock and RLock. A lock and the Conditions over it are searched as one object.

Operations of the lock: acquire(blocking, timeout) answers True, False, or the fence of the grant; release(), or
release(fence) to name the hold; locked(). Of a condition: wait(timeout), notify(n), notify_all().

A wait has two parts: it releases the lock and joins the wait queue; once notified, it acquires the lock again. One that
answers False has a part between them, in which it leaves the queue unnotified. Waiters are notified in order of
arrival.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator
from typing import NamedTuple

from dthreading.testing.history.models.model import Answers, Calls, Estimates, Model, ranked
from dthreading.testing.history.recorded import Call, Error, Outcome

__all__ = ["Lock", "RLock"]


class Hold(NamedTuple):
    """The owner of the lock, the recursion depth, and the fence of the grant if that is known."""

    session: str
    thread: str
    depth: int
    fence: int | None


class Waiting(NamedTuple):
    """A wait that has released the lock."""

    condition: str
    number: int
    session: str
    depth: int
    notified: bool


class LockState(NamedTuple):
    """The lock and all conditions over it."""

    hold: Hold | None
    fence: int
    """The highest fence known to have been granted."""
    line: tuple[Waiting, ...]
    """The waits that are not notified yet, of all conditions, in order."""
    coming: frozenset[Waiting]
    """The waits that were notified or have timed out, and do not hold the lock yet."""
    woken: frozenset[Waiting]
    """The waits that were notified and got the lock again; kept only for sessions that will end."""


class Lock(Model):
    """`threading.Lock`: any thread may release it."""

    def initial(self) -> LockState:
        return LockState(None, 0, (), frozenset(), frozenset())

    def owns(self, state: LockState, call: Call) -> bool:
        """Whether a condition takes the caller for the owner. For a Lock it is enough that it is held."""
        return state.hold is not None

    # --- the lock

    def do_acquire(self, state: LockState, call: Call) -> Answers:
        if state.hold is None:
            yield from self._granted(state, call)
        elif acquire_may_fail(call):
            yield False, state

    def do_release(self, state: LockState, call: Call) -> Answers:
        hold = state.hold
        if hold is None:
            yield Error("RuntimeError"), state
            return
        named = call.argument(0, None)
        if named is None or hold.fence is None or named == hold.fence:
            yield None, state._replace(hold=None)

    def do_locked(self, state: LockState, call: Call) -> Answers:
        yield state.hold is not None, state

    def _granted(self, state: LockState, call: Call) -> Answers:
        if call.fence is None:
            yield True, state._replace(hold=self._hold(call, 1, None))
        elif call.fence > state.fence:
            yield call.fence, state._replace(hold=self._hold(call, 1, call.fence), fence=call.fence)

    def _hold(self, call: Call, depth: int, fence: int | None) -> Hold:
        # The holder of a Lock matters only if its session ends, and fewer states are searched faster.
        return Hold(call.session if call.session in self.ending else "", "", depth, fence)

    # --- the conditions

    def parts(self, call: Call) -> tuple[str, ...]:
        if call.operation != "wait" or call.outcome is Outcome.RAISED:
            return super().parts(call)
        may_time_out = not call.value if call.outcome is Outcome.RETURNED else call.argument(0, None) is not None
        return ("park", "time_out", "reacquire") if may_time_out else ("park", "reacquire")

    def do_wait(self, state: LockState, call: Call) -> Answers:
        """A wait that raised; the others consist of parts."""
        if not self.owns(state, call):
            yield Error("RuntimeError"), state

    def do_park(self, state: LockState, call: Call) -> Answers:
        if self.owns(state, call) and state.hold is not None:
            waiting = Waiting(call.object, call.number, call.session, state.hold.depth, notified=False)
            yield call.value, state._replace(hold=None, line=(*state.line, waiting))

    def do_time_out(self, state: LockState, call: Call) -> Answers:
        for waiting in state.line:
            if waiting.number == call.number:
                line = tuple([other for other in state.line if other is not waiting])
                yield call.value, state._replace(line=line, coming=state.coming | {waiting})

    def do_reacquire(self, state: LockState, call: Call) -> Answers:
        if state.hold is not None:
            return
        for waiting in state.coming:
            if waiting.number == call.number:
                woken = state.woken
                if waiting.notified and waiting.session in self.ending:
                    woken |= {waiting}
                hold = self._hold(call, waiting.depth, None)
                yield waiting.notified, state._replace(hold=hold, coming=state.coming - {waiting}, woken=woken)

    def do_notify(self, state: LockState, call: Call) -> Answers:
        return self._notify(state, call, max(0, call.argument(0, 1)))

    def do_notify_all(self, state: LockState, call: Call) -> Answers:
        return self._notify(state, call, len(state.line))

    def _notify(self, state: LockState, call: Call, n: int) -> Answers:
        if self.owns(state, call):
            yield None, notify(state, call.object, n)
        else:
            yield Error("RuntimeError"), state

    # --- sessions

    def ended(self, state: LockState, session: str) -> Iterable[LockState]:
        """Frees the session's hold, removes its waiters, and passes on the notifications that did not reach them.

        A notification that did reach its caller may be passed on too, since the group need not know that it arrived.
        So any number of those is allowed.
        """
        hold = state.hold if state.hold is None or state.hold.session != session else None
        lost = [waiting for waiting in state.coming if waiting.session == session and waiting.notified]
        delivered: list[Waiting] = []
        for waiting in state.woken:
            if waiting.session == session:
                (lost if waiting.number in self._unanswered else delivered).append(waiting)
        rest = state._replace(
            hold=hold,
            line=tuple([waiting for waiting in state.line if waiting.session != session]),
            coming=frozenset([waiting for waiting in state.coming if waiting.session != session]),
            woken=frozenset([waiting for waiting in state.woken if waiting.session != session]),
        )
        states = [rest]
        for condition in sorted({waiting.condition for waiting in (*lost, *delivered)}):
            least = sum(waiting.condition == condition for waiting in lost)
            most = least + sum(waiting.condition == condition for waiting in delivered)
            states = [notify(one, condition, n) for one in states for n in range(least, most + 1)]
        return states

    def undone(self, state: LockState, call: Call) -> Iterator[LockState]:
        hold = state.hold
        if hold is None or (hold.session and hold.session != call.session):
            yield state  # another caller has released it meanwhile
        else:
            yield state._replace(hold=None if hold.depth == 1 else hold._replace(depth=hold.depth - 1))

    def prepare(self, calls: Calls) -> None:
        super().prepare(calls)
        self._unanswered = frozenset(call.number for call in calls if call.operation == "wait" and not call.is_settled)

    def estimates(self, calls: Calls) -> Estimates:
        """Fences tell the order of the grants."""
        fenced = [call for call in calls if call.fence is not None]
        return ranked(sorted(fenced, key=lambda call: (call.fence or 0, call.called)))


class RLock(Lock):
    """`threading.RLock`: the owner may acquire it again, and only the owner may release it."""

    def owns(self, state: LockState, call: Call) -> bool:
        return state.hold is not None and (state.hold.session, state.hold.thread) == (call.session, call.thread)

    def do_acquire(self, state: LockState, call: Call) -> Answers:
        hold = state.hold
        if hold is None:
            yield from self._granted(state, call)
        elif self.owns(state, call):
            if call.fence is None or hold.fence in {None, call.fence}:
                answer = True if call.fence is None else call.fence
                yield answer, state._replace(hold=hold._replace(depth=hold.depth + 1))
        elif acquire_may_fail(call):
            yield False, state

    def do_release(self, state: LockState, call: Call) -> Answers:
        if not self.owns(state, call) or state.hold is None:
            yield Error("RuntimeError"), state
        elif state.hold.depth > 1:
            yield None, state._replace(hold=state.hold._replace(depth=state.hold.depth - 1))
        else:
            yield None, state._replace(hold=None)

    def _hold(self, call: Call, depth: int, fence: int | None) -> Hold:
        return Hold(call.session, call.thread, depth, fence)

    def equivalence_key(self, call: Call) -> Hashable | None:
        key = super().equivalence_key(call)
        return None if key is None else (key, call.session, call.thread)


def notify(state: LockState, condition: str, n: int) -> LockState:
    """Notifies the first `n` waiters of that condition."""
    chosen = [waiting for waiting in state.line if waiting.condition == condition][:n]
    if not chosen:
        return state
    line = tuple([waiting for waiting in state.line if waiting not in chosen])
    return state._replace(line=line, coming=state.coming | {one._replace(notified=True) for one in chosen})


def acquire_may_fail(call: Call) -> bool:
    """Whether this acquire may answer False: it is non-blocking, or has a timeout."""
    return not call.argument(0, True) or call.argument(1, -1) not in {-1, None}

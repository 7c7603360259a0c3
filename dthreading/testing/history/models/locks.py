# SPDX-License-Identifier: Apache-2.0
"""Models Lock, RLock and ReadWriteLock. A lock and the Conditions over it are searched as one object.

The operations of a lock are `acquire(blocking, timeout)`, `release()` and `locked()`. An acquire answers True, False,
or the fence of the grant, and `release(fence)` names the hold to release. The operations of a condition are
`wait(timeout)`, `notify(n)` and `notify_all()`.

A wait has two parts. First it releases the lock and joins the wait queue. Once it is notified, it acquires the lock
again. A wait that answers False has a third part between those, in which it leaves the queue without a notification.
Waiters are notified in their order of arrival.

Only the last part of a wait determines its answer. The earlier parts answer `call.value`, which always matches.
"""

from collections import Counter
from collections.abc import Hashable, Iterable, Iterator
from typing import Final, NamedTuple

from dthreading.testing.history.models.model import Answers, Calls, Estimates, Model, Part, has_timeout, ranked
from dthreading.testing.history.recorded import NAMED, Call, Error, Outcome

# --- Lock, RLock and Condition

ANYONE: Final = ""
"""Stands for a session or thread that makes no difference. Holds then compare equal, and fewer states are searched."""


class Hold(NamedTuple):
    """The owner of the lock, the recursion depth, and the fence of the grant if that is known."""

    session: str
    """For a Lock, ANYONE unless the session is in `Model.ending`."""
    thread: str
    """For a Lock, always ANYONE."""
    depth: int
    fence: int | None

    def released_once(self) -> Hold | None:
        """Returns the hold with one level less, or None if that frees the lock."""
        if self.depth == 1:
            return None
        return self._replace(depth=self.depth - 1)


class Waiting(NamedTuple):
    """A call of `Condition.wait` that has released the lock."""

    condition: str
    number: int
    """The number of the call to `wait`."""
    session: str
    depth: int
    """The recursion depth that the wait restores when it acquires the lock again."""
    notified: bool


class LockState(NamedTuple):
    """The lock and all conditions over it."""

    hold: Hold | None
    fence: int
    """The highest fence known to have been granted; 0 before the first."""
    waiters: tuple[Waiting, ...]
    """The waits that are not notified yet, of all conditions, in order."""
    reacquiring: frozenset[Waiting]
    """The waits that were notified or have timed out, and do not hold the lock yet."""
    woken: frozenset[Waiting]
    """The waits that were notified and got the lock again; kept only for sessions that will end."""

    def without_session(self, session: str) -> LockState:
        """Returns the state without the hold and the waits of that session."""
        hold = self.hold
        if hold is not None and hold.session == session:
            hold = None
        return self._replace(
            hold=hold,
            waiters=tuple([waiting for waiting in self.waiters if waiting.session != session]),
            reacquiring=frozenset([waiting for waiting in self.reacquiring if waiting.session != session]),
            woken=frozenset([waiting for waiting in self.woken if waiting.session != session]),
        )


class Lock(Model):
    """`threading.Lock`: any thread may release it. If the lock is NAMED, only a thread of the holding process may."""

    _unanswered: frozenset[int]
    """The numbers of the waits whose callers received no answer. Set by `prepare`."""

    def __init__(self, *arguments: object) -> None:
        super().__init__()
        self._is_named = NAMED in arguments

    def initial(self) -> LockState:
        return LockState(hold=None, fence=0, waiters=(), reacquiring=frozenset(), woken=frozenset())

    def prepare(self, calls: Calls) -> None:
        super().prepare(calls)
        self._unanswered = frozenset(call.number for call in calls if call.operation == "wait" and not call.is_settled)
        if self._is_named and _may_have_call_without_hold(calls):
            self.record_all_holders()

    def estimates(self, calls: Calls) -> Estimates:
        """Guesses the order of the grants from their fences."""
        fenced = [call for call in calls if call.fence is not None]
        return ranked(sorted(fenced, key=lambda call: (call.fence or 0, call.called)))

    def _callers_hold(self, state: LockState, call: Call) -> Hold | None:
        """Returns the hold if the caller counts as its owner. Any caller owns a held Lock that has no name."""
        hold = state.hold
        if self._is_named and hold is not None and self._process_of.get(hold.session, call.process) != call.process:
            return None
        return hold

    # --- the lock

    def do_acquire(self, state: LockState, call: Call) -> Answers:
        if state.hold is None:
            yield from self._grant(state, call)
        elif acquire_may_fail(call):
            yield False, state

    def do_release(self, state: LockState, call: Call) -> Answers:
        hold = self._callers_hold(state, call)
        if hold is None:
            yield Error("RuntimeError"), state
            return
        fence = call.argument(0, default=None)
        if _fences_agree(fence, hold.fence):  # a release that names another hold cannot take effect in this state
            yield None, state._replace(hold=None)

    def do_locked(self, state: LockState, call: Call) -> Answers:
        yield state.hold is not None, state

    def _grant(self, state: LockState, call: Call) -> Answers:
        """Gives the free lock to the caller. A recorded fence must be higher than all earlier fences."""
        if call.fence is None:
            yield True, state._replace(hold=self._new_hold(call, depth=1, fence=None))
        elif call.fence > state.fence:
            yield call.fence, state._replace(hold=self._new_hold(call, depth=1, fence=call.fence), fence=call.fence)

    def _new_hold(self, call: Call, depth: int, fence: int | None) -> Hold:
        # The holder of a Lock matters only if its session ends.
        session = call.session if call.session in self.ending else ANYONE
        return Hold(session, thread=ANYONE, depth=depth, fence=fence)

    # --- the conditions

    def parts(self, call: Call) -> tuple[Part, ...]:
        if call.operation != "wait" or call.outcome is Outcome.RAISED:
            return super().parts(call)
        if _may_have_timed_out(call):
            return ("park", "time_out", "reacquire")
        return ("park", "reacquire")

    def do_wait(self, state: LockState, call: Call) -> Answers:
        """Handles only a wait that raised. `parts` splits every other wait into the steps below."""
        if self._callers_hold(state, call) is None:
            yield Error("RuntimeError"), state

    def do_park(self, state: LockState, call: Call) -> Answers:
        hold = self._callers_hold(state, call)
        if hold is not None:
            waiting = Waiting(call.object, call.number, call.session, hold.depth, notified=False)
            yield call.value, state._replace(hold=None, waiters=(*state.waiters, waiting))

    def do_time_out(self, state: LockState, call: Call) -> Answers:
        waiting = _find(state.waiters, call)
        if waiting is not None:
            waiters = tuple([other for other in state.waiters if other is not waiting])
            yield call.value, state._replace(waiters=waiters, reacquiring=state.reacquiring | {waiting})

    def do_reacquire(self, state: LockState, call: Call) -> Answers:
        waiting = _find(state.reacquiring, call)
        if waiting is None or state.hold is not None:
            return
        woken = state.woken
        if waiting.notified and waiting.session in self.ending:
            woken |= {waiting}
        hold = self._new_hold(call, waiting.depth, fence=None)
        yield waiting.notified, state._replace(hold=hold, reacquiring=state.reacquiring - {waiting}, woken=woken)

    def do_notify(self, state: LockState, call: Call) -> Answers:
        n = call.argument(0, default=1)
        return self._notify(state, call, max(0, n))

    def do_notify_all(self, state: LockState, call: Call) -> Answers:
        return self._notify(state, call, len(state.waiters))

    def _notify(self, state: LockState, call: Call, n: int) -> Answers:
        if self._callers_hold(state, call) is not None:
            yield None, _after_notify(state, call.object, n)
        else:
            yield Error("RuntimeError"), state

    # --- sessions

    def ended(self, state: LockState, session: str) -> Iterable[LockState]:
        """Frees the session's hold, removes its waiters, and passes on the notifications that did not reach them.

        A notification that did reach its caller may be passed on too, since the group need not know that it arrived.
        """
        notified = [waiting for waiting in state.reacquiring if waiting.session == session and waiting.notified]
        woken = [waiting for waiting in state.woken if waiting.session == session]
        lost = notified + [waiting for waiting in woken if waiting.number in self._unanswered]
        delivered = [waiting for waiting in woken if waiting.number not in self._unanswered]
        return _pass_on_notifications(state.without_session(session), lost, delivered)

    def undone(self, state: LockState, call: Call) -> Iterator[LockState]:
        hold = state.hold
        if hold is None or hold.session not in {ANYONE, call.session}:
            yield state  # another caller has released it meanwhile
        else:
            yield state._replace(hold=hold.released_once())


class RLock(Lock):
    """`threading.RLock`: the owner may acquire it again, and only the owner may release it."""

    def _callers_hold(self, state: LockState, call: Call) -> Hold | None:
        hold = state.hold
        if hold is not None and (hold.session, hold.thread) == (call.session, call.thread):
            return hold
        return None

    def do_acquire(self, state: LockState, call: Call) -> Answers:
        hold = state.hold
        if hold is None:
            yield from self._grant(state, call)
        elif self._callers_hold(state, call) is not None:
            if _fences_agree(call.fence, hold.fence):
                answer = True if call.fence is None else call.fence
                yield answer, state._replace(hold=hold._replace(depth=hold.depth + 1))
        elif acquire_may_fail(call):
            yield False, state

    def do_release(self, state: LockState, call: Call) -> Answers:
        hold = self._callers_hold(state, call)
        if hold is None:
            yield Error("RuntimeError"), state
        else:
            yield None, state._replace(hold=hold.released_once())

    def _new_hold(self, call: Call, depth: int, fence: int | None) -> Hold:
        return Hold(call.session, call.thread, depth, fence)

    def equivalence_key(self, call: Call) -> Hashable | None:
        """Calls of different threads are never equivalent, since the owner is part of the state."""
        key = super().equivalence_key(call)
        if key is None:
            return None
        return key, call.session, call.thread


def _may_have_call_without_hold(calls: Calls) -> bool:
    """Whether a call was refused, or a process has released more often than it may have acquired."""
    balances: Counter[str] = Counter()
    for call in calls:
        if call.outcome is Outcome.RAISED:
            return True
        if call.operation == "acquire" and call.value is not False:
            balances[call.process] += 1
        elif call.operation == "release" and call.is_settled:
            balances[call.process] -= 1
    return any(balance < 0 for balance in balances.values())


def _fences_agree(one: int | None, other: int | None) -> bool:
    """Whether both fences may belong to the same hold. A fence that was not recorded agrees with any other."""
    return one is None or other is None or one == other


def _find(waits: Iterable[Waiting], call: Call) -> Waiting | None:
    return next((waiting for waiting in waits if waiting.number == call.number), None)


def _pass_on_notifications(state: LockState, lost: list[Waiting], delivered: list[Waiting]) -> list[LockState]:
    """Returns the states in which other waiters get all `lost` notifications, and any number of the `delivered`."""
    states = [state]
    for condition in sorted({waiting.condition for waiting in (*lost, *delivered)}):
        least = sum(waiting.condition == condition for waiting in lost)
        most = least + sum(waiting.condition == condition for waiting in delivered)
        states = [_after_notify(former, condition, n) for former in states for n in range(least, most + 1)]
    return states


def _may_have_timed_out(wait: Call) -> bool:
    if wait.outcome is Outcome.RETURNED:
        return not wait.value
    return has_timeout(wait)


def _after_notify(state: LockState, condition: str, n: int) -> LockState:
    """Returns the state in which the first `n` waiters of that condition are notified."""
    chosen = [waiting for waiting in state.waiters if waiting.condition == condition][:n]
    if not chosen:
        return state
    waiters = tuple([waiting for waiting in state.waiters if waiting not in chosen])
    notified = {waiting._replace(notified=True) for waiting in chosen}
    return state._replace(waiters=waiters, reacquiring=state.reacquiring | notified)


def acquire_may_fail(call: Call) -> bool:
    """Whether this acquire may answer False: it is non-blocking, or has a timeout."""
    blocking = call.argument(0, default=True)
    timeout = call.argument(1, default=-1)
    return not blocking or timeout not in {-1, None}


# --- ReadWriteLock

READER: Final = False
"""The value of `writes` that selects the reader."""


class SideHold(NamedTuple):
    """One acquire that is not released yet."""

    session: str
    thread: str
    writes: bool
    unanswered: int = 0
    """The number of the acquire if its thread never received the grant, so that an undo can find it; otherwise 0."""

    def is_of_caller(self, call: Call) -> bool:
        return self.session == call.session and self.thread == call.thread


class ReadWriteState(NamedTuple):
    """The state of a ReadWriteLock."""

    holds: tuple[SideHold, ...]
    """The holds, sorted so that the same holds always make the same state."""
    fence: int
    """The highest fence known to have been granted."""


class ReadWriteLock(Model):
    """`dthreading.ReadWriteLock`: while one thread holds the writer, no other holds either side.

    The lock has two *sides*, the reader and the writer. The last argument of each operation, `writes`, selects the
    side. The operations are acquire(blocking, timeout, writes), release(writes) and locked(writes). An acquire answers
    True, False, or the fence of the grant.
    """

    def initial(self) -> ReadWriteState:
        return ReadWriteState(holds=(), fence=0)

    def do_acquire(self, state: ReadWriteState, call: Call) -> Answers:
        _blocking, _timeout, writes = call.arguments
        fence = call.fence
        others = [hold for hold in state.holds if not hold.is_of_caller(call)]
        own_sides = {hold.writes for hold in state.holds if hold.is_of_caller(call) and not hold.unanswered}
        if writes and own_sides == {READER}:  # a reader cannot become the writer
            yield Error("RuntimeError"), state
            return
        is_contended = state.holds and not own_sides
        if is_contended and acquire_may_fail(call):
            yield False, state  # even a reader among readers may fail, since a writer may be waiting ahead of it
        if any(writes or hold.writes for hold in others):
            return  # it conflicts with the hold of another thread, so it waits
        is_reentry = writes in own_sides  # it repeats its fence, whereas a new grant needs a higher one
        if fence is None or fence > state.fence or is_reentry:
            yield from self._grant(state, call, writes=writes)

    def _grant(self, state: ReadWriteState, call: Call, *, writes: bool) -> Answers:
        """Adds the caller's hold. The answer is the fence if the history has recorded one, and otherwise True."""
        hold = SideHold(call.session, call.thread, writes)
        if not call.is_settled:
            hold = hold._replace(unanswered=call.number)
        holds = tuple(sorted([*state.holds, hold]))
        if call.fence:
            yield call.fence, ReadWriteState(holds, max(call.fence, state.fence))
        else:
            yield True, ReadWriteState(holds, state.fence)

    def do_release(self, state: ReadWriteState, call: Call) -> Answers:
        holds = list(state.holds)
        writes, *_ = call.arguments
        hold = SideHold(call.session, call.thread, writes)
        if hold in holds:
            holds.remove(hold)
            yield None, state._replace(holds=tuple(holds))
        else:
            yield Error("RuntimeError"), state

    def do_locked(self, state: ReadWriteState, call: Call) -> Answers:
        writes, *_ = call.arguments
        yield any(hold.writes == writes for hold in state.holds), state

    def ended(self, state: ReadWriteState, session: str) -> Iterator[ReadWriteState]:
        yield state._replace(holds=tuple([hold for hold in state.holds if hold.session != session]))

    def undone(self, state: ReadWriteState, call: Call) -> Iterator[ReadWriteState]:
        """Removes the hold of the abandoned acquire, whose number is `call.after`."""
        yield state._replace(holds=tuple([hold for hold in state.holds if hold.unanswered != call.after]))

    def equivalence_key(self, call: Call) -> None:
        """No two calls are equivalent: each hold belongs to its thread."""

    def estimates(self, calls: Calls) -> Estimates:
        """Orders the grants by their fences. Of several acquires with the same fence, the first is the grant."""
        granted = {call.fence: call for call in reversed(calls) if call.fence is not None}
        return ranked(granted[fence] for fence in sorted(granted))

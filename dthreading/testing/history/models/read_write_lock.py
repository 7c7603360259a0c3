# SPDX-License-Identifier: Apache-2.0
"""The model of ReadWriteLock.

The lock has two *sides*, the reader and the writer. The last argument of each operation, `writes`, selects the side.
The operations are acquire(blocking, timeout, writes), release(writes) and locked(writes). An acquire answers True,
False, or the fence of the grant.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from dthreading.testing.history.models.locks import acquire_may_fail
from dthreading.testing.history.models.model import Answers, Calls, Estimates, Model, ranked
from dthreading.testing.history.recorded import Call, Error

__all__ = ["ReadWriteLock"]

READER: Final = False
"""The value of `writes` that selects the reader."""


class Hold(NamedTuple):
    """One acquire that is not released yet."""

    session: str
    thread: str
    writes: bool
    unanswered: int = 0
    """The number of the acquire if its thread never received the grant, so that an undo can find it; otherwise 0."""

    def is_of_caller(self, call: Call) -> bool:
        return self.session == call.session and self.thread == call.thread


class LockState(NamedTuple):
    """The lock's state."""

    holds: tuple[Hold, ...]
    """Sorted, so that the same holds always make the same state."""
    fence: int
    """The highest fence known to have been granted."""


class ReadWriteLock(Model):
    """`dthreading.ReadWriteLock`: while one thread holds the writer, no other holds either side."""

    def initial(self) -> LockState:
        return LockState(holds=(), fence=0)

    def do_acquire(self, state: LockState, call: Call) -> Answers:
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

    def _grant(self, state: LockState, call: Call, *, writes: bool) -> Answers:
        """Adds the caller's hold. The answer is the fence if the history has recorded one, and otherwise True."""
        hold = Hold(call.session, call.thread, writes)
        if not call.is_settled:
            hold = hold._replace(unanswered=call.number)
        holds = tuple(sorted([*state.holds, hold]))
        if call.fence:
            yield call.fence, LockState(holds, max(call.fence, state.fence))
        else:
            yield True, LockState(holds, state.fence)

    def do_release(self, state: LockState, call: Call) -> Answers:
        holds = list(state.holds)
        writes, *_ = call.arguments
        hold = Hold(call.session, call.thread, writes)
        if hold in holds:
            holds.remove(hold)
            yield None, state._replace(holds=tuple(holds))
        else:
            yield Error("RuntimeError"), state

    def do_locked(self, state: LockState, call: Call) -> Answers:
        writes, *_ = call.arguments
        yield any(hold.writes == writes for hold in state.holds), state

    def ended(self, state: LockState, session: str) -> Iterator[LockState]:
        yield state._replace(holds=tuple([hold for hold in state.holds if hold.session != session]))

    def undone(self, state: LockState, call: Call) -> Iterator[LockState]:
        """Removes the hold of the abandoned acquire, whose number is `call.after`."""
        yield state._replace(holds=tuple([hold for hold in state.holds if hold.unanswered != call.after]))

    def equivalence_key(self, call: Call) -> None:
        """No two calls are equivalent: each hold belongs to its thread."""

    def estimates(self, calls: Calls) -> Estimates:
        """Orders the grants by their fences. Of several acquires with the same fence, the first is the grant."""
        granted = {call.fence: call for call in reversed(calls) if call.fence is not None}
        return ranked(granted[fence] for fence in sorted(granted))

# SPDX-License-Identifier: Apache-2.0
"""Semaphore, BoundedSemaphore, Event and Barrier: what threads signal to each other with, and nobody owns."""

from __future__ import annotations

import threading as _threading
import warnings
from typing import TYPE_CHECKING, Any, ClassVar, Never

from dthreading.connection import runtime
from dthreading.connection.notifier import logger
from dthreading.errors import LockLost
from dthreading.primitives.holds import generation, is_in_fork
from dthreading.primitives.kept_locks import Keepable, Kept, KeptSemaphore, Turn
from dthreading.primitives.permits_and_tasks import PARENTS, Taking
from dthreading.primitives.positional_name import named_by_keyword, not_taken
from dthreading.primitives.proxy import Proxy, timeout_in_seconds
from dthreading.primitives.sizes import whole
from dthreading.primitives.with_statement import STRIKES_MAX
from dthreading.session.calls import (
    ACQUIRE,
    CHANGE,
    END_ACTION,
    READ,
    RELEASE_PERMITS,
    TRY_ACQUIRE,
    WAIT_BARRIER,
    WAIT_EVENT,
    Answer,
    CallPolicy,
)
from dthreading.session.endings import CHANGES
from dthreading.wire.messages import Lifetime

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = ["Barrier", "BoundedSemaphore", "Event", "Semaphore"]


_NOT_YET = Answer(None, 0)
_PRIVATE = Lifetime.PRIVATE

_LEFT = (
    "{}: this process was forked, and left the permit to its parent. To signal to another process, use a Semaphore(0)"
)

CHANGE_IN_TURN = CallPolicy(parks=True, on_lost=CHANGES)
"""Barrier.abort and reset: they wait for the end of an action that runs."""


class Semaphore(Taking, Keepable):
    """`threading.Semaphore` for all processes that use the group.

    Permits that a process had when it died return, unless the semaphore counts things: once any process has released
    more than it acquired, nothing returns by itself.

    Args:
        value: how many permits there are at first.
        name: as for `Lock`.

    """

    __module__ = "dthreading"
    _proxy_kind: ClassVar = "Semaphore"
    _proxy_probe = ("value", ())
    _acquired_in: int | None = None
    """In which generation of forked processes a permit was taken last."""

    @named_by_keyword
    def __init__(self, value: float = 1, *, name: str | None = None) -> None:
        if value < 0:
            raise ValueError("semaphore initial value must be >= 0")
        self._proxy_init(name, whole(value))

    def acquire(self, blocking: bool = True, timeout: float | None = None) -> bool:
        """Take a permit: True once there is one; False when it may not, or no longer, wait."""
        if not blocking and timeout is not None:
            raise ValueError("can't specify timeout for non-blocking acquire")
        seconds = timeout_in_seconds(timeout)
        waits = bool(blocking) and seconds != 0
        limit = -1 if seconds is None else seconds
        if not self._proxy_settled:
            self._proxy_settle()  # the process may keep it by another proxy
        if (local := self._proxy_taken.local) is not None:
            if not self._proxy_taken.has_own() and not local.is_crowded():
                self._acquired_in = generation()
                return self._acquire_local(local, runtime.thread_token(), 0, waits, limit)
            if local.fence:
                local.close()
        return self._ask_to_acquire(waits, limit)

    def _ask_to_acquire(self, blocking: bool, timeout: float, begun: Callable[[], object] | None = None) -> bool:
        arguments, policy = (blocking, runtime.thread_token()), ACQUIRE if blocking else TRY_ACQUIRE
        seconds = None if timeout < 0 else timeout
        answer = _NOT_YET
        try:
            answer = self._ask("acquire", arguments, policy, seconds, begun=begun)
            if answer.value is True:
                self._proxy_taken.note(answer.session)
                self._acquired_in = generation()
                if self._proxy_target.arguments[0]:  # else it is a counter
                    KeptSemaphore.consider(self._proxy_taken, self._proxy_pin)
            return answer.value is True
        except BaseException:
            if answer.value is True:
                self._give_back(lambda: Semaphore.release(self))
            raise

    def _undo_turn(self, local: Kept, turn: Turn) -> None:  # noqa: ARG002 - of a lock
        if local.is_valid():
            self._give_back(lambda: Semaphore.release(self))

    def _check_entered(self) -> tuple[Any, ...]:
        if self._acquired_in not in {None, generation()}:
            # A forked child comes to the end of its parent's `with`: to release would give a permit that is still used.
            raise LockLost(_LEFT.format(self._proxy_target))
        if not self._proxy_settled or self._proxy_target.lifetime == _PRIVATE:
            return ()
        local = self._proxy_taken.local
        return self._proxy_taken.givings, local, local and local.holder(runtime.thread_token())

    def _struck(self, before: tuple[Any, ...] | None) -> None:
        # Permits have no names, so one whose release may be on its way to the group is not released again.
        if before:
            givings, local, turn = before
            is_held = givings == self._proxy_taken.givings and (turn is None or local.hands_over(turn))
        else:
            is_held = before is None
        if is_held:
            self._give_back()

    def release(self, n: float = 1) -> None:
        """Give `n` permits, and let in as many of those who wait, in the order they came.

        Raises:
            LockLost: the session in which they were taken is over, and they went back with it. Nothing was given, or
                of several only those that were not lost. Or our parent has them, who forked us meanwhile.
            OutcomeUnknown: the session ended on the way; they were given once or not at all.

        """
        if n < 1:
            raise ValueError("n must be one or more")
        if not self._proxy_settled:
            self._proxy_settle()  # as in `acquire`
        if (local := self._proxy_taken.local) is not None and local.fence:
            if n == 1 and self._release_local(local, runtime.thread_token()):
                return
            local.close()
        with self._proxy_giving(whole(n)) as parts:
            while parts:
                taken_in, count = parts[0]
                if not taken_in and self._proxy_taken.unwound:
                    self._release_parents(count)
                else:
                    self._ask("release", (count, taken_in) if taken_in else (count,), RELEASE_PERMITS)
                parts.popleft()

    def _release_parents(self, n: int) -> None:
        """A forked child that ends comes to its parent's `finally: release()`. Only what is counted is given. That the
        rest is not is no mistake of a hook of the fork, as with locks.
        """
        try:
            self._ask("release", (n, PARENTS), CHANGE)
        except LockLost as lost:
            if not is_in_fork():
                raise LockLost(_LEFT.format(self._proxy_target)) from lost

    @property
    def _value(self) -> int:
        """How many permits are free: private in `threading`, and read everywhere."""
        return int(self._ask("value", (), READ).value)

    def _shown_value(self) -> str:
        value = self._peek("value")
        return "unknown" if value is None else str(value)

    def __repr__(self) -> str:
        return self._proxy_repr(f"value={self._shown_value()}")


class BoundedSemaphore(Semaphore):
    """`threading.BoundedSemaphore`: a release too many is a ValueError, and changes nothing."""

    __module__ = "dthreading"
    _proxy_kind: ClassVar = "BoundedSemaphore"

    @property
    def _initial_value(self) -> int:
        return int(self._proxy_target.arguments[0])

    def _shown_value(self) -> str:
        return f"{super()._shown_value()}/{self._initial_value}"


class Event(Proxy):
    """`threading.Event` for all processes that use the group.

    is_set() asks the group each time: a loop `while not stop.is_set()` makes a round trip a turn.

    Args:
        name: as for `Lock`.

    """

    __module__ = "dthreading"
    _proxy_kind: ClassVar = "Event"
    _proxy_probe = ("is_set", ())
    __slots__ = ("__dict__", "_local_readable")
    _local_readable: Any
    """While it is local: `_local`, or None once that is closed."""

    def __init__(self, *misplaced: Never, name: str | None = None) -> None:
        if misplaced:
            raise not_taken(self, misplaced[0])
        self._proxy_init(name)

    def is_set(self) -> bool:
        """Whether the flag is up."""
        return bool(self._ask("is_set", (), READ).value)

    def isSet(self) -> bool:  # noqa: N802 - the standard library's
        """Deprecated: `is_set`."""
        warnings.warn("isSet() is deprecated, use is_set() instead", DeprecationWarning, stacklevel=2)
        return self.is_set()

    def set(self) -> None:
        """Raise the flag. Whoever waits at this moment is let go, also when it is lowered at once."""
        self._ask("set", (), CHANGE)

    def clear(self) -> None:
        """Lower the flag."""
        self._ask("clear", (), CHANGE)

    def wait(self, timeout: float | None = None) -> bool:
        """Wait until the flag is up: True then, False when the time has run out."""
        seconds = timeout_in_seconds(timeout)
        if seconds == 0:
            return self.is_set()
        return self._ask("wait", (runtime.thread_token(),), WAIT_EVENT, seconds).value is True

    def __repr__(self) -> str:
        up = self._peek("is_set")
        state = "unknown" if up is None else "set" if up else "unset"
        return self._proxy_repr(state)


def _refuses_no_parties() -> bool:
    """Whether this Python's own Barrier refuses zero parties: later ones do."""
    try:
        _threading.Barrier(0)
    except ValueError:
        return True
    return False


class Barrier(Proxy):
    """`threading.Barrier` for all processes that use the group.

    The end of a process that waits at it breaks it. Of those who brought an action the last to come runs it, in its own
    process, and the others wait until it has ended; if it fails, or its process dies, the barrier breaks.

    Args:
        parties: how many must come.
        action: called by one of them when all have come, before any goes on.
        timeout: what wait() waits by default.
        name: as for `Lock`.

    """

    __module__ = "dthreading"
    _proxy_kind: ClassVar = "Barrier"
    _proxy_probe = ("state", ())

    @named_by_keyword
    def __init__(
        self,
        parties: float,
        action: Callable[[], object] | None = None,
        timeout: float | None = None,
        *,
        name: str | None = None,
    ) -> None:
        if parties < 1 and _refuses_no_parties():
            raise ValueError("parties must be > 0")
        self._action = action
        self._timeout = timeout
        self._proxy_init(name, whole(parties))

    def wait(self, timeout: float | None = None) -> int:
        """Wait for all parties.

        Returns:
            0 for the first that came, up to parties - 1 for the last.

        Raises:
            BrokenBarrierError: somebody's time ran out, or its process died, or the barrier was aborted or reset.

        """
        seconds = timeout_in_seconds(self._timeout if timeout is None else timeout)
        arguments = (self._action is not None, runtime.thread_token())
        return self._pass(lambda: self._ask("wait", arguments, WAIT_BARRIER, seconds))

    def _pass(self, wait: Callable[[], Answer]) -> int:
        """Waits by that, and runs the action if this party is told to."""
        acts, session = False, 0
        try:
            (index, acts), session = wait()
            if acts:
                assert self._action is not None, "only who brought an action is told to run one"
                self._action()
                self._ask("action_done", (True,), END_ACTION, within=session)
                acts = False
            return int(index)
        except BaseException:
            if acts:
                self._end_in_failure(session)
            raise

    def _end_in_failure(self, session: int) -> None:
        """The action has failed, or its end could not be said. All others wait for that, so further interrupts wait,
        too; and what is raised in the end is what came first.
        """
        for _ in range(STRIKES_MAX):
            try:
                self._ask("action_done", (False,), END_ACTION, within=session)
            except Exception as error:  # noqa: BLE001 - it has ended already; or the group is away, as its log says
                logger.debug("%r: the end of an action was not taken: %s", self._proxy_target, error)
            except BaseException:  # noqa: BLE001, S112 - see above
                continue
            return

    def reset(self) -> None:
        """As new; whoever waits now gets BrokenBarrierError."""
        self._ask("reset", (), CHANGE_IN_TURN)

    def abort(self) -> None:
        """Break it: whoever waits, and whoever comes, gets BrokenBarrierError until it is reset."""
        self._ask("abort", (), CHANGE_IN_TURN)

    @property
    def parties(self) -> int:
        """How many must come."""
        return int(self._proxy_target.arguments[0])

    @property
    def n_waiting(self) -> int:
        """How many wait at it now."""
        return int(self._ask("state", (), READ).value[1])

    @property
    def broken(self) -> bool:
        """Whether it is broken."""
        return bool(self._ask("state", (), READ).value[2])

    def __repr__(self) -> str:
        state = self._peek("state")
        shown = "unknown" if state is None else "broken" if state[2] else f"waiters={state[1]}/{state[0]}"
        return self._proxy_repr(shown)

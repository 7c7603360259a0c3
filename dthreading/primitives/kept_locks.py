# SPDX-License-Identifier: Apache-2.0
"""A shared lock or semaphore while its process keeps it: threads take turns here, and the group hears nothing.

All there is of it is a list, the line. Its first entry holds the lock; of a semaphore, as many as that has permits hold
one each. Each change of the line is one step in C, so it needs no lock of its own, and one rule makes the end safe: a
thread changes the line, and *then* looks whether it is closed; whoever closes says so, and *then* copies the line. The
first copy counts. Who holds there has the group's hold from then on, on record as any other; who waits there goes on to
wait in the group.

Whatever is unusual closes it: an interrupt, a wait in vain, a look at the fence. So there is one way to do those.
"""

from __future__ import annotations

import _thread
import contextlib
import functools
import os
from typing import TYPE_CHECKING, Any, ClassVar, Final, TypeAlias

from dthreading.connection import runtime
from dthreading.connection.keep_protocol import IDLE_S, KeepProtocol
from dthreading.primitives.holds import Hold, Holds
from dthreading.primitives.process_records import USES, KeepableRecord
from dthreading.primitives.with_statement import Entered
from dthreading.wire.messages import Lifetime

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from dthreading.primitives.lifetimes import Pin
    from dthreading.primitives.permits_and_tasks import Taken
    from dthreading.session import ClientSession, Target

__all__ = ["ANYBODY", "Keepable", "Kept", "KeptLock", "KeptSemaphore", "Turn"]

Turn: TypeAlias = tuple[int, _thread.LockType, int]
"""An entry of the line: the thread, what it sleeps on, and how many levels of an RLock it has outside of this one."""

ANYBODY: Final = 0
"""For a thread: a Lock has no owner."""

GAP_S: Final = 0.1
"""Uses are in a row if they are no further apart, on average."""

USES_MAX: Final = 64 * USES
"""A lock that could not be kept, or not until it was idle, needs twice as many uses the next time, up to this."""

OPENING_S: Final = 0.05
"""So long the group's leave is waited for by whoever would not wait for the lock, and by all at a semaphore: one
permit that is held for long prevents the keeping, and is no reason to leave the others unused."""

HOLDERS_MAX: Final = 200
"""With more permits held at one time a semaphore goes back: each acquire and release looks through its holders."""

_OPENING: Final[Turn] = (ANYBODY, _thread.allocate_lock(), 0)
"""First in line until the group has answered. Threads that wait there get the lock before, and new ones wait here."""

_getpid: Final = os.getpid
_get_ident: Final = _thread.get_ident


class Kept(KeepProtocol):
    """One for all proxies of the object, which find it in their record."""

    _opening_s: ClassVar[float]
    """The longest that a thread waits for the group's leave."""

    def __init__(self, client: runtime.Client, session: ClientSession, record: KeepableRecord, pin: Pin) -> None:
        super().__init__(client, session, pin.target)
        self._places: int = self.target.arguments[0] if self.target.arguments else 1
        """How many may hold it at one time."""
        self._record = record
        self._pin: Pin | None = pin
        """The attachment stays, though its proxy may go."""
        self._line = [_OPENING]
        self._verdict: dict[str, tuple[list[Turn], int, Iterator[Any]]] = {}
        """A dictionary, since `setdefault` decides between threads in one step."""

    @classmethod
    def consider(cls, record: KeepableRecord, pin: Pin) -> None:
        """The group has granted it once more. After as many uses as it needs, in a row, it shall be kept."""
        if not record.count_use():
            return
        record.count_anew()
        client: object = runtime.client()  # that of `dthreading.testing.local` keeps nothing
        if not isinstance(client, runtime.Client) or pin.target.lifetime == Lifetime.PRIVATE:
            return
        since, record.counted_since = record.counted_since, client._clock()  # noqa: SLF001 - that of the lease
        if record.counted_since - since <= record.uses_needed * GAP_S and (session := client.keeps_in()) is not None:
            client.add_duty(cls(client, session, record, pin).look)

    # --- what locks and semaphores differ in

    def _verdict_on(self, line: list[Turn]) -> tuple[list[Turn], int, Iterator[Any]]:
        """The turns that hold it in this line, what the group is told of them, and what comes on record."""
        raise NotImplementedError

    def _forget(self) -> None:
        """The calling thread's hold is on record, and was lost before its acquire could return."""
        raise NotImplementedError

    # --- threads that use it

    def pin_for(self, target: Target) -> Pin | None:
        """The keeper's attachment, while it is open, for a target that has none."""
        return None if self.is_closed or target in self._session.handles else self._pin

    def _holders(self) -> list[Turn]:
        """If it is still open afterwards."""
        front = self._line[: self._places]
        return [] if front and front[0] is _OPENING else front

    def holder(self, thread: int) -> Turn | None:
        """The innermost turn of that thread, if it holds the lock here; or that of one of its permits."""
        for turn in self._holders():
            if not thread or thread == turn[0]:
                return None if self.is_closed else turn
        return None

    def is_open(self) -> bool:
        """Whether what was just seen here is true."""
        if self.clock() >= self._trusted_until or _getpid() != self._pid:
            self._renew()
        return not self.is_closed

    def enter(self, turn: Turn, blocking: bool, timeout: float) -> bool | None:
        """As `acquire`. None: it is closed and this turn is first; the caller asks the group, then calls `step_out`."""
        line = self._line
        if not turn[2] and (not blocking or timeout == 0) and self._is_full():
            return False
        if self.clock() >= self._trusted_until or _getpid() != self._pid or _get_ident() == self._service.ident:
            self._renew()
        if turn[2]:
            line.insert(0, turn)
        else:
            line.append(turn)
        if turn in self._holders() and not self.is_closed:
            return True
        seconds = 0.0 if not blocking else IDLE_S if timeout < 0 else min(timeout, IDLE_S)
        if not self.fence:
            seconds = min(max(seconds, OPENING_S), self._opening_s)
        if self._wait(turn, seconds) and self.is_open():
            return True
        if self.hands_over(turn):
            if turn[2] or self.is_valid():
                return True
            self._forget()
        elif turn not in list(line):
            return True  # it had the Lock, and another thread has released that already
        self._wait(turn, IDLE_S)
        return None

    def is_valid(self) -> bool:
        """Whether what it has handed over is still held."""
        return self._client.holds_are_valid(self._session.id)

    def _is_full(self) -> bool:
        return len(self._holders()) == self._places and not self.is_closed

    def _wait(self, turn: Turn, seconds: float) -> bool:
        """Until it holds; in a line that was closed, until it is first. False: its time is up, or it is closed now."""
        line, wake, was_closed = self._line, turn[1], self.is_closed
        until = self.clock() + seconds
        wake.acquire(False)
        # Without the GIL a search in the line itself could miss what moves up meanwhile.
        while turn not in (line[:1] if was_closed else self._holders()) and turn in list(line):
            left = until - self.clock()
            if left <= 0 or self.is_closed is not was_closed:
                return False
            self._client.sleep_on(wake, left)
        return True

    def leave(self, turn: Turn) -> bool:
        """As `release`, of what `holder` has given. False: that is for the record of holds, and the group."""
        if self.clock() >= self._trusted_until:
            self._renew()
        has_left = self.step_out(turn)
        if has_left and not self.is_closed:
            return True
        return not self.hands_over(turn) and has_left

    def step_out(self, turn: Turn) -> bool:
        """Takes it out of the line, and wakes the next. False: somebody else has."""
        line = self._line
        try:
            line.remove(turn)
        except ValueError:
            return False
        if line:
            self._wake_front()
        return True

    def _wake_front(self) -> None:
        """All of them: who leaves does not know how many others have just done so."""
        for _, wake, _ in self._line[: self._places]:
            if wake.locked():  # else he does not sleep, and looks before he does
                try:  # noqa: SIM105 - `suppress` would be a tenth of a turn
                    wake.release()
                except RuntimeError:
                    pass

    # --- the end

    def hands_over(self, turn: Turn) -> bool:
        """Closes it. Whether that turn has become a hold of the group."""
        self.close()
        return turn in self._verdict["holder"][0]

    def close(self) -> None:
        self.is_closed = True
        turns, held, unrecorded = self._verdict.setdefault("holder", self._verdict_on(list(self._line)))
        self._give_back(held)
        self._record.note_once(unrecorded)  # only now, or what a holder says of his hold could overtake that
        for turn in turns:
            with contextlib.suppress(ValueError):
                self._line.remove(turn)
            with contextlib.suppress(RuntimeError):
                turn[1].release()
        self._wake_front()

    # --- the service thread, which alone puts one on record

    def _begin(self) -> bool:
        if self._record.local is None:
            self._record.local = self
        return self._record.local is self

    def _open(self) -> None:
        self.step_out(_OPENING)

    def _end(self, *, idle: bool) -> None:
        record = self._record
        self._pin = None
        if record.local is self:
            record.local = None
        record.uses_left = record.uses_needed = USES if idle else min(2 * record.uses_needed, USES_MAX)
        record.counted_since = self.clock()


class KeptLock(Kept):
    """A Lock or RLock."""

    _record: Holds
    _opening_s = IDLE_S

    def _verdict_on(self, line: list[Turn]) -> tuple[list[Turn], int, Iterator[Any]]:
        thread, _, inner = line[0] if line else _OPENING
        holds = [(thread, Hold(self.fence, self._session.id, 1, inner=inner))] if thread else []
        return line[: inner + 1], thread, iter(holds)

    def _forget(self) -> None:
        self._record.forget(Hold(self.fence, self._session.id, 1))

    def _end(self, *, idle: bool) -> None:
        self._record.stay_attached(self._pin)
        super()._end(idle=idle)


class KeptSemaphore(Kept):
    """A thread gives back here only what it has taken here. Any other release is the group's to judge."""

    _record: Taken
    _opening_s = OPENING_S

    def _verdict_on(self, line: list[Turn]) -> tuple[list[Turn], int, Iterator[Any]]:
        turns = line[: 1 if _OPENING in line else self._places]
        permits = [(thread, self._session.id) for thread, _, _ in turns if thread]
        return turns, len(permits), iter(permits)

    def _forget(self) -> None:
        self._record.forget(self._session.id)

    def is_crowded(self) -> bool:
        """Whether too many permits are held for it to stay."""
        return self._places > HOLDERS_MAX < len(self._line)


class Keepable(Entered):
    """The proxy of a lock or semaphore: its ways into the line and out of it."""

    __slots__ = ()

    acquire: Callable[..., bool]

    def _ask_to_acquire(self, blocking: bool, timeout: float, begun: Callable[[], object] | None = None) -> bool:
        """Asks the group. `timeout`: as a Lock's. `begun`: as for `Client.call`."""
        raise NotImplementedError

    def _undo_turn(self, local: Kept, turn: Turn) -> None:
        """Its acquire was interrupted, and it was handed over: gives back what is left of that."""
        raise NotImplementedError

    def _join(self, local: Kept) -> bool:
        """False: it is of another kind or value, which the group refuses. If it is not attached, it shares the keeper's
        attachment: after a `delete` its own would mean a new object, and give that what was held of the old one.
        """
        target = self._proxy_target
        if target.kind != local.target.kind or target.arguments != local.target.arguments:
            return False
        if (pin := local.pin_for(target)) is not None:
            self._proxy_target, self._proxy_pin = pin.target, pin
        return True

    def _acquire_local(self, local: Kept, thread: int, outer: int, blocking: bool, timeout: float) -> bool:
        """`outer`: how many levels this thread has there already."""
        if self._proxy_target is not local.target and not self._join(local):
            return self._ask_to_acquire(blocking, timeout)
        turn = (thread, _thread.allocate_lock(), outer)
        since = local.clock() if timeout > 0 else 0.0
        try:
            granted = local.enter(turn, blocking, timeout)
            if granted is not None:
                return granted
            if outer:
                local.step_out(turn)
                return self.acquire(blocking, timeout)
            if timeout > 0:
                timeout = max(timeout - (local.clock() - since), 1e-6)  # 0 would be a call of another policy
            return self._ask_to_acquire(blocking, timeout, functools.partial(local.step_out, turn))
        except BaseException:
            is_held = local.hands_over(turn)
            local.step_out(turn)
            if is_held:
                self._undo_turn(local, turn)
            raise

    def _release_local(self, local: Kept, thread: int) -> bool:
        """False: that thread holds nothing there."""
        turn = local.holder(thread)
        if turn is None or (self._proxy_target is not local.target and not self._join(local)):
            return False
        try:
            return local.leave(turn)
        except BaseException:
            if local.hands_over(turn):
                self._give_back()
            raise

# SPDX-License-Identifier: Apache-2.0
"""A shared lock while its process keeps it: threads take turns here, in order, and the group hears nothing.

All there is of it is a list, the line. Its first entry holds the lock. Each change of the line is one step in C, so it
needs no lock of its own, and one rule makes the end safe: a thread changes the line, and *then* looks whether it is
closed; whoever closes says so, and *then* copies the line. The first copy counts. Who holds the lock there has the
group's hold from then on, on record as any other; who waits there goes on to wait in the group.

Whatever is unusual closes it: an interrupt, a wait in vain, a look at the fence. So there is one way to do those.
"""

from __future__ import annotations

import _thread
import contextlib
import os
from typing import TYPE_CHECKING, Final, TypeAlias

from dthreading.connection import runtime
from dthreading.connection.keep_protocol import IDLE_S, KeepProtocol
from dthreading.primitives.holds import USES, Hold, Holds
from dthreading.wire.messages import Lifetime

if TYPE_CHECKING:
    from collections.abc import Iterator

    from dthreading.primitives.lifetimes import Pin
    from dthreading.session import ClientSession

__all__ = ["ANYBODY", "KeptLock", "Turn", "consider"]

Turn: TypeAlias = tuple[int, _thread.LockType, int]
"""An entry of the line: the thread, what it sleeps on, and how many levels of an RLock it has outside of this one."""

ANYBODY: Final = 0
"""For a thread: a Lock has no owner."""

GAP_S: Final = 0.1
"""Uses are in a row if they are no further apart, on average."""

USES_MAX: Final = 64 * USES
"""A lock that could not be kept, or not until it was idle, needs twice as many uses the next time, up to this."""

OPENING_S: Final = 0.05
"""So long the group's leave is waited for by whoever would not wait for the lock."""

_OPENING: Final[Turn] = (ANYBODY, _thread.allocate_lock(), 0)
"""First in line until the group has answered. Threads that wait there get the lock before, and new ones wait here."""

_getpid: Final = os.getpid
_get_ident: Final = _thread.get_ident


def consider(holds: Holds, pin: Pin) -> None:
    """The lock has had as many uses as it needs: if they came in a row, it shall be kept."""
    holds.count_anew()
    client: object = runtime.client()  # that of `dthreading.testing.local` keeps nothing
    if not isinstance(client, runtime.Client) or pin.target.lifetime == Lifetime.PRIVATE:
        return
    since, holds.counted_since = holds.counted_since, client._clock()  # noqa: SLF001 - that of the lease
    if holds.counted_since - since <= holds.uses_needed * GAP_S and (session := client.keeps_in()) is not None:
        client.add_duty(KeptLock(client, session, holds, pin).look)


class KeptLock(KeepProtocol):
    """One for all proxies of the lock, which find it in their record."""

    def __init__(self, client: runtime.Client, session: ClientSession, holds: Holds, pin: Pin) -> None:
        super().__init__(client, session, pin.target)
        self._holds = holds
        self._pin: Pin | None = pin
        """The attachment stays, though its proxy may go."""
        self._line = [_OPENING]
        self._verdict: dict[str, tuple[list[Turn], Iterator[tuple[int, Hold]]]] = {}
        """A dictionary, since `setdefault` decides between threads in one step."""

    # --- threads that use it

    def holder(self, thread: int) -> Turn | None:
        """The innermost turn of that thread, if it holds the lock here."""
        turn = next(iter(self._line), _OPENING)
        return None if turn is _OPENING or (thread and thread != turn[0]) or self.is_closed else turn

    def is_open(self) -> bool:
        """Whether what was just seen here is true."""
        if self.clock() >= self._trusted_until or _getpid() != self._pid:
            self._renew()
        return not self.is_closed

    def enter(self, turn: Turn, blocking: bool, timeout: float) -> bool | None:
        """As `acquire`. None: it is closed, and now is the time to ask the group, and then to `step_out`."""
        line = self._line
        if not turn[2] and (not blocking or timeout == 0) and self.holder(ANYBODY) is not None:
            return False
        if self.clock() >= self._trusted_until or _getpid() != self._pid or _get_ident() == self._service.ident:
            self._renew()
        if turn[2]:
            line.insert(0, turn)
        else:
            line.append(turn)
        if next(iter(line), None) is turn and not self.is_closed:
            return True
        seconds = 0.0 if not blocking else IDLE_S if timeout < 0 else min(timeout, IDLE_S)
        if self._wait(turn, seconds if self.fence else max(seconds, OPENING_S)) and self.is_open():
            return True
        if self.hands_over(turn):
            if turn[2] or self._client.holds_are_valid(self._session.id):
                return True
            self._holds.forget(Hold(self.fence, self._session.id, 1))
        elif turn not in list(line):
            return True  # it had the Lock, and another thread has released that already
        self._wait(turn, IDLE_S)
        return None

    def _wait(self, turn: Turn, seconds: float) -> bool:
        """Until nobody is ahead of it. False: its time is up before, or it is closed meanwhile."""
        line, wake, was_closed = self._line, turn[1], self.is_closed
        until = self.clock() + seconds
        wake.acquire(False)
        # Without the GIL a search in the line itself could miss what moves up meanwhile.
        while next(iter(line), None) is not turn and turn in list(line):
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
            self._wake_first()
        return True

    def _wake_first(self) -> None:
        try:  # noqa: SIM105 - `suppress` would be a tenth of a turn
            self._line[0][1].release()
        except (IndexError, RuntimeError):  # nobody is there; or he does not sleep, and looks before he does
            pass

    # --- the end

    def hands_over(self, turn: Turn) -> bool:
        """Closes it. Whether that turn has become a hold of the group."""
        self.close()
        return turn in self._verdict["holder"][0]

    def close(self) -> None:
        self.is_closed = True
        line = list(self._line)
        thread, _, inner = line[0] if line else _OPENING
        record = [(thread, Hold(self.fence, self._session.id, 1, inner=inner))] if thread else []
        turns, unrecorded = self._verdict.setdefault("holder", (line[: inner + 1], iter(record)))
        self._give_back(turns[0][0] if turns else ANYBODY)
        self._holds.note_once(unrecorded)  # only now, or what the holder says of his hold could overtake that
        for turn in turns:
            with contextlib.suppress(ValueError):
                self._line.remove(turn)
            with contextlib.suppress(RuntimeError):
                turn[1].release()
        self._wake_first()

    # --- the service thread, which alone puts one on record

    def _begin(self) -> bool:
        if self._holds.local is None:
            self._holds.local = self
        return self._holds.local is self

    def _open(self) -> None:
        self.step_out(_OPENING)

    def _end(self, *, idle: bool) -> None:
        holds = self._holds
        self._pin = None
        if holds.local is self:
            holds.local = None
        holds.uses_left = holds.uses_needed = USES if idle else min(2 * holds.uses_needed, USES_MAX)
        holds.counted_since = self.clock()

# SPDX-License-Identifier: Apache-2.0
"""What a client of the group within the process knows of its session and of the calls on their way."""

from __future__ import annotations

import _thread
import contextlib
import itertools

from dthreading.session import CallPolicy, Target
from dthreading.wire import messages as wire

__all__ = ["Call", "Session"]


class Call:
    """One call on its way: `wake` is released once `reply` is there."""

    sent = True

    def __init__(self, session: Session, call_slot: int, number: int) -> None:
        self.session = session
        self.call_slot = call_slot
        self.number = number
        self.wake = _thread.allocate_lock()
        self.wake.acquire()
        self.reply: wire.Reply | None = None
        self.lost = False
        self.unwaited = False
        """Nobody waits for the reply: see `LocalClient._say`."""
        self.policy: CallPolicy | None = None
        """Of one that is ended elsewhere than it was begun."""

    @property
    def over(self) -> bool:
        """There is no more to wait for."""
        return self.reply is not None or self.lost

    settled = over

    def settle(self) -> None:
        """Returns when it is over: `wake` may have been released for another reason."""
        while not self.over:
            self.wake.acquire()

    def hear(self, reply: wire.Reply) -> None:
        """It is answered."""
        self.reply = reply
        self._wake()

    def lose(self) -> None:
        """Its session has ended."""
        self.lost = True
        self._wake()

    def _wake(self) -> None:
        with contextlib.suppress(RuntimeError):  # the clock was faster
            self.wake.release()


class Session:
    """What a client knows of one session. No lock guards it: finalizers make calls in the middle of calls."""

    def __init__(self, id: int) -> None:
        self.id = id
        self.over = False
        self.handles: dict[Target, int] = {}
        self.handle_numbers = itertools.count(1)
        self.calls: dict[tuple[int, int], Call] = {}
        self.free_call_slots: list[int] = []
        self.call_slot_numbers = itertools.count()
        self.numbers: dict[int, int] = {}

    def begin(self) -> Call:
        """A call on a call slot of its own. One that comes with the session's end is lost."""
        try:
            call_slot = self.free_call_slots.pop()
        except IndexError:
            call_slot = next(self.call_slot_numbers)
        number = self.numbers[call_slot] = self.numbers.get(call_slot, 0) + 1
        call = self.calls[call_slot, number] = Call(self, call_slot, number)
        if self.over:
            call.lose()
        return call

    def is_under_way(self, call: Call) -> bool:
        """Whether it is not finished."""
        return (call.call_slot, call.number) in self.calls

    def finish(self, call: Call) -> None:
        """It is answered, or withdrawn."""
        if self.calls.pop((call.call_slot, call.number), None) is not None:
            self.free_call_slots.append(call.call_slot)

    def end(self) -> None:
        """Whatever waits is lost."""
        self.over = True
        for call in list(self.calls.values()):
            call.lose()

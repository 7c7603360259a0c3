# SPDX-License-Identifier: Apache-2.0
"""The session of an in-process client, and its pending calls."""

from __future__ import annotations

import _thread
import contextlib
import itertools

from dthreading._client.session.calls import CallPolicy, Target
from dthreading.wire import messages as wire

__all__ = ["Call", "Session"]


class Call:
    """A pending call. `wake` is released once it is over."""

    sent = True

    def __init__(self, session: Session, call_slot: int, number: int, policy: CallPolicy) -> None:
        self.session = session
        self.call_slot = call_slot
        self.number = number
        self.policy = policy
        self.wake = _thread.allocate_lock()
        self.wake.acquire()
        self.reply: wire.Reply | None = None
        self.lost = False
        self.unwaited = False
        """No caller waits for the reply: see `LocalClient._send_without_waiting`."""

    @property
    def over(self) -> bool:
        """Whether it is answered or lost."""
        return self.reply is not None or self.lost

    settled = over

    def settle(self) -> None:
        """Waits until it is over. `wake` alone does not show that: the clock releases it too."""
        while not self.over:
            self.wake.acquire()

    def answer(self, reply: wire.Reply) -> None:
        self.reply = reply
        self._wake()

    def lose(self) -> None:
        """Called when its session has ended."""
        self.lost = True
        self._wake()

    def _wake(self) -> None:
        with contextlib.suppress(RuntimeError):  # the clock was faster
            self.wake.release()


class Session:
    """One session's handles and calls. No lock guards it, since finalizers make calls in the middle of calls."""

    def __init__(self, id: int) -> None:
        self.id = id
        self.over = False
        self.handles: dict[Target, int] = {}
        self.handle_numbers = itertools.count(1)
        self.calls: dict[tuple[int, int], Call] = {}
        self._free: list[tuple[int, int]] = []
        """The call slots that are not in use, each with the number of its last call."""
        self._call_slots = itertools.count()

    def begin(self, policy: CallPolicy) -> Call:
        """A new call on a free call slot. If the session has just ended, the call is lost."""
        try:
            call_slot, last = self._free.pop()
        except IndexError:
            call_slot, last = next(self._call_slots), 0
        call = self.calls[call_slot, last + 1] = Call(self, call_slot, last + 1, policy)
        if self.over:
            call.lose()
        return call

    def is_under_way(self, call: Call) -> bool:
        return (call.call_slot, call.number) in self.calls

    def finish(self, call: Call) -> None:
        """Frees the call slot of a call that is answered or withdrawn."""
        if self.calls.pop((call.call_slot, call.number), None) is not None:
            self._free.append((call.call_slot, call.number))

    def end(self) -> None:
        """Marks all pending calls as lost."""
        self.over = True
        for call in list(self.calls.values()):
            call.lose()

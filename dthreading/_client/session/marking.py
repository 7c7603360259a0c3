# SPDX-License-Identifier: Apache-2.0
"""A client's side of `wire/session_marks.py`: it writes a session's marks, and repeats the calls that were taken back.

Any thread may call these methods. Each mark has one writer at a time, so none needs a lock.
"""

from collections import deque
from collections.abc import Callable
from typing import Any, Final

from dthreading._client.session.calls import CallSlot, PendingCall
from dthreading._client.session.endings import TAKES, USES
from dthreading._client.session.lease import Lease
from dthreading.errors import ProtocolError
from dthreading.wire import messages as wire
from dthreading.wire.codec import decode_signal_safe, encode
from dthreading.wire.framing import body_of, frame
from dthreading.wire.session_marks import (
    CALLS,
    CELLS,
    GRANT,
    GUARDED,
    HAS_ENTRIES,
    IS_IN_USE,
    KEPT_LOCKS,
    ONLY_WAITS,
    TAKEN_BACK,
    Marks,
    mark_of,
)

__all__ = ["Marker", "is_taken_back", "renumber"]

_ERROR: Final = int(wire.Status.ERROR)


class Marker:
    """Writes the marks of one session.

    Args:
        file: the mapped file.
        clock: that of the lease, which is read again after a mark has changed.

    """

    def __init__(self, file: memoryview, clock: Callable[[], float]) -> None:
        self._marks = Marks(file)
        self._calls = self._marks.calls
        self._clock = clock
        self._free_rows = deque(range(KEPT_LOCKS))
        """A row is reused as late as possible, since a thread may still set a cell of a line that has closed."""
        self._rows: dict[int, int] = {}
        """By token, the row of each kept lock."""
        self._marks.flags[IS_IN_USE] = True

    def begin(self, call_slot: CallSlot, call: PendingCall) -> None:
        """Marks a call before it is sent, if the group may take it back.

        A put, or a wait at an Event or Barrier, blocks nobody and has no mark. Every call comes here, so this is one
        function.
        """
        policy = call.policy
        call_slot.is_marked = False
        if policy.hands_out or policy.carries_item:
            if policy.on_lost is not TAKES and policy.on_lost is not USES:
                return
            kind = GRANT
        elif policy.parks and call.target.kind == "Object":
            kind = ONLY_WAITS if policy.only_waits else GUARDED
        else:
            return
        if call_slot.index < CALLS:
            call_slot.is_marked = True
            self._calls[call_slot.index] = mark_of(call.number, kind)

    def receive(self, call_slot: CallSlot, lease: Lease) -> bool:
        """Removes the mark of a call that is answered. Returns whether the answer may be used now."""
        self._calls[call_slot.index] = 0
        return lease.is_valid(self._clock())

    def note_entries(self, *, has_entries: bool) -> None:
        """Shows whether the objects of classes keep anything that the session has received."""
        self._marks.flags[HAS_ENTRIES] = has_entries

    def begin_keeping(self, token: int) -> memoryview | None:
        """Returns the cells for a lock that is to be kept, or None if no row is free."""
        if not self._free_rows:
            return None
        row = self._rows[token] = self._free_rows.popleft()
        cells = self._marks.cells(row)
        cells[:] = bytes(CELLS)
        self._marks.tokens[row] = token
        return cells

    def disown(self, token: int) -> None:
        """Has the group ignore the cells of a kept lock, which then counts as held."""
        if (row := self._rows.get(token)) is not None:
            self._marks.tokens[row] = 0

    def end_keeping(self, token: int) -> None:
        """Frees the row of a lock that was given back."""
        self.disown(token)
        if (row := self._rows.pop(token, None)) is not None:
            self._free_rows.append(row)


def is_taken_back(status: int, value: Any) -> bool:
    """Whether a valid reply says that the group has taken its call back."""
    return status == _ERROR and value[0] == TAKEN_BACK


def renumber(call_slot: CallSlot, call: PendingCall, details: tuple[object, ...]) -> None:
    """Turns a call that was taken back into the next one of its call slot. Its caller just goes on waiting.

    Raises:
        ProtocolError: the replica has taken back something that is no marked call.

    """
    former = decode_signal_safe(body_of(call.frame))
    if not call_slot.is_marked or not isinstance(former, wire.Call):
        raise ProtocolError("it has taken back a call that cannot be made again")
    again = former._replace(number=call.number + 1)
    if details:  # a Condition's wait, which has released its lock already
        again = again._replace(operation="resume_wait", arguments=(*former.arguments[:2], *details))
    call.frame = frame(encode(again))
    call.number = call_slot.number = again.number

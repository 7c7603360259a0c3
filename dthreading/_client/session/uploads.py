# SPDX-License-Identifier: Apache-2.0
"""Tells whether a frame that is sent now may be delayed by *uploads*: unanswered calls that carry much data.

Such a frame may wait in either end's kernel although the outbox is empty, and an exit would lose it. A call that the
group has reported as parked has been read, and delays nothing.

So if an item's acknowledgement may be behind uploads, an exiting process empties its outbox, sends a keepalive, and
waits for the answer. An acknowledgement that left with no upload ahead needs no such confirmation, unless the client
has reconnected since.
"""

from collections.abc import Collection, Iterable
from typing import Final

from dthreading._client.session.call_slots import SEARCHED_SLOTS_MAX
from dthreading._client.session.calls import CallSlot
from dthreading._client.session.endings import CHANGES
from dthreading.wire.framing import frame

__all__ = ["LARGE_CALL_BYTES", "has_uploads", "may_have_uploads"]

LARGE_CALL_BYTES: Final = 1024
"""After a call of this size, a busy replica may pause the reading of the connection."""

_LARGE_FRAME_BYTES: Final = len(frame(bytes(LARGE_CALL_BYTES)))

SMALL_CALLS_BYTES_MAX: Final = 8 * 1024
"""Smaller calls count only above this total. TCP sends that much without waiting for the other end."""


def may_have_uploads(call_slots: Collection[CallSlot]) -> bool:
    """Like `has_uploads`, but in bounded time: it returns True if there are too many calls to check."""
    return len(call_slots) > SEARCHED_SLOTS_MAX or has_uploads(list(call_slots))


def has_uploads(call_slots: Iterable[CallSlot]) -> bool:
    """Whether these call slots have uploads that the replica may not have read yet."""
    total = 0
    for call_slot in call_slots:
        call = call_slot.undo or call_slot.pending
        if call is None or call.parked_at is not None:
            continue
        if len(call.frame) >= _LARGE_FRAME_BYTES:
            return True
        if call.policy.on_lost is CHANGES:  # the others carry no data, and may be parked without a report
            total += len(call.frame)
    return total > SMALL_CALLS_BYTES_MAX

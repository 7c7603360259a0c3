# SPDX-License-Identifier: Apache-2.0
"""Confirms a semaphore's signal before its caller gets it, so that it never arrives twice.

When a session ends, the group passes on each signal that is unconfirmed. Any later number on a call slot confirms that
slot's last answer. So a signal that was granted to call number N takes these steps:

- N + 1 is withdrawn, which has no other effect. The answer to that completes the call.
- N + 2 is a release, if no caller gets the signal. That counts once, whether or not N + 1 has arrived.
"""

from dthreading._client.session.call_slots import CallSlots
from dthreading._client.session.calls import CallSlot, PendingCall
from dthreading.wire import messages as wire
from dthreading.wire.codec import encode
from dthreading.wire.framing import frame

__all__ = ["begin_confirmation", "uncollected", "unreceived"]


def begin_confirmation(session: int, call_slot: CallSlot, call: PendingCall, handle: int) -> None:
    """Turns a granted call into its confirmation, whose `frame` is then sent and resent like that of any call."""
    _waits, _thread, n, _use = call.arguments
    call.number = call_slot.number = call.number + 1
    call.frame = frame(encode(wire.Withdraw(session, call_slot.index, call.number, undo=False)))
    call.give_back = wire.Call(session, call_slot.index, call.number + 1, handle, "release", (n,), tell=False)


def uncollected(call_slots: CallSlots) -> list[PendingCall]:
    """The calls for signals whose callers have yet to read an answer."""
    calls = [call_slot.call for call_slot in list(call_slots.in_use)]
    return [call for call in calls if call and call.policy.is_signal and not (call.finished or call.abandoned)]


def unreceived(call_slots: CallSlots) -> list[PendingCall]:
    """The calls of an ending session whose signals may be confirmed, although no caller gets them."""
    calls = []
    for call_slot in call_slots.all():
        call = call_slot.undo or call_slot.call
        if call is None or call.give_back is None or call.is_received:
            continue
        if call is call_slot.undo or call.lost or not call.completed:
            calls.append(call)
    return calls

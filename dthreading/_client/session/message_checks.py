# SPDX-License-Identifier: Apache-2.0
"""Builds the frames that a session sends, checked against the wire's limits, and validates the replies that it gets.

A replica drops a connection that carries a frame it rejects, and the session resends unanswered calls on the next
connection. One such frame would break every connection of this process in turn. So it must fail in its caller, before
it is stored or sent.
"""

from __future__ import annotations

from typing import Any, Final

from dthreading._client.session.calls import CallSlot, PendingCall, Target
from dthreading.errors import LimitExceeded, ProtocolError
from dthreading.wire import messages as wire
from dthreading.wire.codec import TAGS, decode_signal_safe, encode, pack_call
from dthreading.wire.framing import frame
from dthreading.wire.limits import COMMAND_BYTES_MAX, ELEMENTS_MAX, NAME_BYTES_MAX
from dthreading.wire.notes import WITHOUT_DATA, Note

__all__ = [
    "CALL_TAG",
    "acknowledge_frame",
    "attach_frames",
    "check_opened",
    "check_reply",
    "checked_frame",
    "is_forbidden",
    "is_valid",
    "lost_handle",
    "refused_handle",
    "resend_frames",
]

CALL_TAG: Final = 15
_ATTACH_TAG: Final = 13
_ACKNOWLEDGE_TAG: Final = 17
assert TAGS[CALL_TAG] is wire.Call
assert TAGS[_ATTACH_TAG] is wire.Attach
assert TAGS[_ACKNOWLEDGE_TAG] is wire.Acknowledge

_TTL_MS_MAX: Final = 1 << 53
"""More than any group grants, and small enough to be exact in a float."""

_OK: Final = int(wire.Status.OK)
_PARKED: Final = int(wire.Status.PARKED)


def checked_frame(fields: tuple[Any, ...], *, shallow: bool) -> bytes:
    """Frames a message that contains a caller's values, tag first. `shallow`: they are known not to nest too deeply.

    Raises:
        LimitExceeded: a replica would reject it.
        TypeError: or UnicodeEncodeError: a value cannot be encoded.

    """
    body = pack_call(fields)
    size = len(body)
    if size > COMMAND_BYTES_MAX:
        raise LimitExceeded(f"a call of {size} bytes; COMMAND_BYTES_MAX = {COMMAND_BYTES_MAX} is the most")
    if not shallow or size > ELEMENTS_MAX:
        # Decode it as a replica would. A shorter message cannot have too many elements.
        try:
            decode_signal_safe(body)
        except ProtocolError as error:
            raise LimitExceeded(f"a call that no replica would take: {error}") from None
    return frame(body)


def attach_frames(session: int, handle: int, target: Target, note: Note | None) -> list[bytes]:
    """An `Attach` that binds `handle` to `target`, and the note about it if any. Raises as `checked_frame`."""
    for name in target.name, *target.arguments:  # a Condition's arguments name its lock
        if type(name) is str and (size := len(name.encode())) > NAME_BYTES_MAX:
            raise LimitExceeded(
                f"the name ...{name[-40:]!r} has {size} bytes; NAME_BYTES_MAX = {NAME_BYTES_MAX} is the most"
            )
    attach = checked_frame((_ATTACH_TAG, session, handle, *target.described()), shallow=False)
    if note is None:
        return [attach]
    note = note._replace(owner=target.owner)
    has_data = target.create and target.kind not in WITHOUT_DATA and target.lifetime != wire.Lifetime.NAMED
    noted = frame(encode(note.about(session, target.namespace, target.name, target.lifetime, has_data=has_data)))
    return [attach, noted] if target.lifetime == wire.Lifetime.PRIVATE else [noted, attach]


def acknowledge_frame(session: int, call_slot: int, number: int) -> bytes:
    """An `Acknowledge` of the answer to one call."""
    return frame(pack_call((_ACKNOWLEDGE_TAG, session, ((call_slot, number),))))


def resend_frames(session: int, call_slot: CallSlot) -> list[bytes]:
    """The frames to resend for this call slot on a new connection."""
    frames: list[bytes] = []
    if call_slot.undo is not None:
        frames.append(_withdraw_frame(session, call_slot.index, call_slot.undo, undo=True))
    call = call_slot.pending
    if call is not None:
        call.sent = True
        frames.append(call.frame)
        if call.withdrawn:
            # After the call, never instead of it: a Condition.wait that never arrived has not released the lock.
            frames.append(_withdraw_frame(session, call_slot.index, call, undo=False))
    return frames


def _withdraw_frame(session: int, call_slot: int, call: PendingCall, *, undo: bool) -> bytes:
    return frame(encode(wire.Withdraw(session, call_slot, call.number, undo)))


def check_opened(opened: wire.Opened) -> None:
    """Raises ProtocolError for an impossible session id or lease."""
    if opened.session < 1 or not 0 < opened.ttl_ms <= _TTL_MS_MAX:
        raise ProtocolError("it has opened a session that cannot be")


def check_reply(reply: wire.Reply) -> None:
    """Raises ProtocolError for an invalid reply."""
    if not is_valid(reply):
        raise ProtocolError("it has sent a reply that means nothing")


def is_forbidden(reply: wire.Reply) -> bool:
    """Whether our grant does not cover the object, in which case it was not attached either."""
    if reply.status != wire.Status.ERROR:
        return False
    code, _message, _details = reply.value
    return bool(code == "not_allowed")


def refused_handle(reply: wire.Reply) -> int:
    """The handle that was refused because the group has too many objects; 0 for any other reply."""
    match reply.status, reply.value:
        case wire.Status.ERROR, ("limit", _, (handle,)) if type(handle) is int:
            return handle
    return 0


def lost_handle(reply: wire.Reply) -> int:
    """The handle whose object's data was lost since this process last saw it; 0 for any other reply."""
    match reply.status, reply.value:
        case wire.Status.ERROR, ("gone", _, (handle,)) if type(handle) is int:
            return handle
    return 0


def is_valid(reply: wire.Reply) -> bool:
    """Whether its status is known, and its value fits the status."""
    status = reply.status
    if status == _OK:
        return True
    value = reply.value
    if status == _PARKED:
        return value is None or (type(value) is tuple and len(value) == 1)
    is_error = isinstance(value, tuple) and tuple(map(type, value)) == (str, str, tuple)
    return status == wire.Status.ERROR and is_error

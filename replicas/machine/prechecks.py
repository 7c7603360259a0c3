# SPDX-License-Identifier: Apache-2.0
"""Checks commands before they are proposed, so that those which could never succeed stay out of the log."""

from dthreading.wire import limits, messages
from dthreading.wire.classes.program import BEGINNING_BYTES_MAX
from dthreading.wire.messages import Call
from replicas.objects import OPERATION_NAMES
from replicas.objects.kinds.user_object import UserObject

__all__ = ["refusal_reason"]


def refusal_reason(command: messages.Command) -> str | None:
    """The code of `dthreading.errors` with which to refuse the command at once; None if it may be proposed."""
    if type(command) is Call:
        if command.operation not in OPERATION_NAMES:
            return "type"
        if len(command.arguments) > limits.ARGUMENTS_MAX:
            return "limit"
        return None
    if type(command) is messages.Attach and _is_attach_too_long(command):
        return "limit"
    if type(command) is messages.Open and _is_open_too_long(command):
        return "limit"
    return None


def _is_attach_too_long(attach: messages.Attach) -> bool:
    # A Condition's arguments are the names of its lock. Errors quote the arguments, and have to fit a frame.
    names = [attach.namespace, attach.name, *attach.arguments]
    if attach.kind == UserObject.kind:
        # A user's object also has the encoded arguments of its constructor. Those are bytes, with a higher limit.
        if _longest(*attach.arguments) > BEGINNING_BYTES_MAX:
            return True
        names = [name for name in names if isinstance(name, str)]
    return _longest(*names) > limits.NAME_BYTES_MAX


def _is_open_too_long(opening: messages.Open) -> bool:
    if _longest(opening.nonce, opening.namespace) > limits.NAME_BYTES_MAX:
        return True
    return _longest(opening.label) > limits.LABEL_BYTES_MAX


def _longest(*values: object) -> int:
    """The size in bytes of the longest str or bytes among the values."""
    longest = 0
    for value in values:
        if isinstance(value, str):
            longest = max(longest, len(value.encode()))
        elif isinstance(value, bytes):
            longest = max(longest, len(value))
    return longest

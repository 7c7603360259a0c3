# SPDX-License-Identifier: Apache-2.0
"""Rejects, before they are proposed, the commands that apply would refuse in any state."""

from __future__ import annotations

from typing import Any

from dthreading.wire import limits, messages
from dthreading.wire.classes.program import BEGINNING_BYTES_MAX
from dthreading.wire.messages import Call
from replicas.objects import OPERATION_NAMES
from replicas.objects.kinds.user_object import UserObject

__all__ = ["refusal_reason"]


def refusal_reason(command: messages.Command) -> str | None:
    """Why a command is not worth proposing (a code of `dthreading.errors`); None if apply must decide."""
    if type(command) is Call:
        if command.operation not in OPERATION_NAMES:
            return "type"
        return "limit" if len(command.arguments) > limits.ARGUMENTS_MAX else None
    if type(command) is messages.Attach:
        # A Condition's arguments are names as well, and an error that names them has to fit a frame.
        values = (command.namespace, command.name, *command.arguments)
        if command.kind == UserObject.kind:
            values = tuple([value for value in values if isinstance(value, str)])
            if _longest(*command.arguments) > BEGINNING_BYTES_MAX:
                return "limit"
        return "limit" if _longest(*values) > limits.NAME_BYTES_MAX else None
    if type(command) is messages.Open:
        is_long = _longest(command.nonce, command.namespace) > limits.NAME_BYTES_MAX
        return "limit" if is_long or _longest(command.label) > limits.LABEL_BYTES_MAX else None
    return None


def _longest(*values: Any) -> int:
    """The size in bytes of the longest str or bytes among the values."""
    sizes = [
        len(value.encode() if isinstance(value, str) else value) for value in values if isinstance(value, str | bytes)
    ]
    return max(sizes, default=0)

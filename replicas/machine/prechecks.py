# SPDX-License-Identifier: Apache-2.0
"""What apply would refuse on every replica, whatever the state is: seen before it is proposed."""

from __future__ import annotations

from typing import Any

from dthreading.wire import limits, messages
from dthreading.wire.classes.program import BEGINNING_BYTES_MAX
from dthreading.wire.messages import Call
from replicas.objects import OPERATION_NAMES
from replicas.objects.user_object import UserObject

__all__ = ["objection"]


def objection(command: messages.Command) -> str | None:
    """Why a command is not worth proposing (a code of `dthreading.errors`); None where apply has to judge."""
    if type(command) is Call:
        if command.operation not in OPERATION_NAMES:
            return "type"
        return "limit" if len(command.arguments) > limits.ARGUMENTS_MAX else None
    if type(command) is messages.Attach:
        # A Condition's arguments are names as well, and an error that names them has to fit a frame.
        words = (command.namespace, command.name, *command.arguments)
        if command.kind == UserObject.kind:
            words = tuple([word for word in words if isinstance(word, str)])
            if _longest(*command.arguments) > BEGINNING_BYTES_MAX:
                return "limit"
        return "limit" if _longest(*words) > limits.NAME_BYTES_MAX else None
    if type(command) is messages.Open:
        is_long = _longest(command.nonce, command.namespace) > limits.NAME_BYTES_MAX
        return "limit" if is_long or _longest(command.label) > limits.LABEL_BYTES_MAX else None
    return None


def _longest(*words: Any) -> int:
    """The most bytes of those that are text or bytes."""
    sizes = [len(word.encode() if isinstance(word, str) else word) for word in words if isinstance(word, str | bytes)]
    return max(sizes, default=0)

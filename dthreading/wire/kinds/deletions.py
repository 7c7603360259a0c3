# SPDX-License-Identifier: Apache-2.0
"""The call that deletes an object of any kind, together with its failed items. Only an operator may make it."""

from enum import IntEnum
from typing import Final, NamedTuple

from dthreading.wire.messages import Call

__all__ = ["DELETE", "NO_HANDLE", "Deletion", "DeletionOutcome", "deletion_in"]

DELETE: Final = "delete_object"
"""The call's operation."""

NO_HANDLE: Final = 0
"""The call's handle. It has the object's name among its arguments, since an attachment would count as a use."""


class Deletion(NamedTuple):
    """The call's arguments."""

    namespace: str
    name: str
    forced_by: str = ""
    """The operator who has given `--force`, for the replicas' logs."""
    only_unused: bool = False
    """Whether an object that a session holds or has attached is left alone."""


class DeletionOutcome(IntEnum):
    """The call's answer."""

    ABSENT = 0
    DELETED = 1
    IN_USE = 2


def deletion_in(call: Call) -> Deletion | None:
    """Returns the arguments of a well-formed deletion, and None for any other call."""
    if call.operation == DELETE and call.handle == NO_HANDLE:
        match call.arguments:
            case (str(namespace), str(name), str(forced_by), bool(only_unused)):
                return Deletion(namespace, name, forced_by, only_unused)
    return None

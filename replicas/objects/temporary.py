# SPDX-License-Identifier: Apache-2.0
"""Refuses to store data in a temporary object through a handle that has not asked for one.

The caller would expect that data to stay. It may still read and take, as a monitor or a worker does.
"""

from typing import Any, Final

from dthreading.wire import refusal_texts
from dthreading.wire.classes.call_marks import REFUSE_CHANGE
from dthreading.wire.classes.program import CLAIM, RATE_LIMITER
from dthreading.wire.handles import TEMPORARY, flags_of
from dthreading.wire.kinds.transactions import TRANSACT
from replicas.migration.versions import LIFETIMES_CHECKED_SINCE
from replicas.objects.base import Refused, Replicated
from replicas.objects.kinds.user_object import UserObject
from replicas.objects.operations import Operation

__all__ = ["check_store", "checked_arguments", "expects_permanence"]

_NO_NEW_DATA: Final = frozenset({"put_back", "add_part", "stage", TRANSACT})
"""These return an item, or send parts ahead of the call that stores them. A transaction checks each of its steps."""


def expects_permanence(obj: Replicated, handle: int) -> bool:
    """Whether the object is temporary, and the handle's program has not said so."""
    is_checked = obj.machine.limits.machine_version >= LIFETIMES_CHECKED_SINCE
    return is_checked and obj.is_temporary and not flags_of(handle) & TEMPORARY


def check_store(obj: Replicated, handle: int) -> None:
    """Raises Refused unless data may be stored in the object through that handle."""
    if expects_permanence(obj, handle):
        raise Refused("mismatch", f"{obj.kind} {obj.name!r} {refusal_texts.TEMPORARY}")


def checked_arguments(
    obj: Replicated, handle: int, operation: Operation, arguments: tuple[Any, ...]
) -> tuple[Any, ...]:
    """As `check_store`, if the call stores new data. Returns the arguments with which to run it.

    Initial content is no new data, since a reader gives it too. Only a worker can tell whether a method of a user's
    object changes that, so such a call is marked.
    """
    if isinstance(obj, UserObject):
        # These guard a resource, as a lock does.
        is_guard = obj.class_name in {CLAIM, RATE_LIMITER} or obj.is_election
        if operation.name == "call" and not is_guard and expects_permanence(obj, handle):
            method, *others = arguments
            return method + REFUSE_CHANGE, *others
    elif operation.stores and operation.name not in _NO_NEW_DATA:
        is_initial_content = operation.name == "update" and arguments[-1]
        if not is_initial_content:
            check_store(obj, handle)
    return arguments

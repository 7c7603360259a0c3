# SPDX-License-Identifier: Apache-2.0
"""Confines an edit of an *interactive* class to the objects that are opened with it.

Such a class was typed into a notebook or an interpreter. It has no file to be named after, so unrelated classes share a
name. When one replaces another, the objects are *pinned* to the class that they have, which the group keeps as a former
class. An object takes the present class once a client attaches to it with that.
"""

from dthreading.wire.messages import Attach
from replicas.machine.state import MachineState
from replicas.objects.base import Guard, Refused
from replicas.objects.class_versions import refusal_after
from replicas.objects.kinds.user_object import UserObject

__all__ = ["unpin_for"]


def unpin_for(state: MachineState, attach: Attach) -> tuple[UserObject, Refused] | None:
    """Gives a pinned object the present class, if the attachment has that.

    Returns the object and the error for its earlier attachments, if those cannot go on with the present class.
    """
    obj = state.registry.find(attach.namespace, attach.name)
    if not isinstance(obj, UserObject) or obj.fault is not None or obj.pinned_to is None:
        return None
    with Guard(obj):
        old, new = obj.definition, state.classes.find(*obj.class_key)
        if old is None or new is None or attach.arguments != (*obj.arguments, *new.writer):
            return None
        stored_version, _ = obj.written_by
        if new.version < stored_version:
            return None
        state.touch(obj)
        obj.class_changed()
        if refusal := refusal_after(old, new, state.limits.machine_version):
            return obj, refusal
    return None

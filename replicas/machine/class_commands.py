# SPDX-License-Identifier: Apache-2.0
"""Applies `Define` and `Forget`, which change users' classes, to the catalogue and to the objects of those classes."""

from __future__ import annotations

from typing import TypeAlias

from dthreading.wire import messages
from replicas.machine import attachments, log_commands
from replicas.machine.state import MachineState
from replicas.objects.base import Refused
from replicas.objects.class_catalogue import Definition
from replicas.objects.class_versions import refusal_after
from replicas.objects.kinds.user_object import UserObject

__all__ = ["change_classes"]

_Definitions: TypeAlias = dict[tuple[str, str], Definition]
"""Classes by namespace and name."""


def change_classes(state: MachineState, command: log_commands.Define | log_commands.Forget) -> None:
    """Updates the catalogue, and then the attachments and objects of each class that has changed."""
    namespace = command.namespace
    before = dict(state.classes.definitions)
    if isinstance(command, log_commands.Forget):
        state.classes.definitions.pop((namespace, command.name), None)
    else:
        state.classes.define(namespace, command.version, command.program, replaces=command.replaces)
    _update_attachments(state, before)
    _update_objects(state, before)


def _update_attachments(state: MachineState, before: _Definitions) -> None:
    """Detaches the clients of each class whose new definition does not admit them.

    If the version is the same, only constants have changed, and private objects stay attached.
    """
    for key, old in before.items():
        new = state.classes.definitions.get(key)
        if new is None or new is old:
            continue
        refusal = refusal_after(old, new, state.limits.machine_version)
        if refusal is not None:
            _detach_outdated(state, old, refusal, spares_private=new.version == old.version)


def _update_objects(state: MachineState, before: _Definitions) -> None:
    """Notifies the objects of each class that was added, replaced or removed."""
    for obj in state.registry.objects.values():
        if isinstance(obj, UserObject) and before.get(obj.class_key) is not state.classes.find(*obj.class_key):
            state.touch(obj)
            obj.invalidate_worker()


def _detach_outdated(state: MachineState, old: Definition, refusal: Refused, *, spares_private: bool) -> None:
    """Ends the attachments to objects of a class that was replaced. Later calls on those handles get `refusal`.

    A private object is dropped with its last attachment. With `spares_private`, private objects stay attached.
    """
    for session in state.sessions.values():
        for handle, obj in session.handles.items():
            if not isinstance(obj, UserObject) or obj.class_key != (old.namespace, old.name):
                continue
            if spares_private and obj.lifetime == messages.Lifetime.PRIVATE:
                continue
            state.touch_session(session.id)
            session.handles[handle] = refusal.fresh()
            attachments.release(state, handle, obj)

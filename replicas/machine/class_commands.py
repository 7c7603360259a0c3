# SPDX-License-Identifier: Apache-2.0
"""Applies `Define` and `Forget`, which change users' classes, to the catalogue and to the objects of those classes."""

from dthreading.errors import ProtocolError
from dthreading.wire import messages
from dthreading.wire.classes.options import NO_OPTIONS
from dthreading.wire.classes.program import PROGRAM_BYTES_MAX
from replicas.machine import attachments
from replicas.machine.former_classes import ClassChange
from replicas.machine.log_commands import Define, Forget
from replicas.machine.state import MachineState
from replicas.migration.versions import CLEAN_DROPS_SINCE, FORMER_CLASSES_SINCE, OWN_CLASSES_SINCE
from replicas.objects.base import Guard, Refused, Replicated
from replicas.objects.class_catalogue import Definition, is_reserved
from replicas.objects.class_versions import refusal_after
from replicas.objects.kinds.user_object import UserObject
from replicas.objects.registry import GONE

__all__ = ["change_classes", "why_refused"]


def change_classes(state: MachineState, command: Define | Forget) -> None:
    """Updates the catalogue, and then the attachments and objects of the class if that has changed."""
    if isinstance(command, Forget):
        _forget(state, command)
    else:
        _define(state, command)


def why_refused(state: MachineState, new: Definition, change: ClassChange, *, replaces: bool) -> str | None:
    """Returns why the group cannot take `new`, if so. The number of former classes is not considered."""
    if not new.options.serves_only_below(new.version):
        return f"version {new.version} of {new.name} can serve only earlier versions"
    if change.undoes_failed_upgrade and state.limits.machine_version >= FORMER_CLASSES_SINCE:
        return None
    if _is_confined(state, new) and state.classes.find(*new.key) is not None:
        return None  # each object checks its own version
    return state.classes.why_refused(new, replaces=replaces)


def _define(state: MachineState, command: Define) -> None:
    """Adds or replaces the class, unless it is refused. The leader gives the reason when the request is repeated."""
    if len(command.program) > PROGRAM_BYTES_MAX:
        return
    # The leader has checked the depth of the trees, through which the digest recurses.
    try:
        new = Definition(command.namespace, command.version, command.program)
    except ProtocolError:
        return
    old = state.classes.find(*new.key)
    if old is not None and old.identity == new.identity:
        return  # the group has this class already
    if new.options != NO_OPTIONS and state.limits.machine_version < FORMER_CLASSES_SINCE:
        return
    change = ClassChange(state, new.key, new, Guard)
    if why_refused(state, new, change, replaces=command.replaces):
        return
    if _keeps_former(state, command):
        if change.keeps_too_many:
            return
        _keep_former(state, change)
    if change.undoes_failed_upgrade:
        for obj in change.newer_objects():  # they are in their initial state, which the earlier class makes anew
            state.touch(obj)
            with Guard(obj):
                obj.discard_state()
    state.classes.add(new)
    if old is not None and old.writer != new.writer and _is_confined(state, new):
        _pin_objects(state, change, old)
        return
    if old is not None and (refusal := refusal_after(old, new, state.limits.machine_version)):
        _detach_outdated(state, old, refusal, spares_private=new.version == old.version)
    _update_objects(state, [obj for obj in change.objects if obj.pinned_to is None])


def _forget(state: MachineState, command: Forget) -> None:
    key = command.namespace, command.name
    if state.classes.find(*key) is None:
        return
    change = ClassChange(state, key, None, Guard)
    if _keeps_former(state, command):
        _keep_former(state, change)
    state.classes.remove(*key)
    _update_objects(state, change.objects)


def _keeps_former(state: MachineState, command: Define | Forget) -> bool:
    """Whether the command itself updates the former classes. An older log has further commands for that."""
    return state.limits.machine_version >= FORMER_CLASSES_SINCE and not is_reserved(command.namespace)


def _keep_former(state: MachineState, change: ClassChange) -> None:
    for command in change.commands():
        if isinstance(command, Forget):
            state.classes.remove(command.namespace, command.name)
        else:
            former = Definition(command.namespace, command.version, command.program)
            state.classes.remove(*former.key)  # so that it becomes the last
            state.classes.add(former)


def _update_objects(state: MachineState, objects: list[UserObject]) -> None:
    """Notifies the objects of a class that was added, replaced or removed."""
    for obj in objects:
        if obj.number in state.registry.numbers:  # otherwise it was dropped with its last attachment
            state.touch(obj)
            with Guard(obj):
                obj.class_changed()


def _is_confined(state: MachineState, new: Definition) -> bool:
    """Whether the class applies only to the objects that are opened with it: see `interactive_classes`."""
    return new.is_interactive and state.limits.machine_version >= OWN_CLASSES_SINCE


def _pin_objects(state: MachineState, change: ClassChange, old: Definition) -> None:
    """Leaves each object with the class that it has had."""
    for obj in change.objects:
        state.touch(obj)
        with Guard(obj):
            obj.pin(obj.pinned_to or old.writer)


def _detach_outdated(state: MachineState, old: Definition, refusal: Refused, *, spares_private: bool) -> None:
    """Ends the attachments to objects of a class that was replaced. Later calls on those handles get `refusal`.

    A private object is dropped with its last attachment. With `spares_private`, private objects stay attached.
    """

    def is_outdated(obj: Replicated) -> bool:
        if not isinstance(obj, UserObject) or (obj.namespace, obj.class_name) != old.key:
            return False
        if obj.fault is GONE and state.limits.machine_version >= CLEAN_DROPS_SINCE:
            return False  # a replica that has loaded a snapshot has only the refusal GONE for this handle
        return not (spares_private and obj.lifetime == messages.Lifetime.PRIVATE)

    attachments.refuse_handles(state, is_outdated, refusal)

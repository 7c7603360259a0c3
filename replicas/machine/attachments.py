# SPDX-License-Identifier: Apache-2.0
"""Applies `Attach` and `Detach`, which bind a session's handles to objects.

A *handle* is the number under which a session calls an object. An `Attach` gets no reply. If it is refused, the session
stores the refusal under the handle, and each call on that handle raises it.

A refusal with ObjectMismatch may pass: the existing object may be dropped, or its limit may become free to change. So
such a handle tries again at each call. For that, the fields of the `Attach` are stored as the `details` of the refusal,
and thereby also in snapshots.

An *interactive* class was typed into a notebook or an interpreter. It has no file to be named after, so unrelated
classes share a name, and an edit must apply only to the objects that are opened with it. When one such class replaces
another, the objects are *pinned* to the class that they have, which the group keeps as a former class. An object takes
the present class once a client attaches to it with that.
"""

from collections.abc import Callable
from typing import Final

from dthreading.wire import messages
from dthreading.wire.messages import Attach
from replicas.machine import lifetimes
from replicas.machine.quarantine import note_fault, run_hook
from replicas.machine.sessions import Session
from replicas.machine.state import MachineState
from replicas.migration.versions import FLAGS_SINCE, OWN_OPTIONS_SINCE, RESIZE_SINCE
from replicas.objects import KINDS
from replicas.objects.base import Guard, Refused, Replicated
from replicas.objects.class_versions import refusal_after
from replicas.objects.given_arguments import GivenArguments, GivenValues
from replicas.objects.registry import GONE
from replicas.objects.resizable import Resizable
from replicas.objects.user_object import UserObject

# --- Objects that are pinned to an interactive class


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


# --- Refusals that are retried

STORED_ARGUMENTS_MAX: Final = 3
"""The most arguments of a stored `Attach`, unless its kind is resizable. No other primitive has more."""

_RESIZABLE_ARGUMENT_TYPES: Final = frozenset({int, bool, float, type(None)})
_OTHER_ARGUMENT_TYPES: Final = frozenset({int, bool, str})


def stored_refusal(refusal: Refused, attach: Attach, machine_version: int) -> Refused:
    """Returns the refusal to store under the handle. It includes the `Attach`, if that is to be retried."""
    if refusal.code == "mismatch" and machine_version >= RESIZE_SINCE and _has_small_arguments(attach, machine_version):
        return Refused(refusal.code, refusal.message, *attach[:-1])  # without `detaches`, which is not repeated
    return refusal.fresh()


def _has_small_arguments(attach: Attach, machine_version: int) -> bool:
    """Whether the arguments are small enough to be sent with each refusal, which has to fit a frame.

    Those of containers and users' objects may be large. From FLAGS_SINCE on, resizable kinds have further numeric
    options. Earlier versions keep the narrower rule, so that their logs are replayed to the same state.
    """
    types = {type(argument) for argument in attach.arguments}
    cls = KINDS.get(attach.kind, Replicated)  # a client may name an unknown kind
    if machine_version >= FLAGS_SINCE and issubclass(cls, Resizable):
        return len(attach.arguments) <= len(cls.parameter_names) and types <= _RESIZABLE_ARGUMENT_TYPES
    return len(attach.arguments) <= STORED_ARGUMENTS_MAX and types <= _OTHER_ARGUMENT_TYPES


def attach_to_retry(refusal: Refused) -> Attach | None:
    """Returns the `Attach` in a `stored_refusal`, or None if it has none."""
    if refusal.code == "mismatch" and refusal.details:
        return Attach(*refusal.details)
    return None


# --- Attaching and detaching


def on_attach(state: MachineState, session: Session, attach: messages.Attach) -> None:
    """Binds a new handle, within the session's limits. There is no reply: the handle stores any refusal."""
    if attach.handle <= session.handle_top:
        return  # a duplicate, or its `Detach` came first
    session.handle_top = attach.handle
    limit = state.limits.attachments_per_session_max
    if len(session.handles) >= limit:
        return  # `Machine.attached` reports the limit when the handle is used
    if attach.namespace not in session.namespaces:
        if len(session.namespaces) >= limit:
            reason = f"a session uses at most {limit} namespaces (attachments_per_session_max)"
            session.handles[attach.handle] = Refused("limit", reason)
            return
        session.namespaces[attach.namespace] = None
        state.registry.owners.join(attach.namespace, state.applied)
    _bind(state, session, attach)


def retry_if_refused(state: MachineState, session: Session, handle: int) -> None:
    """Repeats the handle's `Attach`, if that was refused for a reason that may have passed."""
    refusal = session.handles.get(handle)
    if type(refusal) is Refused:
        attach = attach_to_retry(refusal)
        if attach is not None:
            _bind(state, session, attach)


def _bind(state: MachineState, session: Session, attach: messages.Attach) -> None:
    """Gives the handle its object, or the reason why it has none."""
    try:
        lifetimes.before_attach(state, session, attach)
        if attach.kind == "Object" and (outdated := unpin_for(state, attach)):
            edited, error = outdated
            refuse_handles(state, lambda other: other is edited, error)
        obj = state.registry.attach(attach)
        session.handles[attach.handle] = obj
        with Guard(obj):
            if given := _record(state, session, attach.handle, obj, attach.arguments):
                run_hook(state, obj, obj.given_changed, given)
            obj.count_handle(attach.handle, 1)
    except Refused as refusal:
        session.handles[attach.handle] = stored_refusal(refusal, attach, state.limits.machine_version)
    except MemoryError:
        raise
    except Exception as error:  # noqa: BLE001 - a failed constructor affects only this attachment
        note_fault(state, error)
        session.handles[attach.handle] = Refused("internal", f"{attach.kind}(): {type(error).__name__}")


def _record(
    state: MachineState, session: Session, handle: int, obj: Replicated, arguments: tuple[object, ...] | None
) -> GivenValues:
    """Records the arguments by which the handle's calls go, and returns them."""
    if state.limits.machine_version < OWN_OPTIONS_SINCE or obj.fault is not None:
        return ()
    given = obj.arguments_to_record(handle, arguments)
    if given:
        state.touch_session(session.id)
        add_given(obj, session.id, handle, given)
    return given


def add_given(obj: Replicated, session: int, handle: int, given: GivenValues) -> None:
    """Adds an attachment to the object's `given`, for an entry or a snapshot."""
    if obj.given is None:
        obj.given = GivenArguments()
    obj.given.add(session, handle, given)


def record_older_attachments(state: MachineState) -> None:
    """At the upgrade to OWN_OPTIONS_SINCE, lets the running programs keep the arguments that are in force."""
    for session in state.sessions.values():
        for handle, obj in session.handles.items():
            if isinstance(obj, Replicated):
                with Guard(obj):
                    _record(state, session, handle, obj, None)


def on_detach(state: MachineState, session: Session, handle: int) -> None:
    """Ends a handle, which is never bound again."""
    lifetimes.before_detach(state, session, handle)
    release(state, session, handle, session.handles.pop(handle, None))
    # The handle's `Attach` may still arrive over an old connection, and must then be ignored. Lower handles
    # are not affected, since the client has sent their `Attach` messages ahead of this `Detach`.
    session.handle_top = max(session.handle_top, handle)


def refuse_handles(state: MachineState, is_meant: Callable[[Replicated], bool], refusal: Refused) -> None:
    """Ends all attachments to the objects that `is_meant` selects. Later calls on those handles get `refusal`."""
    for session in state.sessions.values():
        for handle, obj in session.handles.items():
            if isinstance(obj, Replicated) and is_meant(obj):
                state.touch_session(session.id)
                session.handles[handle] = refusal.fresh()
                release(state, session, handle, obj)


def release(state: MachineState, session: Session, handle: int, target: Replicated | Refused | None) -> None:
    """Stops counting the handle as an attachment of its object, if it has one."""
    if isinstance(target, Replicated) and target.fault is not GONE:
        if target.given is not None and target.given.remove(session.id, handle):
            run_hook(state, target, target.given_changed, ())
            if target.given.is_empty():
                target.given = None  # as after a snapshot, or a restored replica could decide otherwise
        with Guard(target):
            target.count_handle(handle, -1)
        state.registry.release(target)

# SPDX-License-Identifier: Apache-2.0
"""Applies `Attach` and `Detach`, which bind a session's handles to objects."""

from __future__ import annotations

from dthreading.wire import messages
from replicas.machine import lifetimes
from replicas.machine.quarantine import note_fault
from replicas.machine.refused_handles import attach_to_retry, stored_refusal
from replicas.machine.sessions import Session
from replicas.machine.state import MachineState
from replicas.objects.base import Guard, Refused, Replicated
from replicas.objects.registry import GONE

__all__ = ["on_attach", "on_detach", "release", "retry_if_refused"]


def on_attach(state: MachineState, session: Session, attach: messages.Attach) -> None:
    """Binds a new handle, within the session's limits. There is no reply: a refusal is kept for the handle's calls."""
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
        obj = state.registry.attach(attach)
        session.handles[attach.handle] = obj
        with Guard(obj):
            obj.count_handle(attach.handle, 1)
    except Refused as refusal:
        session.handles[attach.handle] = stored_refusal(refusal, attach, state.limits.machine_version)
    except MemoryError:
        raise
    except Exception as error:  # noqa: BLE001 - a failed constructor affects only this attachment
        note_fault(state, error)
        session.handles[attach.handle] = Refused("internal", f"{attach.kind}(): {type(error).__name__}")


def on_detach(state: MachineState, session: Session, detach: messages.Detach) -> None:
    """Ends a handle, which is never bound again."""
    lifetimes.before_detach(state, session, detach.handle)
    release(state, detach.handle, session.handles.pop(detach.handle, None))
    # The handle's `Attach` may still arrive over an old connection, and must then be ignored. Lower handles
    # are not affected, since the client has sent their `Attach` messages ahead of this `Detach`.
    session.handle_top = max(session.handle_top, detach.handle)


def release(state: MachineState, handle: int, target: Replicated | Refused | None) -> None:
    """Stops counting the handle as an attachment of its object, if it has one."""
    if isinstance(target, Replicated) and target.fault is not GONE:
        with Guard(target):
            target.count_handle(handle, -1)
        state.registry.release(target)

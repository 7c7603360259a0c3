# SPDX-License-Identifier: Apache-2.0
"""Warns a new process of an unnamed Event that an exited process has set.

A module's `stopping = Event()` is shared, so one worker's shutdown stops all the workers that are started later.
"""

from dthreading._system.nonces import is_no_younger
from dthreading.wire.messages import Attach
from replicas.machine.core import Machine

__all__ = ["warning_for"]


def warning_for(machine: Machine, attach: Attach) -> str | None:
    """Returns the warning for the session that sends `attach`, or None if the object is not such an Event."""
    event = machine.registry.find(attach.namespace, attach.name)
    if event is None:
        return None
    if event.run in machine.registry.owners.finished:
        return None  # attaching resets the Event, unless the attaching process took part in the finished run
    # While an unnamed Event is set, `setter` is the nonce of the session that set it; otherwise it is empty. Objects of
    # other kinds lack the attribute, and the daemon's layer may not import the Event's class to test for it.
    setter: bytes = getattr(event, "setter", b"")
    session = machine.sessions.get(attach.session)
    if not setter or session is None:
        return None
    if machine.sessions.opened_with(setter) is not None:  # the setter still runs
        return None
    # A process that is as old as the setter may expect the Event, like a parent that waits for its child.
    if is_no_younger(session.nonce, setter):
        return None
    return (
        f"the Event {attach.name!r} was set by a process that has exited: an Event made at module level is shared by"
        " all processes. If it is meant for one process, as a shutdown event is, write Event(private=True); if it is"
        " meant for all, give it a name="
    )

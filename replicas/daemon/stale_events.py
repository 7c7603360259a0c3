# SPDX-License-Identifier: Apache-2.0
"""Warns a new process of an unnamed Event that an exited process has set.

A module's `stopping = Event()` is shared, so one worker's shutdown stops all the workers that are started later.
"""

from __future__ import annotations

from dthreading._system.nonces import is_no_younger
from dthreading.wire.messages import Attach
from replicas.machine.core import Machine

__all__ = ["warning_for"]


def warning_for(machine: Machine, wanted: Attach) -> str | None:
    """The warning for the session that is attaching to that Event, if one is due."""
    found = machine.registry.find(wanted.namespace, wanted.name)
    if found is None or found.run in machine.registry.owners.finished:  # it is reset, or the process is older
        return None
    setter: bytes = getattr(found, "setter", b"")
    session = machine.sessions.get(wanted.session)
    if not setter or session is None or machine.sessions.opened_with(setter) is not None:
        return None
    if is_no_younger(session.nonce, setter):  # as a parent that waits for its child's result
        return None
    return (
        f"the Event {wanted.name!r} was set by a process that has exited: an Event made at module level is shared by"
        " all processes. If it is meant for one process, as a shutdown event is, write Event(private=True); if it is"
        " meant for all, give it a name="
    )

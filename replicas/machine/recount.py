# SPDX-License-Identifier: Apache-2.0
"""Corrects `Replicated.attached` from the sessions' handles and waiters.

A broken object's hooks do not run, so it never removes its pins, and a bug may strike between a pin and its waiter.
Too high a count would keep another object for ever, and too low a count would drop it while it is in use.
"""

from collections import Counter

from replicas.machine.state import MachineState
from replicas.objects.base import Guard, Replicated

__all__ = ["recount_attachments"]


def recount_attachments(state: MachineState) -> None:
    """Sets each object's count to its handles and pins. It visits all handles, so it is only for rare events."""
    counts: Counter[int] = Counter()
    for session in state.sessions.values():
        counts.update(obj.number for obj in session.handles.values() if isinstance(obj, Replicated))
        for waiter in session.waits.values():
            with Guard(waiter.owner):
                counts.update(waiter.owner.pinned_by(waiter))
    for number, obj in state.registry.numbers.items():
        if obj.attached != counts[number]:
            state.touch(obj)
            obj.attached = counts[number]
            state.registry.mark_for_sweep(obj)

# SPDX-License-Identifier: Apache-2.0
"""Warns a process that opens an object whose data was, or will be, discarded because of its lifetime."""

from __future__ import annotations

from collections.abc import Callable

from dthreading.wire.handles import TEMPORARY, flags_of
from dthreading.wire.messages import Attach, Lifetime
from dthreading.wire.notes import note_in
from dthreading.wire.versions import FLAGS_SINCE
from replicas.machine.state import MachineState
from replicas.objects.base import Replicated
from replicas.objects.clock import HostClocks
from replicas.objects.kinds.containers.container import Container
from replicas.objects.kinds.user_object import UserObject
from replicas.objects.owners import process_key

__all__ = ["warning_for"]


def warning_for(state: MachineState, attach: Attach, read_clocks: Callable[[], HostClocks]) -> str | None:
    """The warning for an `Attach` that has yet to be applied, or None.

    The `Attach` either binds a handle, or carries a *note* about the client's process (see `wire/notes.py`).
    """
    if flags_of(attach.handle) & TEMPORARY:
        return _warning_of_conversion(state, attach)
    return _warning_of_reset(state, attach, read_clocks)


def _warning_of_conversion(state: MachineState, attach: Attach) -> str | None:
    """Warns if a permanent object that has data is about to become temporary."""
    obj = state.registry.objects.get((attach.namespace, attach.name))
    if obj is None or obj.lifetime != Lifetime.NAMED or obj.kind != attach.kind:
        return None
    if state.limits.machine_version < FLAGS_SINCE or not _has_data(obj):
        return None
    return (
        f"the permanent {obj.kind} {obj.name!r} has data, and this program opens it as temporary, so that data will"
        " be discarded after this run. To keep it, copy it to another name while the run lasts"
    )


def _has_data(obj: Replicated) -> bool:
    """Whether `obj` is a container or a user's object with data. For queues, see `Registry.keeps_permanent`."""
    if isinstance(obj, Container):
        return bool(obj.summary()["entries"])
    return isinstance(obj, UserObject) and not obj.is_initial()


def _warning_of_reset(state: MachineState, attach: Attach, read_clocks: Callable[[], HostClocks]) -> str | None:
    """Warns if an unnamed object's data was discarded, although the process began before the object's run finished.

    Such a process may have counted on the data. One that began later expects a new object.
    """
    discard = state.registry.owners.discards.get((attach.namespace, attach.name))
    if discard is None or attach.lifetime != Lifetime.AUTOMATIC:
        return None
    note = note_in(attach)
    if note is None or process_key(note.process) in discard.keepers:
        return None  # a process that had used the object gets an error instead
    # The group's time is this host's monotonic time plus an offset, which is known once the host has logged a reading.
    host = read_clocks()
    offset_us = state.clock.offsets.get(host.boot)
    if offset_us is None:
        return None
    began_us = host.steady_us + offset_us - 1000 * note.age_ms
    if began_us >= discard.finished_us:
        return None
    return (
        f"the data of the unnamed {discard.kind} {attach.name!r} was discarded after this process began:"
        f" {discard.reason}. Importing its module does not keep it: give it a name= if separate programs share it"
    )

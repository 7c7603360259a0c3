# SPDX-License-Identifier: Apache-2.0
"""Applies the commands that exist only for the data of release 0.1.0.

`Tick` and `Adopt` belong to machine version 2, in which every replica ran users' classes itself. `Inherit` and `Move`
let the embedded group give that release's objects to the namespaces in which programs look for them today.
"""

from __future__ import annotations

import zlib

from dthreading.wire.versions import CLASSES_SINCE
from replicas.machine.log_commands import Adopt, Inherit, Move, Tick
from replicas.machine.state import MachineState
from replicas.objects.base import Guard

__all__ = ["apply"]


def apply(state: MachineState, command: Tick | Adopt | Move | Inherit) -> None:
    """Applies the command if its condition holds, and otherwise ignores it."""
    is_version_2 = state.limits.machine_version == CLASSES_SINCE
    match command:
        case Tick(now_ms=now_ms) if is_version_2:
            state.now_ms = max(state.now_ms, now_ms)
            for obj in state.timed.values():
                state.touch(obj)
                with Guard(obj):
                    obj.on_tick()
        case Adopt(slot=slot) if is_version_2 and slot == state.applied - 1:
            # The snapshot is of `slot`, so it would undo any entry that had come in between.
            state.replace_state(zlib.decompress(command.state))
            state.adopted = state.applied
            state.effects.is_adopted = True
        case Move(namespace=namespace, name=name, to=to):
            state.registry.move(namespace, name, to)
        case Inherit(until=until) if state.registry.inherited is None:  # only the first counts
            state.registry.inherited = until

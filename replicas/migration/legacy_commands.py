# SPDX-License-Identifier: Apache-2.0
"""Applies the commands that exist only for the data of earlier releases.

`Tick` belongs to machine version 2, in which every replica ran users' classes itself. `Inherit` and `Move` let the
embedded group give the objects of 0.1.0 to the namespaces in which programs look for them today. For `StatePart` and
`Adopt`, see `adoption`.
"""

import zlib

from replicas.machine.log_commands import Adopt, Inherit, Move, StatePart, Tick
from replicas.machine.state import MachineState
from replicas.migration.versions import CLASSES_SINCE, CONVERTED_SINCE
from replicas.objects.base import Guard

Command = Tick | StatePart | Adopt | Move | Inherit


def apply(state: MachineState, command: Command) -> None:
    """Applies the command if it is valid at the group's machine version and state, and otherwise ignores it."""
    is_version_2 = state.limits.machine_version == CLASSES_SINCE
    is_unconverted = state.limits.machine_version < CONVERTED_SINCE
    match command:
        case Tick(now_ms=now_ms) if is_version_2:
            state.now_ms = max(state.now_ms, now_ms)
            for obj in state.timed.values():
                state.touch(obj)
                with Guard(obj):
                    obj.on_tick()
        case StatePart(slot=slot, data=data) if is_unconverted:
            state.state_parts.add(slot, data, state.applied)
        case Adopt(slot=slot, state=end) if is_unconverted and state.state_parts.add(slot, end, state.applied):
            # The snapshot is of `slot`, so it would undo any entry that had come in between.
            state.replace_state(zlib.decompress(state.state_parts.joined()))
            state.adopted = state.applied
            state.effects.is_adopted = True
        case Move(namespace=namespace, name=name, to=to):
            state.registry.move(namespace, name, to)
        case Inherit(until=until) if state.registry.inherited is None:  # only the first counts
            state.registry.inherited = until

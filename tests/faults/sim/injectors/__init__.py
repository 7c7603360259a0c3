# SPDX-License-Identifier: Apache-2.0
"""Fault injectors for simulations of a whole group: each is a function of the simulation and its own rng.

`FAULT_WEIGHTS` gives their relative frequencies. A fault is healed by a later one, by itself, or when the recovery
phase starts. In a simulation that heals only a quorum (permanent.py), the other replicas' faults may last for
ever.
"""

import random
from typing import TYPE_CHECKING

from tests.faults.sim.injectors import disks, links, members, message_triggers, outages, processes, replicas

if TYPE_CHECKING:
    from tests.faults.sim.group.simulation import Simulation
    from tests.faults.sim.injectors.common import Injector

__all__ = ["FAULT_WEIGHTS", "MEMBERSHIP_FAULTS", "OUTAGES", "RESTLESS", "UNSUPPORTED", "strike"]

_DRAWN: dict[str, tuple[float, Injector]] = {
    **replicas.INJECTORS,
    **disks.INJECTORS,
    **links.INJECTORS,
    **processes.INJECTORS,
    **message_triggers.INJECTORS,
}

FAULT_WEIGHTS = {kind: weight for kind, (weight, _) in _DRAWN.items()}

UNSUPPORTED: dict[str, Injector] = {**disks.UNSUPPORTED, **replicas.UNSUPPORTED}
"""Faults that the design does not promise to survive. They are never drawn, but can be injected by name."""

MEMBERSHIP_FAULTS = {kind: weight for kind, (weight, _) in members.INJECTORS.items()}
"""The weights of the additional faults in simulations with membership changes."""

RESTLESS = {"hand over": 8.0, "kill client": 0.7, "pause client": 0.7, "hang up": 0.7}
"""The weights of the faults in simulations where leaders change constantly while clients die."""

OUTAGES = {kind: weight for kind, (weight, _) in outages.INJECTORS.items()} | {
    "pause client": 1.0,
    "kill client": 0.5,
    "hang up": 0.5,
    "hand over": 1.0,
}
"""The weights of the faults in simulations of programs."""

_ALL = _DRAWN | members.INJECTORS | outages.INJECTORS
_INJECTORS: dict[str, Injector] = {kind: action for kind, (_, action) in _ALL.items()} | UNSUPPORTED


def strike(simulation: Simulation, kind: str, rng: random.Random) -> None:
    """Inject a fault of that kind."""
    simulation.kernel.note(f"mishap {kind}")
    simulation.kernel.seen[f"fault: {kind}"] += 1
    if simulation.fault_targets:
        _INJECTORS[kind](simulation, rng)

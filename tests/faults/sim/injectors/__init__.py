# SPDX-License-Identifier: Apache-2.0
"""Fault injectors for simulations of a whole group: each is a function of the simulation and its own rng.

`MISHAPS` gives their relative frequencies. A fault is healed by a later one, by itself, or when the recovery
phase starts. In a simulation that heals only a quorum (permanent.py), the other replicas' faults may last for
ever.
"""

from __future__ import annotations

import random
from typing import TYPE_CHECKING

from tests.faults.sim.injectors import disks, links, members, message_triggers, outages, processes, replicas

if TYPE_CHECKING:
    from tests.faults.sim.group.simulation import Simulation
    from tests.faults.sim.injectors.common import Strike

__all__ = ["MISHAPS", "OUTAGES", "RESTLESS", "UNDEFENDED", "UPSETS", "strike"]

_DRAWN: dict[str, tuple[float, Strike]] = {
    **replicas.STRIKES,
    **disks.STRIKES,
    **links.STRIKES,
    **processes.STRIKES,
    **message_triggers.STRIKES,
}

MISHAPS = {kind: weight for kind, (weight, _) in _DRAWN.items()}

UNDEFENDED: dict[str, Strike] = {**disks.UNDEFENDED, **replicas.UNDEFENDED}
"""Faults that the design does not promise to survive. They are never drawn, but can be injected by name."""

UPSETS = {kind: weight for kind, (weight, _) in members.STRIKES.items()}
"""The weights of the additional faults in simulations with membership changes."""

RESTLESS = {"hand over": 8.0, "kill client": 0.7, "pause client": 0.7, "hang up": 0.7}
"""The weights of the faults in simulations where leaders change constantly while clients die."""

OUTAGES = {kind: weight for kind, (weight, _) in outages.STRIKES.items()} | {
    "pause client": 1.0,
    "kill client": 0.5,
    "hang up": 0.5,
    "hand over": 1.0,
}
"""The weights of the faults in simulations of programs."""

_ALL = _DRAWN | members.STRIKES | outages.STRIKES
_STRIKES: dict[str, Strike] = {kind: action for kind, (_, action) in _ALL.items()} | UNDEFENDED


def strike(simulation: Simulation, kind: str, rng: random.Random) -> None:
    """Inject a fault of that kind."""
    simulation.kernel.note(f"mishap {kind}")
    simulation.kernel.seen[f"mishap: {kind}"] += 1
    if simulation.fair_game:
        _STRIKES[kind](simulation, rng)

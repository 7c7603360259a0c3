# SPDX-License-Identifier: Apache-2.0
"""The scenario `group`, in which everything is drawn: objects, faults, membership changes, guests and user classes."""

from collections.abc import Callable

from tests.faults.sim import injectors, workloads
from tests.faults.sim.classes import VERSIONS
from tests.faults.sim.clients.network_clients import KINDS
from tests.faults.sim.group import operator_actions
from tests.faults.sim.group.plan import Menu, Plan, drawn
from tests.faults.sim.group.simulation import Simulation
from tests.faults.sim.scenarios.authentication import GuardedSimulation
from tests.faults.sim.scenarios.membership import MembershipSimulation
from tests.faults.sim.scenarios.user_classes import ClassesSimulation

_ACTIONS = {kind: weight for kind, (weight, _) in operator_actions.ACTIONS.items()}
MENU = Menu(
    injectors.FAULT_WEIGHTS,
    workloads.OBJECTS,
    _ACTIONS,
    injectors.MEMBERSHIP_FAULTS,
    tuple(KINDS),
    workloads.CLASSES,
    len(VERSIONS),
    injectors.RESTLESS,
)


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed."""
    return drawn(seed, MENU)


def simulation_of(plan: Plan, story: Callable[[str], None] | None = None) -> Simulation:
    """Create the right kind of simulation for a plan."""
    if plan.brings:
        return ClassesSimulation(plan, story)
    if plan.visits:
        return GuardedSimulation(plan, story)
    return MembershipSimulation(plan, story) if plan.actions else Simulation(plan, story)

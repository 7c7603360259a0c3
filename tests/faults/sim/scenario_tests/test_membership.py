# SPDX-License-Identifier: Apache-2.0
"""Simulations with membership changes: operator actions succeed, faults take effect, and the checker works."""

from typing import Any

import pytest

from replicas.machine import log_commands
from replicas.machine.core import Machine
from replicas.paxos.values import Ballot, Configuration, Entry, EntryKind, Member, encode_ballot, encode_configuration
from tests.faults.sim import injectors
from tests.faults.sim.checkers.invariants.members import MembersMonitor
from tests.faults.sim.core.kernel import Kernel
from tests.faults.sim.group.operator_actions import ACTIONS
from tests.faults.sim.group.plan import Action, Fault, Menu, Plan, drawn
from tests.faults.sim.group.simulation import Simulation
from tests.faults.sim.runner import Options
from tests.faults.sim.scenarios.general import MENU, simulation_of
from tests.faults.sim.scenarios.membership import MembershipSimulation

FAULTS_US = 12_000_000
OBJECTS = {"lock:a": 1.0, "goods:g": 1.0}


def _plan(seed: int, actions: list[str], upsets: tuple[str, ...] = (), *, replicas: int = 3) -> Plan:
    plan = drawn(seed, Menu({}, OBJECTS), replicas=replicas, clients=2, faults_us=FAULTS_US, core_only=False)
    moments = range(1_000_000, FAULTS_US, FAULTS_US // len(actions))
    return plan._replace(
        actions=tuple(Action(f"w{n}", at, kind, n) for n, (at, kind) in enumerate(zip(moments, actions, strict=False))),
        faults=tuple(Fault(f"u{n}", 500_000 * (n + 1), kind, n) for n, kind in enumerate(upsets)),
        delay_us=(100, 1_000),
        straggle=0.0,
        snapshot_every=40,
    )


def _ran(plan: Plan) -> MembershipSimulation:
    simulation = simulation_of(plan)
    assert isinstance(simulation, MembershipSimulation)
    simulation.run()
    return simulation


@pytest.mark.parametrize("kind", ACTIONS)
def test_operator_action_completes(kind: str) -> None:
    """Without faults each action gets an outcome, and most change the members."""
    simulation = _ran(_plan(2, [kind, kind], replicas=5 if kind in {"shrink", "remove the leader"} else 3))
    assert simulation.kernel.seen[f"action: {kind}"] >= 2
    assert all(async_call.over for async_call in simulation.operator_tasks)
    changed = simulation.watch.members.configuration.epoch > 1
    assert changed or kind in {"transfer", "blunder", "two at once"}


def test_clients_follow_replacement_of_all_members() -> None:
    """The clients start with three addresses, and end up connected to the new members."""
    simulation = _ran(_plan(3, ["replace all", "replace all"]))
    assert not {1, 2, 3} & set(simulation.members)
    assert simulation.kernel.seen["Servers"]


@pytest.mark.parametrize("kind", injectors.MEMBERSHIP_FAULTS)
def test_membership_fault_takes_effect(kind: str) -> None:
    """The event that each fault waits for does occur."""
    simulation = _ran(_plan(1, ["replace one", "grow", "replace the leader", "shrink"], (kind,) * 20))
    assert simulation.kernel.seen[f"fault: {kind}"] == 20
    seen = simulation.kernel.seen
    if "change" in kind:
        assert seen["members: struck in a change"]
    elif kind == "removed replica comes back":
        assert seen["members: a removed replica came back"]


def test_membership_actions_leave_rest_of_plan_unchanged() -> None:
    """They have their own rng, so a plan without them is otherwise the same."""
    without = MENU._replace(actions={}, upsets={})
    changing = 0
    for seed in range(100):
        plan, plain = drawn(seed, MENU), drawn(seed, without)
        changing += bool(plan.actions)
        if not plan.actions:
            assert plan == plain
        else:
            names = [action.name for action in plan.actions]
            assert set(names) <= set(plan.parts)
            assert not plan.without(names).actions
    assert 15 <= changing <= 30


def test_same_seed_gives_same_trace() -> None:
    """Otherwise a failure could not be replayed."""
    seed = next(seed for seed in range(100) if Options().plan(seed).actions)
    plan = Options(faults_s=10).plan(seed)
    assert _ran(plan).kernel.trace == _ran(plan).kernel.trace


# --- checks


class _Log:
    """A log as the checker sees it, and the disks that hold it."""

    def __init__(self) -> None:
        members = tuple(Member(number, f"r{number}", bytes([number])) for number in (1, 2, 3))
        self.configuration = Configuration("simulated", 1, members, Simulation.settings)
        self.watch = MembersMonitor(Kernel(1), self.configuration)
        self.machine = Machine(self.configuration)
        self.slot = 0

    def add(self, kind: EntryKind, value: bytes, disks: tuple[int, ...] = (1, 2)) -> None:
        self.slot += 1
        entry = Entry(self.slot, Ballot(1, 1), int(kind), value)
        for disk in disks:
            self.watch.kept[disk].wrote([entry])
            self.watch.kept[disk].synced([entry])
        self.machine.apply(entry)
        self.watch.members.witnessed(self.machine, entry)

    def admit(self, number: int) -> None:
        admit = log_commands.Admit(f"r{number}", bytes([number]), 0, True)
        self.add(EntryKind.COMMAND, log_commands.codec.encode(admit))

    def configure(self, *numbers: int, **changed: Any) -> None:
        members = tuple(Member(number, f"r{number}", bytes([number])) for number in numbers)
        epoch = self.watch.members.configuration.epoch + 1
        new = self.configuration._replace(epoch=epoch, members=members)._replace(**changed)
        self.add(EntryKind.CONFIGURATION, encode_configuration(new))


def test_checker_accepts_valid_membership_change() -> None:
    log = _Log()
    log.admit(4)
    log.configure(1, 2, 3, 4)
    log.add(EntryKind.LEADS, encode_ballot(Ballot(2, 4)), (1, 2, 4))
    assert log.watch.members.configuration.ids == (1, 2, 3, 4)


def test_checker_requires_quorum_of_the_slots_members() -> None:
    """Two replicas are a quorum of three but not of four, and a learner does not count."""
    log = _Log()
    log.admit(4)
    with pytest.raises(AssertionError, match="on the disks of 1 of the members"):
        log.add(EntryKind.NOOP, b"", (1, 4))
    log = _Log()
    log.admit(4)
    log.configure(1, 2, 3, 4)
    with pytest.raises(AssertionError, match="on the disks of 2 of the members"):
        log.add(EntryKind.NOOP, b"", (1, 2))


def test_checker_rejects_leader_that_is_not_a_member() -> None:
    log = _Log()
    log.configure(2, 3)
    with pytest.raises(AssertionError, match="replica 1 leads, which is no member"):
        log.add(EntryKind.LEADS, encode_ballot(Ballot(2, 1)), (2, 3))


def test_checker_rejects_unadmitted_or_returning_member() -> None:
    log = _Log()
    with pytest.raises(AssertionError, match="was never admitted"):
        log.configure(1, 2, 3, 4)
    log = _Log()
    log.configure(1, 2)
    with pytest.raises(AssertionError, match="was never admitted"):
        log.configure(1, 2, 3)


def test_checker_detects_roster_mismatch() -> None:
    log = _Log()
    log.machine.roster.top = 7
    with pytest.raises(AssertionError, match="the highest id"):
        log.admit(4)
    log = _Log()
    log.admit(4)
    other = Machine(log.configuration)
    with pytest.raises(AssertionError, match="another roster"):
        log.watch.members.followed(other, 1)

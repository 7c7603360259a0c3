# SPDX-License-Identifier: Apache-2.0
"""Scenario in which programs delete objects and make them again, while operators send every command that changes
something. Each operator compares the answer with what the log has done.
"""

import random
from collections.abc import Callable, Iterable
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final

from dthreading._client.session import calls
from dthreading.commands.manage import members
from dthreading.wire.kinds.primitives import DELETE, Deletion, DeletionOutcome
from dthreading.wire.messages import Lifetime
from tests.faults.sim import injectors
from tests.faults.sim.checkers.invariants.operator_commands import CommandsMonitor
from tests.faults.sim.classes import DEPOT
from tests.faults.sim.clients.client import Ask, SimulatedClient, Sleep, Thread
from tests.faults.sim.group.operator_actions import steps_of
from tests.faults.sim.group.operators import Command, Steps
from tests.faults.sim.group.plan import Action, Menu, Plan, drawn
from tests.faults.sim.group.simulation import NOBODY
from tests.faults.sim.scenarios.membership import MembershipSimulation
from tests.faults.sim.workloads.base import Scene, Workload

if TYPE_CHECKING:
    from tests.faults.sim.core.host import Host

__all__ = ["OperatorsSimulation", "plan_of"]

FAULTS_US: Final = 20_000_000
USE: Final = "deleting"
NAMESPACE: Final = "operated"
"""The objects here are left out of the black-box history, whose models have no operators."""
BY: Final = "an operator"
MEMBER_ACTIONS: Final = ("grow", "replace one", "transfer")


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed."""
    rng = random.Random(f"{seed}/operators")
    menu = Menu(injectors.FAULT_WEIGHTS | injectors.MEMBERSHIP_FAULTS, {USE: 1.0})
    plan = drawn(seed, menu, replicas=3, clients=3, faults_us=FAULTS_US, core_only=False)
    kinds = [*ERRANDS, rng.choice(MEMBER_ACTIONS)]
    actions = (
        Action(f"w{n}", rng.randint(500_000, 4_000_000), kind, rng.getrandbits(32)) for n, kind in enumerate(kinds)
    )
    return plan._replace(clients=tuple(part._replace(think_s=0.4) for part in plan.clients), actions=tuple(actions))


def _target(kind: str, name: str, *arguments: Any) -> calls.Target:
    return calls.Target(NAMESPACE, name, kind, arguments, Lifetime.NAMED)


class Deleting(Workload):
    """Threads hold a lock and fill queues, and sometimes delete them. The reference model checks every answer."""

    def __init__(self, name: str, scene: Scene) -> None:
        super().__init__(name, scene)
        self.left_over = 0
        """The number of queues that were filled for operators to delete."""

    def threads(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Iterable[Thread]:
        for turn in self._hold, self._fill, self._delete:
            yield self._repeat(turn, random.Random(rng.random()), think_s)

    def _repeat(self, turn: Callable[[random.Random, int], Thread], rng: random.Random, think_s: float) -> Thread:
        thread = self.scene.thread_number()
        while self.scene.busy():
            yield self.scene.thinks(rng, think_s)
            yield from turn(rng, thread)

    def _hold(self, rng: random.Random, thread: int) -> Thread:
        lock = _target("Lock", rng.choice(("a", "b")))
        outcome = yield Ask(lock, "acquire", (False, thread), calls.TRY_ACQUIRE)
        if outcome.how == "ok" and outcome.value:
            yield Sleep(rng.choice((0.02, 0.3, 1.0)))
            yield Ask(lock, "release", (outcome.value,), calls.CALL)

    def _fill(self, rng: random.Random, _thread: int) -> Thread:
        name = "jobs"
        if rng.random() < 0.2:
            self.left_over += 1
            name = f"left over {self.left_over}"
        yield Ask(_target("Queue", name, 0, False), "put", (False, b"item"), calls.PUT_NOWAIT)

    def _delete(self, rng: random.Random, _thread: int) -> Thread:
        name = rng.choice(("a", "b", "jobs", "jobs"))
        deletion = Deletion(NAMESPACE, name, rng.choice(("", BY)), only_unused=rng.random() < 0.2)
        outcome = yield Ask(_target(calls.ANY_KIND, name), DELETE, tuple(deletion), calls.CALL)
        if outcome.how == "ok":
            self.scene.saw(f"operators: a program's deletion, {DeletionOutcome(outcome.value).name.lower()}")


def _query(name: str, *arguments: Any) -> Command:
    return Command(name, lambda: arguments)


def _release(simulation: OperatorsSimulation, rng: random.Random) -> Steps:
    """Take locks from their holders. The hold may be over when the command arrives."""
    while True:
        yield rng.randint(0, 800_000)
        name = rng.choice(("a", "b"))
        fence = getattr(simulation.watch.reference.objects.get((NAMESPACE, name)), "fence", None)
        if fence:
            took = (yield _query("release", NAMESPACE, name, fence, BY))["value"]
            assert not took or fence in simulation.watch.forced_fences, f"the hold {fence} was not taken by force"
            simulation.kernel.seen[f"operators: a forced release, {took}"] += 1


def _end(simulation: OperatorsSimulation, rng: random.Random) -> Steps:
    """End sessions, and have the request logged."""
    while True:
        yield rng.randint(2_000_000, 8_000_000)
        if sessions := list(simulation.watch.reference.sessions):
            session = rng.choice(sessions)
            assert (yield _query("record", "end", "", "", BY))["value"] is True
            assert (yield _query("end", session, BY))["value"] is True
            assert session not in simulation.watch.reference.sessions


def _delete_by_query(simulation: OperatorsSimulation, rng: random.Random) -> Steps:
    """Delete objects by the query of operators."""
    watch = simulation.watch
    while True:
        yield rng.randint(0, 1_000_000)
        if names := [name for _, name in watch.reference.objects if simulation.is_deleted_by_query(name)]:
            name = rng.choice(names)
            watch.unused["delete", name] += 1
            existed = (yield _query("delete", NAMESPACE, name, *rng.choice(((), (BY,)))))["value"]
            assert not existed or name in watch.deleted_names, f"{name!r} was not deleted"


def _add_and_remove_class(simulation: OperatorsSimulation, rng: random.Random) -> Steps:
    requests = {"objects.add": (DEPOT.number, DEPOT.program, False), "objects.remove": (DEPOT.name,)}
    while True:
        for query, arguments in requests.items():
            yield _query("list")
            simulation.watch.unused[query, DEPOT.name] += 1
            assert (yield _query(query, NAMESPACE, *arguments))["done"]
            yield rng.choice((0, 300_000, 2_000_000))


def _remove_by_address(simulation: OperatorsSimulation, rng: random.Random) -> Steps:
    """Remove a member that has lost its disk, while its successor waits at the same address."""
    replica = rng.choice([*simulation.members])
    host: Host | None = simulation.host_of(replica)
    if host is None or not simulation.may_lose(host):
        return
    address = simulation.members[replica].address
    simulation.lose(host)
    simulation.move_to_new_group(host, rng)
    listed = yield _query("list")
    if not any(row["replica"] == replica for row in listed["members"]):
        return  # another operator has replaced it meanwhile
    group = SimpleNamespace(request=lambda _verb: listed)
    answer = yield _query("remove", members._resolve_member(group, address))
    if answer.get("done"):
        assert answer["say"].startswith(f"replica {replica} "), f"replica {replica} was meant: {answer['say']}"
        simulation.kernel.seen["operators: a member was removed by its address"] += 1


def _dismiss(simulation: OperatorsSimulation, rng: random.Random) -> Steps:
    """Add a replica that never starts, and remove it again."""
    address, incarnation = f"r{NOBODY}", b"never started"
    yield _query("list")
    while not (ids := [id for id, one in simulation.watch.members.learners.items() if one.address == address]):
        yield Command("add", lambda: (address, incarnation), once=True)
        yield rng.randint(0, 500_000)
    yield _query("remove", str(ids[0]))


ERRANDS: Final[dict[str, Callable[[OperatorsSimulation, random.Random], Steps]]] = {
    "release": _release,
    "end": _end,
    "delete by query": _delete_by_query,
    "add and remove a class": _add_and_remove_class,
    "remove by address": _remove_by_address,
    "dismiss": _dismiss,
}


class OperatorsSimulation(MembershipSimulation):
    """A simulation with all commands of operators."""

    monitor_class = CommandsMonitor
    watch: CommandsMonitor

    def run(self) -> None:
        self.workloads[USE] = Deleting(USE, self.scene)
        super().run()

    def _steps_of(self, kind: str, rng: random.Random) -> Steps:
        return ERRANDS[kind](self, rng) if kind in ERRANDS else steps_of(self, kind, rng)

    def is_deleted_by_query(self, name: str) -> bool:
        """Return whether operators delete that object. The query is safe only for a name that is never used again."""
        return name.startswith("left over")

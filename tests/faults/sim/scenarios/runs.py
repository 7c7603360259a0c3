# SPDX-License-Identifier: Apache-2.0
"""Scenario in which processes with unnamed and private queues begin, pause and end, under the faults of any group.

The reference model checks every entry. This file checks what a user relies on, by the simulation's true time: a process
of a run never resets it, a later one does, and no process finds fewer items than it has seen without being told.
"""

import random
from collections.abc import Iterable
from functools import partial
from typing import Any, Final
from unittest import mock

from dthreading._client.session import calls
from dthreading.wire.identifiers import TEMPORARY
from dthreading.wire.messages import Close, Lifetime, Note
from replicas.machine.core import Effects, Machine
from replicas.machine.log_commands import Finish
from replicas.objects import owners
from replicas.paxos.values import Entry
from replicas.replica.core import Replica
from replicas.replica.members.known_peers import Admission
from replicas.storage import Storage
from tests.faults.sim import injectors
from tests.faults.sim.checkers import LogMonitor, MonitoredProgram
from tests.faults.sim.clients.client import Ask, SimulatedClient, Sleep, Thread
from tests.faults.sim.core.kernel import Kernel
from tests.faults.sim.group import thresholds
from tests.faults.sim.group.plan import Menu, Plan, drawn
from tests.faults.sim.group.replica import GroupProgram
from tests.faults.sim.group.simulation import NEW_SEEDS, Simulation
from tests.faults.sim.workloads.base import Scene, Workload

__all__ = ["RunsSimulation", "plan_of"]

USE: Final = "runs:r"
FAULTS_US: Final = 90_000_000
ABSENCE_S: Final = 12.0
"""Longer than a lease and the time after which a run finishes."""
SHORT_DAY_US: Final = 8_000_000
"""How long unused objects are kept in half of the simulations."""
SLACK_US: Final = 1_000_000
"""For the clocks' rates, and the way from a proposal to its entry."""


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed. Odd seeds have no faults but those of the processes."""
    plan = drawn(seed, Menu(injectors.FAULT_WEIGHTS, {USE: 1.0}), replicas=3, clients=3, core_only=False)
    clients = tuple(part._replace(uses=(USE,), think_s=1.0) for part in plan.clients)
    faults = plan.faults[::2] if seed % 2 == 0 else ()
    return plan._replace(clients=clients, faults=faults, faults_us=FAULTS_US, actions=(), visits=(), brings=())


class RunsMonitor(LogMonitor):
    """Also compares the group's decisions with the times at which processes truly began."""

    def __init__(self, kernel: Kernel, *, finishes_runs_at_exit: bool) -> None:
        super().__init__(kernel)
        self._finishes_runs_at_exit = finishes_runs_at_exit
        self._exits: dict[str, tuple[int, ...]] = {}
        """For each run that has lost its last session by a normal exit and is not finished: that slot and ballot."""
        self._runs_of: dict[int, list[str]] = {}
        self.began_us: dict[str, int] = {}
        self._used_us: dict[str, int] = {}
        self._finished: dict[str, tuple[int, tuple[int, ...]]] = {}

    def _witness(self, entry: Entry, command: Any, effects: Effects) -> None:
        super()._witness(entry, command, effects)
        lifetimes, now_us = self.reference.lifetimes, self.kernel.now_us
        if isinstance(command, Finish):
            self._finished[command.owner] = now_us, self.reference.in_force
        if self._finishes_runs_at_exit:
            self._check_exits(command)
        while lifetimes.entered:
            process, run, has_reset = lifetimes.entered.pop()
            finished_us, ballot = self._finished[run]
            if has_reset:
                assert self.began_us[process] > self._used_us[run], f"{process} has reset its own run"
            elif ballot == self.reference.in_force:  # another leader may have lost time
                assert self.began_us[process] < finished_us + SLACK_US, f"{process} finds an earlier run's data"
            self.kernel.seen["runs: a new one began" if has_reset else "runs: an old process found its data"] += 1
        self._used_us.update({key: now_us for keys in lifetimes.joined.values() for key in keys})

    def _check_exits(self, command: Any) -> None:
        """Check that a session that is opened after the exit of a run's last process never finds that run going on."""
        lifetimes, in_force = self.reference.lifetimes, self.reference.in_force
        if isinstance(command, Close) and command.session not in lifetimes.outlived:
            runs = filter(owners.is_run, self._runs_of.get(command.session, ()))
            self._exits |= {run: (self.reference.slot, *in_force) for run in runs if lifetimes.is_idle(run)}
        for run, (slot, *ballot) in list(self._exits.items()):
            if run in lifetimes.finished:
                self.kernel.seen["runs: one has finished at an exit"] += 1
            elif lifetimes.is_idle(run) and tuple(ballot) == tuple(in_force):
                continue
            elif tuple(ballot) == tuple(in_force):  # a new leader lets the run linger
                later = [session for session, keys in lifetimes.joined.items() if run in keys and session > slot]
                assert not later, f"session {later} has continued {run!r}, which ended in slot {slot}"
            del self._exits[run]
        self._runs_of = {session: list(keys) for session, keys in lifetimes.joined.items()}

    def _probe(self, machine: Machine) -> None:
        """Also compare which owners have finished, since the end of one may show in no answer for a long time."""
        lifetimes, finished = self.reference.lifetimes, list(machine.registry.owners.finished)
        expected = list(filter(lifetimes.is_idle, lifetimes.finished))
        assert finished == expected, f"slot {machine.applied}: {finished} have finished, not {expected}"
        super()._probe(machine)


class Runs(Workload):
    """Each process fills a private queue, and the unnamed queue of one of two modules."""

    def __init__(self, scene: Scene, began_us: dict[str, int], *, has_short_days: bool) -> None:
        super().__init__("r", scene)
        self._began_us, self._has_short_days = began_us, has_short_days

    def threads(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Iterable[Thread]:
        began = client.now()
        self._began_us[client.name] = self.scene.kernel.now_us
        # A jump only serves to end a lease early. A real process's age grows only by time that has passed.
        client.send_notes(lambda: Note(client.name, age_ms=int(1000 * (client.now() - client.jumped_s - began))))
        module = f"module{int(rng.random() < 0.2)}"
        unnamed = calls.Target("simulated", f"{module}.items", "SimpleQueue", (), int(Lifetime.AUTOMATIC))
        unnamed.owner = module
        private = calls.Target("simulated", f"items~{client.name}", "SimpleQueue", (), int(Lifetime.PRIVATE))
        yield self._fill(unnamed, rng, rng.choice((0.0, 0.0, 1.5 * ABSENCE_S)), think_s)
        yield self._fill(private, rng, 0.0, think_s)
        if self._has_short_days:
            yield self._work(calls.Target("simulated", "tasks", "Queue", (0, False), int(Lifetime.AUTOMATIC)), rng)
        if self.scene.kernel.seed in NEW_SEEDS:
            yield self._use_briefly(client, rng)

    def _use_briefly(self, client: SimulatedClient, rng: random.Random) -> Thread:
        """Collect owners: each temporary queue has a run of its own, and a manager's queue has that process."""
        while self.scene.busy():
            yield Sleep(rng.uniform(0, 3))
            if rng.random() < 0.85:
                items = calls.Target("simulated", f"brief{rng.randrange(12)}", "SimpleQueue", (), Lifetime.AUTOMATIC)
                items.flags = TEMPORARY
                items.is_borrowed = items.name.endswith(("0", "1"))
            else:
                manager = rng.choice(self.scene.clients).name
                items = calls.Target("simulated", f"managed~{manager}", "SimpleQueue", (), Lifetime.PRIVATE)
                items.owner = manager
            if rng.random() < 0.25:
                yield Ask(items, "put", (False, b"item"), calls.PUT_NOWAIT)
            else:
                yield Ask(items, "get", (False, 0), calls.GET_NOWAIT)
            client.session.detach(items)

    def _work(self, tasks: calls.Target, rng: random.Random) -> Thread:
        """Take tasks slowly, so that some are lost before another process joins."""
        number = self.scene.thread_number()
        while self.scene.busy():
            joined = yield Ask(tasks, "join", (number,), calls.JOIN, 0.1)
            self.scene.saw("runs: a join was told of a loss", int(joined.value == "tasks_lost"))
            yield Ask(tasks, "put", (False, b"task %d" % self.scene.thread_number(), None), calls.PUT_NOWAIT)
            got = yield Ask(tasks, "get", (False, number), calls.GET_NOWAIT)
            yield Sleep(rng.uniform(0, 5))
            if got.how == "ok" and got.session is not None:
                yield Ask(tasks, "task_done", (number, got.session.id), calls.GIVE_BACK)

    def _fill(self, items: calls.Target, rng: random.Random, first_s: float, think_s: float) -> Thread:
        yield Sleep(first_s)
        seen, was_told = 0, False
        while self.scene.busy():
            is_put = rng.random() < 0.5 and not was_told
            ask = (
                Ask(items, "put", (False, b"item"), calls.PUT_NOWAIT) if is_put else Ask(items, "qsize", (), calls.READ)
            )
            outcome = yield ask
            if outcome.how == "error":
                assert outcome.value == "gone", outcome
                if items.lifetime == Lifetime.PRIVATE:
                    assert self._has_short_days, f"{items} has ended before its process"
                    self.scene.saw("runs: an unused object was dropped")
                    return
                assert not was_told or outcome.session is not was_told, f"{items} is reported as gone again"
                self.scene.saw("runs: a process was told of a reset")
                seen, was_told = 0, outcome.session
            elif outcome.how == "interrupted":
                seen = 0 if items.lifetime == Lifetime.AUTOMATIC else seen
            elif outcome.how == "ok":
                assert is_put or outcome.value >= seen, f"{items} has {outcome.value} of {seen} items, in silence"
                seen, was_told = seen + 1 if is_put else outcome.value, False
            yield Sleep(rng.uniform(0, 2 * think_s))


class Conversions(Runs):
    """Each process also fills some named queues, and opens others as temporary, which it may shut down."""

    def threads(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Iterable[Thread]:
        yield from super().threads(client, rng, think_s)
        yield self._open_queues(rng)

    def _open_queues(self, rng: random.Random) -> Thread:
        for number in rng.sample(range(12), 12):
            if not self.scene.busy():
                return
            if rng.random() < 0.6:
                jobs = calls.Target("simulated", f"jobs{number}", "Queue", (0, False), int(Lifetime.NAMED))
                yield Ask(jobs, "put", (False, b"job %d" % self.scene.thread_number(), None), calls.PUT_NOWAIT)
            else:
                jobs = calls.Target("simulated", f"jobs{number}", "Queue", (0, False), int(Lifetime.AUTOMATIC))
                jobs.flags = TEMPORARY
                yield Ask(jobs, "qsize", (), calls.READ)
                if rng.random() < 0.5:
                    yield Ask(jobs, "shutdown", (False,), calls.PUT_NOWAIT)
            yield Sleep(rng.uniform(0, 1))


class ServerWithoutLinger(MonitoredProgram):
    """A replica that finishes a run as soon as its last process has exited normally."""

    def _member(self, storage: Storage, admission: Admission, now_ms: int) -> Replica:
        core = super()._member(storage, admission, now_ms)
        core.shell.finishes_runs_at_exit = True
        return core


class RunsSimulation(Simulation):
    """A simulation whose processes come and go."""

    watch: RunsMonitor

    @property
    def _finishes_runs_at_exit(self) -> bool:
        """Whether the replicas behave as servers without `--linger`."""
        return self.plan.seed in NEW_SEEDS and self.plan.seed % 3 == 2

    def _make_watch(self) -> LogMonitor:
        return RunsMonitor(self.kernel, finishes_runs_at_exit=self._finishes_runs_at_exit)

    def _make_program(self, number: int, rng: random.Random) -> GroupProgram:
        if not self._finishes_runs_at_exit:
            return super()._make_program(number, rng)
        return ServerWithoutLinger(self.watch, number, self.configuration, rng, **self._replica_settings())

    def _draw_thresholds(self, rng: random.Random) -> list[thresholds.Threshold]:
        neutral = super()._draw_thresholds(rng)
        return neutral + thresholds.draw_for_owners(rng) if self.plan.seed in NEW_SEEDS else neutral

    def run(self) -> None:
        has_short_days = self.plan.seed % 4 in {0, 3}
        workload = Conversions if self.plan.seed % 5 == 0 else Runs
        self.workloads[USE] = workload(self.scene, self.watch.began_us, has_short_days=has_short_days)
        self.later(3_000_000, self._disturb, self.kernel.rng("runs"))
        with mock.patch.object(owners, "UNUSED_US_MAX", SHORT_DAY_US if has_short_days else owners.UNUSED_US_MAX):
            super().run()

    def _disturb(self, rng: random.Random) -> None:
        """Strike one process, or all of them, so that their runs finish."""
        self.later(rng.randint(3_000_000, 15_000_000), self._disturb, rng)
        running = [client for client in self.clients if client.session.runs(client.now())]
        for client in running if rng.random() < 0.8 else running[:1]:
            way = rng.random()
            if way < 0.15:
                client.jump(2 * self.ttl_us)  # it gives up a session that the group still has
            elif way < 0.5:
                client.pause(int(rng.uniform(1, 2) * ABSENCE_S * 1e6))
            else:
                rng.choice((client.kill, partial(client.leave, closing=True), partial(client.leave, closing=False)))()
                self.clients.remove(client)
                self.later(int(rng.uniform(0.3, 1.2) * ABSENCE_S * 1e6), self._play, self._parts[client])

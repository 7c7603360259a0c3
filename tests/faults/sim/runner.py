# SPDX-License-Identifier: Apache-2.0
"""Runs the simulation of a seed, and adds the replay command to a failure. Used by tests, searches and gates."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import NamedTuple

from tests.faults.sim import injectors, workloads
from tests.faults.sim.classes import VERSIONS
from tests.faults.sim.clients.network_clients import KINDS
from tests.faults.sim.group import operator_actions
from tests.faults.sim.group.plan import FAULTS_US, Menu, Plan, drawn
from tests.faults.sim.group.simulation import Simulation
from tests.faults.sim.scenarios import containers as containers_scenario
from tests.faults.sim.scenarios import coroutines as coroutines_scenario
from tests.faults.sim.scenarios import database as database_scenario
from tests.faults.sim.scenarios import deadlocks as deadlocks_scenario
from tests.faults.sim.scenarios import kept_locks, queue_blocks, read_write_lock
from tests.faults.sim.scenarios import partitions as partitions_scenario
from tests.faults.sim.scenarios import pauses as pauses_scenario
from tests.faults.sim.scenarios import signals as signals_scenario
from tests.faults.sim.scenarios import slow_disks as slow_disks_scenario
from tests.faults.sim.scenarios import transactions as transactions_scenario
from tests.faults.sim.scenarios.authentication import GuardedSimulation
from tests.faults.sim.scenarios.membership import MembershipSimulation
from tests.faults.sim.scenarios.user_classes import ClassesSimulation
from tests.faults.sim.scenarios.user_programs import ProgramsSimulation, plan_of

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


class Options(NamedTuple):
    """The options that determine a plan besides its seed. None means that the value is drawn."""

    replicas: int | None = None
    clients: int | None = None
    faults_s: float = FAULTS_US / 1e6
    core_only: bool | None = None
    without: tuple[str, ...] = ()
    programs: bool = False
    """Select the scenario of user programs. Of the other options, only `without` applies to a scenario."""
    coroutines: bool = False
    """Select the asyncio scenario."""
    read_write: bool = False
    """Select the ReadWriteLock scenario."""
    queues: bool = False
    """Select the scenario of batches and blocks."""
    delays: bool = False
    """Select that scenario with delayed items and retries."""
    queue_endings: bool = False
    """Select that scenario with queues that are cleared, retried and shut down."""
    deadlocks: bool = False
    """Select the deadlock scenario."""
    database: bool = False
    """Select the scenario whose log is kept in a database."""
    keeping: bool = False
    """Select the kept lock scenario."""
    containers: bool = False
    """Select the Dict and List scenario."""
    partitions: bool = False
    """Select the scenario of lasting partitions."""
    transactions: bool = False
    """Select the scenario of transactions."""
    slow_disks: bool = False
    """Select the scenario in which all disks are slow."""
    signals: bool = False
    """Select the scenario of signals through semaphores."""
    pauses: bool = False
    """Select the scenario of pauses between calls."""

    def plan(self, seed: int) -> Plan:
        """Return the plan of a seed."""
        if self.signals:
            return signals_scenario.plan_of(seed).without(self.without)
        if self.pauses:
            return pauses_scenario.plan_of(seed).without(self.without)
        if self.slow_disks:
            return slow_disks_scenario.plan_of(seed).without(self.without)
        if self.transactions:
            return transactions_scenario.plan_of(seed).without(self.without)
        if self.partitions:
            return partitions_scenario.plan_of(seed).without(self.without)
        if self.database:
            return database_scenario.plan_of(seed).without(self.without)
        if self.containers:
            return containers_scenario.plan_of(seed).without(self.without)
        if self.queue_endings:
            return queue_blocks.plan_of(seed, "ending:j").without(self.without)
        if self.queues or self.delays:
            return queue_blocks.plan_of(seed, "delayed:j" if self.delays else "jobs:j").without(self.without)
        if self.read_write:
            return read_write_lock.plan_of(seed).without(self.without)
        if self.deadlocks:
            return deadlocks_scenario.plan_of(seed).without(self.without)
        if self.keeping:
            return kept_locks.plan_of(seed).without(self.without)
        if self.coroutines:
            return coroutines_scenario.plan_of(seed).without(self.without)
        if self.programs:
            return plan_of(seed).without(self.without)
        return drawn(
            seed,
            MENU,
            replicas=self.replicas,
            clients=self.clients,
            faults_us=int(self.faults_s * 1e6),
            core_only=self.core_only,
        ).without(self.without)

    def command(self, seed: int) -> str:
        """Return the command that replays this simulation."""
        scenarios = (name for name, default in self._field_defaults.items() if default is False)
        what = next((name for name in scenarios if getattr(self, name)), "group")
        words = [f"python -m tests.faults.sim.replay {what.replace('_', '-')} {seed}"]
        words += [f"--replicas {self.replicas}"] if self.replicas is not None else []
        words += [f"--clients {self.clients}"] if self.clients is not None else []
        words += [f"--seconds {self.faults_s:g}"] if self.faults_s != FAULTS_US / 1e6 else []
        words += [["--whole", "--core-only"][self.core_only]] if self.core_only is not None else []
        words += [f"--without {','.join(self.without)}"] if self.without else []
        return " ".join(words)


DRAWN = Options()
PROGRAMS = Options(programs=True)
COROUTINES = Options(coroutines=True)
DATABASE = Options(database=True)
QUEUES = Options(queues=True)
DELAYS = Options(delays=True)
QUEUE_ENDINGS = Options(queue_endings=True)
READ_WRITE = Options(read_write=True)
CONTAINERS = Options(containers=True)
DEADLOCKS = Options(deadlocks=True)
KEEPING = Options(keeping=True)
PARTITIONS = Options(partitions=True)
TRANSACTIONS = Options(transactions=True)
SLOW_DISKS = Options(slow_disks=True)
PAUSES = Options(pauses=True)

SLOW_DISKS_EVERY = 7
"""One seed in this many of a long run has slow disks. It is a prime, so that those seeds have every kind of plan."""


def in_long_run(seed: int, options: Options) -> Options:
    """Return the options with which a long run that was started with `options` runs this seed."""
    if options == DRAWN and seed % SLOW_DISKS_EVERY == 0:
        return SLOW_DISKS
    return options


def simulation_of(plan: Plan, story: Callable[[str], None] | None = None) -> Simulation:
    """Create the right kind of simulation for a plan."""
    if plan.signals:
        return signals_scenario.class_of(plan.seed)(plan, story)
    if plan.pauses:
        return pauses_scenario.PausesSimulation(plan, story)
    if plan.slow_disks:
        return slow_disks_scenario.SlowDisksSimulation(plan, story)
    if plan.transactions:
        return transactions_scenario.TransactionsSimulation(plan, story)
    if plan.partitions:
        return partitions_scenario.PartitionsSimulation(plan, story)
    if plan.database:
        return database_scenario.DatabaseSimulation(plan, story)
    if plan.containers:
        return containers_scenario.ContainersSimulation(plan, story)
    if plan.queues:
        return queue_blocks.QueuesSimulation(plan, story)
    if plan.read_write:
        return read_write_lock.ReadWriteSimulation(plan, story)
    if plan.deadlocks:
        return deadlocks_scenario.DeadlocksSimulation(plan, story)
    if plan.keeping:
        return kept_locks.KeepingSimulation(plan, story)
    if plan.coroutines:
        return coroutines_scenario.CoroutinesSimulation(plan, story)
    if plan.programs:
        return ProgramsSimulation(plan, story)
    if plan.brings:
        return ClassesSimulation(plan, story)
    if plan.visits:
        return GuardedSimulation(plan, story)
    return MembershipSimulation(plan, story) if plan.actions else Simulation(plan, story)


def run_group(seed: int, options: Options = DRAWN, story: Callable[[str], None] | None = None) -> Simulation:
    """Run a simulation to its end. Any exception gets a note with the replay command."""
    simulation = simulation_of(options.plan(seed), story)
    try:
        simulation.run()
    except Exception as error:
        error.add_note(f"\n{simulation.describe()}\n\nsee it again with: {options.command(seed)}")
        raise
    return simulation


def fails(seed: int, options: Options) -> tuple[str, ...] | None:
    """Return the type and location of a simulation's failure, or None if it passes."""
    try:
        simulation_of(options.plan(seed)).run()
    except Exception as error:
        trace = error.__traceback__
        assert trace is not None
        while trace.tb_next is not None:
            trace = trace.tb_next
        return type(error).__name__, trace.tb_frame.f_code.co_filename, str(trace.tb_lineno)
    return None


def shrunk(seed: int, options: Options, told: Callable[[Collection[str]], None] = lambda _: None) -> Options:
    """Omit faults and clients as long as the same failure remains (Zeller's ddmin over the parts of the plan)."""
    failure = fails(seed, options)
    assert failure is not None, "this simulation does not fail"
    kept = options.plan(seed).parts
    left_out = set(options.without)
    chunk = max(1, len(kept) // 2)
    while kept:
        smaller = False
        for start in range(0, len(kept), chunk):
            try_without = left_out | set(kept[start : start + chunk])
            if fails(seed, options._replace(without=tuple(sorted(try_without)))) == failure:
                left_out = try_without
                kept = [name for name in kept if name not in left_out]
                told(kept)
                smaller = True
                break
        if not smaller:
            if chunk == 1:
                break
            chunk = max(1, chunk // 2)
    return options._replace(without=tuple(sorted(left_out, key=lambda name: (name[0], int(name[1:])))))

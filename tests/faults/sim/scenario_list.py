# SPDX-License-Identifier: Apache-2.0
"""The list of all scenarios. `make sim`, the replay and the mutants' trials know a scenario once it is listed here."""

from collections.abc import Callable
from functools import partial
from typing import Any, Final, NamedTuple

from tests.faults.sim.consensus.simulation import SIZES, ConsensusSimulation
from tests.faults.sim.group.plan import Plan
from tests.faults.sim.scenarios import (
    audits,
    call_logs,
    changed_limits,
    clocks,
    colocated_clients,
    containers,
    coroutines,
    database,
    deadlocks,
    deploys,
    elections,
    followers,
    general,
    idle_workers,
    interrupted_tasks,
    jobs,
    journal,
    kept_locks,
    lanes,
    large_things,
    lock_holders,
    lost_commits,
    many_keys,
    old_copies,
    old_data,
    operators,
    overlapping_runs,
    partitions,
    paused_clients,
    pauses,
    priorities,
    quarantine,
    queue_blocks,
    quotas,
    rate_limits,
    read_write_lock,
    releases,
    retry_options,
    revocations,
    rooms,
    runs,
    salvage,
    several_queues,
    signals,
    slow_disks,
    stopped_processes,
    task_leaders,
    transactions,
    uploads,
    user_programs,
)
from tests.faults.sim.storage.simulation import Directory

Story = Callable[[str], None] | None


class Scenario(NamedTuple):
    """A kind of simulation."""

    plan_of: Callable[[int], Plan]
    """Draws the plan of a seed."""
    simulation_of: Callable[[Plan, Story], Any]
    """Creates the simulation of a plan, which has `run()`, `describe()` and a `kernel`."""
    share: int = 1
    """Its weight in a long run."""


def _empty_plan(seed: int) -> Plan:
    """Return a plan for a simulation that draws its faults while it runs. It has no parts that could be omitted."""
    return Plan(
        seed,
        replicas=1,
        faults_us=0,
        core_only=False,
        delay_us=(0, 0),
        straggle=0.0,
        snapshot_every=0,
        clients=(),
        faults=(),
    )


def _consensus_plan(seed: int) -> Plan:
    return _empty_plan(seed)._replace(replicas=SIZES[seed % len(SIZES)])


def _consensus(plan: Plan, story: Story) -> ConsensusSimulation:
    return ConsensusSimulation(plan.seed, replicas=plan.replicas, story=story)


def _storage(plan: Plan, story: Story) -> Directory:
    return Directory(plan.seed, story)


SCENARIOS: Final = {
    # Only some of its seeds have membership changes, guests or user classes, so it needs more of them.
    "group": Scenario(general.plan_of, general.simulation_of, share=5),
    "audits": Scenario(general.plan_of, audits.simulation_of),
    "call-logs": Scenario(call_logs.plan_of, call_logs.CallLogsSimulation),
    "clocks": Scenario(clocks.plan_of, clocks.ClocksSimulation),
    "colocated-clients": Scenario(colocated_clients.plan_of, colocated_clients.Neighbourhood),
    "consensus": Scenario(_consensus_plan, _consensus),
    "containers": Scenario(containers.plan_of, containers.ContainersSimulation),
    "coroutines": Scenario(coroutines.plan_of, coroutines.CoroutinesSimulation),
    "database": Scenario(database.plan_of, database.DatabaseSimulation),
    "deadlocks": Scenario(deadlocks.plan_of, deadlocks.DeadlocksSimulation),
    "delays": Scenario(partial(queue_blocks.plan_of, workload="delayed:j"), queue_blocks.QueuesSimulation),
    "deploys": Scenario(deploys.plan_of, deploys.DeploysSimulation),
    "elections": Scenario(elections.plan_of, elections.ElectionsSimulation),
    "fenced-changes": Scenario(partial(lock_holders.plan_of, program="fenced"), lock_holders.HoldersSimulation),
    "followers": Scenario(followers.plan_of, followers.FollowersSimulation),
    "idle-workers": Scenario(idle_workers.plan_of, idle_workers.IdleWorkersSimulation),
    "jobs": Scenario(lanes.plan_of, jobs.JobsSimulation),
    "journal": Scenario(journal.plan_of, journal.simulation_of),
    "keeping": Scenario(kept_locks.plan_of, kept_locks.KeepingSimulation),
    "interrupted-tasks": Scenario(interrupted_tasks.plan_of, interrupted_tasks.InterruptedTasksSimulation),
    "lanes": Scenario(lanes.plan_of, lanes.LanesSimulation),
    "large": Scenario(large_things.plan_of, large_things.LargeSimulation, share=2),
    "limits": Scenario(changed_limits.plan_of, changed_limits.LimitsSimulation),
    "lost-commits": Scenario(lost_commits.plan_of, lost_commits.LostCommitsSimulation),
    "many-keys": Scenario(many_keys.plan_of, many_keys.ManyKeysSimulation),
    "nested-locks": Scenario(partial(lock_holders.plan_of, program="jobs"), lock_holders.HoldersSimulation),
    "old-copies": Scenario(old_copies.plan_of, old_copies.OldCopiesSimulation),
    "old-data": Scenario(old_data.plan_of, old_data.simulation_of),
    "operators": Scenario(operators.plan_of, operators.OperatorsSimulation, share=2),
    "overlapping-runs": Scenario(overlapping_runs.plan_of, overlapping_runs.OverlappingSimulation),
    "partitions": Scenario(partitions.plan_of, partitions.PartitionsSimulation),
    "paused-clients": Scenario(paused_clients.plan_of, paused_clients.PausedHoldersSimulation),
    "pauses": Scenario(pauses.plan_of, pauses.PausesSimulation),
    "priorities": Scenario(priorities.plan_of, priorities.PrioritiesSimulation),
    "programs": Scenario(user_programs.plan_of, user_programs.ProgramsSimulation),
    "quarantine": Scenario(quarantine.plan_of, quarantine.QuarantineSimulation),
    "queue-endings": Scenario(partial(queue_blocks.plan_of, workload="ending:j"), queue_blocks.QueuesSimulation),
    "queues": Scenario(queue_blocks.plan_of, queue_blocks.QueuesSimulation),
    "quotas": Scenario(quotas.plan_of, quotas.QuotasSimulation),
    "rate-limits": Scenario(rate_limits.plan_of, rate_limits.RateLimitsSimulation),
    "read-write": Scenario(read_write_lock.plan_of, read_write_lock.ReadWriteSimulation),
    "releases": Scenario(releases.plan_of, releases.ReleasesSimulation),
    "retry-options": Scenario(retry_options.plan_of, retry_options.RetryOptionsSimulation),
    "revocations": Scenario(revocations.plan_of, revocations.RevocationsSimulation),
    "rooms": Scenario(rooms.plan_of, rooms.RoomsSimulation),
    "runs": Scenario(runs.plan_of, runs.RunsSimulation),
    "salvage": Scenario(salvage.plan_of, salvage.simulation_of),
    "several-queues": Scenario(several_queues.plan_of, several_queues.SeveralQueuesSimulation),
    "signal-handlers": Scenario(partial(lock_holders.plan_of, program="signalled"), lock_holders.HoldersSimulation),
    "signals": Scenario(signals.plan_of, signals.simulation_of),
    "slow-disks": Scenario(slow_disks.plan_of, slow_disks.SlowDisksSimulation),
    "stopped-processes": Scenario(stopped_processes.plan_of, stopped_processes.StoppedSimulation),
    "storage": Scenario(_empty_plan, _storage),
    "task-leaders": Scenario(task_leaders.plan_of, task_leaders.LeadersSimulation),
    "transactions": Scenario(transactions.plan_of, transactions.TransactionsSimulation),
    "uploads": Scenario(uploads.plan_of, uploads.UploadsSimulation),
}

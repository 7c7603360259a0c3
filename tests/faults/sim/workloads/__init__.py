# SPDX-License-Identifier: Apache-2.0
"""Workloads: what simulated clients do with each primitive, and what a user must observe meanwhile.

`OBJECTS` lists the objects that a simulation may have, as "kind:name", with the probability of each. Most
simulations have four or five, so that clients contend for them.
"""

from tests.faults.sim.workloads.barriers import BarrierOfOne, BarrierOfTwo, BarrierUse
from tests.faults.sim.workloads.base import Scene, Workload
from tests.faults.sim.workloads.conditions import Buffer, Meeting, PingPong
from tests.faults.sim.workloads.events import EventUse
from tests.faults.sim.workloads.lifetimes import Automatic, MismatchedNames, PrivateLocks, ShortLivedThreads
from tests.faults.sim.workloads.locks import LockUse, NestedUse
from tests.faults.sim.workloads.mixed import Philosophers, Pipeline
from tests.faults.sim.workloads.objects import CrewUse, DepotUse, SeveralTills, TillUse
from tests.faults.sim.workloads.queue_blocks import Jobs
from tests.faults.sim.workloads.queue_delays import DelayedJobs
from tests.faults.sim.workloads.queue_endings import EndingJobs
from tests.faults.sim.workloads.queue_variants import LifoQueueUse, PriorityQueueUse, QueueUse, SimpleQueueUse
from tests.faults.sim.workloads.queues import RedeliveringQueueUse
from tests.faults.sim.workloads.semaphores import ExcessReleases, PermitUse, SemaphoreUse, Tickets

__all__ = ["CLASSES", "KINDS", "OBJECTS", "Scene", "Workload", "workload"]

KINDS: dict[str, type[Workload]] = {
    "lock": LockUse,
    "rlock": NestedUse,
    "meeting": Meeting,
    "buffer": Buffer,
    "pingpong": PingPong,
    "semaphore": SemaphoreUse,
    "permits": PermitUse,
    "tickets": Tickets,
    "excess": ExcessReleases,
    "event": EventUse,
    "barrier": BarrierUse,
    "pairs": BarrierOfTwo,
    "alone": BarrierOfOne,
    "goods": RedeliveringQueueUse,
    "parcels": QueueUse,
    "lifo": LifoQueueUse,
    "priority": PriorityQueueUse,
    "simple": SimpleQueueUse,
    "jobs": Jobs,
    "delayed": DelayedJobs,
    "ending": EndingJobs,
    "private": PrivateLocks,
    "automatic": Automatic,
    "misfits": MismatchedNames,
    "crowd": ShortLivedThreads,
    "forks": Philosophers,
    "pipeline": Pipeline,
    "depot": DepotUse,
    "crew": CrewUse,
    "till": TillUse,
    "tills": SeveralTills,
}

OBJECTS = {
    "lock:a": 0.5,
    "lock:b": 0.15,
    "rlock:r": 0.25,
    "meeting:m": 0.25,
    "buffer:f": 0.2,
    "pingpong:p": 0.2,
    "semaphore:s": 0.2,
    "permits:t": 0.15,
    "tickets:k": 0.15,
    "excess:x": 0.2,
    "event:e": 0.25,
    "barrier:b": 0.2,
    "pairs:z": 0.1,
    "alone:o": 0.05,
    "goods:g": 0.35,
    "parcels:q": 0.2,
    "lifo:l": 0.15,
    "priority:y": 0.15,
    "simple:i": 0.2,
    "private:v": 0.2,
    "automatic:u": 0.15,
    "misfits:w": 0.15,
    "crowd:c": 0.15,
    "forks:h": 0.2,
    "pipeline:n": 0.15,
}

CLASSES = ("depot:d", "crew:w")
"""The objects of user classes, which only some simulations have (`Plan.brings`)."""


def workload(use: str, scene: Scene) -> Workload:
    """Create the workload for "kind:name"."""
    kind, _, name = use.partition(":")
    return KINDS[kind](name, scene)

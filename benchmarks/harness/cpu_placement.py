# SPDX-License-Identifier: Apache-2.0
"""CPU pinning: all processes on one CPU (SAME), the leader on one and the rest on another (DIFF), or unpinned.

Waking an idle CPU dominates a short call, and the kernel migrates processes. A latency is therefore comparable
only with baselines measured in the same placement.
"""

import contextlib
import os
from collections.abc import Iterable, Iterator
from enum import Enum
from pathlib import Path


class Placement(Enum):
    """How the leader and the other processes are pinned to CPUs."""

    SAME = "same CPU"
    DIFF = "leader on a CPU of its own"
    FREE = "unpinned"


ALL = frozenset(os.sched_getaffinity(0))


def possible() -> list[Placement]:
    """Return the placements that this machine allows; DIFF needs two CPUs."""
    return list(Placement) if len(ALL) > 1 else [Placement.SAME, Placement.FREE]


def leader_cpus(placement: Placement) -> frozenset[int]:
    return ALL if placement is Placement.FREE else frozenset({min(ALL)})


def other_cpus(placement: Placement) -> frozenset[int]:
    return frozenset({max(ALL)}) if placement is Placement.DIFF else leader_cpus(placement)


def put(pid: int, cpus: Iterable[int]) -> None:
    """Pin all threads of a process. Threads started later inherit the affinity."""
    for task in Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(ProcessLookupError):
            os.sched_setaffinity(int(task.name), cpus)


def place(placement: Placement, leader: int, others: Iterable[int]) -> None:
    """Pin the leader and the other processes, given by their ids."""
    put(leader, leader_cpus(placement))
    for pid in others:
        put(pid, other_cpus(placement))


@contextlib.contextmanager
def here(placement: Placement) -> Iterator[None]:
    """Temporarily pin the calling thread to the CPUs of the non-leader processes."""
    before = os.sched_getaffinity(0)
    os.sched_setaffinity(0, other_cpus(placement))
    try:
        yield
    finally:
        os.sched_setaffinity(0, before)

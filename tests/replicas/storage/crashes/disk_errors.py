# SPDX-License-Identifier: Apache-2.0
"""Injects EIO or ENOSPC at each operation of a workload and checks what storage does next.

Storage must raise `StorageFailed`, acknowledge nothing more and do no more I/O. After any crash, acknowledged
data must be recovered, and a step in progress must be recovered completely or not at all.
"""

import errno
from types import ModuleType
from typing import Final

from replicas.paxos.values import Ballot, Promised
from tests.replicas.storage.crashes import states
from tests.replicas.storage.crashes.oracle import Allowed, brief
from tests.replicas.storage.crashes.search import opened
from tests.replicas.storage.crashes.workload import Workload

__all__ = ["every_failure"]

CHANGING: Final = ("write", "create", "truncate", "rename")
"""The operations that may need space, and so can fail with ENOSPC."""


def every_failure(package: ModuleType, seed: int, steps: int = 24) -> tuple[list[str], int]:
    """Fails each operation of the workload's first process in each way. Returns the problems and the
    number of states.
    """
    problems: list[str] = []
    tried = 0
    whole = Workload(package, seed, steps, only_one_life=True)
    for index, op in enumerate(whole.lives[0].ops):
        for error in (errno.EIO, errno.ENOSPC) if op.kind in CHANGING else (errno.EIO,):
            workload = Workload(package, seed, steps, only_one_life=True, fail_at=index, fail_with=error)
            violation, states_tried = _after(package, workload)
            tried += states_tried
            if violation is not None:
                problems.append(
                    f"seed {seed}, operation {index} ({op}) failed with {errno.errorcode[error]}\n  {violation}"
                )
                return problems, tried
    return problems, tried


def _after(package: ModuleType, workload: Workload) -> tuple[str | None, int]:
    if not isinstance(workload.ended_by, package.StorageFailed):
        return f"it ended by {workload.ended_by!r} instead of StorageFailed", 1
    violation = None if workload.was_opening else _goes_on(package, workload)
    if violation is not None:
        return violation, 1
    life = workload.lives[-1]
    prefix = len(life.ops)
    unsynced, allowed = life.unsynced(prefix), Allowed(life.allowed(prefix))
    tried = 0
    for state in states.untorn(unsynced, workload.rng, states.FEW):
        tried += 1
        _, outcome, _ = opened(package, state.files)
        if isinstance(outcome, str):
            return outcome, tried
        violation = allowed.violation(outcome)
        if violation is not None:
            return f"{brief(outcome)}\n  {violation}", tried
    return None, tried


def _goes_on(package: ModuleType, workload: Workload) -> str | None:
    """Describes any I/O that storage did after the disk had failed."""
    storage, ops = workload.storage, len(workload.disk.ops)
    header = package.SnapshotHeader(10_000, None, 0, b"", Ballot(0, 0))
    attempts = {
        "sync": lambda: storage.sync([Promised(Ballot(10_000, 1))]),
        "an empty sync": lambda: storage.sync([]),
        "prepare": storage.prepare,
        "form": lambda: storage.form(b"formation"),
        "begin_snapshot": lambda: storage.begin_snapshot(header),
        "receive_snapshot": lambda: storage.receive_snapshot(header),
    }
    for name, attempt in attempts.items():
        try:
            attempt()
        except (package.StorageFailed, AssertionError) as error:
            if isinstance(error, AssertionError) and storage.identity is not None:
                return f"{name} after a failure ended by {error!r}"
            continue
        return f"{name} was answered after the disk had failed"
    return "it asked the disk for more after it had failed" if len(workload.disk.ops) > ops else None

# SPDX-License-Identifier: Apache-2.0
"""Rebuilds a crash state from its name and prints how it arose, step by step."""

import random
from types import ModuleType

from tests.replicas.storage.crashes import states
from tests.replicas.storage.crashes.crash_model import Unsynced
from tests.replicas.storage.crashes.oracle import Outcome, brief
from tests.replicas.storage.crashes.recorder import Files, Op
from tests.replicas.storage.crashes.search import opened
from tests.replicas.storage.crashes.states import CrashState
from tests.replicas.storage.crashes.workload import Workload

__all__ = ["replay", "state_of"]


def replay(package: ModuleType, name: str) -> str:
    """Describes the operations that led to the named state, what survived the power cut, and the result of recovery."""
    if ":" not in name:
        workload = Workload(package, int(name))
        return f"run {name} itself ended by {workload.ended_by!r}"
    first, *rest = name.split("/")
    seed, life_number, prefix, number = first.split(":")
    workload = Workload(package, int(seed))
    life = workload.lives[int(life_number)]
    lines = [f"life {life_number} of run {seed}, found with {_names(life.base)}"]
    unsynced = Unsynced(life.base)
    lines += _operations(unsynced, life.ops[: int(prefix)])
    state = _numbered(unsynced, f"{seed}:{life_number}:{prefix}", number, states.THOROUGH)
    lines += ["the power goes; of what was unsynced is left:", *states.listing(unsynced, state)]
    lines.append("allowed is one of:")
    lines += [f"    {brief(Outcome(view=model.view()))}" for model in life.allowed(int(prefix))]
    path = first
    for step in rest:
        prefix, number = step.split(":")
        disk, outcome, _ = opened(package, state.files)
        lines.append(f"opened, it says: {outcome if isinstance(outcome, str) else brief(outcome)}")
        lines.append(f"but the power goes again, after {prefix} of its operations:")
        unsynced = Unsynced(state.files)
        lines += _operations(unsynced, disk.ops[: int(prefix)])
        path = f"{path}/{prefix}"
        state = _numbered(unsynced, path, number, states.FEW)
        lines += ["of what was unsynced is left:", *states.listing(unsynced, state)]
        path = f"{path}:{number}"
    _, outcome, _ = opened(package, state.files)
    lines.append(f"found: {_names(state.files)}")
    lines.append(f"opened, it says: {outcome if isinstance(outcome, str) else brief(outcome)}")
    return "\n".join(lines)


def state_of(package: ModuleType, name: str) -> Files:
    """The files of a crash state of the workload itself, not of a recovery."""
    seed, life_number, prefix, number = name.split(":")
    unsynced = Workload(package, int(seed)).lives[int(life_number)].unsynced(int(prefix))
    return _numbered(unsynced, f"{seed}:{life_number}:{prefix}", number, states.THOROUGH).files


def _numbered(unsynced: Unsynced, name: str, number: str, limits: states.Limits) -> CrashState:
    if number.startswith("t"):
        for found, state in states.torn(unsynced, random.Random(name), 1.0, 1.0):
            if found == int(number[1:]):
                return state
    else:
        for found, state in enumerate(states.untorn(unsynced, random.Random(name), limits)):
            if found == int(number):
                return state
    raise LookupError(f"there is no state {name}:{number}")


def _operations(unsynced: Unsynced, ops: list[Op]) -> list[str]:
    for index, op in enumerate(ops):
        unsynced.apply(index, op)
    return [f"{index:5}  {op}" for index, op in enumerate(ops)]


def _names(files: Files) -> str:
    return ", ".join(f"{name} ({len(data)})" for name, data in sorted(files.items())) or "nothing"

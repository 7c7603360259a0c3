# SPDX-License-Identifier: Apache-2.0
"""Classic solutions give the trace that `multiprocessing` gives, although their processes exit or pause."""

import os
import re
import signal
from pathlib import Path

import pytest

from tests.system.programs import Group, Programs, state_of
from tests.system.textbook.solutions import SOLUTIONS

pytestmark = pytest.mark.deep

PLAY = str(Path(__file__).with_name("play.py"))


def standard_trace(start: Programs, name: str) -> str:
    program = start.run([PLAY, name, "standard"])
    for _ in range(int(program.hears())):
        program.tell()
        program.hears()
    program.ends()
    return (start.folder / "standard").read_text()


def trace(start: Programs, group: Group, name: str, objects: str, paused: int | None = None) -> str:
    """Start each actor when the earlier ones wait or have exited. The paused one goes on once its session has ended."""
    program = start.run([PLAY, name, objects], DTHREADING_LEASE=None if paused is None else 4)
    leader, pids = group.cluster.leader(), []

    def is_among(pid: int, sessions: list[dict]) -> bool:
        return any(re.search(rf":{pid}\b", session["label"]) for session in sessions)

    def all_wait() -> bool:
        waiters = [waiter for row in leader.ask("locks", "") for waiter in row["waiters"]]
        return all(state_of(pid) in {"", "Z", "T"} or is_among(pid, waiters) for pid in pids)

    for actor in range(int(program.hears())):
        program.tell()
        pids.append(int(program.hears()))
        group.until(all_wait)
        if actor == paused:
            assert is_among(pids[actor], leader.ask("sessions"))
            os.kill(pids[actor], signal.SIGSTOP)
    if paused is not None:
        group.until(lambda: not is_among(pids[paused], leader.ask("sessions")))
        os.kill(pids[paused], signal.SIGCONT)
    program.ends(complains=None)
    assert "owned=False" not in program.complaints()
    return (start.folder / objects).read_text()


@pytest.mark.parametrize("objects", ["private", "named"])
@pytest.mark.parametrize("name", SOLUTIONS)
def test_solution_whose_actors_exit(start: Programs, group: Group, name: str, objects: str) -> None:
    assert trace(start, group, name, objects) == standard_trace(start, name)


@pytest.mark.parametrize("name", [name for name, solution in SOLUTIONS.items() if solution.waiter is not None])
def test_solution_whose_waiter_is_paused_past_its_lease(start: Programs, group: Group, name: str) -> None:
    assert trace(start, group, name, "named", SOLUTIONS[name].waiter) == standard_trace(start, name)

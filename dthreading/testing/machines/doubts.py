# SPDX-License-Identifier: Apache-2.0
"""What pytest's summary says about the programs of a test that has passed. Each line completes "it has passed, but"."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Final

from dthreading.testing.machines.program_nemesis import ProgramNemesis
from dthreading.testing.machines.programs import Program

__all__ = ["deadlocks", "doubts", "spared_objects"]

UNCAUGHT: Final = {"a thread": "Exception in thread ", "a task": "Task exception was never retrieved"}
"""What Python prints when an exception ends one of these. The program's exit status does not show it."""

DEADLOCK: Final = re.compile(r"deadlock: (\d+ threads or tasks wait for each other|a thread or task waits for itself)")
"""What a program logs when the group reports a deadlock to it."""

SPARED_MAX: Final = 5
"""How many of the objects that no strike has met are named. There may be a lock for each job."""


def doubts(programs: Sequence[Program], nemeses: Sequence[ProgramNemesis]) -> Iterator[str]:
    """Why the test may have shown nothing, or may have hidden a bug."""
    if any(nemesis.has_missed_holders for nemesis in nemeses):
        yield "its nemesis never struck a program that held something"
    yield from deadlocks(programs, nemeses)
    for what, message in UNCAUGHT.items():
        if names := [program.name for program in programs if message in program.stderr]:
            yield f"{what} has died of an exception in {', '.join(names)}"


def deadlocks(programs: Sequence[Program], nemeses: Sequence[ProgramNemesis]) -> Iterator[str]:
    """Names the programs that have logged a deadlock, or that a nemesis has found in one: they may log to a file."""
    found = {program for nemesis in nemeses for program in nemesis.deadlocked}
    if names := [program.name for program in programs if program in found or DEADLOCK.search(program.output)]:
        yield f"a deadlock was reported in {', '.join(names)}"


def spared_objects(nemeses: Sequence[ProgramNemesis]) -> Iterator[str]:
    """Names the objects that were seen held, and whose holder was never struck. Most tests have some."""
    seen = {title for nemesis in nemeses for title in nemesis.targets.seen}
    spared = sorted(seen.difference(*(nemesis.targets.struck for nemesis in nemeses)))
    if spared:
        more = f" and {len(spared) - SPARED_MAX} more" if len(spared) > SPARED_MAX else ""
        yield f"no strike has met a holder of {', '.join(spared[:SPARED_MAX])}{more}"

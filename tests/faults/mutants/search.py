# SPDX-License-Identifier: Apache-2.0
"""Runs trials in subprocesses and parses their output; searches seed by seed for one that catches a mutant."""

from __future__ import annotations

import functools
import json
import os
import subprocess
import sys
from collections.abc import Sequence
from typing import Final, NamedTuple

from tests.faults.mutants.catalogue import ROOT, Mutant
from tests.faults.mutants.records import Recorded, SimulationRun
from tests.faults.mutants.trial import BROKEN, NO_BUG

CATCHES: Final = 2
"""Failing simulations that are compared, so that the one that is recorded is cheap to run again."""


def run_units(pairs: Sequence[tuple[str, str]], *, control: bool = False) -> list[Outcome]:
    """Runs each of these tests with that bug planted; with `control` all together, with the same modules
    as they are.
    """
    command = [
        sys.executable,
        "-m",
        "tests.faults.mutants.unit_runner",
        *[f"{mutant}={test}" for mutant, test in pairs],
    ]
    command += ["--control"] if control else []
    ended = subprocess.run(command, cwd=ROOT, check=True, capture_output=True, text=True)
    return [Outcome(**json.loads(line)) for line in ended.stdout.splitlines() if line.startswith("{")]


class Outcome(NamedTuple):
    """How tests ended that were run with a bug planted; as units.py prints it."""

    bug: str
    failed: str | None
    """The first test that failed."""
    ran: int
    broken: str | None
    """Why this proves nothing."""

    @property
    def caught(self) -> bool:
        """Whether a test failed, and for a reason that counts."""
        return self.failed is not None and self.broken is None


class Found(NamedTuple):
    """How the search for one bug ended."""

    bug: Mutant
    recorded: Recorded
    cpu_s: float
    trouble: str = ""
    """Why nothing can be said of it: the bug does not fit the product any more, or its trial could not begin."""


def trial(mutant: str, simulations: Sequence[str], catches: int = 1) -> list[SimulationRun]:
    """Runs these simulations with that bug planted, in a process of their own, until so many have failed."""
    command = [sys.executable, "-m", "tests.faults.mutants.trial", mutant, *simulations, "--catches", str(catches)]
    # What a str hashes to must not differ from one run of a seed to the next.
    environment = {**os.environ, "PYTHONHASHSEED": "0"}
    ended = subprocess.run(command, cwd=ROOT, env=environment, check=False, capture_output=True, text=True)
    ran = [SimulationRun(**json.loads(line)) for line in ended.stdout.splitlines() if line.startswith("{")]
    if ended.returncode:
        if not ran and "most recent call first" not in ended.stderr:
            raise RuntimeError(f"the trial of {mutant!r} could not begin:\n{ended.stderr}")
        # The process itself has ended, in the simulation after the last that it told of.
        simulation, _, seed = simulations[len(ran)].partition(":")
        last = (ended.stderr.strip().splitlines() or ["nothing was said"])[-1].strip()
        ran.append(
            SimulationRun(simulation, int(seed), f"the process ended with {ended.returncode}: {last[:120]}", 0.0)
        )
    return ran


@functools.cache
def unsound(simulation: str) -> str | None:
    """The check that this simulation fails without a mutant, if any. Such a simulation catches no mutant."""
    (ran,) = trial(NO_BUG, [simulation])
    return ran.check


def search(mutant: Mutant, simulations: Sequence[Sequence[str]], *, compare: bool = False) -> Found:
    """Looks for a simulation that catches `mutant`, row after row; with `compare`, for a cheap one among the first of a
    row.

    What fails must pass without the bug, or it is passed over.
    """
    cpu_s, tried = 0.0, 0
    for row in simulations:
        rest = list(row)
        while rest:
            try:
                ran = trial(mutant.name, rest, CATCHES if compare else 1)
            except RuntimeError as error:
                return Found(mutant, Recorded(tried, None), cpu_s, str(error).strip().splitlines()[-1])
            cpu_s += sum(simulation.cpu_s for simulation in ran)
            broken = [
                simulation.check
                for simulation in ran
                if simulation.check is not None and simulation.check.startswith(BROKEN)
            ]
            if broken:
                return Found(mutant, Recorded(tried, None), cpu_s, broken[0])
            caught = [
                simulation for simulation in ran if simulation.check is not None and unsound(simulation.name) is None
            ]
            if caught:
                tried += ran.index(caught[0]) + 1
                return Found(mutant, Recorded(tried, min(caught, key=lambda simulation: simulation.cpu_s)), cpu_s)
            tried += len(ran)
            rest = rest[len(ran) :]
    return Found(mutant, Recorded(tried, None), cpu_s)


def passes(simulations: Sequence[str]) -> list[SimulationRun]:
    """Runs these simulations without any bug; those that fail all the same."""
    return [simulation for simulation in trial(NO_BUG, simulations, catches=0) if simulation.check is not None]

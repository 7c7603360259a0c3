# SPDX-License-Identifier: Apache-2.0
"""Runs trials in subprocesses and parses their output; searches seed by seed for one that catches a mutant."""

import functools
import json
import os
import subprocess
import sys
from collections.abc import Sequence
from typing import Final, NamedTuple

from tests.faults.mutants.catalogue import ROOT, Mutant
from tests.faults.mutants.records import Recorded, SimulationRun
from tests.faults.mutants.trial import BROKEN, NO_MUTANT

CATCHES: Final = 2
"""How many failing runs are compared, so that the recorded one is cheap to repeat."""


def run_units(pairs: Sequence[tuple[str, str]], *, control: bool = False) -> list[Outcome]:
    """Run each test against its mutant. With `control`, run all of them together against unmutated modules."""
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
    """The result of running tests against a mutant, as unit_runner.py prints it."""

    mutant: str
    failed: str | None
    """The first test that failed."""
    ran: int
    """How many of the requested tests have run. A test with parameters counts once."""
    broken: str | None
    """Why the result is invalid, if it is."""

    @property
    def caught(self) -> bool:
        """Whether a test failed for a valid reason."""
        return self.failed is not None and self.broken is None


class Found(NamedTuple):
    """The result of the search for one mutant."""

    mutant: Mutant
    recorded: Recorded
    cpu_s: float
    problem: str = ""
    """Why there is no result: the mutant no longer applies, or its trial could not start."""


def trial(mutant: str, simulations: Sequence[str], catches: int = 1) -> list[SimulationRun]:
    """Run these simulations against a mutant in a subprocess, until `catches` of them have failed."""
    command = [sys.executable, "-m", "tests.faults.mutants.trial", mutant, *simulations, "--catches", str(catches)]
    # String hashes must be the same in every run of a seed.
    environment = {**os.environ, "PYTHONHASHSEED": "0"}
    ended = subprocess.run(command, cwd=ROOT, env=environment, check=False, capture_output=True, text=True)
    ran = [SimulationRun(**json.loads(line)) for line in ended.stdout.splitlines() if line.startswith("{")]
    if ended.returncode:
        if not ran and "most recent call first" not in ended.stderr:
            raise RuntimeError(f"the trial of {mutant!r} could not begin:\n{ended.stderr}")
        # The process crashed, in the simulation after the last one that it reported.
        simulation, _, seed = simulations[len(ran)].partition(":")
        last = (ended.stderr.strip().splitlines() or ["nothing was said"])[-1].strip()
        ran.append(
            SimulationRun(simulation, int(seed), f"the process ended with {ended.returncode}: {last[:120]}", 0.0)
        )
    return ran


@functools.cache
def unsound(simulation: str) -> str | None:
    """Return the check that this simulation fails without a mutant, if any. Such a failure catches no mutant."""
    (ran,) = trial(NO_MUTANT, [simulation])
    return ran.check


def search(mutant: Mutant, simulations: Sequence[Sequence[str]], *, compare: bool = False) -> Found:
    """Search row by row for a run that catches `mutant`. With `compare`, prefer the cheapest of the first failures.

    A run that also fails without the mutant is skipped.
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
    """Run these simulations without a mutant, and return those that fail."""
    return [simulation for simulation in trial(NO_MUTANT, simulations, catches=0) if simulation.check is not None]

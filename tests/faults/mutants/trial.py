# SPDX-License-Identifier: Apache-2.0
"""Runs seeds against one mutant in one process: `python -m tests.faults.mutants.trial MUTANT group:0 group:1 ...`.

For each simulation it prints a line of JSON: whether it failed, by which check, and at what cost. Without a
mutant (`-`) it shows that the same simulations pass. A simulation that takes far more time or memory than any
does on the unmutated product also counts as failed: it hangs or runs away.
"""

import argparse
import faulthandler
import importlib
import json
import os
import resource
import signal
import sys
import time
from collections.abc import Callable
from functools import partial
from itertools import count, islice
from types import FrameType
from typing import Any, Final

from tests.faults.mutants.catalogue import ROOT, load
from tests.faults.mutants.import_hook import MUTANT_MARK, install_mutant

NO_MUTANT: Final = "-"

SIMULATION_CPU_S: Final = 40
"""Many times what an unmutated simulation takes. It is CPU time, so a busy machine does not matter."""

SIMULATION_WALL_S: Final = 600
"""A simulation that hangs without using CPU is ended after this time, with a traceback."""

MEMORY_BYTES: Final = 3 << 30
"""The address space limit. A simulation uses a tenth of it."""

LOOK_ON: Final = 3
"""How many more simulations are tried after the first failure, when looking for a cheaper one."""

BROKEN: Final = "the mutant itself is broken: "
"""The prefix of a failure caused by a mutant that uses a name that the product no longer has."""


class RunawayError(BaseException):
    """The simulation ran out of time. It is not an Exception, so that the product cannot catch it."""


def simulations() -> dict[str, Callable[[int], Any]]:
    """Return a function for each kind of simulation that runs a seed. It imports the product, so mutate that first."""
    runner = importlib.import_module("tests.faults.sim.runner")
    plan = importlib.import_module("tests.faults.sim.group.plan")

    def run_nth(having: str, first: int, every: int, number: int) -> None:
        """Run one of the seeds of `group` whose plan has a non-empty `having` attribute."""
        seeds = (seed for seed in count(first, every) if getattr(runner.DRAWN.plan(seed), having))
        runner.run_group(next(islice(seeds, number, None)))

    return {
        **{name: partial(runner.run_group, options=runner.Options(name)) for name in runner.SCENARIOS},
        "members": partial(run_nth, "actions", 0, 1),
        "classes": partial(run_nth, "brings", plan.CLASSES_FIRST, plan.CLASSES_EVERY),
        "guests": partial(run_nth, "visits", plan.GUARDED_FIRST, plan.GUARDED_EVERY),
    }


def _out_of_time(_signal: int, _frame: FrameType | None) -> None:
    raise RunawayError


def _said(error: BaseException) -> str:
    """Return the first line of a failure and where it was raised, in the simulator or in the product."""
    if isinstance(error, RunawayError | MemoryError):
        return f"it runs away: more than {SIMULATION_CPU_S} s of CPU or {MEMORY_BYTES >> 30} GB for one simulation"
    while error.__cause__ is not None:
        error = error.__cause__
    where, innermost = "?", ""
    trace = error.__traceback__
    while trace is not None:
        code = trace.tb_frame.f_code
        innermost = code.co_filename
        file = innermost.split(MUTANT_MARK)[0].removeprefix(f"{ROOT}{os.sep}")
        if file.startswith(("tests/", "replicas/", "dthreading/")):
            where = f"{file}:{code.co_name}"
        trace = trace.tb_next
    line = (str(error) or "assert").splitlines()[0]
    if isinstance(error, NameError | AttributeError) and MUTANT_MARK in innermost:
        return f"{BROKEN}{type(error).__name__}: {line[:120]} [{where}]"
    kind = "" if isinstance(error, AssertionError) else f"{type(error).__name__}: "
    return f"{kind}{line[:120]} [{where}]"


def _one_simulation(run: Callable[[int], Any], seed: int) -> tuple[str | None, float]:
    """Run one seed. Return the check that failed, or None, and the CPU seconds used."""
    before = time.process_time()
    faulthandler.dump_traceback_later(SIMULATION_WALL_S, exit=True)
    signal.setitimer(signal.ITIMER_PROF, SIMULATION_CPU_S)
    check = None
    try:
        run(seed)
    except KeyboardInterrupt:
        raise
    except BaseException as error:
        check = _said(error)
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)
        faulthandler.cancel_dump_traceback_later()
    return check, time.process_time() - before


def main(argv: list[str] | None = None) -> int:
    """Print a line for each simulation. The exit status is 0 whether or not they fail."""
    parser = argparse.ArgumentParser(prog="python -m tests.faults.mutants.trial", description=__doc__)
    parser.add_argument("mutant", help="the mutant's name, or - for none")
    parser.add_argument("simulations", nargs="+", metavar="group:7", help="simulation and seed")
    parser.add_argument("--catches", type=int, default=1, help="stop after this many failures; 0 runs all")
    options = parser.parse_args(argv)
    importer = None if options.mutant == NO_MUTANT else install_mutant(load()[options.mutant])
    resource.setrlimit(resource.RLIMIT_AS, (MEMORY_BYTES, resource.RLIM_INFINITY))
    signal.signal(signal.SIGPROF, _out_of_time)
    known = simulations()
    chosen = [simulation.partition(":") for simulation in options.simulations]
    runs = {name: known[name] for name, _, _ in chosen}
    assert importer is None or not importer.unmutated, f"nobody has imported {importer.unmutated}: this is no trial"
    caught = since = 0
    for name, _, seed in chosen:
        check, cpu_s = _one_simulation(runs[name], int(seed))
        print(json.dumps({"simulation": name, "seed": int(seed), "check": check, "cpu_s": round(cpu_s, 2)}), flush=True)
        caught += check is not None
        since += caught > 0
        if options.catches and (caught >= options.catches or since > LOOK_ON):
            break
    return 0


if __name__ == "__main__":
    sys.exit(main())

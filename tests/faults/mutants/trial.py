# SPDX-License-Identifier: Apache-2.0
"""Runs seeds against one mutant in one process: `python -m tests.faults.mutants.trial BUG group:0 group:1 ...`.

For each simulation it prints a line of JSON: whether it failed, by which check, and at what cost. Without a
mutant (`-`) it shows that the same simulations pass. A simulation that takes far more time or memory than any
does on the unmutated product also counts as failed: it hangs or runs away.
"""

from __future__ import annotations

import argparse
import faulthandler
import importlib
import json
import os
import resource
import signal
import sys
import time
from collections.abc import Callable, Iterator
from itertools import count, islice
from types import FrameType
from typing import Any, Final

from tests.faults.mutants.catalogue import ROOT, load
from tests.faults.mutants.import_hook import MUTANT_MARK, install_mutant

NO_BUG: Final = "-"

SIMULATION_CPU_S: Final = 40
"""Many times what a simulation of an unharmed product takes. Time of the processor, so a busy machine changes nothing.
"""

SIMULATION_WALL_S: Final = 600
"""A simulation that uses no processor and does not end either: the process is ended, and says where it stood."""

MEMORY_BYTES: Final = 3 << 30
"""Address space. A simulation takes a tenth of it."""

LOOK_ON: Final = 3
"""After the first simulation that fails, how many more are tried for a cheaper one, when more than one is asked for."""

CHANGING: Final = 500
"""Of so many simulations of whole groups those in which members change have numbers of their own."""

BROKEN: Final = "the bug itself is broken: "
"""So begins the check of a simulation that failed because a bug names what the product does not know (any more)."""


class RunawayError(BaseException):
    """Out of time. Not an Exception: nothing in the product may take it for its own."""


def _consensus() -> Callable[[int], Any]:
    # Not by way of replay.py, which imports all that a whole group needs: a third of a short trial's time.
    simulation = importlib.import_module("tests.faults.sim.consensus.simulation")
    sizes, sim = simulation.SIZES, simulation.ConsensusSimulation
    return lambda seed: sim(seed, replicas=sizes[seed % len(sizes)]).run()


def _group() -> Callable[[int], Any]:
    run: Callable[[int], Any] = importlib.import_module("tests.faults.sim.runner").run_group
    return run


def _members() -> Callable[[int], Any]:
    """The simulations of whole groups in which members come and go, and no others: every fifth one, or so."""
    running = importlib.import_module("tests.faults.sim.runner")
    changing = [seed for seed in range(CHANGING) if running.DRAWN.plan(seed).actions]
    return lambda number: running.run_group(changing[number])


def _classes() -> Callable[[int], Any]:
    """Those in which there are users' classes."""
    plan = importlib.import_module("tests.faults.sim.group.plan")
    return _some(plan.CLASSES_FIRST, plan.CLASSES_EVERY, "brings")


def _guests() -> Callable[[int], Any]:
    """Those whose clients come by the network, and have to show who they are."""
    plan = importlib.import_module("tests.faults.sim.group.plan")
    return _some(plan.GUARDED_FIRST, plan.GUARDED_EVERY, "visits")


def _some(first: int, every: int, having: str) -> Callable[[int], Any]:
    """Of those whole groups the ones whose plan has something of that."""
    running = importlib.import_module("tests.faults.sim.runner")

    def seeds() -> Iterator[int]:
        return (seed for seed in count(first, every) if getattr(running.DRAWN.plan(seed), having))

    return lambda number: running.run_group(next(islice(seeds(), number, None)))


def _programs() -> Callable[[int], Any]:
    """Those in which programs run, as users write them."""
    running = importlib.import_module("tests.faults.sim.runner")
    return lambda seed: running.run_group(seed, running.PROGRAMS)


def _coroutines() -> Callable[[int], Any]:
    """Those in which tasks of asyncio are cancelled."""
    running = importlib.import_module("tests.faults.sim.runner")
    return lambda seed: running.run_group(seed, running.COROUTINES)


def _read_write() -> Callable[[int], Any]:
    """Those in which threads share a ReadWriteLock."""
    running = importlib.import_module("tests.faults.sim.runner")
    return lambda seed: running.run_group(seed, running.READ_WRITE)


def _containers() -> Callable[[int], Any]:
    """Those in which threads share a Dict and a List."""
    running = importlib.import_module("tests.faults.sim.runner")
    return lambda seed: running.run_group(seed, running.CONTAINERS)


def _queues() -> Callable[[int], Any]:
    """Those with batches and `with task()` blocks."""
    running = importlib.import_module("tests.faults.sim.runner")
    return lambda seed: running.run_group(seed, running.QUEUES)


def _deadlocks() -> Callable[[int], Any]:
    """Those in which threads and tasks wait for each other."""
    running = importlib.import_module("tests.faults.sim.runner")
    return lambda seed: running.run_group(seed, running.DEADLOCKS)


def _database() -> Callable[[int], Any]:
    """Those whose log a database keeps."""
    running = importlib.import_module("tests.faults.sim.runner")
    return lambda seed: running.run_group(seed, running.DATABASE)


def _keeping() -> Callable[[int], Any]:
    """Those in which locks stay in their processes."""
    running = importlib.import_module("tests.faults.sim.runner")
    return lambda seed: running.run_group(seed, running.KEEPING)


def _limits() -> Callable[[int], Any]:
    """Those in which the limits of semaphores and queues change."""
    scenario = importlib.import_module("tests.faults.sim.scenarios.changed_limits")
    return lambda seed: scenario.LimitsSimulation(scenario.plan_of(seed)).run()


def _storage() -> Callable[[int], Any]:
    directory = importlib.import_module("tests.faults.sim.storage.simulation").Directory
    return lambda seed: directory(seed).run()


SIMULATIONS: Final[dict[str, Callable[[], Callable[[int], Any]]]] = {
    "consensus": _consensus,
    "storage": _storage,
    "group": _group,
    "members": _members,
    "classes": _classes,
    "guests": _guests,
    "programs": _programs,
    "coroutines": _coroutines,
    "database": _database,
    "queues": _queues,
    "read-write": _read_write,
    "containers": _containers,
    "deadlocks": _deadlocks,
    "keeping": _keeping,
    "limits": _limits,
}


def _out_of_time(_signal: int, _frame: FrameType | None) -> None:
    raise RunawayError


def _said(error: BaseException) -> str:
    """The first line of a failure, and who raised it: a check of the simulator, or an assertion of the product."""
    if isinstance(error, RunawayError | MemoryError):
        return f"it runs away: more than {SIMULATION_CPU_S} s of processor or {MEMORY_BYTES >> 30} GB for one world"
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
    """By which check this simulation fails (None: it passes), and the seconds of processor that it took."""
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
    """Exit code 0 however the simulations end; whoever asked reads the lines."""
    parser = argparse.ArgumentParser(prog="python -m tests.faults.mutants.trial", description=__doc__)
    parser.add_argument("bug", help="its name, or - for none")
    parser.add_argument("simulations", nargs="+", metavar="group:7", help="simulation and seed")
    parser.add_argument("--catches", type=int, default=1, help="how many failing worlds are enough; 0: run all")
    options = parser.parse_args(argv)
    importer = None if options.bug == NO_BUG else install_mutant(load()[options.bug])
    resource.setrlimit(resource.RLIMIT_AS, (MEMORY_BYTES, resource.RLIM_INFINITY))
    signal.signal(signal.SIGPROF, _out_of_time)
    simulations = [simulation.partition(":") for simulation in options.simulations]
    runs = {name: SIMULATIONS[name]() for name in dict.fromkeys(simulation[0] for simulation in simulations)}
    assert importer is None or not importer.unmutated, f"nobody has imported {importer.unmutated}: this is no trial"
    caught = since = 0
    for name, _, seed in simulations:
        check, cpu_s = _one_simulation(runs[name], int(seed))
        print(json.dumps({"simulation": name, "seed": int(seed), "check": check, "cpu_s": round(cpu_s, 2)}), flush=True)
        caught += check is not None
        since += caught > 0
        if options.catches and (caught >= options.catches or since > LOOK_ON):
            break
    return 0


if __name__ == "__main__":
    sys.exit(main())

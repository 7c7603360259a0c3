# SPDX-License-Identifier: Apache-2.0
"""Runs seeds against one mutant in one process: `python -m tests.faults.mutants.trial MUTANT group:0 group:1 ...`.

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

NO_MUTANT: Final = "-"

SIMULATION_CPU_S: Final = 40
"""Many times what an unmutated simulation takes. It is CPU time, so a busy machine does not matter."""

SIMULATION_WALL_S: Final = 600
"""A simulation that hangs without using CPU is ended after this time, with a traceback."""

MEMORY_BYTES: Final = 3 << 30
"""The address space limit. A simulation uses a tenth of it."""

LOOK_ON: Final = 3
"""How many more simulations are tried after the first failure, when looking for a cheaper one."""

CHANGING: Final = 500
"""The runs with membership changes among this many group seeds are numbered separately."""

BROKEN: Final = "the mutant itself is broken: "
"""The prefix of a failure caused by a mutant that uses a name that the product no longer has."""


class RunawayError(BaseException):
    """The simulation ran out of time. It is not an Exception, so that the product cannot catch it."""


def _consensus() -> Callable[[int], Any]:
    # Avoid replay.py, whose imports would take a third of a short trial's time.
    simulation = importlib.import_module("tests.faults.sim.consensus.simulation")
    sizes, sim = simulation.SIZES, simulation.ConsensusSimulation
    return lambda seed: sim(seed, replicas=sizes[seed % len(sizes)]).run()


def _group() -> Callable[[int], Any]:
    run: Callable[[int], Any] = importlib.import_module("tests.faults.sim.runner").run_group
    return run


def _members() -> Callable[[int], Any]:
    """Return a runner for the group simulations with membership changes, which are about one in five."""
    running = importlib.import_module("tests.faults.sim.runner")
    changing = [seed for seed in range(CHANGING) if running.DRAWN.plan(seed).actions]
    return lambda number: running.run_group(changing[number])


def _classes() -> Callable[[int], Any]:
    """Return a runner for the simulations with user classes."""
    plan = importlib.import_module("tests.faults.sim.group.plan")
    return _some(plan.CLASSES_FIRST, plan.CLASSES_EVERY, "brings")


def _deploys() -> Callable[[int], Any]:
    """Return a runner for the simulations in which a class is deployed and rolled back."""
    scenario = importlib.import_module("tests.faults.sim.scenarios.deploys")
    return lambda seed: scenario.DeploysSimulation(scenario.plan_of(seed)).run()


def _followers() -> Callable[[int], Any]:
    """Return a runner for the simulations in which threads follow a method."""
    scenario = importlib.import_module("tests.faults.sim.scenarios.followers")
    return lambda seed: scenario.FollowersSimulation(scenario.plan_of(seed)).run()


def _guests() -> Callable[[int], Any]:
    """Return a runner for the simulations whose clients connect over the network and must authenticate."""
    plan = importlib.import_module("tests.faults.sim.group.plan")
    return _some(plan.GUARDED_FIRST, plan.GUARDED_EVERY, "visits")


def _some(first: int, every: int, having: str) -> Callable[[int], Any]:
    """Return a runner for the group simulations whose plan has a non-empty `having` attribute."""
    running = importlib.import_module("tests.faults.sim.runner")

    def seeds() -> Iterator[int]:
        return (seed for seed in count(first, every) if getattr(running.DRAWN.plan(seed), having))

    return lambda number: running.run_group(next(islice(seeds(), number, None)))


def _programs() -> Callable[[int], Any]:
    """Return a runner for the simulations of user programs."""
    running = importlib.import_module("tests.faults.sim.runner")
    return lambda seed: running.run_group(seed, running.PROGRAMS)


def _coroutines() -> Callable[[int], Any]:
    """Return a runner for the simulations in which asyncio tasks are cancelled."""
    running = importlib.import_module("tests.faults.sim.runner")
    return lambda seed: running.run_group(seed, running.COROUTINES)


def _read_write() -> Callable[[int], Any]:
    """Return a runner for the ReadWriteLock simulations."""
    running = importlib.import_module("tests.faults.sim.runner")
    return lambda seed: running.run_group(seed, running.READ_WRITE)


def _containers() -> Callable[[int], Any]:
    """Return a runner for the Dict and List simulations."""
    running = importlib.import_module("tests.faults.sim.runner")
    return lambda seed: running.run_group(seed, running.CONTAINERS)


def _queues() -> Callable[[int], Any]:
    """Return a runner for the simulations with batches and `with task()` blocks."""
    running = importlib.import_module("tests.faults.sim.runner")
    return lambda seed: running.run_group(seed, running.QUEUES)


def _queue_endings() -> Callable[[int], Any]:
    """Return a runner for the simulations in which queues are cleared, retried and shut down."""
    running = importlib.import_module("tests.faults.sim.runner")
    return lambda seed: running.run_group(seed, running.QUEUE_ENDINGS)


def _delays() -> Callable[[int], Any]:
    """Return a runner for the simulations with delayed items."""
    running = importlib.import_module("tests.faults.sim.runner")
    return lambda seed: running.run_group(seed, running.DELAYS)


def _deadlocks() -> Callable[[int], Any]:
    """Return a runner for the deadlock simulations."""
    running = importlib.import_module("tests.faults.sim.runner")
    return lambda seed: running.run_group(seed, running.DEADLOCKS)


def _database() -> Callable[[int], Any]:
    """Return a runner for the simulations whose log is kept in a database."""
    running = importlib.import_module("tests.faults.sim.runner")
    return lambda seed: running.run_group(seed, running.DATABASE)


def _keeping() -> Callable[[int], Any]:
    """Return a runner for the kept lock simulations."""
    running = importlib.import_module("tests.faults.sim.runner")
    return lambda seed: running.run_group(seed, running.KEEPING)


def _partitions() -> Callable[[int], Any]:
    """Return a runner for the simulations of lasting partitions."""
    running = importlib.import_module("tests.faults.sim.runner")
    return lambda seed: running.run_group(seed, running.PARTITIONS)


def _slow_disks() -> Callable[[int], Any]:
    """Return a runner for the simulations in which all disks are slow."""
    running = importlib.import_module("tests.faults.sim.runner")
    return lambda seed: running.run_group(seed, running.SLOW_DISKS)


def _pauses() -> Callable[[int], Any]:
    """Return a runner for the simulations in which processes are paused between their calls."""
    running = importlib.import_module("tests.faults.sim.runner")
    return lambda seed: running.run_group(seed, running.PAUSES)


def _transactions() -> Callable[[int], Any]:
    """Return a runner for the simulations of transactions."""
    running = importlib.import_module("tests.faults.sim.runner")
    return lambda seed: running.run_group(seed, running.TRANSACTIONS)


def _limits() -> Callable[[int], Any]:
    """Return a runner for the simulations in which the limits of semaphores and queues change."""
    scenario = importlib.import_module("tests.faults.sim.scenarios.changed_limits")
    return lambda seed: scenario.LimitsSimulation(scenario.plan_of(seed)).run()


def _priorities() -> Callable[[int], Any]:
    """Return a runner for the simulations in which urgent jobs keep failing while their group is upgraded."""
    scenario = importlib.import_module("tests.faults.sim.scenarios.priorities")
    return lambda seed: scenario.PrioritiesSimulation(scenario.plan_of(seed)).run()


def _retry_options() -> Callable[[int], Any]:
    """Return a runner for the simulations in which the retry options of queues are changed and restored."""
    scenario = importlib.import_module("tests.faults.sim.scenarios.retry_options")
    return lambda seed: scenario.RetryOptionsSimulation(scenario.plan_of(seed)).run()


def _rate_limits() -> Callable[[int], Any]:
    """Return a runner for the simulations of a rate limiter."""
    scenario = importlib.import_module("tests.faults.sim.scenarios.rate_limits")
    return lambda seed: scenario.RateLimitsSimulation(scenario.plan_of(seed)).run()


def _many_keys() -> Callable[[int], Any]:
    """Return a runner for the simulations in which many keys of a Dict are read at once."""
    scenario = importlib.import_module("tests.faults.sim.scenarios.many_keys")
    return lambda seed: scenario.ManyKeysSimulation(scenario.plan_of(seed)).run()


def _several_queues() -> Callable[[int], Any]:
    """Return a runner for the simulations of `task_from`."""
    scenario = importlib.import_module("tests.faults.sim.scenarios.several_queues")
    return lambda seed: scenario.SeveralQueuesSimulation(scenario.plan_of(seed)).run()


def _runs() -> Callable[[int], Any]:
    """Return a runner for the simulations in which the processes of runs begin, pause and end."""
    scenario = importlib.import_module("tests.faults.sim.scenarios.runs")
    return lambda seed: scenario.RunsSimulation(scenario.plan_of(seed)).run()


def _uploads() -> Callable[[int], Any]:
    """Return a runner for the simulations of a slow link."""
    scenario = importlib.import_module("tests.faults.sim.scenarios.uploads")
    return lambda seed: scenario.simulation_of(seed).run()


def _signals() -> Callable[[int], Any]:
    """Return a runner for the simulations in which semaphores carry signals."""
    scenario = importlib.import_module("tests.faults.sim.scenarios.signals")
    return lambda seed: scenario.simulation_of(seed).run()


def _storage() -> Callable[[int], Any]:
    directory = importlib.import_module("tests.faults.sim.storage.simulation").Directory
    return lambda seed: directory(seed).run()


SIMULATIONS: Final[dict[str, Callable[[], Callable[[int], Any]]]] = {
    "consensus": _consensus,
    "storage": _storage,
    "group": _group,
    "members": _members,
    "classes": _classes,
    "deploys": _deploys,
    "followers": _followers,
    "guests": _guests,
    "programs": _programs,
    "coroutines": _coroutines,
    "database": _database,
    "queues": _queues,
    "delays": _delays,
    "queue-endings": _queue_endings,
    "read-write": _read_write,
    "containers": _containers,
    "transactions": _transactions,
    "deadlocks": _deadlocks,
    "keeping": _keeping,
    "limits": _limits,
    "priorities": _priorities,
    "retry-options": _retry_options,
    "rate-limits": _rate_limits,
    "many-keys": _many_keys,
    "several-queues": _several_queues,
    "runs": _runs,
    "signals": _signals,
    "pauses": _pauses,
    "uploads": _uploads,
    "partitions": _partitions,
    "slow-disks": _slow_disks,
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

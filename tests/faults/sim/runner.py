# SPDX-License-Identifier: Apache-2.0
"""Runs the simulation of a seed, and adds the replay command to a failure. Used by tests, searches and gates."""

from collections.abc import Callable, Collection
from typing import Any, NamedTuple

from tests.faults.sim.group.plan import FAULTS_US, Plan, drawn
from tests.faults.sim.group.simulation import Simulation
from tests.faults.sim.scenario_list import SCENARIOS
from tests.faults.sim.scenarios.general import MENU


class Options(NamedTuple):
    """The options that determine a plan besides its seed. None means that the value is drawn.

    `clients`, `faults_s` and `core_only` apply only to the scenario `group`.
    """

    scenario: str = "group"
    replicas: int | None = None
    clients: int | None = None
    faults_s: float = FAULTS_US / 1e6
    core_only: bool | None = None
    without: tuple[str, ...] = ()

    def plan(self, seed: int) -> Plan:
        """Return the plan of a seed."""
        if self.scenario != "group":
            plan = SCENARIOS[self.scenario].plan_of(seed)
            return plan._replace(replicas=self.replicas or plan.replicas).without(self.without)
        return drawn(
            seed,
            MENU,
            replicas=self.replicas,
            clients=self.clients,
            faults_us=int(self.faults_s * 1e6),
            core_only=self.core_only,
        ).without(self.without)

    def simulation(self, seed: int, story: Callable[[str], None] | None = None) -> Any:
        """Create the simulation of a seed."""
        return SCENARIOS[self.scenario].simulation_of(self.plan(seed), story)

    def command(self, seed: int) -> str:
        """Return the command that replays this simulation."""
        words = [f"python -m tests.faults.sim.replay {self.scenario} {seed}"]
        words += [f"--replicas {self.replicas}"] if self.replicas is not None else []
        words += [f"--clients {self.clients}"] if self.clients is not None else []
        words += [f"--seconds {self.faults_s:g}"] if self.faults_s != FAULTS_US / 1e6 else []
        words += [["--whole", "--core-only"][self.core_only]] if self.core_only is not None else []
        words += [f"--without {','.join(self.without)}"] if self.without else []
        return " ".join(words)


DRAWN = Options()


def run_group(seed: int, options: Options = DRAWN, story: Callable[[str], None] | None = None) -> Simulation:
    """Run a simulation to its end. Any exception gets a note with the replay command."""
    simulation: Simulation = options.simulation(seed, story)
    try:
        simulation.run()
    except Exception as error:
        error.add_note(f"\n{simulation.describe()}\n\nsee it again with: {options.command(seed)}")
        raise
    return simulation


def fails(seed: int, options: Options) -> tuple[str, ...] | None:
    """Return the type and location of a simulation's failure, or None if it passes."""
    try:
        options.simulation(seed).run()
    except Exception as error:
        trace = error.__traceback__
        assert trace is not None
        while trace.tb_next is not None:
            trace = trace.tb_next
        return type(error).__name__, trace.tb_frame.f_code.co_filename, str(trace.tb_lineno)
    return None


def shrunk(seed: int, options: Options, told: Callable[[Collection[str]], None] = lambda _: None) -> Options:
    """Omit faults and clients as long as the same failure remains (Zeller's ddmin over the parts of the plan)."""
    failure = fails(seed, options)
    assert failure is not None, "this simulation does not fail"
    kept = options.plan(seed).parts
    left_out = set(options.without)
    chunk = max(1, len(kept) // 2)
    while kept:
        smaller = False
        for start in range(0, len(kept), chunk):
            try_without = left_out | set(kept[start : start + chunk])
            if fails(seed, options._replace(without=tuple(sorted(try_without)))) == failure:
                left_out = try_without
                kept = [name for name in kept if name not in left_out]
                told(kept)
                smaller = True
                break
        if not smaller:
            if chunk == 1:
                break
            chunk = max(1, chunk // 2)
    return options._replace(without=tuple(sorted(left_out, key=lambda name: (name[0], int(name[1:])))))

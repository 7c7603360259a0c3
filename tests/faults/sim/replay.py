# SPDX-License-Identifier: Apache-2.0
"""Replays a seed and prints its trace: `python -m tests.faults.sim.replay group 17`.

For consensus alone: `... consensus 17 --replicas 3`. `--object orders` and `--session 5` filter the trace;
`--shrink` first looks for the smallest simulation that fails in the same way.
"""

import argparse
import sys
import traceback
from collections import deque

from tests.faults.sim.consensus.simulation import SIZES, ConsensusSimulation
from tests.faults.sim.runner import Options, shrunk
from tests.faults.sim.scenario_list import SCENARIOS
from tests.faults.sim.trace_format import TraceFilter


def command(seed: int, replicas: int) -> str:
    """Return the command that replays this consensus seed."""
    return f"python -m tests.faults.sim.replay consensus {seed} --replicas {replicas}"


def run(seed: int, replicas: int | None = None) -> ConsensusSimulation:
    """Run a consensus seed. A failure includes the command that replays it."""
    replicas = replicas or SIZES[seed % len(SIZES)]
    simulation = ConsensusSimulation(seed, replicas=replicas)
    try:
        simulation.run()
    except AssertionError as error:
        raise AssertionError(f"{error}\n\nrepeat it with: {command(seed, replicas)}") from error
    return simulation


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m tests.faults.sim.replay", description=__doc__)
    parser.add_argument("scenario", choices=SCENARIOS)
    parser.add_argument("seed", type=int)
    parser.add_argument("--replicas", type=int)
    parser.add_argument("--clients", type=int)
    parser.add_argument("--seconds", type=float, default=Options().faults_s, help="the length of the fault phase")
    parser.add_argument("--core-only", dest="core_only", action="store_const", const=True, help="only a quorum heals")
    parser.add_argument("--whole", dest="core_only", action="store_const", const=False, help="everything heals")
    parser.add_argument("--without", default="", metavar="m3,c1", help="faults and clients to omit")
    parser.add_argument("--shrink", action="store_true", help="omit everything that the failure does not need")
    parser.add_argument("--object", help="show only what concerns the object of this name")
    parser.add_argument("--session", type=int, help="show only what concerns this session")
    parser.add_argument("--lines", type=int, default=200, help="how many lines of the trace's end to show")
    return parser


def main(argv: list[str] | None = None) -> int:
    """Run the command. Return 1 if the replayed simulation fails."""
    options = _parser().parse_args(argv)
    story: deque[str] = deque(maxlen=options.lines)
    tell = TraceFilter(story.append, options.object, options.session)
    chosen = _chosen(options)
    plan = chosen.plan(options.seed)
    print(*plan.clients, *plan.faults, *plan.actions, sep="\n")
    simulation = chosen.simulation(options.seed, tell)
    if isinstance(simulation, ConsensusSimulation):
        print(simulation.faults)
    failed = False
    try:
        simulation.run()
    except Exception:
        failed = True
        traceback.print_exc(file=sys.stdout)
    print(*story, sep="\n")
    print(simulation.describe())
    print("trace", simulation.kernel.trace)
    return int(failed)


def _chosen(options: argparse.Namespace) -> Options:
    chosen = Options(
        options.scenario,
        replicas=options.replicas,
        clients=options.clients,
        faults_s=options.seconds,
        core_only=options.core_only,
        without=tuple(filter(None, options.without.split(","))),
    )
    if options.shrink:
        chosen = shrunk(options.seed, chosen, lambda kept: print("still fails with", *kept))
        print(chosen.command(options.seed))
    return chosen


if __name__ == "__main__":
    sys.exit(main())

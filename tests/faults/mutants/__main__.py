# SPDX-License-Identifier: Apache-2.0
"""Searches afresh for a simulation that catches each mutant: `python -m tests.faults.mutants`.

To select mutants: `python -m tests.faults.mutants NAME AREA ... --seeds 200`. Prints a table: mutant, area,
simulations until caught, which simulation, which check, and CPU seconds; or, if no simulation catches it, the
test that does (as recorded with the mutant, not run here). The exit code is 1 if a mutant escapes both.

`--record` saves the results, including escapes, in recorded.json, for `make test-mutants` to replay.
`--again`, for use after a change to the simulator, searches only for mutants that their recorded simulations no
longer catch. `--list` describes each mutant and what catches it.
"""

import argparse
import sys
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed

from tests.faults.mutants import records
from tests.faults.mutants.catalogue import Mutant, load
from tests.faults.mutants.records import Recorded
from tests.faults.mutants.search import Found, search
from tests.faults.mutants.trial import simulations

SEEDS = 200
"""Every mutant should be caught within this many seeds of a simulation."""


def chosen(mutants: dict[str, Mutant], names: Sequence[str]) -> list[Mutant]:
    """Return the mutants with these names or in these areas, or all if none is given."""
    areas = {mutant.area for mutant in mutants.values()}
    unknown = [name for name in names if name not in mutants and name not in areas]
    if unknown:
        raise SystemExit(f"there is no mutant or area {unknown[0]!r}; the areas are {', '.join(sorted(areas))}")
    return [mutant for mutant in mutants.values() if not names or mutant.name in names or mutant.area in names]


def rows(mutant: Mutant, seeds: range, only: str | None, known: Recorded | None) -> list[list[str]]:
    """Return the runs to try for a mutant: the recorded one, then a row of seeds for each simulation."""
    simulations = mutant.simulations if only is None else (only,)
    sims = [[f"{simulation}:{seed}" for seed in seeds] for simulation in simulations]
    return sims if known is None or known.simulation is None else [[known.simulation.name], *sims]


def row(found: Found) -> str:
    """Format one line of the table."""
    mutant, (tried, simulation), cpu_s, problem = found
    start = f"{mutant.name:40} {mutant.area:9}"
    if problem:
        return f"{start} invalid {problem}"
    if simulation is None:
        return f"{start} {'by test' if mutant.unit else 'escapes'} {tried:4} {'':14} {cpu_s:7.1f} s  {mutant.unit}"
    return f"{start} caught  {tried:4} {simulation.name:14} {cpu_s:7.1f} s  {simulation.check}"


def describe_record(mutant: Mutant) -> str:
    """Describe what is recorded as catching a mutant."""
    known = records.read().get(mutant.name)
    if known is not None and known.simulation is not None:
        return f"caught by {known.simulation.name}, after {known.tried} runs: {known.simulation.check}"
    return f"not caught in {known.tried if known else 0} runs" + (
        f", but caught by {mutant.unit}" if mutant.unit else ""
    )


def report(found: list[Found]) -> bool:
    """Print the table and a summary. Return whether every mutant is caught by a simulation or by its test."""
    print(f"{'mutant':40} {'area':9} runs until caught {'':8} CPU time   check")
    print(*map(row, found), sep="\n")
    unfit = [one for one in found if one.problem]
    no_simulation = [one for one in found if one.recorded.simulation is None and not one.problem]
    escaped = [one for one in no_simulation if not one.mutant.unit]
    caught = len(found) - len(unfit) - len(no_simulation)
    print(f"\n{len(found)} mutants:", end=" ")
    print(f"{caught} caught by simulations, {len(no_simulation) - len(escaped)} by a test alone, {len(escaped)} escape")
    print(*[f"    {one.mutant.name}: {one.mutant.wrong}" for one in escaped], sep="\n")
    if unfit:
        print(f"{len(unfit)} must be rewritten:", *[one.mutant.name for one in unfit])
    return not escaped and not unfit


def main(argv: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.faults.mutants", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help="mutants or areas (default: all)")
    parser.add_argument("--seeds", type=int, default=SEEDS, help="seeds of each simulation to try per mutant")
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--jobs", type=int, default=2, help="the number of parallel processes")
    parser.add_argument("--only", choices=simulations(), help="search only this simulation")
    parser.add_argument("--record", action="store_true", help="save the results in recorded.json")
    parser.add_argument("--again", action="store_true", help="try each mutant's recorded run first")
    parser.add_argument("--list", action="store_true", help="describe each mutant without running anything")
    options = parser.parse_args(argv)
    mutants = chosen(load(), options.names)
    if options.list:
        for mutant in mutants:
            print(f"{mutant.area}: {mutant.name}\n    {mutant.wrong}\n    {describe_record(mutant)}")
        return 0
    seeds = range(options.first, options.first + options.seeds)
    known = records.read() if options.again else {}
    found: dict[str, Found] = {}
    with ThreadPoolExecutor(options.jobs) as pool:
        searches = [
            pool.submit(
                search, mutant, rows(mutant, seeds, options.only, known.get(mutant.name)), compare=options.record
            )
            for mutant in mutants
        ]
        for one in as_completed(searches):
            ended = one.result()
            found[ended.mutant.name] = ended
            print(row(ended), file=sys.stderr, flush=True)
            if options.record and not ended.problem:
                before = known.get(ended.mutant.name)
                again = before is not None and before.simulation is not None and ended.recorded.tried == 1
                recorded = ended.recorded._replace(tried=before.tried) if again and before else ended.recorded
                records.write(records.read() | {ended.mutant.name: recorded})
    return 0 if report([found[mutant.name] for mutant in mutants]) else 1


if __name__ == "__main__":
    sys.exit(main())

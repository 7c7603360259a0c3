# SPDX-License-Identifier: Apache-2.0
"""Model-checks a small scope: `python -m tests.faults.model_check paxos "ballots=2,slots=2,crashes=1"`.

`lock "acquires=2,breaks=1"` selects the other model. The fields are those of `Scope` (paxos/definitions.py) and
`LockScope` (lock/clients.py). `FINISHED` in paxos/agreement.py and lock/invariants.py lists the scopes that were
searched exhaustively.

A violation ends the search and prints the shortest trace to it, with the numbers that `--replay` takes.
`... mutants` applies each mutant in turn and shows how soon it is found.
"""

import argparse
import ast
import contextlib
import sys
from collections.abc import Callable
from typing import Any

from tests.faults.model_check.explorer import Explorer
from tests.faults.model_check.lock import invariants, mutants
from tests.faults.model_check.lock.clients import LockScope
from tests.faults.model_check.mutation import Mutant
from tests.faults.model_check.paxos import agreement
from tests.faults.model_check.paxos import mutants as paxos_mutants
from tests.faults.model_check.paxos.definitions import Scope

MODELS: dict[str, tuple[type, Callable[[Any], Explorer]]] = {
    "paxos": (Scope, agreement.explorer),
    "lock": (LockScope, invariants.explorer),
}
MUTANTS: dict[str, tuple[Mutant, ...]] = {"paxos": paxos_mutants.MUTANTS, "lock": mutants.MUTANTS}


def scope_of(kind: type, text: str) -> Any:
    """Parse a scope such as "ballots=2,slots=1"."""
    fields = ast.parse(f"dict({text})", mode="eval").body
    assert isinstance(fields, ast.Call)
    return kind(**{str(field.arg): ast.literal_eval(field.value) for field in fields.keywords})


def show_mutants(model: str, part: str) -> int:
    """Search for each mutant whose name contains `part`, print a table, and return how many were missed."""
    missed = 0
    for mutant in MUTANTS[model]:
        if part not in mutant.name:
            continue
        with mutant.applied():
            result = MODELS[model][1](mutant.scope).run()
        missed += not result.fault
        found = f"{result.states:>8,} states, {len(result.trace):>3} steps, {result.seconds:5.1f} s: {result.fault}"
        print(f"{mutant.name}\n    {found if result.fault else 'NOT FOUND'}", flush=True)
        if part:
            print(*result.trace, sep="\n")
    return missed


def main() -> int:
    """Run the command. Return 1 if a violation was found, or a mutant was not."""
    parser = argparse.ArgumentParser(prog="python -m tests.faults.model_check", description=__doc__)
    parser.add_argument("model", choices=MODELS)
    parser.add_argument("what", metavar="scope", help='fields of the scope as name=value, or "mutants"')
    parser.add_argument("--states", type=int, default=1 << 62, help="stop after this many states")
    parser.add_argument("--seconds", type=float, default=1e9, help="stop after this much CPU time")
    parser.add_argument("--mutant", default="", help="apply the mutant whose name contains this text")
    parser.add_argument("--replay", help="print this trace instead of searching")
    options = parser.parse_args()
    if options.what == "mutants":
        return int(show_mutants(options.model, options.mutant) > 0)
    with contextlib.ExitStack() as stack:
        for mutant in MUTANTS[options.model]:
            if options.mutant and options.mutant in mutant.name:
                stack.enter_context(mutant.applied())
                print(f"mutant: {mutant.name}")
                break
        return _search(options)


def _search(options: argparse.Namespace) -> int:
    kind, build = MODELS[options.model]
    explorer = build(scope_of(kind, options.what))
    if options.replay is not None:
        print(*explorer.follow(options.replay), sep="\n")
        return 0
    result = explorer.run(states_max=options.states, seconds_max=options.seconds)
    print(result.row())
    print(*result.trace, sep="\n")
    if result.fault:
        applied = f" --mutant {options.mutant!r}" if options.mutant else ""
        print(
            f"replay: python -m tests.faults.model_check {options.model}"
            f" {options.what!r}{applied} --replay {result.replay}"
        )
    return int(bool(result.fault))


if __name__ == "__main__":
    sys.exit(main())

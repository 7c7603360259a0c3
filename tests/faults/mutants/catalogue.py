# SPDX-License-Identifier: Apache-2.0
"""Loads the mutants from areas/*.toml: each names a function of the product and how to break it.

Each file of areas/ is an area, and each of its tables is a mutant, under the name that recorded.json uses:

    wrong      what goes wrong, in a sentence
    function   "replicas/paxos Leadership.chosen": the folder, and the function, with its class where that helps
    skips, true, false, confuses, replaces, returns
               exactly one of them: the mutation, as described in mutations.py
    unit       optional: the pytest id of one test case that fails with this mutant

So lines may be rewritten, and functions may move between the files of a folder, without a change here.
"""

import ast
import functools
import re
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tests.faults.mutants.mutations import FAULTS, Function

ROOT: Final = Path(__file__).resolve().parents[3]
AREAS: Final = Path(__file__).resolve().parent / "areas"

SIMULATIONS: Final = {
    "paxos": ("consensus", "group"),
    "storage": ("storage", "group"),
    "members": ("members",),
    "classes": ("classes",),
    "clocks": ("clocks",),
    "deploys": ("deploys",),
    "followers": ("followers",),
    "class_lifetimes": ("classes",),
    "coroutines": ("coroutines",),
    "queues": ("queues",),
    "delays": ("delays",),
    "idle_gets": ("idle-workers",),
    "queue_endings": ("queue-endings",),
    "several_queues": ("several-queues",),
    "lanes": ("lanes",),
    "jobs": ("jobs",),
    "read_write": ("read-write",),
    "containers": ("containers",),
    "transactions": ("transactions",),
    "deadlocks": ("deadlocks",),
    "database": ("database",),
    "lost_commits": ("lost-commits",),
    "changed_limits": ("limits",),
    "retry_options": ("retry-options",),
    "priorities": ("priorities",),
    "rate_limits": ("rate-limits",),
    "many_keys": ("many-keys",),
    "large_things": ("large",),
    "quarantine": ("quarantine",),
    "salvage": ("salvage",),
    "call_logs": ("call-logs",),
    "journal": ("journal",),
    "old_copies": ("old-copies",),
    "old_data": ("old-data",),
    "lifetimes": ("runs",),
    "signals": ("signals",),
    "holders": ("releases",),
    "pauses": ("pauses",),
    "stopped_processes": ("stopped-processes",),
    "uploads": ("uploads",),
    "sharing": ("quotas",),
    "rooms": ("rooms",),
    "keeping": ("keeping",),
    "interrupts": ("interrupted-tasks", "keeping"),
    "operators": ("operators", "members"),
    "owners": ("overlapping-runs",),
    "partitions": ("partitions",),
    "slow_disks": ("slow-disks",),
    "endings": ("programs",),
    "transport": ("guests",),
    "revocations": ("revocations",),
    "naming": (),  # no simulation has name servers
    "private": (),  # simulated clients have only shared objects
    "request_log": (),  # no simulation reads the replicas' logs
    "page": (),  # no simulation has browsers
    "serve": (),  # no simulation runs the workers of `serve`
    "damaged_files": (),  # no simulation truncates a file, or copies a directory
    "reused_reads": (),  # no simulation has an embedded daemon
    "long_queues": (),  # no simulation has priorities of several shapes, or an embedded daemon
    "many_objects": (),  # no simulation has that many objects
}
"""The simulations to search for each area's mutants, cheapest first. The default is "group"."""


class DoesNotApplyError(Exception):
    """The mutant matches no function of the product, or several, or its mutation changes nothing."""


@dataclass(frozen=True, slots=True)
class Mutant:
    """One mutant."""

    name: str
    area: str
    wrong: str
    function: str
    fault: tuple[str, str]
    """The mutation operator, a key of FAULTS, and its argument."""
    unit: str = ""
    """A test that catches it, whether or not a simulation does, or "". See unit_runner.py."""

    @property
    def simulations(self) -> tuple[str, ...]:
        """The simulations to search, in order."""
        return SIMULATIONS.get(self.area, ("group",))

    def module(self) -> tuple[Path, ast.Module]:
        """Return the file that contains the function, and its mutated syntax tree."""
        trees: dict[Path, ast.Module] = {}
        path, _ = spoil(self.name, trees, self.function, *self.fault)
        return path, trees[path]


def spoil(mutant: str, trees: dict[Path, ast.Module], function: str, fault: str, given: str) -> tuple[Path, Function]:
    """Mutate a function in its file's syntax tree. `trees` caches the parsed files, so that mutations accumulate."""
    folder, name = function.split()
    owner, _, short = name.rpartition(".")
    definition = re.compile(rf"def _*{short}\b")
    found = []
    for path, source in _sources(folder).items():
        if definition.search(source):
            tree = trees.setdefault(path, ast.parse(source))
            found += [(path, one) for one in _functions(tree, owner, short) if FAULTS[fault](one, given)]
    if len(found) != 1:
        raise DoesNotApplyError(
            f"the mutant {mutant!r} does not apply any more: {len(found)} functions of {folder}/ are called {name}"
            f" and have a place for `{fault} = {given!r}`"
        )
    ast.fix_missing_locations(found[0][1])
    return found[0]


@functools.cache
def _sources(folder: str) -> dict[Path, str]:
    return {path: path.read_text(encoding="utf-8") for path in sorted((ROOT / folder).rglob("*.py"))}


def _functions(scope: ast.Module | ast.ClassDef, owner: str, name: str) -> Iterator[Function]:
    for node in scope.body:
        if isinstance(node, ast.ClassDef) and owner in {"", node.name.lstrip("_")}:
            yield from _functions(node, "", name)
        elif isinstance(node, Function) and not owner and name in {node.name, node.name.lstrip("_")}:
            yield node


def load() -> dict[str, Mutant]:
    """Return all mutants by name, area by area."""
    mutants: dict[str, Mutant] = {}
    for path in sorted(AREAS.glob("*.toml")):
        for name, table in tomllib.loads(path.read_text(encoding="utf-8")).items():
            assert name not in mutants, f"two mutants are called {name!r}"
            (fault,) = [(key, table.pop(key)) for key in FAULTS if key in table]
            mutants[name] = Mutant(name, path.stem, fault=fault, **table)
    return mutants

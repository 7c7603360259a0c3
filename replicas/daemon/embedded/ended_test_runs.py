# SPDX-License-Identifier: Apache-2.0
"""Finds the classes that test runs have left in the embedded group.

Each test run has namespaces of its own, and registers its classes there. Its objects end with it, but its classes would
add up to `CLASSES_MAX`. A client that still needs a forgotten class registers it again.
"""

import re
from functools import cache
from itertools import islice
from typing import Final

from dthreading._system.modules.module_names import is_in_run
from dthreading._system.processes import is_alive
from replicas.machine.core import Machine

__all__ = ["classes_to_forget"]

CLASSES_KEPT: Final = 500
"""So many of the latest classes of test runs are never forgotten.

A child may outlive its runner, and would have to register a forgotten class again.
"""

FORGOTTEN_AT_ONCE: Final = 50
"""The most classes that are forgotten together, since each takes a pass over all objects."""

_RUNNER: Final = re.compile(r" \(test run (\d+\.\d+)\)")
"""Finds the runner's process in a namespace. A run of remote workers names none."""


def classes_to_forget(machine: Machine) -> list[tuple[str, str]]:
    """The oldest classes of test runs whose runner has exited, and whose namespace has neither objects nor users."""
    registry = machine.registry
    is_running = cache(is_alive)  # a run may have many classes

    def has_ended(namespace: str) -> bool:
        is_used = namespace in registry.owners or namespace in registry.usages
        return not is_used and not any(map(is_running, _RUNNER.findall(namespace)))

    # A former version of a class is removed together with the present one.
    former = {old.key for versions in machine.classes.former.values() for old in versions.values()}
    of_runs = [key for key in machine.classes.definitions if is_in_run(key[0]) and key not in former]
    ended = ((namespace, name) for namespace, name in of_runs[:-CLASSES_KEPT] if has_ended(namespace))
    return list(islice(ended, FORGOTTEN_AT_ONCE))

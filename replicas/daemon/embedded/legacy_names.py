# SPDX-License-Identifier: Apache-2.0
"""Finds the named objects that programs of version 0.1.0 have left under the path of their script.

A name now belongs to the project of the file that uses it. The first program that asks for such a name in its project
gets the object that one of the project's scripts has left. If several scripts had the name, all objects stay.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Final

from dthreading._system.modules.module_names import run_in
from dthreading._system.modules.project_root import PROJECT_FILES, is_installed, project_of
from dthreading.wire.messages import Attach, Lifetime
from replicas.daemon.process.log_output import log

if TYPE_CHECKING:
    from replicas.objects.registry import Registry

__all__ = ["LegacyNames"]

TYPED: Final = ("-", "-c")
"""What takes the script's place in such a path if the program came from standard input or `-c`."""

TESTERS: Final = frozenset({"pytest", "py.test", "unittest"})
"""Objects under these programs belong to tests, and are not moved."""

ANYBODY: Final = ""
"""The project of a launcher, such as a web server, that serves many projects: the first one that asks
gets the object.
"""


class LegacyNames:
    """The objects that may still have to move.

    Args:
        registry: the group's objects. Those made by later versions stay where they are: a user may have chosen a
            script's path as a namespace.

    """

    def __init__(self, registry: Registry) -> None:
        self._registry = registry
        self._objects = registry.objects
        until = registry.made if registry.inherited is None else registry.inherited
        self._owners: dict[str, dict[str, str]] = {}
        """name -> path of a script -> its project."""
        self._told: set[tuple[str, str]] = set()
        for (namespace, name), known in registry.objects.items():
            # A Condition at rest holds nothing, and names its lock by the script's path.
            is_kept = known.number <= until and known.lifetime == Lifetime.NAMED and known.kind != "Condition"
            if is_kept and _is_script(namespace):
                self._owners.setdefault(name, {})[namespace] = _owner(namespace)

    def former_namespace(self, wanted: Attach) -> str | None:
        """The namespace from which the object that is wanted has to move; None where there is nothing to do."""
        owners = self._owners.get(wanted.name)
        if owners is None or wanted.lifetime != Lifetime.NAMED or wanted.namespace in owners:
            return None
        if (wanted.namespace, wanted.name) in self._objects or run_in(wanted.namespace):
            return None
        left = {script: owner for script, owner in owners.items() if (script, wanted.name) in self._objects}
        found = [script for script, owner in left.items() if owner == wanted.namespace]
        found = found or [script for script, owner in left.items() if owner == ANYBODY]
        if len(found) == 1:
            return found[0]
        if found and (wanted.namespace, wanted.name) not in self._told:
            self._told.add((wanted.namespace, wanted.name))
            log.warning(
                "%s %r begins anew in %s: version 0.1.0 has left one for each of %s; to go on with one of them set"
                " DTHREADING_NAMESPACE to that path", wanted.kind, wanted.name, wanted.namespace, " and ".join(found),
            )  # fmt: skip
        return None

    def namespace_of_pickled(self, script: str, name: str, kind: str, asking: str) -> str:
        """The namespace that today's programs have for what a pickle of version 0.1.0 knows under `script`. `asking` is
        the project that has unpickled it.
        """
        found = self._registry.namespace_of(script, name)
        if found != script or not _is_script(script):
            return found
        project = _owner(script) or asking
        if (script, name) not in self._objects:
            return project  # it was at rest, so nothing of it was kept
        return (
            project
            if self.former_namespace(Attach(0, 0, project, name, kind, (), Lifetime.NAMED, True)) == script
            else script
        )


def _is_script(namespace: str) -> bool:
    """Whether it is the path of a script, as in version 0.1.0, rather than a project or a configured name."""
    if not namespace.startswith("/"):
        return False
    is_named_so = namespace.endswith(".py") or os.path.basename(namespace) in TYPED
    return is_named_so or is_installed(namespace) or os.path.isfile(namespace)


def _owner(script: str) -> str:
    project = project_of(script)
    if not is_installed(script) or any(os.path.exists(f"{project}/{mark}") for mark in PROJECT_FILES):
        return project
    return script if TESTERS.intersection(script.split("/")) else ANYBODY

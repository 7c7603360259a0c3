# SPDX-License-Identifier: Apache-2.0
"""Finds the named objects that programs of version 0.1.0 have left under the path of their script.

A name now belongs to the project of the file that uses it. The first program that asks for such a name in its project
gets the object that one of the project's scripts has left. If several scripts had the name, all objects stay.
"""

import os
from typing import Final

from dthreading._system.modules.module_names import run_in
from dthreading._system.modules.project_root import PROJECT_FILES, is_installed, project_of
from dthreading.wire.messages import Attach, Lifetime
from replicas.daemon.process.log_output import log
lazy from replicas.objects.registry import Registry

__all__ = ["LegacyNames"]

INLINE_SCRIPTS: Final = ("-", "-c")
"""The file name that version 0.1.0 gave to a program from standard input or from `python -c`."""

TEST_RUNNERS: Final = frozenset({"pytest", "py.test", "unittest"})
"""Objects under these programs belong to tests, and are not moved."""

ANY_PROJECT: Final = ""
"""The project of a launcher that serves many, such as a web server. The first project that asks gets the object."""


class LegacyNames:
    """The objects that may still have to move.

    Args:
        registry: the group's objects. Those made by later versions stay where they are: a user may have chosen a
            script's path as a namespace.

    """

    def __init__(self, registry: Registry) -> None:
        self._registry = registry
        self._objects = registry.objects
        # Objects are numbered as they are made. Until the log records the last old one, all of them count as old.
        last_number = registry.made if registry.inherited is None else registry.inherited
        self._projects: dict[str, dict[str, str]] = {}
        """For each name, the scripts that have left an object of that name, each with its project."""
        self._warned: set[tuple[str, str]] = set()
        """The (namespace, name) pairs whose ambiguity was logged."""
        for (namespace, name), obj in registry.objects.items():
            if obj.number > last_number or obj.lifetime != Lifetime.NAMED:
                continue
            if obj.kind == "Condition":  # it has no data to keep, and refers to its lock by the old namespace
                continue
            if _is_script(namespace):
                self._projects.setdefault(name, {})[namespace] = _project_of_script(namespace)

    def former_namespace(self, attach: Attach) -> str | None:
        """The namespace from which the requested object has to move; None if there is nothing to do."""
        if attach.lifetime != Lifetime.NAMED:
            return None
        return self._script_to_move_from(attach.namespace, attach.name, attach.kind)

    def _script_to_move_from(self, namespace: str, name: str, kind: str) -> str | None:
        """Returns the one script whose object belongs in `namespace`; None if there is none, or several.

        Several scripts cause one warning, which is the only use of `kind`.
        """
        projects = self._projects.get(name)
        if projects is None or namespace in projects:  # no old object exists, or the script's path itself is asked for
            return None
        if (namespace, name) in self._objects or run_in(namespace):  # a test run inherits nothing
            return None
        remaining = {script: project for script, project in projects.items() if (script, name) in self._objects}
        scripts = [script for script, project in remaining.items() if project == namespace]
        if not scripts:
            scripts = [script for script, project in remaining.items() if project == ANY_PROJECT]
        if len(scripts) == 1:
            return scripts[0]
        if scripts and (namespace, name) not in self._warned:
            self._warned.add((namespace, name))
            log.warning(
                "%s %r begins anew in %s: version 0.1.0 has left one for each of %s; to go on with one of them set"
                " DTHREADING_NAMESPACE to that path",
                kind,
                name,
                namespace,
                " and ".join(scripts),
            )
        return None

    def namespace_of_pickled(self, script: str, name: str, kind: str, reader: str) -> str:
        """The present namespace of the object that a pickle of version 0.1.0 knows under `script`.

        `reader` is the project that has unpickled it.
        """
        namespace = self._registry.namespace_of(script, name)
        if namespace != script or not _is_script(script):
            return namespace
        project = _project_of_script(script)
        if project == ANY_PROJECT:
            project = reader
        if (script, name) not in self._objects:
            return project  # the object was in its initial state, so it was not stored
        if self._script_to_move_from(project, name, kind) == script:
            return project  # attaching there will move it
        return script


def _is_script(namespace: str) -> bool:
    """Whether the namespace is the path of a script, as in version 0.1.0, and not a project or a configured name."""
    if not namespace.startswith("/"):
        return False
    has_script_name = namespace.endswith(".py") or os.path.basename(namespace) in INLINE_SCRIPTS
    return has_script_name or is_installed(namespace) or os.path.isfile(namespace)


def _project_of_script(script: str) -> str:
    """Returns the project that may take over the script's objects."""
    project = project_of(script)
    if not is_installed(script) or any(os.path.exists(f"{project}/{mark}") for mark in PROJECT_FILES):
        return project
    if TEST_RUNNERS.intersection(script.split("/")):
        return script  # equals no project, so the objects stay
    return ANY_PROJECT

# SPDX-License-Identifier: Apache-2.0
"""Moves the named objects that releases 0.1.0 and 0.2.0 have stored to the namespaces in which today's programs look.

Release 0.1.0 used the path of a program's script as its namespace. A name now belongs to the project of the file that
uses it. The first program that asks for such a name in its project gets the object that one of the project's scripts
has left. If several scripts had the name, all objects stay.

Up to release 0.2.0, `manage.py` and `requirements.txt` did not mark a project's root. In a project that was deployed
without its repository, each folder therefore had its own namespace. The first program that now asks for a name in the
whole project gets the object that was left in such a folder.
"""

import os
from collections.abc import Callable
from typing import Final

from dthreading._system.advice import escape_controls
from dthreading._system.modules.module_names import is_in_run, run_in
from dthreading._system.modules.project_root import (
    PROJECT_FILES,
    find_deployed_root,
    find_marked_root,
    is_installed,
    project_of,
)
from dthreading.wire.admin.query_table import check_arguments
from dthreading.wire.messages import Attach, Lifetime, Query, QueryAnswer
from replicas.daemon.embedded.projects import is_in_project
from replicas.daemon.process.log_output import log
from replicas.machine.core import Machine
from replicas.machine.log_commands import Inherit, Move
from replicas.replica.core import Replica
lazy from replicas.objects.registry import Registry

# --- The scripts of release 0.1.0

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
        """Returns the namespace from which the requested object has to move, or None."""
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
        """Returns the present namespace of the object that a pickle of version 0.1.0 knows under `script`.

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


# --- The folders of release 0.2.0


def former_namespace(machine: Machine, attach: Attach) -> str | None:
    """Returns the namespace to move the object from, if exactly one folder has it and the project does not."""
    if (attach.namespace, attach.name) in machine.registry.objects:
        return None
    left = _left_behind(machine, attach)
    if len(left) != 1:
        return None
    return left[0]


def warning_for(machine: Machine, attach: Attach) -> str | None:
    """Returns a warning if objects of this name remain in folders of the project, and otherwise None."""
    left = _left_behind(machine, attach)
    if not left:
        return None
    return escape_controls(
        f"{attach.kind} {attach.name!r} of the project {attach.namespace} is not the one that an earlier"
        f" version has left in {' and '.join(left)}: to reach that, set DTHREADING_NAMESPACE to its folder"
    )


def _left_behind(machine: Machine, attach: Attach) -> list[str]:
    """Returns the folders within the requested project whose former namespaces have the object."""
    if attach.kind == "Condition":  # it has no data to keep, and refers to its lock by the former namespace
        return []
    registry = machine.registry
    own = registry.namespace_of(attach.namespace, attach.name)
    left = []
    for namespace in registry.usages:  # all namespaces that have objects
        obj = registry.objects.get((namespace, attach.name))
        if obj is None or obj.lifetime != Lifetime.NAMED or obj.kind != attach.kind:
            continue
        if namespace != own and _is_former_project(namespace, attach.namespace):
            left.append(namespace)
    return left


def _is_former_project(namespace: str, project: str) -> bool:
    """Whether the namespace is a folder that belongs to `project` only by the markers that version 0.2.0 ignored."""
    return (
        namespace.startswith(f"{project}/")
        and not is_in_run(namespace)
        and os.path.isdir(namespace)
        and find_deployed_root(namespace, trust_world_writable=False) == project
        and find_marked_root(namespace, trust_world_writable=False) is None
    )


# --- Moving an object


class LegacyMoves:
    """Moves an old object when a program first attaches to it.

    Args:
        wake: schedules an iteration of the replica. It is called before a command is given to the core.

    """

    def __init__(self, wake: Callable[[], object]) -> None:
        self._wake = wake
        self._names: LegacyNames | None = None

    def move(self, core: Replica, attach: Attach) -> bool:
        """Proposes to move the requested object from its former namespace. Returns whether it has one."""
        former = self._names_in(core).former_namespace(attach)
        if former is None and is_in_project(attach):
            former = former_namespace(core.machine, attach)
        if former is None:
            return False
        self._wake()
        core.submit_own(Move(former, attach.name, attach.namespace))
        return True

    def answer_home(self, core: Replica, query: Query) -> QueryAnswer:
        """Answers the query "home", which asks for the present namespace of an object that version 0.1.0 pickled."""
        check_arguments(query.name, query.arguments)
        return QueryAnswer(query.number, self._names_in(core).namespace_of_pickled(*query.arguments))

    def _names_in(self, core: Replica) -> LegacyNames:
        """The names of version 0.1.0. They are collected at first use, when the log has been replayed.

        The first call also proposes an `Inherit`, unless the log has one. That records which objects are old, so that
        a later start takes no newer object for one of them.
        """
        if self._names is None:
            self._names = LegacyNames(core.machine.registry)
            if core.machine.registry.inherited is None:
                self._wake()
                core.submit_own(Inherit(core.machine.registry.made))
        return self._names

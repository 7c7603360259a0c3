# SPDX-License-Identifier: Apache-2.0
"""Finds the named objects that programs of version 0.2.0 have left in a folder of their project.

Up to that version, `manage.py` and `requirements.txt` did not mark a project's root. In a project that was deployed
without its repository, each folder therefore had its own namespace. The first program that now asks for a name in the
whole project gets the object that was left in such a folder.
"""

import os

from dthreading._system.control_characters import escape_controls
from dthreading._system.modules.module_names import is_in_run
from dthreading._system.modules.project_root import find_deployed_root, find_marked_root
from dthreading.wire.messages import Attach, Lifetime
from replicas.machine.core import Machine

__all__ = ["former_namespace", "warning_for"]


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
    """The former projects within the requested one that have the object."""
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
        and os.path.isdir(namespace)  # noqa: PTH112 - it never raises
        and find_deployed_root(namespace, trust_world_writable=False) == project
        and find_marked_root(namespace, trust_world_writable=False) is None
    )

# SPDX-License-Identifier: Apache-2.0
"""Finds a named object in its former project while the embedded replica is still of version 0.2.0.

Today's replica moves such an object to the project that `manage.py` or `requirements.txt` marks. An older one does not,
and it outlives an upgrade, since it runs for as long as it has objects.
"""

from __future__ import annotations

import functools
from typing import TYPE_CHECKING, Final

from dthreading._client.discovery import embedded
from dthreading._client.discovery.admin_client import ask_server
from dthreading._client.settings import config
from dthreading._system.modules.project_root import is_deployed_project, is_former_project
from dthreading.errors import DThreadingError
from dthreading.wire.messages import Lifetime

if TYPE_CHECKING:
    from dthreading._client.session.calls import Target

__all__ = ["namespace_of"]

MOVES_SINCE: Final = 4
"""The machine version of the first replicas that move these objects themselves."""


def namespace_of(target: Target) -> str:
    """The namespace of the one object that a former project has left under that name; else the target's own."""
    project = target.namespace
    if target.lifetime != Lifetime.NAMED or target.kind == "Condition" or not _has_old_replica(project):
        return project
    try:
        listed = ask_server(config.bind(), embedded.server_name(), "locks", (target.name,))
    except (OSError, DThreadingError):  # it has ended, and the next one is today's
        _has_old_replica.cache_clear()
        return project
    found = [str(one["namespace"]) for one in listed if (one["name"], one["kind"]) == (target.name, target.kind)]
    left = [namespace for namespace in found if is_former_project(namespace, project)]
    return left[0] if len(left) == 1 and project not in found else project


@functools.cache
def _has_old_replica(project: str) -> bool:
    """Whether the project may have former ones, and the replica that runs does not move their objects."""
    if not config.bind().embedded or not is_deployed_project(project):
        return False
    try:
        status = ask_server(config.bind(), embedded.server_name(), "status", ())
    except (OSError, DThreadingError):  # none runs, so this process starts today's
        return False
    return bool(status.get("machine_version", 1) < MOVES_SINCE)

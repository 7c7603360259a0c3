# SPDX-License-Identifier: Apache-2.0
"""The runs that a process has joined.

A *run* keeps the unnamed objects of a module while any process uses them. The group counts the sessions in a run, so
each later session of this process has to join it again. On servers, a client with runs therefore reopens a lost
session at once.
"""

from __future__ import annotations

from typing import Final

from dthreading._client.session.calls import Target
from dthreading.wire.messages import Attach, Lifetime
from dthreading.wire.notes import WITHOUT_DATA, Note

__all__ = ["Runs"]

RUNS_MAX: Final = 1000
"""How many objects are remembered. A limit is needed, since a service may make a temporary object for each request.

The group itself remembers the objects that a session was still attached to when it ended.
"""


class Runs:
    """The runs of a process, recorded as the objects that it has used in them, even if their proxies are gone."""

    def __init__(self) -> None:
        self._owners: dict[tuple[str, str], str] = {}
        """Each object's `Note.owner` (its module, if known) by namespace and name, in the order of attachment."""

    def __bool__(self) -> bool:
        return bool(self._owners)

    def add(self, target: Target) -> None:
        """Records an attachment, if its object is unnamed or temporary and holds data."""
        if target.lifetime != Lifetime.AUTOMATIC or target.kind in WITHOUT_DATA:
            return
        key = target.namespace, target.name
        self._owners.pop(key, None)  # so that the key moves to the end
        self._owners[key] = target.owner
        if len(self._owners) > RUNS_MAX:
            oldest = next(iter(self._owners))
            del self._owners[oldest]

    def notes(self, session: int, note: Note) -> list[Attach]:
        """The messages by which a new session joins the runs: a copy of the process's `note` for each object."""
        return [
            note._replace(owner=owner).about(session, namespace, name, Lifetime.AUTOMATIC)
            for (namespace, name), owner in self._owners.items()
        ]

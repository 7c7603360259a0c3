# SPDX-License-Identifier: Apache-2.0
"""The runs that a process has joined.

A *run* keeps the unnamed objects of a module while any process uses them. The group counts the sessions in a run, so
each later session of this process has to join it again. On servers, a client with runs therefore reopens a lost
session at once.

A process that has only unpickled a temporary object has *borrowed* it, and leaves its run with its last proxy.
"""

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
        self._borrowed: dict[tuple[str, str], set[Target]] = {}
        """The attached targets of those objects that are only borrowed."""

    def __bool__(self) -> bool:
        return bool(self._owners)

    def add(self, target: Target) -> None:
        """Records an attachment, if its object is unnamed or temporary and holds data."""
        key = target.namespace, target.name
        if not target.is_borrowed:
            self._borrowed.pop(key, None)
        if target.lifetime != Lifetime.AUTOMATIC or target.kind in WITHOUT_DATA:
            return
        if target.is_borrowed and (key in self._borrowed or key not in self._owners):
            self._borrowed.setdefault(key, set()).add(target)
        self._owners.pop(key, None)  # so that the key moves to the end
        self._owners[key] = target.owner
        if len(self._owners) > RUNS_MAX:
            oldest = next(iter(self._owners))
            del self._owners[oldest]
            self._borrowed.pop(oldest, None)

    def give_back(self, target: Target) -> bool:
        """Records a detachment. Returns whether the process leaves the object's run with it."""
        key = target.namespace, target.name
        targets = self._borrowed.get(key)
        if targets is None or target not in targets:
            return False
        targets.discard(target)
        if targets:
            return False
        self._borrowed.pop(key, None)
        self._owners.pop(key, None)
        return True

    def notes(self, session: int, note: Note) -> list[Attach]:
        """The messages by which a new session joins the runs: a copy of the process's `note` for each object."""
        return [
            note._replace(owner=owner).about(session, namespace, name, Lifetime.AUTOMATIC)
            for (namespace, name), owner in self._owners.items()
        ]

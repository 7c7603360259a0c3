# SPDX-License-Identifier: Apache-2.0
"""Warns a process that releases a permit which has returned already, when the process that acquired it exited.

Either event alone is ordinary: a program limits its instances, or a consumer releases what a running producer has
acquired. This record changes no answer, so it is in no snapshot, and a replica that has lost it merely fails to warn.
"""

from __future__ import annotations

from typing import Final

from replicas.machine.sessions import Session
from replicas.objects.base import Replicated
from replicas.objects.kinds.semaphore import Semaphore

__all__ = ["ReturnedPermits"]

NAMES_MAX: Final = 1000
"""How many semaphores are remembered, which bounds the memory. The one that was noted longest ago is dropped first."""


class ReturnedPermits:
    """The semaphores whose permits have returned at an exit. They are known by name, since idle ones are dropped."""

    def __init__(self) -> None:
        self._names: dict[tuple[str, str], None] = {}

    def note_exit(self, session: Session) -> None:
        """Notes the semaphores of which a session still has permits when its client closes it."""
        for held in session.holdings.values():
            if isinstance(held, Semaphore) and not held.kept:
                self._names.pop((held.namespace, held.name), None)
                self._names[held.namespace, held.name] = None
                if len(self._names) > NAMES_MAX:
                    del self._names[next(iter(self._names))]

    def take_warning(self, semaphore: Replicated) -> str | None:
        """Returns the warning for a process that releases more than it has acquired, if one is due."""
        if (semaphore.namespace, semaphore.name) not in self._names:
            return None
        del self._names[semaphore.namespace, semaphore.name]
        return (
            f"{semaphore.kind} {semaphore.name!r} may have too many permits: this process releases one that it did not"
            " acquire, and those of another process were already returned when it exited. If one process acquires and"
            f" another releases, write {semaphore.kind}(n, owned=False)"
        )

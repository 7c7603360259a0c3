# SPDX-License-Identifier: Apache-2.0
"""The client's table of the kinds of objects. All code that treats kinds differently reads it.

The replicas' side is the class of the same name in `replicas/objects`. CONTRIBUTING.md says how to add a kind.
"""

from enum import Enum, auto
from typing import Any, Final, NamedTuple

from dthreading._system.modules.installation import import_late


class Family(Enum):
    """A family of kinds, which all grant a caller the same thing. That thing ends with the caller's session."""

    LOCK = auto()
    """Grants a hold with a fence. No state outlasts its holders and waiters, so a free lock need not exist at all."""
    CONDITION = auto()
    """Grants a notification, under the hold of its lock."""
    SEMAPHORE = auto()
    """Grants a permit, which returns when the session ends, unless the semaphore is a counter."""
    QUEUE = auto()
    """Grants an item, which returns if it has not arrived, or if the queue redelivers and its task is not done."""
    CONTAINER = auto()
    """Grants nothing. Its data outlasts sessions, and lives in the group even while the object is private."""
    OTHER = auto()
    """Grants nothing that has to be given back."""


class Kind(NamedTuple):
    """A kind of object, and where its code is."""

    name: str
    """The kind's name on the wire, and that of its classes in the modules below."""
    family: Family
    module: str
    """The module of the public class, relative to `dthreading`."""
    model: str
    """The module in `testing.history.models` that has its model. Empty if it has no model of its own."""

    def load(self) -> Any:
        """Imports and returns the public class."""
        return getattr(import_late(f"dthreading.{self.module}"), self.name)


KINDS: Final = {
    kind.name: kind
    for kind in (
        Kind("Lock", Family.LOCK, "_client.locks.public", model="locks"),
        Kind("RLock", Family.LOCK, "_client.locks.public", model="locks"),
        Kind("ReadWriteLock", Family.LOCK, "_client.locks.public", model="locks"),
        Kind("Condition", Family.CONDITION, "_client.locks.public", model=""),  # modelled with its lock
        Kind("Semaphore", Family.SEMAPHORE, "_client.semaphores.public", model="semaphores"),
        Kind("BoundedSemaphore", Family.SEMAPHORE, "_client.semaphores.public", model="semaphores"),
        Kind("Event", Family.OTHER, "_client.events.public", model="events"),
        Kind("Barrier", Family.OTHER, "_client.events.public", model="events"),
        Kind("Queue", Family.QUEUE, "queue", model="queues"),
        Kind("LifoQueue", Family.QUEUE, "queue", model="queues"),
        Kind("PriorityQueue", Family.QUEUE, "queue", model="queues"),
        Kind("SimpleQueue", Family.QUEUE, "queue", model="queues"),
        Kind("Dict", Family.CONTAINER, "_client.containers.mappings", model="containers"),
        Kind("Namespace", Family.CONTAINER, "_client.containers.mappings", model="containers"),
        Kind("List", Family.CONTAINER, "_client.containers.sequences", model="containers"),
        Kind("Set", Family.CONTAINER, "_client.containers.sets", model="containers"),
        Kind("Value", Family.CONTAINER, "_client.containers.variables", model="containers"),
        Kind("Array", Family.CONTAINER, "_client.containers.variables", model="containers"),
    )
}
"""All kinds by name, except "Object", the kind of users' own classes (`dthreading.objects`)."""


def kinds_of(*families: Family) -> frozenset[str]:
    """Returns the names of all kinds in these families."""
    return frozenset(name for name, kind in KINDS.items() if kind.family in families)


_LOCKS: Final = kinds_of(Family.LOCK)
_SEMAPHORES: Final = kinds_of(Family.SEMAPHORE)
_CONDITIONS: Final = kinds_of(Family.CONDITION)


def excludes(kind: str, arguments: tuple[object, ...]) -> bool:
    """Whether such an object gives mutual exclusion: it is a lock, or a semaphore that begins with permits.

    A semaphore that begins at 0 is a *counter*: one thread signals another with it, and nobody holds it.
    `arguments` are those with which the object is created in the group.
    """
    if kind in _SEMAPHORES:
        initial_value = arguments[0]
        return bool(initial_value)
    return kind in _LOCKS


def is_made_anew(kind: str, arguments: tuple[object, ...]) -> bool:
    """Whether such a private object may be created again after the group has dropped it.

    That loses nothing if its only state is holds and waits, which end with their sessions anyway.
    """
    return excludes(kind, arguments) or kind in _CONDITIONS

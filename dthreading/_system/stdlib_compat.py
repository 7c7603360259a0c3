# SPDX-License-Identifier: Apache-2.0
"""Helps our classes to stand in for those of the standard library.

The base classes at the end of this module make ours pass for the standard ones, in `isinstance` and for type checkers.
We share no implementation with them. `Lock` and `RLock` cannot be subclassed, and the layout of `SimpleQueue` excludes
ours, so those three are bases only for type checkers.
"""

import queue
import threading
from collections.abc import Iterable
from types import ModuleType
from typing import TYPE_CHECKING, Any, Final, Generic
lazy import copy

__all__ = [
    "COPY_PROTOCOL",
    "Barrier",
    "BoundedSemaphore",
    "Condition",
    "Event",
    "LifoQueue",
    "Lock",
    "PriorityQueue",
    "Queue",
    "RLock",
    "Semaphore",
    "SimpleQueue",
    "copy_by_reduction",
    "is_library_class",
    "prefer_users_attributes",
]


# --- Users' subclasses


def is_library_class(cls: type) -> bool:
    """Returns whether dthreading defines the class, and not a user."""
    return _package_of(cls) == "dthreading"


def _package_of(cls: type) -> str:
    package, _, _ = cls.__module__.partition(".")
    return package


def prefer_users_attributes(cls: type, names: Iterable[str]) -> None:
    """Keeps our methods with these names from hiding what the new subclass `cls` gets from elsewhere.

    After `class Jobs(Queue, Clearing)`, `Jobs.clear` is `Clearing.clear`, as with the standard library's Queue.

    Our classes have methods that the standard ones lack. A subclass may already use the name of such a method for
    something else: it may inherit it from a second base class. Python would find our method first.
    """
    for name in names:
        definers = [base for base in cls.__mro__ if name in vars(base)]
        if not definers:
            continue  # for asyncio, only the shared class has the method, and that is derived from `cls` later
        if definers[0] is cls or not is_library_class(definers[0]):
            continue  # the definition that Python finds is already the right one
        # Our classes for coroutines derive from asyncio's, whose methods know nothing of a shared object.
        users_bases = [base for base in definers if _package_of(base) not in {"dthreading", "asyncio"}]
        if users_bases:
            setattr(cls, name, vars(users_bases[0])[name])


# --- Deep copies

COPY_PROTOCOL: Final = 4
"""The protocol that `copy` passes to `__reduce_ex__`."""


def copy_by_reduction(original: object, reduction: Any, memo: dict[int, Any]) -> Any:
    """Makes a deep copy from the result of `__reduce_ex__`, as `copy.deepcopy` does without a `__deepcopy__`."""
    # No public function enters the copy into `memo` before it copies the state, which may refer to the object.
    return copy._reconstruct(original, memo, *reduction)  # type: ignore[attr-defined]  # noqa: SLF001


# --- The base classes

if TYPE_CHECKING:
    from queue import LifoQueue, PriorityQueue, Queue, SimpleQueue
    from threading import Barrier, BoundedSemaphore, Condition, Event, Lock, RLock, Semaphore
else:

    def _standard(module: ModuleType, name: str) -> type:
        """The module's class, or an empty one in place of a replacement such as gevent's, which is written in C."""
        cls = getattr(module, name)
        if isinstance(cls, type) and cls.__module__ == module.__name__:
            return cls
        return type(name, (), {})

    Barrier = _standard(threading, "Barrier")
    BoundedSemaphore = _standard(threading, "BoundedSemaphore")
    Condition = _standard(threading, "Condition")
    Event = _standard(threading, "Event")
    Semaphore = _standard(threading, "Semaphore")
    Lock = RLock = object

    class SimpleQueue[T]:
        __slots__ = ()

    class Queue[T](_standard(queue, "Queue")):
        # With the standard class's method, `Queue[int](name=...)` would be in another project than its stored items.
        __class_getitem__ = vars(Generic)["__class_getitem__"]

    class LifoQueue[T](Queue[T], _standard(queue, "LifoQueue")): ...

    class PriorityQueue[T](Queue[T], _standard(queue, "PriorityQueue")): ...

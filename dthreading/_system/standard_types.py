# SPDX-License-Identifier: Apache-2.0
"""The base classes that make ours pass for those of the standard library, in `isinstance` and for type checkers.

We share no implementation with them. `Lock` and `RLock` cannot be subclassed, and the layout of `SimpleQueue` excludes
ours, so those three are bases only for type checkers.
"""

import queue
import threading
from types import ModuleType
from typing import TYPE_CHECKING, Generic

__all__ = [
    "Barrier", "BoundedSemaphore", "Condition", "Event", "LifoQueue", "Lock", "PriorityQueue", "Queue", "RLock",
    "Semaphore", "SimpleQueue",
]  # fmt: skip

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

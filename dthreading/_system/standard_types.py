# SPDX-License-Identifier: Apache-2.0
"""The standard library's classes as base classes for type checkers only, so that ours are accepted in their place.

At run time they are `object` and `Generic`: we share no implementation with them, and some cannot be subclassed.
"""

from typing import TYPE_CHECKING, Generic

__all__ = [
    "Barrier", "BoundedSemaphore", "Condition", "Event", "LifoQueue", "Lock", "PriorityQueue", "Queue", "RLock",
    "Semaphore", "SimpleQueue",
]  # fmt: skip

if TYPE_CHECKING:
    from queue import LifoQueue, PriorityQueue, Queue, SimpleQueue
    from threading import Barrier, BoundedSemaphore, Condition, Event, Lock, RLock, Semaphore
else:
    Barrier = BoundedSemaphore = Condition = Event = Lock = RLock = Semaphore = object
    LifoQueue = PriorityQueue = Queue = SimpleQueue = Generic

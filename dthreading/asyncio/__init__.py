# SPDX-License-Identifier: Apache-2.0
"""`asyncio` for programs that run as many processes: `import dthreading.asyncio as asyncio`.

Lock, ReadWriteLock, Semaphore, BoundedSemaphore, Event, Condition, Barrier and the queues are those that threads
have under the same names in the same group. All other names are asyncio's own.

    classes   what users make: asyncio's own objects while they are private
    shared    what those do once they are the group's; `task_holds` is what each task has of them
    moving    how a private one comes to the group
"""

import asyncio as _asyncio
import importlib as _importlib

__all__ = [*_asyncio.__all__, "ReadWriteLock"]  # noqa: PLE0604 - found by `__getattr__`

_OURS = frozenset({
    "Barrier", "BoundedSemaphore", "Condition", "Event", "LifoQueue", "Lock", "PriorityQueue", "Queue", "ReadWriteLock",
    "Semaphore",
})  # fmt: skip
"""Imported when the first of them is asked for. All else is looked up in asyncio at each use: tools patch it there."""


def __getattr__(name: str) -> object:
    if name in _OURS:
        value = globals()[name] = getattr(_importlib.import_module(f"{__name__}.classes"), name)
        return value
    if name.startswith("__"):
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(_asyncio, name)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})

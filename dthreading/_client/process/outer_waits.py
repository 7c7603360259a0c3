# SPDX-License-Identifier: Apache-2.0
"""Lets a signal handler or finalizer acquire a lock while its thread is waiting for one.

The interrupted acquire cannot go on before the handler returns. If it kept its place in line, the handler would wait
behind it for ever. So it gives way, as the interpreter's own acquire does: it is undone, and asks again afterwards.

Whichever of the two pops the thread's entry decides, and popping is atomic.
"""

from collections.abc import Callable
from typing import Final

from dthreading._client.process.thread_ids import thread_token

__all__ = ["enter", "leave"]

_waits: Final[dict[int, Callable[[], object]]] = {}
"""By thread, the function that undoes the acquire in which it waits."""


def enter(give_way: Callable[[], object]) -> None:
    """Called before an acquire begins to wait. Undoes the acquire that this one has interrupted, if any."""
    thread = thread_token()
    if (outer := _waits.pop(thread, None)) is not None:
        outer()
    _waits[thread] = give_way


def leave(give_way: Callable[[], object]) -> bool:
    """Called when the wait is over. False: it had to give way, so whatever it was granted is not its own."""
    thread = thread_token()
    return _waits.get(thread) is give_way and _waits.pop(thread, None) is not None

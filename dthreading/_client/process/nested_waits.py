# SPDX-License-Identifier: Apache-2.0
"""Lets a signal handler or finalizer acquire a lock for which its own thread is waiting.

The interrupted acquire cannot go on before the handler returns. If it kept its place among the waiters, the handler
would wait behind it for ever. So it gives way, as the interpreter's own acquire does: it is undone, and asks again
afterwards.

The outer wait may end just as the handler starts. Both sides therefore pop the thread's entry from `_waits`, which is
atomic: if `end_wait` gets the entry, the acquire stands, and if the handler's `begin_wait` gets it, the acquire is
undone.
"""

from collections.abc import Callable
from typing import Final

from dthreading._client.process.threads import thread_token

_waits: Final[dict[int, Callable[[], object]]] = {}
"""For each thread that waits in an acquire, the function that undoes that acquire."""


def begin_wait(give_way: Callable[[], object]) -> None:
    """Called before an acquire begins to wait. Undoes the acquire that this one has interrupted, if any."""
    thread = thread_token()
    if (outer := _waits.pop(thread, None)) is not None:
        outer()
    _waits[thread] = give_way


def end_wait(give_way: Callable[[], object]) -> bool:
    """Called when the wait is over. Returns False if the acquire was undone, so that its grant must not be used."""
    thread = thread_token()
    return _waits.get(thread) is give_way and _waits.pop(thread, None) is not None

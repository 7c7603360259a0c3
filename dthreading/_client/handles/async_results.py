# SPDX-License-Identifier: Apache-2.0
"""The results and exceptions of the objects for coroutines."""

import asyncio
import contextlib
from collections.abc import Generator, Iterator
from typing import Any, Final

from dthreading._system import unpatched
from dthreading.errors import ShutDown

# --- What `release`, `set` and the like return if they need no call to the group.


class _Done:
    """An awaitable that is already complete."""

    def __await__(self) -> Generator[None]:
        yield from ()


DONE: Final = _Done()
"""The result for a private or a kept object, on which they take effect at once."""

type PendingResult = Any
"""The result of `release`, `set` and the like. It can be awaited, and must also pass for the None that asyncio's
methods return, as in `add_signal_handler(SIGTERM, stop.set)`.
"""


# --- The exceptions of asyncio's objects, which differ from those of threads. Private objects import this module too.


class MovedWhileWaiting(Exception):
    """Raised in the tasks that wait for a private object when it moves to the group."""


@contextlib.contextmanager
def as_asyncio() -> Iterator[None]:
    """Replaces an exception of `threading` or `queue` by that of asyncio."""
    try:
        yield
    except unpatched.Empty as error:
        raise asyncio.QueueEmpty(*error.args) from None
    except unpatched.Full as error:
        raise asyncio.QueueFull(*error.args) from None
    except ShutDown as error:
        raise asyncio.QueueShutDown(*error.args) from None
    except unpatched.BrokenBarrierError as error:
        raise asyncio.BrokenBarrierError(*error.args) from None

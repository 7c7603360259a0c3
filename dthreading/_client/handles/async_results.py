# SPDX-License-Identifier: Apache-2.0
"""The results and exceptions of the objects for coroutines.

In asyncio, `release`, `set` and the like are plain functions. Ours stay plain functions, but return an awaitable, with
which a program can wait for the group's answer.

Private objects import this module too.
"""

import asyncio
import contextlib
from collections.abc import Generator, Iterator
from typing import Any, Final

from dthreading._system import unpatched
from dthreading.errors import ShutDown


class _Done:
    """An awaitable that is already complete."""

    def __await__(self) -> Generator[None]:
        yield from ()


DONE: Final = _Done()
"""The result of `release`, `set` and the like if they need no call to the group, as for a private or a kept object."""

type PendingResult = Any
"""The type of the result of `release`, `set` and the like, which can be awaited.

It is `Any` because it must also pass for the None that asyncio's methods return, as in `add_signal_handler(SIGTERM,
stop.set)`.
"""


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

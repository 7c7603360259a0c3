# SPDX-License-Identifier: Apache-2.0
"""The exceptions of asyncio's objects, which differ from those of threads. Private objects import this module too."""

import asyncio
import contextlib
from collections.abc import Iterator

from dthreading._system import unpatched
from dthreading.errors import ShutDown

__all__ = ["MovedWhileWaiting", "as_asyncio"]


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

# SPDX-License-Identifier: Apache-2.0
"""`async with` on a context manager for threads raises an error that says what to import."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any, Final

__all__ = ["ThreadsOnly"]

_FIRST_LOOKED_UP: Final = "__aexit__" if sys.version_info >= (3, 14) else "__aenter__"
"""Only this method is defined, since a class with both would count as an `AbstractAsyncContextManager`."""


class _NotAsynchronous(TypeError, AttributeError):
    """A TypeError, as `async with` raises it without us. As an AttributeError, it also keeps `hasattr` false."""


class _AsyncRefusal:
    def __get__(self, instance: object, owner: type[ThreadsOnly]) -> Any:
        if mixed_in := getattr(super(ThreadsOnly, owner if instance is None else instance), _FIRST_LOOKED_UP, None):
            return mixed_in
        raise _NotAsynchronous(
            "this object is for threads, and does not support `async with`: in a coroutine, use the classes of"
            " `import dthreading.asyncio as asyncio`"
        )


class ThreadsOnly:
    """A base class of the context managers for threads."""

    __slots__ = ()


if not TYPE_CHECKING:
    setattr(ThreadsOnly, _FIRST_LOOKED_UP, _AsyncRefusal())

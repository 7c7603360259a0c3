# SPDX-License-Identifier: Apache-2.0
"""`async with` on a context manager for threads raises an error that says what to import."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Final

__all__ = ["ThreadsOnly"]

_FIRST_LOOKED_UP: Final = "__aexit__" if sys.version_info >= (3, 14) else "__aenter__"
"""The method that `async with` looks up first. The other one is left undefined, since a class with both would count as
an `AbstractAsyncContextManager`.
"""


class _NotAsynchronous(TypeError, AttributeError):
    """A TypeError, as `async with` usually raises, and also an AttributeError, so that `hasattr` stays false."""


class _AsyncRefusal:
    """The descriptor that replaces the method `_FIRST_LOOKED_UP`, and raises when it is looked up."""

    def __get__(self, instance: object, owner: type[ThreadsOnly]) -> object:
        # A user's subclass may inherit the real method from a later base class.
        subject = owner if instance is None else instance
        inherited = getattr(super(ThreadsOnly, subject), _FIRST_LOOKED_UP, None)
        if inherited:
            return inherited
        raise _NotAsynchronous(
            "this object is for threads, and does not support `async with`: in a coroutine, use the classes of"
            " `import dthreading.asyncio as asyncio`"
        )


class ThreadsOnly:
    """A base class of the context managers for threads."""

    __slots__ = ()


if not TYPE_CHECKING:  # type checkers should go on rejecting `async with`
    setattr(ThreadsOnly, _FIRST_LOOKED_UP, _AsyncRefusal())
